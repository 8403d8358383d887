"""External exchanges, and `docker/nginx-gateway.conf` with real nginx in front of an API."""

import asyncio
import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx2
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support import id_tokens
from support.bulk_pair import BulkPair
from support.identifiers import resident
from support.ledger_checks import recount_all
from support.node_pair import Pair, create_grant, run
from support.pair_servers import serve_node
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_tool
from support.residents import ADA, BEN
from support.reverse_proxy import write_main_config
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount
from support.write_load import wait_for

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.external_exchanges import external_exchange_id
from contracts.grants import GrantDecision, get_grant
from contracts.limits import Hours, Limits, Rate
from contracts.services import Operation, Service, SubjectLocator
from ledger.codec import encode
from node.admin.dev import _set_up_sample_grant, _submit
from node.gateway.exchange.openings import export_openings
from node.replication.peers.tls import create_certificate

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]

CALLER = "CN=rent-allowance,O=Housing Bureau"

IN_PATH = (SubjectLocator("path", "id"),)
JSON = ("application/json",)
OPERATIONS = (
    Operation("add_note", "write", "POST", "/notes/{id}", (), (), JSON, IN_PATH),
    Operation("find", "read", "POST", "/find", (), (), JSON, (SubjectLocator("json", "$.id"),)),
    Operation(
        "get_family",
        "read",
        "GET",
        "/families/{id}",
        request_subjects=IN_PATH,
        response_subjects=(SubjectLocator("json", "$.children[*]"),),
    ),
    Operation("get_income", "read", "GET", "/incomes/{id}", request_subjects=IN_PATH),
    Operation("get_person", "read", "GET", "/persons/{id}", request_subjects=IN_PATH),
)
GRANTED = ("add_note", "find", "get_family", "get_person")


async def grant_service(pair: Pair) -> bytes:
    """Publish a REST service with external delivery, and grant some of its operations."""
    fields = [Field(each.name, "operation", "") for each in OPERATIONS]
    description = Description(
        title="People",
        description="An existing API.",
        fields=tuple(fields),
        subject_field="id_number",
        subject_kinds=resident("id_number"),
        service=Service("rest", bytes(32), OPERATIONS),
    )
    offer = DatasetOffer("people", "personal", "conditional", True, delivery="external")
    await _submit(pair.provider, "dataset.publish", offer, None, document=encode(description))
    return await create_grant(
        pair, dataset="people", fields=GRANTED, modes=("call",), applications=("rent-allowance",)
    )


