"""The HTTP API of real nodes, including the problem details of invalid requests."""

import base64
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from support.cluster import Cluster, Department, build_command, run
from support.in_process_cluster import bootstrap_cluster
from support.mirrors import create_mirror
from support.write_load import has_converged, offer, verify, wait_for

from contracts.catalogue import DatasetOffer, DatasetWithdraw, Description, Field
from contracts.exchanges import QUERY_BYTES_MAX
from ledger.attachments import attach_document
from ledger.checkpoints import from_note
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from ledger.notes import parse_note
from ledger.proofs import check_consistency, root_from_inclusion
from ledger.records import OFFLINE_ACTOR, RecordHeader, assemble_record
from ledger.signatures import Signer, is_valid_signature
from ledger.statements import record_statement
from ledger.tree import leaf_hash, parse_entries, root_of
from ledger.types import TreeSize
from node.web.handlers.problems import MEDIA_TYPE, PROBLEMS

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("http"), TITLES)
    try:
        bootstrap_cluster(made)
        made.start()
        yield made
        wait_for(lambda: has_converged(made), "all nodes to agree")
        for department in made.departments.values():
            department.stop()
        for department in made.departments.values():
            verify(made.genesis, department.folder / "data")
    finally:
        made.close()


AS_JSON = {"Content-Type": "application/json"}

BARE = str.maketrans("", "", "{}")
"""Values for the placeholders of URL templates."""


def call_api(
    department: Department, method: str, path: str, *, role: str | None = "steward", **options: Any
) -> httpx2.Response:
    headers = options.pop("headers", {})
    if role is not None:
        headers["Authorization"] = f"Bearer {department.tokens.get(role, role)}"
    return httpx2.request(
        method,
        department.url + path,
        headers=headers,
        trust_env=False,
        verify=False,
        timeout=30,
        **options,
    )


def assert_problem(answer: httpx2.Response, kind: str) -> dict[str, Any]:
    """Assert that the response is this problem (RFC 9457)."""
    content: dict[str, Any] = answer.json()
    assert answer.headers["content-type"] == MEDIA_TYPE, content
    assert content["type"] == f"urn:concordat:problem:{kind}", content
    assert content["status"] == answer.status_code == PROBLEMS[kind].status
    assert content["title"] and content["detail"] and content["remedy"]
    return content


def test_only_health_and_readiness_are_served_without_token(cluster: Cluster) -> None:
    node = cluster["housing"]
    assert call_api(node, "GET", "/healthz", role=None).status_code == 200
    wait_for(  # the cached result may be a second old, from before the first peer connected
        lambda: call_api(node, "GET", "/readyz", role=None).json()["healthy"], "a healthy node"
    )
    assert call_api(node, "GET", "/readyz", role=None).json() == {
        "ready": True,
        "healthy": True,
        "replica_status": "active",
        "not_ready_reason": None,
    }
    described = call_api(node, "GET", "/v1/openapi.json").json()
    for path in described["paths"]:
        if path.startswith("/v1"):
            answer = call_api(node, "GET", path.translate(BARE), role=None)
            assert answer.status_code in (401, 404, 405), path


def test_invalid_expired_and_wrong_role_tokens_have_distinct_errors(cluster: Cluster) -> None:
    node = cluster["housing"]
    assert "WWW-Authenticate" in call_api(node, "GET", "/v1/status", role=None).headers
    assert_problem(call_api(node, "GET", "/v1/status", role=None), "no-token")
    assert_problem(call_api(node, "GET", "/v1/status", role="cct_nobody"), "unknown-token")
    assert_problem(
        call_api(node, "POST", "/v1/datasets", role="app", json=offer("x")), "wrong-role"
    )
    assert_problem(call_api(node, "GET", "/v1/metrics", role="steward"), "wrong-role")
    assert_problem(call_api(node, "GET", "/v1/records", role="app"), "wrong-role")
    assert_problem(
        call_api(node, "GET", "/v1/sources/nothing", role="steward"), "source-not-configured"
    )
    path = node.folder / "tokens.json"
    entries = json.loads(path.read_text())["tokens"]
    entries[0]["expires_at_ms"] = 1
    path.write_text(json.dumps({"version": 1, "tokens": entries}))
    expired = {"app": "demo-app", "steward": "demo-steward"}
    assert entries[0]["name"] in expired.values()
    role = next(role for role, name in expired.items() if name == entries[0]["name"])
    assert_problem(call_api(node, "GET", "/v1/status", role=role), "expired-token")
    entries[0]["expires_at_ms"] = 2**60
    path.write_text(json.dumps({"version": 1, "tokens": entries}) + " ")
    assert call_api(node, "GET", "/v1/status", role=role).status_code == 200


