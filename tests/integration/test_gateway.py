"""The exchange gateway between two real nodes: what a dishonest or slow provider cannot do."""

import asyncio
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from demo.cluster import free_ports
from support import event_loop

from contracts.emergencies import EmergencyReview
from contracts.exchanges import (
    ExchangeRequest,
    Item,
    Receipt,
    SignedRequest,
    Void,
    parse_item,
)
from contracts.grants import GrantDecision, get_grant
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.codec import encode
from ledger.genesis import Setting
from ledger.records import RecordLeaf, assemble_record, parse_leaf
from ledger.statements import exchange_request_statement
from ledger.types import LeafIndex
from node.admin.dev import _create_consortium, _set_up_sample_grant, _submit
from node.config import load_config
from node.credentials.record_signer import UnsignedRecord
from node.credentials.tokens import Token
from node.errors import Unavailable
from node.exchange.batcher import ReceiptTerms
from node.exchange.consumer import DataRequest, DataResponse
from node.exchange.errors import ExchangeRefused
from node.exchange.provider import Provider
from node.exchange.response_builder import NO_SUBJECTS
from node.exchange.spool import ReleaseHeader, Resume
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import UnfinishedExchange
from node.http.problems import Problem
from node.http.submit import block_releases, stopped_grant_id, submit_signed
from node.peers.frames import Request
from node.peers.rpc import Part, RpcError, RpcServer
from node.replica.ports import Rejected
from node.runtime.node import OutcomeUnknown
from node.server.wiring import run_node
from node.tasks.department import Department

PURPOSE = "dpv:ResearchAndDevelopment"
ROWS = 9_000


class Pair:
    """A provider's node, a consumer's, and a grant between them."""

    def __init__(
        self, provider: Department, consumer: Department, grant_id: bytes, *others: Department
    ) -> None:
        self.provider = provider
        self.consumer = consumer
        self.grant_id = grant_id
        self.others = others

    async def exchange(
        self, where: dict[str, Any], *, timeout_s: float = 10.0, **query: int
    ) -> DataResponse:
        rows = {"where": where} if where else {"all": True}
        wanted = DataRequest(self.grant_id, PURPOSE, "case", rows | query, None, "tester")
        return await self.consumer.consumer.exchange(wanted, timeout_s=timeout_s)

    def asked(self) -> ExchangeRequest:
        """Make the consumer's request for all rows, without sending it."""
        consumer = self.consumer
        known = get_grant(consumer.node.view(), self.grant_id)
        assert known is not None
        wanted = DataRequest(self.grant_id, PURPOSE, "case", {"all": True}, None, "tester")
        return consumer.consumer._create_attempt(wanted, known, repeatable=False).request

    async def refused(self, where: dict[str, Any], *, timeout_s: float = 10.0) -> str:
        with pytest.raises(ExchangeRefused) as refused:
            await self.exchange(where, timeout_s=timeout_s)
        return refused.value.code

    def voids(self) -> list[Void]:
        """Every void on the provider's ledger."""
        return [item for item in self.items("exchange.voids") if isinstance(item, Void)]

    def receipts(self) -> list[Receipt]:
        """Every receipt on the provider's ledger."""
        return [item for item in self.items("exchange.receipts") if isinstance(item, Receipt)]

    def items(self, kind: str) -> list[Item]:
        """The attachments of the records of a kind on the provider's ledger."""
        store = self.provider.node.store
        found = []
        for key, leaf in store.scan(store_keys.LEAF, b"m"):
            if not isinstance(parse_any_leaf(leaf), RecordLeaf):
                continue
            if parse_leaf(leaf).header.kind == kind:
                index = LeafIndex(store_keys.read_number(key[1:]))
                attached = store.get(store_keys.attached_key(index))
                assert attached is not None
                found += [parse_item(item) for item in parse_items(attached)]
        return found

    async def until_void(self) -> Void:
        async for _ in self.provider.node.events.heights(-1, certified=True):
            if voids := self.voids():
                return voids[-1]
        raise AssertionError("the node stopped")


