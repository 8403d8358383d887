"""Service calls between two nodes: receipts, tags, failures, dishonest peers and large bodies."""

import gzip
import json
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support import services
from support.forensics import list_exchanges
from support.service_pair import ServicePair, run_service_pair
from support.services import PDF, PERSON, Reply, read_body
from support.transfers import SkippingClock, after_each_chunk, wait_for_voids, wait_until_clean

from contracts.catalogue import Query
from contracts.exchanges import response_commitment
from contracts.grants import GrantDecision, get_subject_tag_key
from contracts.services import CALL_MEDIA_TYPE, ResponseHead, parse_call
from contracts.subjects import subject_tag
from ledger.codec import encode
from ledger.tree import leaf_hashes
from ledger.vrf import VrfKey
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import FILE_CHUNK_BYTES
from node.gateway.exchange.provider.call_adapter import CallAdapter
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.gateway.sources.service import ServiceSource
from node.replication.peers.rpc import RpcError
from node.web.health.runtime_checks import HEALTH_METHOD

pytestmark = pytest.mark.slow

PARENT, CHILD, UNKNOWN = "SYN-0007", "SYN-0008", "SYN-0404"
CERTIFICATE = f"/persons/{PARENT}/certificate"
API_KEY_SETTING = 'headers = { X-Api-Key = "made-up" }'
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def get_last_tagged(harness: ServicePair) -> dict[str, tuple[str, ...]]:
    """Return the fields about each person in the latest receipt."""
    provider, exchange_id = harness.pair.provider, harness.pair.receipts()[-1].exchange_id
    entry = dict(list_exchanges(provider.vault))[exchange_id]
    assert isinstance(entry, ProviderEntry)
    public_key = get_subject_tag_key(provider.node.view(), harness.grant_id, entry.subjects_epoch)
    key = VrfKey(provider.vault.subjects.get_tag_key(public_key or b"") or b"")
    names = {subject_tag(key, harness.grant_id, name): name for name in (PARENT, CHILD, UNKNOWN)}
    return {names[tag]: group.fields for group in entry.subjects for tag in group.tags}


def test_call_is_forwarded_once_under_a_receipt_with_its_persons(tmp_path: Path) -> None:
    async def commitments(harness: ServicePair) -> None:
        request = harness.build(CERTIFICATE, traceparent=TRACE)
        response = await harness.call(request)
        assert (
            response.content.head
            and dict(response.content.head.headers)["content-type"] == "application/pdf"
        )
        assert read_body(response) == PDF
        [received], [receipt] = harness.service.received, harness.pair.receipts()
        assert received.target == "/api" + CERTIFICATE
        assert {name: value for name, value in received.headers.items() if name != "host"} == {
            "accept-encoding": "identity",
            "x-api-key": "made-up",
            "concordat-consumer": "service-desk",
            "concordat-application": services.APPLICATION,
            "concordat-purpose": services.PURPOSE,
            "concordat-exchange": response.exchange_id.hex(),
            "traceparent": TRACE,
        }
        assert receipt.response == response_commitment(
            harness.pair.consumer.node.ledger_id,
            blinding=response.receipt.response_blinding,
            media_type=CALL_MEDIA_TYPE,
            hashes=leaf_hashes([encode(response.content.head), PDF]),
        )
        entry = dict(list_exchanges(harness.pair.consumer.vault))[response.exchange_id]
        assert isinstance(entry, ConsumerEntry) and parse_call(entry.query) == request.parsed.call
        assert get_last_tagged(harness) == {PARENT: ("get_certificate",)}

    async def usual_shapes(harness: ServicePair) -> None:
        """An identifier in the path, the query or the body; an object, a list, nested persons."""
        posted = harness.build("/queries", json.dumps({"id": PARENT}).encode(), traceparent="\n")
        for request, expected, tagged in [
            (f"/persons/{PARENT}", PERSON, {PARENT, CHILD}),
            (f"/persons?id={PARENT}", [PERSON], {PARENT}),
            ("/persons?name=S%61mple", [PERSON], {PARENT}),
            (posted, PERSON, {PARENT}),
        ]:
            assert read_body(await harness.call(request)) == json.dumps(expected).encode()
            assert set(get_last_tagged(harness)) == tagged
        assert harness.service.received[2].target == "/api/persons?name=S%61mple"
        assert harness.service.received[3].body == posted.parsed.body

    async def own_errors(harness: ServicePair) -> None:
        response = await harness.call(f"/persons/{UNKNOWN}")
        assert response.content.head and response.content.head.status == 404
        assert b"no such person" in read_body(response) and set(get_last_tagged(harness)) == {
            UNKNOWN
        }
        for status in (204, 302, 503):
            reply = Reply(b"", status, {"Location": "/api/persons", "Retry-After": "0"})
            harness.service.respond = lambda _, reply=reply: reply  # type: ignore[misc]
            with closing(await harness.call(CERTIFICATE)) as response:
                assert (response.content.status, response.chunks) == (status, 1)
        assert len(harness.service.received) == 4

    async def narrow_grant(harness: ServicePair) -> None:
        await harness.grant(["get_person"])
        assert json.loads(read_body(await harness.call(f"/persons/{PARENT}"))) == PERSON
        assert get_last_tagged(harness) == dict.fromkeys((PARENT, CHILD), ("get_person",))
        assert (await harness.refusal_of(CERTIFICATE)).code == "field-not-granted"
        assert len(harness.service.received) == 1

    run_service_pair(
        tmp_path,
        commitments,
        usual_shapes,
        own_errors,
        narrow_grant,
        source_settings=API_KEY_SETTING,
    )