def test_validation_errors_identify_fields(cluster: Cluster) -> None:
    node = cluster["housing"]
    wrong = offer("x") | {"colour": "red", "name": "Not A Name"}
    content = assert_problem(call_api(node, "POST", "/v1/datasets", json=wrong), "invalid-request")
    assert {fault["field"] for fault in content["errors"]} == {"body.colour", "body.name"}
    broken = {"content": b"{", "headers": {"Content-Type": "application/json"}}
    assert_problem(call_api(node, "POST", "/v1/datasets", **broken), "invalid-request")
    assert_problem(call_api(node, "GET", "/v1/nothing"), "not-found")
    assert "empty?" in assert_problem(call_api(node, "GET", "/v1/grants/"), "not-found")["detail"]
    assert_problem(call_api(node, "DELETE", "/v1/datasets"), "method-not-allowed")
    assert_problem(call_api(node, "GET", "/v1/datasets?cursor=zz"), "invalid-request")
    assert_problem(call_api(node, "GET", "/v1/grants/" + "0" * 64), "not-found")
    assert_problem(call_api(node, "GET", "/v1/grants/" + "x" * 64), "invalid-request")
    assert_problem(call_api(node, "GET", "/v1/blocks/999999"), "not-found")
    for large in (b" " * 5_000_000, iter([b" " * 5_000_000])):
        sent = {"content": large, "headers": AS_JSON.copy()}
        assert_problem(call_api(node, "POST", "/v1/datasets", **sent), "body-too-large")
    for body, why in (
        (b'{"name": "a", "fields": [{"name": "b", "name": "c"}]}', "repeats the member 'name'"),
        (b'{"name": "\xff"}', "not UTF-8"),
        (b'{"name": ' + b"1" * 5_000 + b"}", "too many digits"),
        (b"[" * 33 + b"1" + b"]" * 33, "nested too deeply"),
        (b"[" * 50_000 + b"]" * 50_000, "nested too deeply"),
    ):
        answer = call_api(node, "POST", "/v1/datasets", content=body, headers=AS_JSON.copy())
        assert why in assert_problem(answer, "invalid-request")["detail"]
    told = assert_problem(call_api(node, "GET", "/v1/grants?limit=1&limit=2"), "invalid-request")
    assert told["errors"] == [{"field": "query.limit", "message": "given 2 times"}]
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    plain = call_api(node, "POST", "/v1/datasets", content=json.dumps(offer("x")), headers=form)
    assert (
        "send Content-Type: application/json" in assert_problem(plain, "invalid-request")["detail"]
    )


def test_unencodable_value_is_rejected_with_its_location(cluster: Cluster) -> None:
    calendar = {"title": "x", "utc_offset": "+00:00", "weekend": [10**20], "holidays": ["\ud800"]}
    enrolment = {"concordat": "enrolment/1", "fingerprint": "\ud800", "enrolment": "\ud800"}
    action = {"action": "admit-department", "enrolment": enrolment | {"signatures": ["\ud800"]}}
    for path, role, body, count in (
        ("/v1/documents/calendar", "steward", calendar, 2),
        ("/v1/proposals", "delegate", {"action": action, "reason": "x"}, 3),
    ):
        sent = {"content": json.dumps(body), "headers": AS_JSON.copy()}
        refused = call_api(cluster["housing"], "POST", path, role=role, **sent)
        assert len(assert_problem(refused, "invalid-request")["errors"]) == count