@contextmanager
def run_api(received: list[tuple[str, dict[str, str]]]) -> Iterator[int]:
    """Run an API that records its requests, and yield its port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            received.append((self.path, dict(self.headers)))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"the record")

        do_POST = do_GET  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def create_caller(folder: Path, subject: str) -> ssl.SSLContext:
    """Create a client certificate that nginx trusts, and return a TLS context that presents it."""
    key, name, now = (
        Ed25519PrivateKey.generate(),
        x509.Name.from_rfc4514_string(subject),
        datetime.now(UTC),
    )
    day, pem = timedelta(days=1), serialization.Encoding.PEM
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    certificate = builder.sign(key, None).public_bytes(pem)
    with (folder / "callers-ca.pem").open("ab") as trusted:
        trusted.write(certificate)
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (folder / "caller.pem").write_bytes(certificate + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(folder / "caller.pem")
    return context


@contextmanager
def run_nginx(folder: Path, replacements: dict[str, str]) -> Iterator[str]:
    """Run the shipped configuration with local values, and yield its URL."""
    [port] = free_ports(1)
    certificate, key = create_certificate(bytes(32))
    (folder / "fullchain.pem").write_bytes(certificate)
    (folder / "key.pem").write_bytes(key)
    shipped = (PROJECT / "docker" / "nginx-gateway.conf").read_text()
    local = {
        "listen 443 ": f"listen 127.0.0.1:{port} ",
        "/etc/gateway/tls": str(folder),
        "/var/log/nginx": str(folder),
    }
    for old, new in (local | replacements).items():
        assert old in shipped
        shipped = shipped.replace(old, new)

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = ["nginx", "-e", "stderr", "-c", str(write_main_config(folder, shipped))]
    with subprocess.Popen(command) as nginx:
        try:
            wait_for(lambda: nginx.poll() is not None or is_listening(), "nginx to listen")
            assert nginx.poll() is None, "nginx rejected the configuration"
            yield f"https://127.0.0.1:{port}"
        finally:
            nginx.terminate()


async def check_refusals(caller: httpx2.AsyncClient, other_grant: str) -> None:
    forged = {
        "Concordat-Grant": other_grant,
        "X-Original-URI": f"/persons/{BEN}",
        "X-Original-Length": "0",
    }
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    override = {"X-HTTP-Method-Override": "DELETE"}
    for method, path, headers, body, code in (
        ("GET", f"/api/incomes/{BEN}", {}, b"", "field-not-granted"),
        ("GET", f"/api/incomes/{BEN}", forged, b"", "field-not-granted"),
        ("POST", "/api/find", {"Content-Type": JSON[0]}, b'{"id": "1"}', "not-enforceable"),
        ("POST", f"/api/notes/{ADA}", form, f"id={BEN}".encode(), "not-enforceable"),
        ("GET", f"/api/persons/{ADA}", forged, b"id=1", "not-enforceable"),
        ("DELETE", f"/api/persons/{BEN}", {}, b"", "unknown-operation"),
        ("GET", f"/api/persons/{ADA}?_method=PUT", {}, b"", "invalid-call"),
        ("GET", f"/api/persons/..%2Fincomes%2F{BEN}", {}, b"", "invalid-call"),
        ("GET", f"/api/persons/{BEN}", override, b"", "invalid-call"),
        ("GET", f"/admin/persons/{BEN}", forged, b"", None),
    ):
        response = await caller.request(method, path, headers=headers, content=body)
        assert (response.status_code, response.headers.get("Concordat-Error")) == (403, code), path


def test_nginx_passes_only_granted_calls_and_each_is_in_the_access_log(tmp_path: Path) -> None:
    needs_tool("nginx")
    folder = tmp_path / "nginx"
    folder.mkdir()
    received: list[tuple[str, dict[str, str]]] = []
    known, unknown = create_caller(folder, CALLER), create_caller(folder, "CN=unknown")

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await grant_service(pair)
        wider = await create_grant(pair, dataset="people", fields=("get_income",), modes=("call",))
        token = BulkPair._client(pair.provider).headers["Authorization"]
        async with AsyncExitStack() as stack:
            node_port = await stack.enter_async_context(serve_node(pair))
            replacements = {
                "127.0.0.1:8080": f"127.0.0.1:{stack.enter_context(run_api(received))}",
                "127.0.0.1:8400": f"127.0.0.1:{node_port}",
                "Bearer REPORTER_TOKEN": token,
                "GRANT_ID rent": f"{grant_id.hex()} rent",
            }
            url = stack.enter_context(run_nginx(folder, replacements))
            caller, outsider = [
                await stack.enter_async_context(
                    httpx2.AsyncClient(base_url=url, verify=each, trust_env=False, timeout=30)
                )
                for each in (known, unknown)
            ]
            path = f"/api/persons/{ADA}"
            injected = {"X-Original-URL": f"/api/incomes/{BEN}", "Concordat-Application": "other"}
            allowed = await caller.get(path, headers=injected)
            assert (allowed.status_code, allowed.text) == (200, "the record")
            [(_, headers)] = received
            assert "X-Original-URL" not in headers
            assert headers["Concordat-Application"] == "rent-allowance"
            assert (await caller.post(f"/api/notes/{ADA}", json={})).status_code == 200
            await check_refusals(caller, wider.hex())
            claimed = {"Concordat-Grant": grant_id.hex(), "Concordat-Application": "rent-allowance"}
            assert (await outsider.get(path, headers=claimed)).status_code == 403
            await _submit(pair.provider, "grant.revoke", GrantDecision(grant_id, "ended"), None)
            late = await caller.get(path)
            assert (late.status_code, late.headers["Concordat-Error"]) == (403, "grant-revoked")
        assert [each for each, _ in received] == [path, f"/api/notes/{ADA}"]
        await publish_index(pair)
        note, lookup = (await fetch_access_log(pair, id_tokens.token(ADA))).entries
        assert (note.fields, lookup.fields, lookup.reported) == (["add_note"], ["get_person"], True)
        assert lookup.receipts[0].exchange_id == allowed.headers["Concordat-Exchange"]
        assert lookup.receipts[0].record_id == allowed.headers["Concordat-Receipt"]
        assert (await fetch_access_log(pair, id_tokens.token(BEN))).entries == []

    run(tmp_path, scenario, settings=EVERY_SECOND)


async def check_limits_beforehand(pair: Pair, client: httpx2.AsyncClient) -> None:
    minute = pair.provider.node.ledger_clock.now_ms() // 60_000
    closed = Hours(
        from_minute=(minute + 60) % 1_440,
        until_minute=(minute + 120) % 1_440 + 1,
        utc_offset="+00:00",
    )
    exchange: dict[str, Any] = {"id": "same", "subjects": [ADA], "application": "tester", "rows": 2}
    for limits, change, allowed, code in (
        (Limits(exchanges_max=2), {}, 2, "exchanges-exhausted"),
        (Limits(rate=Rate(exchanges=1, window_ms=31 * DAY_MS)), {}, 1, "rate-exceeded"),
        (Limits(rows_max=5), {}, 2, "rows-exhausted"),
        (Limits(size_bytes_max=10**6), {}, 0, "not-enforceable"),
        (Limits(subjects_max=1), {"subjects": [ADA, BEN]}, 0, "subjects-exhausted"),
        (Limits(hours=closed), {}, 0, "outside-hours"),
        (Limits(), {"application": None}, 0, "application-not-granted"),
        (Limits(), {"subjects": []}, 0, "mode-not-granted"),
    ):
        grant_id = await create_grant(
            pair, dataset="reported", limits=limits, modes=("lookup",), applications=("tester",)
        )
        body = exchange | change | {"grant_id": grant_id.hex()}
        responses = await asyncio.gather(
            *(client.post("/v1/reports/check", json=body) for _ in range(3))
        )
        refusals = [(each.status_code, each.json()["code"]) for each in responses if each.is_error]
        assert refusals == [(403, code)] * (3 - allowed)
        grant = get_grant(pair.provider.node.executed_view(), grant_id)
        assert grant is not None and grant.exchanges == allowed


def test_reports_are_tagged_recounted_and_enforced_beforehand(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await _set_up_sample_grant(
            [pair.provider, pair.consumer],
            "external",
            modes=("lookup", "search"),
            dataset="reported",
        )
        client = BulkPair._client(pair.provider)
        guide = (PROJECT / "docs" / "guides" / "existing-gateway.md").read_text()
        example = json.loads(guide.split("```json\n")[1].split("```")[0])
        exchange = example | {"grant_id": grant_id}
        responses = await asyncio.gather(
            *(client.post("/v1/reports", json=exchange) for _ in range(3))
        )
        assert sorted(each.json()["accepted"] for each in responses) == [0, 0, 1]
        for change, status, code in (
            ({"subjects": [BEN]}, 422, "content-mismatch"),
            ({"id": "2", "fields": ["born"]}, 403, "field-not-granted"),
            ({"id": "2", "subjects": {"name": [BEN]}}, 422, "invalid-report"),
            ({"id": "2", "subjects": [], "mode": "lookup"}, 422, "invalid-report"),
            ({"id": "2", "subjects": BEN}, 422, "malformed-entry"),
            ({"id": "2", "subjects": []}, 200, None),
        ):
            response = await client.post("/v1/reports", json=exchange | change)
            assert (response.status_code, response.headers.get("Concordat-Error")) == (status, code)
        index = await publish_index(pair)
        assert index.index.unopened == 0
        assert (await wait_for_recount(pair)).confirmed == ("service-desk",)
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        [entry] = log.entries
        assert (entry.reported, entry.mode, entry.fields) == (True, "lookup", ["name"])
        exchange_id = external_exchange_id(bytes.fromhex(grant_id), exchange["id"])
        assert entry.receipts[0].exchange_id == exchange_id.hex()
        assert [(each.grant_id, each.searches) for each in log.notices] == [(grant_id, 1)]
        node, vault = pair.provider.node, pair.provider.vault
        openings = export_openings(
            vault,
            node.view(),
            provider=pair.provider.name,
            grant_id=bytes.fromhex(grant_id),
            queries=True,
        )
        result = recount_all(node.store, filter(None, openings))
        [counts] = [each for each in result.grants if each.grant_id.hex() == grant_id]
        assert (counts.opened, counts.queries, counts.subjects) == (2, 2, 1)
        assert [
            each for each in result.violations if each.location.grant_id.hex() == grant_id
        ] == []
        assert exchange_id not in vault.exchange_journal.list_unfinished()
        assert not pair.provider.provider._authorizer.claim_id(external_exchange_id(bytes(32), "1"))
        await check_limits_beforehand(pair, client)

    run(tmp_path, scenario, settings=EVERY_SECOND)