def run(
    folder: Path,
    scene: Callable[[Pair], Awaitable[None]],
    *,
    prepare: Callable[[Path], None] | None = None,
    window_ms: int = 10_000,
    settings: tuple[Setting, ...] = (),
    others: tuple[str, ...] = (),
) -> None:
    """Two nodes, a scene, and an end in order. prepare: what is done to their folder before.

    settings: more of the ledger's. others: departments with further nodes.
    """
    names = ("registry", "service-desk", *others)
    port = free_ports(1 + len(names))[0]

    async def play() -> None:
        async with asyncio.timeout(60), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            grant_id = bytes.fromhex(await _set_up_sample_grant(services[:2]))
            try:
                await scene(Pair(services[0], services[1], grant_id, *services[2:]))
            finally:  # while all can still certify what waits; else a failed test would take long
                sides = [side for each in services for side in (each.consumer, each.provider)]
                await asyncio.gather(*(each.stop() for each in sides))

    agreed = sorted(
        (*settings, Setting("release-window-ms", window_ms)), key=lambda each: each.name
    )
    _create_consortium(folder, names, f"127.0.0.1:{port}", settings=tuple(agreed))
    if prepare is not None:
        prepare(folder)
    event_loop.run(play())


def test_an_exchange_is_receipted_checked_and_acknowledged(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        received = await pair.exchange({"id_number": "SYN-0001"})
        with closing(received):
            assert received.read_chunk().rows == (("SYN-0001", "Ada Example", True),)
        async for _ in pair.consumer.node.events.heights(-1, certified=True):
            known = get_grant(pair.consumer.node.view(), pair.grant_id)
            assert known is not None
            if known.acknowledged == 1:
                assert (known.exchanges, known.rows, known.voided) == (1, 10, 0)
                return

    run(tmp_path, scene)


def test_a_vault_that_has_to_be_opened_anew_holds_up_no_other_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        store = pair.provider.vault._store
        open_anew, opened_in = store._open, []

        def fail_once() -> Any:
            opened_in.append(threading.current_thread())
            if len(opened_in) == 1:
                raise Unavailable("the disk is full")
            return open_anew()

        monkeypatch.setattr(store, "_open", fail_once)
        store._failed = True
        store._db.close()
        store._db = None
        assert await pair.refused({"id_number": "SYN-0001"}) == "disk-unavailable"
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        assert len(opened_in) == 2 and threading.current_thread() not in opened_in

    run(tmp_path, scene)


def test_a_refusal_reaches_the_app_although_its_vault_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        def unread(_: bytes) -> bool:
            raise Unavailable("the disk is gone")

        await _submit(pair.provider, "grant.revoke", GrantDecision(pair.grant_id, "over"), None)
        monkeypatch.setattr(pair.consumer.vault, "has_entry", unread)
        assert await pair.refused({"id_number": "SYN-0001"}) == "grant-revoked"

    run(tmp_path, scene)


def test_a_provider_cannot_hand_over_other_content_than_it_receipted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider
        honest = provider._release

        async def other(opened: Any, *, start: int) -> AsyncIterator[bytes]:
            async for part in honest(opened, start=start):
                for chunk in part():
                    yield chunk.replace(b"Ada", b"Eve")

        monkeypatch.setattr(provider, "_release", other)
        assert await pair.refused({"id_number": "SYN-0001"}) == "receipt-mismatch"

    run(tmp_path, scene)


def test_a_provider_cannot_hand_over_without_a_certified_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider

        async def serve(sender: bytes, body: bytes) -> AsyncIterator[bytes]:
            _, asked = provider._authorizer.parse(sender, body)
            known = get_grant(pair.provider.node.view(), asked.grant_id)
            assert known is not None
            prepared = await provider._builder.prepare(asked, known)
            hashes, content = tuple(prepared.result.hashes), prepared.result.chunk(0)
            prepared.result.discard()
            yield encode(
                ReleaseHeader(bytes(32), encode(prepared.receipt), prepared.blinding, hashes, None)
            )
            yield content

        network = pair.provider.node.network
        assert network is not None
        monkeypatch.setitem(network._handlers, "exchange", serve)  # type: ignore[arg-type]
        assert await pair.refused({"id_number": "SYN-0001"}, timeout_s=1.0) == "receipt-missing"

    run(tmp_path, scene)


def test_nothing_goes_out_after_the_release_window_and_the_receipt_is_void(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        times = iter([0.0])
        monkeypatch.setattr(pair.provider.provider._clock, "monotonic_s", lambda: next(times, 11.0))
        assert await pair.refused({"id_number": "SYN-0001"}) == "release-window-expired"
        void = await pair.until_void()
        assert void.delivered_bytes == 0 and "window" in void.reason

    run(tmp_path, scene)


def test_a_void_that_the_ledger_cannot_take_yet_comes_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.exchange.voids.RETRY_S", 0.01)

    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider
        add, refused = provider._voids._batcher.add, asyncio.get_running_loop().create_future()

        def refusing_once(grant_id: bytes, data: bytes) -> Any:
            if refused.done():
                return add(grant_id, data)
            refused.set_result(Rejected("not-yet-valid", "the clock leapt"))
            return refused

        monkeypatch.setattr(provider._voids._batcher, "add", refusing_once)
        times = iter([0.0])
        monkeypatch.setattr(provider._clock, "monotonic_s", lambda: next(times, 11.0))
        assert await pair.refused({"id_number": "SYN-0001"}) == "release-window-expired"
        await pair.until_void()
        assert refused.done()

    run(tmp_path, scene)


@pytest.mark.slow
def test_a_receipt_that_is_certified_only_after_a_restart_is_void(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        provider, view = pair.provider.provider, pair.provider.node.view()
        known = get_grant(view, pair.grant_id)
        assert known is not None
        receipt = Receipt(
            exchange_id=bytes([7] * 32),
            request=bytes(32),
            response=bytes(32),
            case=bytes(32),
            rows=1,
            size_bytes=1,
            subjects=0,
            subjects_root=NO_SUBJECTS,
        )
        height = pair.provider.node.events.height
        provider._voids._unfinished = {
            receipt.exchange_id: UnfinishedExchange(pair.grant_id, height)
        }
        provider.recover()
        await asyncio.sleep(0)
        key = await provider.tag_keys.get_or_create(known)
        terms = (known.version, known.request.purpose, known.request.legal_basis)
        right = ReceiptTerms(*terms, subjects_epoch=key.epoch)
        await provider._certifier._batcher.add(
            pair.grant_id, encode(receipt), rows=1, size_bytes=1, terms=right
        )
        void = await pair.until_void()
        assert (void.exchange_id, void.delivered_bytes) == (receipt.exchange_id, 0)
        assert "restarted" in void.reason

    run(tmp_path, scene)


def test_a_suspension_whose_record_expires_stops_exchanges_until_the_ledger_has_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.exchange.revocations.RETRY_S", 0.01)

    async def scene(pair: Pair) -> None:
        department, grant_id = pair.provider, pair.grant_id
        endings = department.provider.revocations.pending

        body = GrantDecision(grant_id, "a question")
        record = department.signer.build(UnsignedRecord("grant.suspend", body, "a person"))
        async with block_releases(department, grant_id, record):
            assert endings.is_pending(grant_id)
        assert not endings.is_pending(grant_id)
        header = msgspec.structs.replace(record.header, created_ms=1, valid_until_ms=2)
        unsigned = assemble_record(header, bytes(64), attached=None)
        signature = department.node.identity.sign_record(unsigned.statement())
        with pytest.raises(asyncio.CancelledError):
            async with block_releases(
                department, grant_id, assemble_record(header, signature, attached=None)
            ):
                raise asyncio.CancelledError
        while endings.is_pending(grant_id):
            await asyncio.sleep(0)
        known = get_grant(department.node.view(), grant_id)
        assert known is not None and known.status == "suspended"
        await _submit(department, "grant.resume", body, None)
        with closing(await pair.exchange({"id_number": "SYN-0001"})) as received:
            assert received.read_chunk().rows

    run(tmp_path, scene)


def test_a_restart_during_an_outage_forgets_no_revocation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: Any, **__: Any) -> OutcomeUnknown:
        return OutcomeUnknown(bytes(32))

    async def scene(pair: Pair) -> None:
        department, grant_id = pair.provider, pair.grant_id
        body = GrantDecision(grant_id, "over")
        with monkeypatch.context() as patched:
            patched.setattr(department.signer, "_ledger_id", bytes(32))  # another one continues it
            record = department.signer.build(UnsignedRecord("grant.revoke", body, "a person"))
            patched.setattr(department.node, "submit", lost)
            with pytest.raises(Problem):
                async with block_releases(department, grant_id, record):
                    raise Problem("unknown-outcome", "")
            await department.provider.stop()
        again = Provider(
            node=department.node,
            author=department.signer,
            sources=department.sources,
            vault=department.vault,
            spool=department.provider._builder._spool,
            tag_keys=TagKeys(
                node=department.node, author=department.signer, vault=department.vault
            ),
            access_log=department.access_log,
        )
        assert again.revocations.pending.is_pending(grant_id)
        again.recover()
        while again.revocations.pending.is_pending(grant_id):
            await asyncio.sleep(0)
        known = get_grant(department.node.view(), grant_id)
        assert known is not None and known.status == "revoked"
        await again.stop()
        assert not department.vault.pending_revocations()

    run(tmp_path, scene)


def test_members_cannot_tell_one_answer_about_a_person_from_another(tmp_path: Path) -> None:
    """One person twice, another one, somebody unknown, and two at once."""

    async def scene(pair: Pair) -> None:
        asked: tuple[Any, ...] = ("SYN-0001", "SYN-0001", "SYN-0002", "SYN-9999")
        two = {"in": ["SYN-0001", "SYN-0002"]}
        rows = []
        for who in (*asked, two):
            with closing(await pair.exchange({"id_number": who})) as received:
                rows.append(len(received.read_chunk().rows))
        assert rows == [1, 1, 1, 0, 2]
        receipts = pair.receipts()
        assert {(each.rows, each.size_bytes, each.subjects) for each in receipts} == {
            (10, 10_000, 10)
        }
        assert len({each.subjects_root for each in receipts}) == len(receipts) == 5
        assert len({len(encode(each)) for each in receipts}) == 1

    run(tmp_path, scene)


def test_nobody_can_replace_what_opens_an_exchange_by_asking_under_its_id(tmp_path: Path) -> None:
    """Exchange ids stand on the ledger; after a restart the provider has no memory of them."""

    async def scene(pair: Pair) -> None:
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        [receipt] = pair.receipts()
        kept = pair.provider.vault.get(receipt.exchange_id)
        pair.provider.provider._authorizer._seen.clear()
        assert kept is not None
        request = encode(msgspec.structs.replace(pair.asked(), exchange_id=receipt.exchange_id))
        identity = pair.consumer.node.identity
        statement = exchange_request_statement(pair.provider.node.ledger_id, request)
        signed = SignedRequest(request, identity.record_key, identity.sign_record(statement))
        with pytest.raises(RpcError, match="repeated-exchange"):
            await anext(pair.provider.provider.serve(identity.node_id, encode(signed)))
        assert pair.provider.vault.get(receipt.exchange_id) == kept

    run(tmp_path, scene)


def test_an_exchange_goes_on_if_the_line_breaks_while_its_source_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider, network = pair.provider.provider, pair.consumer.node.network
        assert network is not None
        begin = RpcServer._begin
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # the read waits

            async def beginning(self: RpcServer, request: Request) -> None:
                await begin(self, request)
                if request.method == "resume":  # its handler takes the first step before this
                    asyncio.get_running_loop().call_soon(database.rollback)

            monkeypatch.setattr(RpcServer, "_begin", beginning)
            asking = asyncio.ensure_future(pair.exchange({"id_number": "SYN-0001"}))
            while not provider._certifier.preparing:
                await asyncio.sleep(0)
            line = await network.reach(pair.provider.node.identity.node_id, timeout_s=10)
            line._writer.transport.abort()
            (await asking).close()
        assert len(pair.receipts()) == 1

    run(tmp_path, scene)


def test_an_exchange_that_is_cancelled_while_its_source_is_read_has_a_receipt_and_a_void(
    tmp_path: Path,
) -> None:
    """Else a consumer could learn from the limits what was read, without a trace."""

    async def scene(pair: Pair) -> None:
        provider, consumer = pair.provider.provider, pair.consumer.consumer
        asked = pair.asked()
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # the read waits
            answer = provider.serve(
                pair.consumer.node.identity.node_id, consumer._fetcher.sign(asked)
            )
            asking = asyncio.ensure_future(anext(answer))
            while not provider._certifier.preparing:
                await asyncio.sleep(0)
            asking.cancel()
            await asyncio.wait([asking])
            assert asking.cancelled() and provider.in_flight == 1
        void = await pair.until_void()
        assert (void.exchange_id, void.delivered_bytes) == (asked.exchange_id, 0)
        assert [each.exchange_id for each in pair.receipts()] == [asked.exchange_id]
        assert provider.in_flight == 0

    run(tmp_path, scene, window_ms=1_000)


def test_what_was_written_before_a_consumer_cancels_counts_as_sent(tmp_path: Path) -> None:
    """Else it could read that later, and the ledger would say that it got nothing."""

    async def scene(pair: Pair) -> None:
        provider, consumer = pair.provider.provider, pair.consumer.consumer
        asked = pair.asked()
        sender = pair.consumer.node.identity.node_id

        async def written(answer: Any) -> Any:
            async with aclosing(answer):
                return (await anext(answer))()

        first = await written(provider.serve(sender, consumer._fetcher.sign(asked)))
        resumed = await written(provider.resume(sender, encode(Resume(asked.exchange_id, 0))))
        assert resumed == first and len(first) == 2, "the head and the only chunk"
        await provider.stop()
        assert provider.served == 1 and not pair.voids()

    run(tmp_path, scene)


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_consumer_that_gives_up_can_still_open_the_receipt(
    tmp_path: Path, is_cancelled: bool
) -> None:
    """Else an app could use up a grant with short waits, and nobody could say for which case."""

    async def scene(pair: Pair) -> None:
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # the read waits
            where = {"id_number": "SYN-0001"}
            asking = asyncio.ensure_future(
                pair.exchange(where, timeout_s=10.0 if is_cancelled else 0.5)
            )
            while not pair.provider.provider._certifier.preparing:
                await asyncio.sleep(0)
            if is_cancelled:
                asking.cancel()
            await asyncio.wait([asking])
            assert asking.cancelled() or isinstance(asking.exception(), ExchangeRefused)
        void = await pair.until_void()
        [(exchange_id, kept)] = pair.consumer.vault.find_requests("case", "case")
        assert exchange_id == void.exchange_id
        code = "cancelled" if is_cancelled else "provider-unavailable"
        assert kept.failed is not None and kept.failed.code == code

    run(tmp_path, scene, window_ms=1_000)


def test_a_provider_that_stops_records_what_it_is_reading_and_begins_nothing(
    tmp_path: Path,
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # the read waits
            asking = asyncio.ensure_future(pair.refused({"id_number": "SYN-0001"}))
            while not provider._certifier.preparing:
                await asyncio.sleep(0)
            stopping = asyncio.ensure_future(provider.stop())
            assert await pair.refused({"id_number": "SYN-0002"}) == "out-of-service"
            assert not stopping.done()
        await stopping
        assert await asking == "out-of-service"
        assert [each.exchange_id for each in pair.receipts()] == [pair.voids()[0].exchange_id]

    run(tmp_path, scene)


def test_a_provider_stops_although_it_does_not_know_what_became_of_a_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: Any, **__: Any) -> OutcomeUnknown:
        return OutcomeUnknown(bytes(32))

    async def scene(pair: Pair) -> None:
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        with monkeypatch.context() as patched:
            patched.setattr(pair.provider.node, "submit", lost)
            assert await pair.refused({"id_number": "SYN-0002"}) == "not-certified"
        await pair.provider.provider.stop()

    run(tmp_path, scene)


def test_an_outage_fills_the_consumers_places_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receipt under way is voided once it is certified. Later ones never leave the node."""

    async def scene(pair: Pair) -> None:
        provider, node = pair.provider.provider, pair.provider.node
        submit, is_over, now_s = node.submit, asyncio.Event(), 0.0

        async def after_the_outage(*record: Any, **how: Any) -> Any:
            await is_over.wait()
            return await submit(*record, **how)

        (await pair.exchange({"id_number": "SYN-0001"})).close()
        while provider.in_flight:
            await asyncio.sleep(0)
        monkeypatch.setattr("node.exchange.receipt_certifier.TIMEOUT_S", 0.05)
        monkeypatch.setattr(provider._clock, "monotonic_s", lambda: now_s)
        monkeypatch.setattr(node, "submit", after_the_outage)
        provider._table.slots.total = 4  # one consumer gets half
        refused = [await pair.refused({"id_number": "SYN-0001"}) for _ in range(3)]
        assert refused == ["not-certified", "not-certified", "busy"]
        now_s = 3_600.0
        is_over.set()
        void = await pair.until_void()
        assert (void.delivered_bytes, void.reason) == (0, "release-window-expired")
        assert len(pair.receipts()) == 2 and not provider.in_flight

    run(tmp_path, scene)


@pytest.mark.slow
def test_a_read_that_outlives_its_time_counts_no_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider, vault = pair.provider.provider, pair.provider.vault
        go_on, ended = threading.Event(), threading.Event()
        pack = provider._builder._run_job

        def late(*given: Any) -> Any:
            given[3].started_s = time.monotonic()
            go_on.wait()
            try:
                return pack(*given)
            finally:
                ended.set()

        monkeypatch.setattr(provider._builder, "_run_job", late)
        assert await pair.refused({"id_number": "SYN-0001"}) == "source-unavailable"
        go_on.set()
        await asyncio.to_thread(ended.wait)
        known = get_grant(pair.provider.node.view(), pair.grant_id)
        assert known is not None
        key = await provider.tag_keys.get_or_create(known)
        assert vault.get_tag_proof(key.prover.public_key, "SYN-0001") is None

    run(tmp_path, scene)


def test_a_revocation_stops_exchanges_only_if_the_ledger_would_accept_it(tmp_path: Path) -> None:
    """A signature of zeroes, an expired record, and then one that holds."""

    async def stopped_by(pair: Pair, raw: bytes) -> tuple[bool, str]:
        """Whether exchanges were stopped while the record was under way, and what became of it."""
        stopped, app = False, Token("an app", "app", "", expires_at_ms=2**62)
        taking = asyncio.ensure_future(
            submit_signed(pair.provider, raw, app, wait="committed", dry_run=False)
        )
        while not taking.done():
            stopped |= pair.provider.provider.revocations.pending.is_pending(pair.grant_id)
            await asyncio.sleep(0)
        try:
            await taking
        except Problem as refused:
            return stopped, refused.code
        return stopped, "accepted"

    async def scene(pair: Pair) -> None:
        body = GrantDecision(pair.grant_id, "over")
        draft = UnsignedRecord(kind="grant.revoke", body=body, actor="a person")
        record = pair.provider.signer.build(draft)
        forged = assemble_record(record.header, bytes(64), attached=None)
        assert await stopped_by(pair, forged.to_bytes()) == (False, "bad-signature")
        identity = pair.provider.node.identity
        late = msgspec.structs.replace(record.header, created_ms=1, valid_until_ms=2)
        unsigned = assemble_record(late, bytes(64), attached=None)
        expired = assemble_record(late, identity.sign_record(unsigned.statement()), attached=None)
        assert await stopped_by(pair, expired.to_bytes()) == (False, "expired")
        assert await stopped_by(pair, record.to_bytes()) == (True, "accepted")

    run(tmp_path, scene)


def test_whatever_ends_a_grant_stops_its_exchanges_as_it_is_submitted() -> None:
    grant_id = bytes([7] * 32)
    for kind in ("grant.revoke", "grant.suspend"):
        assert stopped_grant_id(kind, GrantDecision(grant_id, "over")) == grant_id
    assert stopped_grant_id("grant.resume", GrantDecision(grant_id, "again")) is None
    review = EmergencyReview(grant_id, "unjustified", "nothing was found")
    assert stopped_grant_id("emergency.review", review) == grant_id
    justified = EmergencyReview(grant_id, "justified", "a flood")
    assert stopped_grant_id("emergency.review", justified) is None


def test_a_revocation_stops_a_release_between_two_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider
        with closing(sqlite3.connect(tmp_path / "registry" / "residents.db")) as db, db:
            db.executemany(
                "INSERT INTO residents VALUES (?, ?, '2000-01-01', 1)",
                [(f"SYN-{number:06d}", "x" * 60) for number in range(ROWS)],
            )
        honest = provider._release

        async def interrupted(opened: Any, *, start: int) -> AsyncIterator[Part]:
            sent = 0
            async for part in honest(opened, start=start):
                yield part
                sent += 1
                if sent == 2:
                    provider.revocations.pending.begin(pair.grant_id)

        monkeypatch.setattr(provider, "_release", interrupted)
        assert await pair.refused({}, timeout_s=50.0) == "grant-revoked"
        void = await pair.until_void()
        assert 0 < void.delivered_bytes < ROWS * 60 and void.reason == "grant-revoked"
        assert await pair.refused({"id_number": "SYN-0001"}) == "grant-revoked"
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            known = get_grant(pair.provider.node.view(), pair.grant_id)
            assert known is not None
            if known.denied:
                return

    run(tmp_path, scene)


def test_a_whole_register_goes_out_only_if_the_query_says_so(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        for query in ({}, {"where": {}}, {"limit": 10}, {"all": False}):
            wanted = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
            with pytest.raises(ExchangeRefused, match='"all": true'):
                await pair.consumer.consumer.exchange(wanted, timeout_s=10)
        with closing(await pair.exchange({})) as received:
            assert len(received.read_chunk().rows) == 3

    run(tmp_path, scene)


def test_windows_with_a_limit_say_where_the_next_begins_while_rows_remain(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        found, offset = [], 0
        following: list[int | None] = []
        while offset is not None:
            with closing(await pair.exchange({}, limit=1, offset=offset)) as received:
                found += [row[0] for row in received.read_chunk().rows]
                following.append(offset := received.next_offset)
        assert found == ["SYN-0001", "SYN-0002", "SYN-0003"] and following == [1, 2, None]
        with closing(await pair.exchange({}, limit=1)) as received:
            assert received.next_offset is None, "no window was asked for"

    run(tmp_path, scene)


def test_a_provider_cannot_send_an_app_in_circles(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        release = Provider._release

        async def lying(self: Provider, exchange: Any, *, start: int) -> AsyncIterator[Part]:
            exchange.prepared.next_offset = 1
            async for part in release(self, exchange, start=start):
                yield part

        with closing(await pair.exchange({}, offset=1, limit=1)) as received:
            assert received.next_offset == 2
        monkeypatch.setattr(Provider, "_release", lying)
        for offset in (1, 3):  # a row, and none
            with pytest.raises(ExchangeRefused, match="does not follow this one"):
                await pair.exchange({}, offset=offset, limit=1)

    run(tmp_path, scene)


def test_a_release_that_never_ends_is_given_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        fetcher = pair.consumer.consumer._fetcher
        now = fetcher._now
        monkeypatch.setattr(fetcher, "_now", lambda: now() - 3_600)  # it began an hour ago
        assert await pair.refused({"id_number": "SYN-0001"}) == "provider-unavailable"

    run(tmp_path, scene)


def test_a_filter_by_a_field_that_is_not_granted_is_refused(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        assert await pair.refused({"born": "1990-01-31"}) == "query-refused"

    run(tmp_path, scene)


def test_a_provider_that_is_behind_catches_up_before_it_denies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider, node = pair.provider.provider, pair.provider.node
        view = node.executed_view
        heights: list[int | None] = []

        class Empty:
            """A ledger on which nothing has happened yet."""

            def get(self, key: bytes) -> bytes | None:
                return None if key.startswith(b"grant/") else view().get(key)

        barrier = node.read_barrier

        async def read_barrier(*, timeout_s: float) -> int | None:
            monkeypatch.setattr(node, "executed_view", view)
            heights.append(await barrier(timeout_s=timeout_s))
            return heights[-1]

        monkeypatch.setattr(node, "executed_view", Empty)
        monkeypatch.setattr(node, "read_barrier", read_barrier)
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        assert len(heights) == 1 and heights[0] is not None
        assert provider.denied == 0

    run(tmp_path, scene)