def test_filter_that_can_never_match_is_rejected(cluster: Cluster) -> None:
    wrong = {
        "/v1/records?kind=grant.revoked": "expected one of consortium.propose, ",
        "/v1/events?kind=nope": "expected one of consortium.propose, ",
        "/v1/records?department=nope": "nope is not a department",
        "/v1/grants?provider=nope": "nope is not a department",
        "/v1/datasets?publisher=nope": "nope is not a department",
    }
    for path, said in wrong.items():
        refused = assert_problem(call_api(cluster["housing"], "GET", path), "invalid-request")
        assert said in refused["detail"], path


def test_arbitrary_strings_in_url_cause_no_server_error(cluster: Cluster) -> None:
    node = cluster["housing"]
    for path, verbs in call_api(node, "GET", "/v1/openapi.json").json()["paths"].items():
        for taken in verbs.get("get", {}).get("parameters", []):
            if taken["in"] == "query" and '"string"' in json.dumps(taken["schema"]):
                odd = {taken["name"]: "\u00e9\x00"}
                answer = call_api(node, "GET", path.translate(BARE), params=odd)
                assert answer.status_code < 500, (path, taken["name"])


def test_exchange_is_refused_identically_with_and_without_query(cluster: Cluster) -> None:
    node = cluster["housing"]
    wanted = {"grant_id": "0" * 64, "purpose": "dpv:Marketing", "case": "c", "query": {}}
    right = json.dumps(wanted).encode()
    bodies = [right, b"{", b"[]", b"\xff", b"[" * 50_000, right[:-1] + b', "colour": 1}']
    bodies.append(json.dumps(wanted | {"case": ""}).encode())
    kinds = []
    asked = [("app", body) for body in bodies] + [("auditor", right), (None, right)]
    for role, body in asked:
        first, second = (
            call_api(node, "POST", path, role=role, content=body, headers=AS_JSON.copy())
            for path in ("/v1/exchanges", "/v1/exchanges?timeout_ms=5000")
        )
        assert first.json() == second.json() and first.status_code == second.status_code
        assert first.headers["content-type"] == second.headers["content-type"]
        kinds.append(first.json()["type"].rpartition(":")[2])
    assert kinds == ["not-found", *["invalid-request"] * 6, "wrong-role", "no-token"]


def test_dry_run_reports_outcome_and_writes_nothing(cluster: Cluster) -> None:
    node = cluster["housing"]
    path = "/v1/datasets?dry_run=true"
    assert call_api(node, "POST", path, json=offer("dry")).json()["allowed"] is True
    call_api(node, "POST", "/v1/datasets", json=offer("wet")).raise_for_status()
    verdict = call_api(node, "POST", path, json=offer("wet")).json()
    assert (verdict["allowed"], verdict["code"]) == (False, "dataset-exists")
    assert_problem(call_api(node, "GET", "/v1/datasets/housing/dry"), "not-found")
    again = assert_problem(call_api(node, "POST", "/v1/datasets", json=offer("wet")), "refused")
    assert again["code"] == "dataset-exists"