def test_failing_service_releases_nothing_but_named_persons_are_tagged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def failures(harness: ServicePair) -> None:
        source, finished = harness.pair.provider.sources.for_dataset("persons"), threading.Event()
        assert isinstance(source, ServiceSource)
        compressed = {"Content-Type": services.JSON, "Content-Encoding": "gzip"}
        key = "secret-of-the-provider"
        monkeypatch.setattr(source._client, "_read_api_key", lambda: key)
        failing: list[tuple[Callable[[Any], Reply | None], str]] = [
            (lambda _: Reply(b"", 307, {"Location": f"/?key={key}"}), "source-invalid-data"),
            (lambda _: Reply({"next": f"/?key={key}"}), "source-invalid-data"),
            (lambda _: None, "source-interrupted"),
            (lambda _: Reply(b"{}", headers={"Content-Length": "9"}), "source-interrupted"),
            (lambda _: Reply(gzip.compress(b"{}")[:-4], 200, compressed), "source-invalid-data"),
            (lambda _: Reply(b"", 504) if finished.wait(50) else None, "source-timeout"),
        ]
        for count, (harness.service.respond, code) in enumerate(failing, 1):
            source.timeout_s = 0.3 if count == len(failing) else 30
            refusal = await harness.refusal_of(f"/persons/{PARENT}")
            assert refusal.code == code and "secret" not in refusal.detail
            assert len(harness.pair.receipts()) == count and set(get_last_tagged(harness)) == {
                PARENT
            }
        finished.set()
        await wait_for_voids(harness.pair, len(failing))
        assert {void.delivered_bytes for void in harness.pair.voids()} == {0}
        source.timeout_s = 30
        monkeypatch.setattr(source._client, "origin", source._client.origin.copy_with(port=1))
        assert (await harness.refusal_of(CERTIFICATE)).code == "source-unavailable"
        assert len(harness.pair.receipts()) == len(failing), "the service was not reached"
        await wait_until_clean(harness.pair)

    run_service_pair(tmp_path, failures, source_settings=API_KEY_SETTING)


def test_neither_node_trusts_the_others_account_of_a_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def dishonest_consumer(harness: ServicePair) -> None:
        honest = harness.build("/queries", json.dumps({"id": PARENT}).encode())
        parsed = honest.parsed
        forged = [replace(parsed, body=json.dumps({"id": CHILD}).encode())]
        changes: list[dict[str, Any]] = [
            {"subjects": ()},
            {"subjects": (UNKNOWN,)},
            {"operation": "get_certificate"},
            {"path": f"/persons/{PARENT}/notices"},
            {"headers": (("authorization", "Bearer admin"), *parsed.call.headers)},
            {"body_bytes": 2**30},
        ]
        forged += [replace(parsed, call=msgspec.structs.replace(parsed.call, **c)) for c in changes]
        codes = [(await harness.refusal_of(replace(honest, parsed=each))).code for each in forged]
        assert codes == [*["invalid-call"] * 6, "body-too-large"]
        on_table = await harness.refusal_of(replace(honest, grant_id=harness.pair.grant_id))
        assert on_table.code == "field-not-granted"
        query = DataRequest(harness.grant_id, services.PURPOSE, "", {"all": True}, None, "tester")
        with monkeypatch.context() as patch, pytest.raises(ExchangeRefused, match="is a service"):
            everything = Query((), limit=None, select_all=True)
            patch.setattr(
                "node.gateway.exchange.consumer.client.parse_request_query", lambda *_: everything
            )
            await harness.pair.consumer.consumer.exchange(query, timeout_s=10)
        assert not harness.service.received and not harness.pair.receipts()

    async def dishonest_provider(harness: ServicePair) -> None:
        fetch = CallAdapter.fetch
        lies: list[tuple[str, str, Any, str]] = [
            ("/persons?name=Sample", "mode", "write", "access mode"),
            (CERTIFICATE, "media_type", "text/csv", "media type"),
            (CERTIFICATE, "subjects", {UNKNOWN: frozenset(["get_certificate"])}, "data subjects"),
        ]
        for url, name, value, complaint in lies:

            def lie(adapter: CallAdapter, result: Any, it: Any = (name, value)) -> int:
                rows = fetch(adapter, result)
                setattr(adapter, *it)
                return rows

            with monkeypatch.context() as patch:
                patch.setattr(CallAdapter, "fetch", lie)
                assert complaint in (await harness.refusal_of(url)).detail
        cookie = encode(ResponseHead(200, (("set-cookie", "session=1"),)))
        for target, value, complaint in [
            ("provider.call_adapter.encode", lambda _: cookie, "reserved header"),
            ("spool.FILE_CHUNK_BYTES", 16, "wrong size"),
        ]:
            with monkeypatch.context() as patch:
                patch.setattr(f"node.gateway.exchange.{target}", value)
                assert complaint in (await harness.refusal_of(CERTIFICATE)).detail

    run_service_pair(
        tmp_path, dishonest_consumer, dishonest_provider, source_settings=API_KEY_SETTING
    )