def test_idempotency_key_maps_to_one_record_across_restart(cluster: Cluster) -> None:
    node = cluster["tourism"]
    key = {"Idempotency-Key": "the-key"}
    first = call_api(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    again = call_api(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    assert again["record_id"] == first["record_id"] and again["height"] == first["height"]
    other = call_api(node, "POST", "/v1/datasets", json=offer("other"), headers=dict(key))
    assert_problem(other, "idempotency-key-reused")
    node.stop()
    node.start()
    cluster.wait_ready(node)
    later = call_api(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    assert later["record_id"] == first["record_id"]
    other = call_api(node, "POST", "/v1/datasets", json=offer("other"), headers=dict(key))
    assert_problem(other, "idempotency-key-reused")


class RecordFactory:
    """Builds pre-signed records with a department's record key."""

    def __init__(self, cluster: Cluster, department: str) -> None:
        seed = (cluster[department].folder / "keys" / "record.key").read_text()
        self.signer = Signer(bytes.fromhex(seed.strip()))
        self.ledger_id = parse_genesis_file(cluster.genesis.read_bytes()).ledger_id
        self.department = department
        self.number = 0

    def record(self, **changes: Any) -> bytes:
        self.number += 1
        name = changes.pop("name", f"made-{self.number}")
        described = Description(name, "", (Field("a", "text", ""),), None)
        attached, document = attach_document(encode(described))
        signer = changes.pop("signer", self.signer)
        now_ms = time.time_ns() // 1_000_000
        header = RecordHeader(
            version=1,
            ledger_id=self.ledger_id,
            kind="dataset.publish",
            department=self.department,
            actor=OFFLINE_ACTOR,
            key=signer.public_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + 60_000,
            nonce=(now_ms * 1000 + self.number).to_bytes(16, "big"),
            body=msgspec.Raw(encode(DatasetOffer(name, "internal", "open", False))),
            attached=attached,
        )
        spoil = changes.pop("spoil", False)
        header = msgspec.structs.replace(header, **changes)
        signature = signer.sign(record_statement(header.ledger_id, encode(header)))
        if spoil:
            signature = signature[:-1] + bytes([signature[-1] ^ 1])
        data = document if header.attached is not None else None
        return assemble_record(header, signature, attached=data).to_bytes()


def send(node: Department, raw: bytes) -> httpx2.Response:
    headers = {"Content-Type": "application/octet-stream"}
    return call_api(node, "POST", "/v1/records", content=raw, headers=headers)


def test_presigned_records_are_accepted_once_and_invalid_ones_rejected(cluster: Cluster) -> None:
    node = cluster["health"]
    maker = RecordFactory(cluster, "health")
    raw = maker.record()
    first = send(node, raw).json()
    assert send(node, raw).json()["height"] == first["height"]
    shown = call_api(node, "GET", f"/v1/records/{first['record_id']}").json()
    assert base64.b64decode(shown["raw"]) == raw and shown["body"]["name"] == "made-1"
    now_ms = time.time_ns() // 1_000_000
    nonce = (1).to_bytes(16, "big")
    send(node, maker.record(nonce=nonce)).raise_for_status()
    withdrawal = msgspec.Raw(encode(DatasetWithdraw("nothing-here", "why")))
    decomposed = msgspec.Raw(encode(DatasetWithdraw("made-1", "e\u0301")))
    cases = {
        "bad-signature": maker.record(spoil=True),
        "unknown-key": maker.record(signer=Signer(bytes(32))),
        "wrong-ledger": maker.record(ledger_id=bytes(32)),
        "expired": maker.record(created_ms=now_ms - 90_000, valid_until_ms=now_ms - 30_000),
        "not-yet-valid": maker.record(created_ms=now_ms + 60_000, valid_until_ms=now_ms + 90_000),
        "window-too-long": maker.record(valid_until_ms=now_ms + 2 * 86_400_000),
        "replayed": maker.record(nonce=nonce),
        "unknown-kind": maker.record(kind="dataset.paint", attached=None),
        "attachment-mismatch": maker.record(attached=None),
        "malformed-body": maker.record(kind="dataset.withdraw", attached=None, body=decomposed),
        "unknown-dataset": maker.record(kind="dataset.withdraw", attached=None, body=withdrawal),
        "malformed-record": raw + b"\x00",
    }
    for code, record in cases.items():
        assert assert_problem(send(node, record), "refused")["code"] == code
    assert_problem(send(node, b"\x00" * 5_000_000), "body-too-large")
    assert_problem(send(node, RecordFactory(cluster, "housing").record()), "wrong-role")
    assert call_api(node, "GET", "/readyz", role=None).status_code == 200


def test_pagination_returns_each_item_once_during_concurrent_writes(cluster: Cluster) -> None:
    node = cluster["housing"]
    for number in range(12):
        call_api(node, "POST", "/v1/datasets", json=offer(f"page-{number}")).raise_for_status()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(
            lambda: [
                call_api(node, "POST", "/v1/datasets", json=offer(f"q-{number}"))
                for number in range(8)
            ]
        )
        names: list[str] = []
        cursor = ""
        while True:
            page = call_api(node, "GET", f"/v1/datasets?publisher=housing&limit=3{cursor}").json()
            names += [item["name"] for item in page["items"]]
            if page["next"] is None:
                break
            cursor = f"&cursor={page['next']}"
        writing.result()
    assert len(set(names)) == len(names)
    assert {f"page-{number}" for number in range(12)} <= set(names)


def events(node: Department, count: int, **headers: str) -> list[tuple[str, dict[str, Any]]]:
    """Read the first events of a stream."""
    headers["Authorization"] = f"Bearer {node.tokens['steward']}"
    found: list[tuple[str, dict[str, Any]]] = []
    identity = ""
    with httpx2.stream(
        "GET", f"{node.url}/v1/events", headers=headers, trust_env=False, verify=False, timeout=30
    ) as answer:
        for line in answer.iter_lines():
            if line.startswith("id: "):
                identity = line[4:]
            elif line.startswith("data: "):
                found.append((identity, json.loads(line[6:])))
                if len(found) == count:
                    return found
    raise AssertionError("the stream ended")


def test_event_stream_resumes_without_gaps_or_duplicates(cluster: Cluster) -> None:
    node = cluster["health"]
    for number in range(10):
        call_api(node, "POST", "/v1/datasets", json=offer(f"event-{number}")).raise_for_status()
    whole = events(node, 8)
    first = events(node, 3)
    rest = events(node, 5, **{"Last-Event-ID": first[-1][0]})
    assert [event["record_id"] for _, event in first + rest] == [e["record_id"] for _, e in whole]
    wrong = call_api(node, "GET", "/v1/events", headers={"Last-Event-ID": "x"})
    assert_problem(wrong, "invalid-request")


def test_followers_forward_writes_and_serve_consistent_reads(cluster: Cluster) -> None:
    for name, node in cluster.departments.items():
        written = call_api(
            node, "POST", "/v1/datasets?wait=committed", json=offer("forwarded")
        ).json()
        assert written["height"] >= 1
        for other in cluster.departments.values():
            answer = call_api(other, "GET", f"/v1/datasets/{name}/forwarded?consistent=true")
            assert answer.status_code == 200
            assert int(answer.headers["concordat-height"]) >= written["height"]
            size, _, root = answer.headers["concordat-checkpoint"].partition(":")
            assert int(size) > 0 and len(root) == 64


def test_ledger_is_readable_as_transparency_log(cluster: Cluster) -> None:
    """Verifies C2SP tlog-tiles, consistency proofs and inclusion proofs from the response bytes."""
    node = cluster["health"]
    written = call_api(node, "POST", "/v1/datasets", json=offer("for-tools")).json()
    note = parse_note(call_api(node, "GET", "/checkpoint").content)
    checkpoint, cosignatures = from_note(note)
    genesis = parse_genesis_file(cluster.genesis.read_bytes())
    mine = next(
        entry.nodes[0] for entry in genesis.genesis.departments if entry.department == "health"
    )
    own = note.signatures[0]
    assert own.key_name == f"concordat/{genesis.ledger_id.hex()}" and len(cosignatures) >= 2
    assert is_valid_signature(mine.publication_key, note.text, own.signature)
    size = checkpoint.tree_size
    width = f"000.p/{size}" if size < 256 else "000"
    leaves = parse_entries(call_api(node, "GET", f"/tile/entries/{width}").content)
    hashes = [leaf_hash(leaf) for leaf in leaves]
    assert call_api(node, "GET", f"/tile/0/{width}").content == b"".join(hashes)
    if size < 256:
        assert root_of(hashes) == checkpoint.root
    for wrong in ("0/0", "0/999", "9/000", "0/000.p/256", "0/000.p/01", "entries/x000/000", "0/a"):
        assert call_api(node, "GET", f"/tile/{wrong}").status_code in (404, 422), wrong
    shown = call_api(node, "GET", f"/v1/ledger/consistency?old=2&new={len(leaves)}").json()
    check_consistency(
        old_size=TreeSize(2),
        old_root=root_of(hashes[:2]),
        new_size=TreeSize(len(leaves)),
        new_root=root_of(hashes),
        proof=[base64.b64decode(text) for text in shown["hashes"]],
    )
    assert_problem(call_api(node, "GET", f"/v1/ledger/consistency?old=2&new={2**40}"), "not-found")
    assert_problem(call_api(node, "GET", "/v1/ledger/consistency?old=3&new=2"), "invalid-request")
    record = written["record_id"]
    shown = call_api(node, "GET", f"/v1/records/{record}/inclusion").json()
    raw = base64.b64decode(call_api(node, "GET", f"/v1/records/{record}").json()["raw"])
    leaf, _ = msgspec.msgpack.decode(raw)
    root = root_from_inclusion(
        leaf_hash=leaf_hash(leaf),
        leaf_index=written["leaf_index"],
        tree_size=shown["tree_size"],
        proof=[base64.b64decode(text) for text in shown["hashes"]],
    )
    assert shown["leaf_index"] == written["leaf_index"]
    tile = call_api(node, "GET", f"/tile/0/000.p/{min(shown['tree_size'], 255)}").content
    if shown["tree_size"] < 256:
        assert root == root_of([tile[at : at + 32] for at in range(0, len(tile), 32)])
    assert_problem(call_api(node, "GET", "/v1/records/" + "0" * 64 + "/inclusion"), "not-found")


def test_metrics_blocks_and_checkpoints_are_served(cluster: Cluster) -> None:
    node = cluster["housing"]
    text = call_api(node, "GET", "/v1/metrics", role="operator").text
    assert "concordat_certified_height" in text and "concordat_is_leader" in text
    block = call_api(node, "GET", "/v1/blocks/1").json()
    assert block["height"] == 1 and block["tree_size"] == 0
    note = call_api(node, "GET", "/v1/checkpoint").text
    assert note.startswith("concordat/") and "\n— " in note


@pytest.mark.slow
def test_openapi_document_lists_every_returned_status(cluster: Cluster) -> None:
    node = cluster["housing"]
    described = call_api(node, "GET", "/v1/openapi.json").json()
    checked = 0
    for path, operations in described["paths"].items():
        for method, operation in operations.items():
            if path == "/v1/events":
                continue
            plain = path.replace("{grant_id}", "0" * 64).replace("{record_id}", "0" * 64)
            plain = plain.replace("{publisher}", "housing").replace("{name}", "forwarded")
            plain = plain.replace("{height}", "1")
            for role in ("steward", "operator"):
                options = {"json": {}} if method in ("post", "put") else {}
                answer = call_api(node, method.upper(), plain, role=role, **options)
                assert str(answer.status_code) in operation["responses"], (path, answer.text)
                checked += 1
    assert checked > 30


def test_auditor_queries_copy_of_live_ledger(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster["health"]
    published = call_api(node, "POST", "/v1/datasets", json=offer("audited"))
    assert published.status_code == 201
    assert published.json()["certified"]  # so one sync suffices
    mirror = create_mirror(node.url, cluster.genesis, tmp_path / "m", token=node.tokens["auditor"])
    command = (
        "audit",
        "query",
        "activity",
        "--department=health",
        f"--mirror={mirror}",
        "--format=json",
    )
    assert "dataset.publish" in str(json.loads(run(build_command("concordat", *command)))["rows"])


def test_audit_of_live_node_passes(cluster: Cluster) -> None:
    node = cluster["housing"]
    shown = run(
        build_command(
            "concordat",
            *("audit", "verify", node.url, "--genesis", str(cluster.genesis), "--no-state"),
            *("--token", node.tokens["auditor"], "--format=json"),
        )
    )
    assert json.loads(shown)["valid"] is True


WANTED = ("provider", "dataset", "fields", "purpose", "description", "legal_basis")


def create_grant(cluster: Cluster, name: str, **changes: object) -> str:
    """Publish a health dataset and grant it to housing. `changes` override the request's fields."""
    node = cluster["health"]
    published = offer(name) | {
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
    }
    assert call_api(node, "POST", "/v1/datasets", json=published).status_code == 201
    year_ms = 365 * 86_400_000
    wanted = {
        "provider": "health",
        "dataset": name,
        "fields": ["id_number"],
        "purpose": "dpv:RequestedServiceProvision",
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": int(time.time() * 1000),
        "valid_until_ms": int(time.time() * 1000) + year_ms // 2,
    }
    asked = call_api(cluster["housing"], "POST", "/v1/grants", json=wanted | changes)
    assert asked.status_code == 201, asked.text
    grant_id: str = asked.json()["record_id"]
    approved = call_api(node, "POST", f"/v1/grants/{grant_id}/approve?version=1")
    assert approved.status_code == 200, approved.text
    return grant_id


def test_partial_approval_shows_consumer_what_changed(cluster: Cluster) -> None:
    grant_id = create_grant(cluster, "in-part")
    provider, consumer = cluster["health"], cluster["housing"]
    known = call_api(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    limits = {"exchanges_max": 9, "rows_max": 1_000}
    amended = call_api(
        consumer, "POST", f"/v1/grants/{grant_id}/amend", json=wanted | {"limits": limits}
    )
    assert amended.status_code == 200, amended.text
    call_api(
        provider, "GET", f"/v1/grants/{grant_id}?consistent=true"
    )  # until it has the new version
    path = f"/v1/grants/{grant_id}/approve"
    assert call_api(provider, "POST", path).status_code == 422, "the version has no default"
    outdated = call_api(provider, "POST", f"{path}?version=1")
    assert assert_problem(outdated, "refused")["code"] == "version-mismatch"
    path += "?version=2"
    wider = call_api(provider, "POST", path, json={"limits": {"exchanges_max": 10}})
    assert assert_problem(wider, "refused")["code"] == "exceeds-request"
    assert (
        call_api(provider, "POST", path, json={"limits": {"exchanges_max": 3}}).status_code == 200
    )
    known = call_api(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    assert (known["limits"]["exchanges_max"], known["limits"]["rows_max"]) == (3, 1_000)
    assert known["original_request"]["limits"]["exchanges_max"] == 9
    assert known["allows_exchange"]


def test_disclosure_date_of_deferred_grant_can_be_changed(cluster: Cluster) -> None:
    day_ms, now_ms = 86_400_000, int(time.time() * 1000)
    deferred = {"disclosure": "deferred", "deferred_until_ms": now_ms + 30 * day_ms}
    grant_id = create_grant(cluster, "investigated", **deferred)
    provider, consumer = cluster["health"], cluster["housing"]
    path, until_ms = f"/v1/grants/{grant_id}", now_ms + 60 * day_ms
    later = {"until_ms": until_ms, "reason": "a witness is still to be heard"}
    refused = assert_problem(call_api(consumer, "POST", f"{path}/defer", json=later), "refused")
    assert refused["code"] == "not-the-provider"
    assert call_api(provider, "POST", f"{path}/defer", json=later).status_code == 200
    known = call_api(consumer, "GET", f"{path}?consistent=true").json()
    assert (known["disclosure"], known["deferred_until_ms"]) == ("deferred", until_ms)
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    shown_by_get = {name: known[name] for name in ("disclosure", "deferred_until_ms")}
    tried = call_api(consumer, "POST", f"{path}/amend?dry_run=true", json=wanted | shown_by_get)
    assert tried.json()["allowed"], tried.text
    renewed = call_api(consumer, "POST", f"{path}/amend", json=wanted)
    assert renewed.status_code == 200, "a new version keeps the disclosure"
    moved = call_api(
        consumer, "POST", f"{path}/amend", json=wanted | {"deferred_until_ms": until_ms}
    )
    assert "deferred_until_ms needs" in str(assert_problem(moved, "invalid-request"))
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(
        base_url=provider.url, headers={"Sec-Fetch-Site": "same-origin"}, timeout=60
    ) as browser:
        browser.post(page, data={"secret": provider.tokens["steward"]})
        shown = browser.get(page).text
    assert "then each lookup of their data" in shown
    assert "changed the date of disclosure for the grant" in shown
    assert later["reason"] in shown


def test_pending_actions_are_listed_for_department(cluster: Cluster) -> None:
    grant_id = create_grant(cluster, "waited-for")
    provider, consumer = cluster["health"], cluster["housing"]

    def waiting(department: Department) -> dict[str, Any]:
        path = "/v1/grants?awaiting=me&consistent=true"
        items = call_api(department, "GET", path).json()["items"]
        return {item["grant_id"]: item["next_action"]["action"] for item in items}

    assert grant_id not in waiting(provider) | waiting(consumer)
    known = call_api(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    amended = call_api(consumer, "POST", f"/v1/grants/{grant_id}/amend", json=wanted)
    assert amended.status_code == 200, amended.text
    assert waiting(provider)[grant_id] == "decide" and grant_id not in waiting(consumer)
    call_api(provider, "POST", f"/v1/grants/{grant_id}/ask?version=2", json={"reason": "why?"})
    assert waiting(consumer)[grant_id] == "answer" and grant_id not in waiting(provider)


def test_unambiguous_id_prefix_is_accepted(cluster: Cluster) -> None:
    node = cluster["health"]
    grant_id = create_grant(cluster, "shortened")
    short = grant_id[:16]
    for path in ("grants", "records"):
        assert grant_id in call_api(node, "GET", f"/v1/{path}/{short}?consistent=true").text
    asked = {"reason": "enough"}
    assert call_api(node, "POST", f"/v1/grants/{short}/suspend", json=asked).status_code == 200
    assert_problem(call_api(node, "GET", "/v1/grants/ffffffff"), "not-found")


def test_suspended_grant_lists_departments_that_must_resume_it(cluster: Cluster) -> None:
    node, grant_id = cluster["health"], create_grant(cluster, "rests")
    stopped = call_api(
        node, "POST", f"/v1/grants/{grant_id}/suspend", json={"reason": "a question"}
    )
    assert stopped.status_code == 200, stopped.text
    known = call_api(node, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    assert known["suspended_by"] == ["health"]
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(
        base_url=node.url, headers={"Sec-Fetch-Site": "same-origin"}, timeout=60
    ) as browser:
        browser.post(page, data={"secret": node.tokens["steward"]})
        shown = browser.get(page).text
    assert "until every department that suspended the grant has resumed it" in shown


def test_oversized_query_is_rejected_before_sending(cluster: Cluster) -> None:
    query = {"where": {"id_number": "x" * QUERY_BYTES_MAX}}
    wanted = {"grant_id": create_grant(cluster, "asked-much"), "case": "c", "query": query}
    wanted |= {"purpose": "dpv:RequestedServiceProvision"}
    node = cluster["housing"]
    verdict = call_api(node, "POST", "/v1/exchanges?dry_run=true", json=wanted).json()
    refused = assert_problem(
        call_api(node, "POST", "/v1/exchanges", json=wanted), "invalid-request"
    )
    assert verdict["code"] == refused["code"] == "query-refused" and not verdict["allowed"]
    assert verdict["detail"] == refused["detail"] and str(QUERY_BYTES_MAX) in refused["detail"]


@pytest.mark.parametrize("query", ["", "?dry_run=true"])
def test_override_in_signed_text_is_refused_by_name(cluster: Cluster, query: str) -> None:
    text = "a\u202eb"
    action = {"action": "change-setting", "name": "decide-days-open", "value": 2}
    for role, path, field, body in (
        ("steward", "datasets", "title", offer("turned") | {"title": text}),
        ("steward", "datasets", "translations", offer("turned") | {"translations": {"de": text}}),
        ("steward", "datasets/turned/withdraw", "reason", {"reason": text}),
        ("steward", f"grants/{'0' * 64}/revoke", "reason", {"reason": text}),
        ("delegate", "proposals", "reason", {"action": action, "reason": text}),
    ):
        response = call_api(cluster["health"], "POST", f"/v1/{path}{query}", role=role, json=body)
        assert response.status_code < 500
        assert field in response.text and "U+202E" in response.text, response.text