def serve_document(harness: ServicePair, chunks: int) -> bytes:
    """Serve a document of this many chunks and one byte, and return its digest."""

    def generate() -> Iterator[bytes]:
        for number in range(chunks):
            yield number.to_bytes(4, "big") * (FILE_CHUNK_BYTES // 4)
        yield b"\n"

    headers = {"Content-Length": str(chunks * FILE_CHUNK_BYTES + 1)}
    harness.service.respond = lambda _: Reply(generate(), headers=headers)
    return hash_all(generate())


def hash_all(pieces: Iterator[bytes]) -> bytes:
    digest = sha256()
    for piece in pieces:
        digest.update(piece)
    return digest.digest()


@pytest.mark.parametrize("chunks", [64, pytest.param(1_024, marks=pytest.mark.extended)])
def test_document_passes_in_constant_memory(tmp_path: Path, chunks: int) -> None:
    async def download(harness: ServicePair) -> None:
        digest = serve_document(harness, chunks)
        tracemalloc.start()
        try:
            response = await harness.call(CERTIFICATE)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        with closing(response):
            assert hash_all(map(response.result.chunk, range(1, response.chunks))) == digest
        assert peak_bytes < 40 * FILE_CHUNK_BYTES, "for both nodes and the service together"
        await wait_until_clean(harness.pair)

    run_service_pair(
        tmp_path, download, timeout_s=max(60, chunks / 4), source_settings=API_KEY_SETTING
    )


def test_only_large_bodies_need_further_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    async def transfers(harness: ServicePair) -> None:
        pair, methods = harness.pair, []
        for network in (pair.consumer.node.network, pair.provider.node.network):
            assert network is not None

            async def recording(*given: Any, call: Any = network.call, **how: Any) -> Any:
                if given[1] != HEALTH_METHOD:
                    methods.append(given[1])
                async for chunk in call(*given, **how):
                    yield chunk

            monkeypatch.setattr(network, "call", recording)
        (await harness.call(CERTIFICATE)).close()  # creates the tag key
        methods.clear()
        harness.service.respond = lambda _: Reply(PDF)
        assert read_body(await harness.call(CERTIFICATE)) == PDF and methods == ["call"]

        upload = harness.build(
            "/queries", json.dumps({"id": PARENT, "scan": "x" * 3_000_000}).encode()
        )
        (await harness.call(upload)).close()
        assert harness.service.received[-1].body == upload.parsed.body
        assert methods[1:] == ["call", "call-body"]
        with monkeypatch.context() as patch:
            patch.setattr("node.gateway.exchange.provider.call_receiver.BODIES_MAX", 0)
            assert (await harness.refusal_of(upload)).code == "source-overloaded"
        assert not pair.provider.provider._calls._body_quota.used

        async def steal(_: Any = None) -> None:
            [exchange_id] = pair.consumer.consumer._fetcher._attempts
            with pytest.raises(RpcError, match="unknown-exchange"):
                await anext(pair.consumer.consumer.serve_body(bytes(32), exchange_id))

        async def disturb(sent: int) -> None:
            await clock.expire_window()
            if sent == 2:
                await steal()
                network = pair.consumer.node.network
                assert network is not None
                peer = pair.provider.node.identity.node_id
                (await network.get_rpc_client(peer, timeout_s=10))._writer.transport.abort()

        clock, digest = SkippingClock(pair, monkeypatch), serve_document(harness, 3)
        methods.clear()
        with after_each_chunk(pair, disturb):
            assert sha256(read_body(await harness.call(CERTIFICATE))).digest() == digest
        assert methods == ["call", "resume", "close"] and len(harness.service.received) == 4

        async def revoke(_sent: int) -> None:
            await _submit(
                pair.provider, "grant.revoke", GrantDecision(harness.grant_id, "end"), None
            )

        with after_each_chunk(pair, revoke):
            assert (await harness.refusal_of(CERTIFICATE)).code == "grant-revoked"
        await wait_until_clean(pair)

    run_service_pair(tmp_path, transfers, source_settings=API_KEY_SETTING)
