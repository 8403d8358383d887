"""The exchange gateway between two real nodes, including dishonest and slow providers."""

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.node_pair import PURPOSE, Pair, run
from support.provider_pipeline import prepare
from support.transfers import wait_until_reading

from contracts.emergencies import EmergencyReview
from contracts.exchanges import Receipt
from contracts.grants import GrantDecision, get_grant
from ledger.codec import encode
from ledger.records import assemble_record
from node.admin.dev import _submit
from node.errors import Unavailable
from node.gateway.exchange.batcher import ReceiptTerms
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import ReleaseHeader, Resume
from node.gateway.exchange.provider.server import Provider
from node.gateway.exchange.subject_tags import NO_SUBJECTS
from node.gateway.exchange.vault.journals import UnfinishedExchange
from node.privacy.consent.lookup import ConsentLookup
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.peers.frames import Request
from node.replication.peers.rpc import ResponsePart, RpcError, RpcServer
from node.replication.replica.ports import Rejected
from node.replication.runtime.node import OutcomeUnknown
from node.web.handlers.problems import Problem
from node.web.handlers.submit import block_releases, stopped_grant_id, submit_signed
from node.web.tokens import Token

pytestmark = pytest.mark.slow

SHORT_TIMEOUT_S = 3.0
"""A timeout that a test waits out. Even on a busy machine, the request first reaches its source."""

ROWS = 9_000


def test_exchange_is_receipted_verified_and_acknowledged(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        received = await pair.exchange({"id_number": "SYN-0001"})
        with closing(received):
            assert received.read_chunk().rows == (("SYN-0001", "Ada Example", True),)
        async for _ in pair.consumer.node.events.heights(-1, certified=True):
            grant = get_grant(pair.consumer.node.view(), pair.grant_id)
            assert grant is not None
            if grant.acknowledged == 1:
                assert (grant.exchanges, grant.rows, grant.voided) == (1, 10, 0)
                return

    run(tmp_path, scenario)


def test_vault_is_reopened_without_blocking_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        store = pair.provider.vault._storage.store
        reopen, opened_in = store._open, []

        has_space = threading.Event()

        def open_if_there_is_space() -> Any:
            opened_in.append(threading.current_thread())
            if not has_space.is_set():
                raise Unavailable("the disk is full")
            return reopen()

        monkeypatch.setattr(store, "_open", open_if_there_is_space)
        store._failed = True
        store._db.close()
        store._db = None
        assert (
            await pair.refused({"id_number": "SYN-0001"}, timeout_s=SHORT_TIMEOUT_S) == "not-ready"
        )
        has_space.set()
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        assert len(opened_in) >= 2 and threading.current_thread() not in opened_in

    run(tmp_path, scenario)


def test_refusal_reaches_application_when_vault_is_unreadable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        def unread(_: bytes) -> bool:
            raise Unavailable("the disk is gone")

        await _submit(pair.provider, "grant.revoke", GrantDecision(pair.grant_id, "over"), None)
        monkeypatch.setattr(pair.consumer.vault.entries, "is_known", unread)
        assert await pair.refused({"id_number": "SYN-0001"}) == "grant-revoked"

    run(tmp_path, scenario)


def test_content_that_differs_from_receipt_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider.provider
        honest = provider._release

        async def other(opened: Any, *, start: int) -> AsyncIterator[bytes]:
            async for part in honest(opened, start=start):
                for chunk in part():
                    yield chunk.replace(b"Ada", b"Eve")

        monkeypatch.setattr(provider, "_release", other)
        assert await pair.refused({"id_number": "SYN-0001"}) == "receipt-mismatch"

    run(tmp_path, scenario)


def test_content_without_certified_receipt_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider.provider

        async def serve(sender: bytes, body: bytes) -> AsyncIterator[bytes]:
            _, asked = provider._authorizer.parse(sender, body)
            prepared = await prepare(provider._builder, await provider._authorizer.authorize(asked))
            hashes, content = tuple(prepared.result.hashes), prepared.result.chunk(0)
            prepared.result.discard()
            opening = (prepared.blinding, prepared.media_type, len(content), hashes)
            yield encode(ReleaseHeader(bytes(32), encode(prepared.receipt), *opening))
            yield content

        network = pair.provider.node.network
        assert network is not None
        monkeypatch.setitem(network._handlers, "exchange", serve)  # type: ignore[arg-type]
        assert (
            await pair.refused({"id_number": "SYN-0001"}, timeout_s=SHORT_TIMEOUT_S)
            == "receipt-missing"
        )

    run(tmp_path, scenario)


def test_expired_release_window_stops_release_and_voids_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        times = iter([0.0])
        monkeypatch.setattr(pair.provider.provider._clock, "monotonic_s", lambda: next(times, 11.0))
        assert await pair.refused({"id_number": "SYN-0001"}) == "release-window-expired"
        void = await pair.wait_for_void()
        assert void.delivered_bytes == 0 and "window" in void.reason

    run(tmp_path, scenario)


def test_temporarily_rejected_void_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.exchange.provider.voids.RETRY_S", 0.01)

    async def scenario(pair: Pair) -> None:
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
        await pair.wait_for_void()
        assert refused.done()

    run(tmp_path, scenario)


def test_receipt_certified_only_after_restart_is_voided(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        provider, view = pair.provider.provider, pair.provider.node.view()
        grant = get_grant(view, pair.grant_id)
        assert grant is not None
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
        key = await provider.tag_keys.get_or_create(grant)
        terms = (grant.version, grant.request.purpose, grant.request.legal_basis)
        right = ReceiptTerms(*terms, subjects_epoch=key.epoch)
        await provider._certifier._batcher.add(
            pair.grant_id, encode(receipt), rows=1, size_bytes=1, terms=right
        )
        void = await pair.wait_for_void()
        assert (void.exchange_id, void.delivered_bytes) == (receipt.exchange_id, 0)
        assert "restarted" in void.reason

    run(tmp_path, scenario)


def test_expired_suspension_record_blocks_exchanges_until_resubmitted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.exchange.provider.revocations.RETRY_S", 0.01)

    async def scenario(pair: Pair) -> None:
        department, grant_id = pair.provider, pair.grant_id
        pending = department.provider.revocations.pending

        body = GrantDecision(grant_id, "a question")
        record = department.signer.build(UnsignedRecord("grant.suspend", body, "a person"))
        async with block_releases(department, grant_id, record):
            assert pending.is_pending(grant_id)
        assert not pending.is_pending(grant_id)
        header = msgspec.structs.replace(record.header, created_ms=1, valid_until_ms=2)
        unsigned = assemble_record(header, bytes(64), attached=None)
        signature = department.node.identity.sign_record(unsigned.statement())
        with pytest.raises(asyncio.CancelledError):
            async with block_releases(
                department, grant_id, assemble_record(header, signature, attached=None)
            ):
                raise asyncio.CancelledError
        while pending.is_pending(grant_id):
            await asyncio.sleep(0)
        grant = get_grant(department.node.view(), grant_id)
        assert grant is not None and grant.status == "suspended"
        await _submit(department, "grant.resume", body, None)
        with closing(await pair.exchange({"id_number": "SYN-0001"})) as received:
            assert received.read_chunk().rows

    run(tmp_path, scenario)


def test_pending_revocation_survives_restart_during_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: Any, **__: Any) -> OutcomeUnknown:
        return OutcomeUnknown(bytes(32))

    async def scenario(pair: Pair) -> None:
        department, grant_id = pair.provider, pair.grant_id
        body = GrantDecision(grant_id, "over")
        with monkeypatch.context() as patched:
            # signed for a predecessor ledger
            patched.setattr(department.signer, "_ledger_id", bytes(32))
            record = department.signer.build(UnsignedRecord("grant.revoke", body, "a person"))
            patched.setattr(department.node, "submit", lost)
            with pytest.raises(Problem) as caught:
                async with block_releases(department, grant_id, record):
                    raise Problem("unknown-outcome", "")
            assert "other nodes may still release data" in caught.value.detail
            await department.provider.stop()
        again = Provider(
            node=department.node,
            author=department.signer,
            sources=department.sources,
            check_edition=department.provider._check_edition,
            vault=department.vault,
            spool=department.provider._builder._spool,
            export_spool=department.provider._builder._export_spool,
            tag_keys=department.provider.tag_keys,
            depositor=department.provider.depositor,
            access_log=department.access_logs.service,
            admission=department.shared.admission,
            bulkheads=department.shared.bulkheads,
            consents=ConsentLookup(
                node=department.node,
                store=department.consent.store,
                fetcher=department.consent.fetcher,
            ),
        )
        assert again.revocations.pending.is_pending(grant_id)
        again.recover()
        while again.revocations.pending.is_pending(grant_id):
            await asyncio.sleep(0)
        grant = get_grant(department.node.view(), grant_id)
        assert grant is not None and grant.status == "revoked"
        await again.stop()
        assert not department.vault.revocation_journal.list_unfinished()

    run(tmp_path, scenario)


def test_receipts_about_people_are_indistinguishable(tmp_path: Path) -> None:
    """Queries the same person twice, another person, an unknown person, and two people at once."""

    async def scenario(pair: Pair) -> None:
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

    run(tmp_path, scenario)


def test_reused_exchange_id_cannot_overwrite_openings(tmp_path: Path) -> None:
    """A restart clears the provider's replay cache."""

    async def scenario(pair: Pair) -> None:
        first = pair.build_request()
        sender, sign = pair.consumer.node.identity.node_id, pair.consumer.consumer._fetcher.sign
        await anext(pair.provider.provider.serve(sender, sign(first)))
        [receipt] = pair.receipts()
        kept = pair.provider.vault.entries.get(receipt.exchange_id)
        pair.provider.provider._authorizer._seen_ids.clear()
        assert kept is not None
        second = msgspec.structs.replace(first, request_blinding=bytes(32))
        with pytest.raises(RpcError, match="repeated-exchange"):
            await anext(pair.provider.provider.serve(sender, sign(second)))
        assert pair.provider.vault.entries.get(receipt.exchange_id) == kept

    run(tmp_path, scenario)


def test_exchange_survives_disconnect_during_source_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        network = pair.consumer.node.network
        assert network is not None
        begin = RpcServer._start_request
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # blocks the source read

            async def beginning(self: RpcServer, request: Request) -> None:
                await begin(self, request)
                if request.method == "resume":  # its handler starts before the rollback
                    asyncio.get_running_loop().call_soon(database.rollback)

            monkeypatch.setattr(RpcServer, "_start_request", beginning)
            task = asyncio.ensure_future(pair.exchange({"id_number": "SYN-0001"}))
            await wait_until_reading(pair)
            connection = await network.get_rpc_client(
                pair.provider.node.identity.node_id, timeout_s=10
            )
            connection._writer.transport.abort()
            (await task).close()
        assert len(pair.receipts()) == 1

    run(tmp_path, scenario)


def test_exchange_cancelled_during_source_read_gets_receipt_and_void(
    tmp_path: Path,
) -> None:
    """Otherwise a consumer could infer from the limits what was read, without leaving a trace."""

    async def scenario(pair: Pair) -> None:
        provider, consumer = pair.provider.provider, pair.consumer.consumer
        asked = pair.build_request()
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # blocks the source read
            answer = provider.serve(
                pair.consumer.node.identity.node_id, consumer._fetcher.sign(asked)
            )
            task = asyncio.ensure_future(anext(answer))
            await wait_until_reading(pair)
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled() and provider.in_flight == 1
        void = await pair.wait_for_void()
        assert (void.exchange_id, void.delivered_bytes) == (asked.exchange_id, 0)
        assert [each.exchange_id for each in pair.receipts()] == [asked.exchange_id]
        assert provider.in_flight == 0

    run(tmp_path, scenario, window_ms=1_000)


def test_data_written_before_cancellation_counts_as_delivered(tmp_path: Path) -> None:
    """Otherwise the consumer could read it later while the ledger shows nothing delivered."""

    async def scenario(pair: Pair) -> None:
        provider, consumer = pair.provider.provider, pair.consumer.consumer
        asked = pair.build_request()
        sender = pair.consumer.node.identity.node_id

        async def written(answer: Any) -> Any:
            async with aclosing(answer):
                return (await anext(answer))()

        first = await written(provider.serve(sender, consumer._fetcher.sign(asked)))
        resumed = await written(provider.resume(sender, encode(Resume(asked.exchange_id, 0))))
        assert resumed == first and len(first) == 2, "the header and the only chunk"
        await provider.stop()
        assert provider.served == 1 and not pair.voids()

    run(tmp_path, scenario)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_consumer_can_open_receipt_after_timeout_or_cancellation(
    tmp_path: Path, is_cancelled: bool
) -> None:
    """Otherwise an application could exhaust a grant with short timeouts, under no known case."""

    async def scenario(pair: Pair) -> None:
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # blocks the source read
            where = {"id_number": "SYN-0001"}
            task = asyncio.ensure_future(
                pair.exchange(where, timeout_s=10.0 if is_cancelled else SHORT_TIMEOUT_S)
            )
            await wait_until_reading(pair)
            if is_cancelled:
                task.cancel()
            await asyncio.wait([task])
            assert task.cancelled() or isinstance(task.exception(), ExchangeRefused)
        void = await pair.wait_for_void()
        [(exchange_id, kept)] = pair.consumer.vault.entries.find_requests("case", "case")
        assert exchange_id == void.exchange_id
        code = "cancelled" if is_cancelled else "deadline-exceeded"
        assert kept.failed is not None and kept.failed.code == code

    run(tmp_path, scenario, window_ms=1_000)


def test_stopping_provider_finishes_running_reads_and_refuses_new_ones(
    tmp_path: Path,
) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider.provider
        source = pair.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source, isolation_level=None)) as database:
            database.execute("BEGIN EXCLUSIVE")  # blocks the source read
            task = asyncio.ensure_future(pair.exchange({"id_number": "SYN-0001"}))
            await wait_until_reading(pair)
            stopping = asyncio.ensure_future(provider.stop())
            assert (
                await pair.refused({"id_number": "SYN-0002"}, timeout_s=SHORT_TIMEOUT_S)
                == "not-ready"
            )
            assert not stopping.done()
        await stopping
        (await task).close()
        assert len(pair.receipts()) == 1 and not pair.voids()

    run(tmp_path, scenario)


def test_provider_stops_despite_receipt_with_unknown_outcome(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: Any, **__: Any) -> OutcomeUnknown:
        return OutcomeUnknown(bytes(32))

    async def scenario(pair: Pair) -> None:
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        with monkeypatch.context() as patched:
            patched.setattr(pair.provider.node, "submit", lost)
            assert await pair.refused({"id_number": "SYN-0002"}) == "not-certified"
        await pair.provider.provider.stop()

    run(tmp_path, scenario)


def test_outage_fills_only_affected_consumers_slots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receipt in flight is voided once certified. Later receipts are never submitted."""

    async def scenario(pair: Pair) -> None:
        provider, node = pair.provider.provider, pair.provider.node
        submit, is_over, now_s = node.submit, asyncio.Event(), 0.0

        async def after_the_outage(*record: Any, **how: Any) -> Any:
            await is_over.wait()
            return await submit(*record, **how)

        (await pair.exchange({"id_number": "SYN-0001"})).close()
        while provider.in_flight:
            await asyncio.sleep(0)
        monkeypatch.setattr("node.gateway.exchange.provider.readiness.TIMEOUT_S", 0.05)
        monkeypatch.setattr(provider._clock, "monotonic_s", lambda: now_s)
        monkeypatch.setattr(node, "submit", after_the_outage)
        provider._table.slots.total = 4  # one consumer may use half
        refused = [await pair.refused({"id_number": "SYN-0001"}) for _ in range(3)]
        assert refused == ["not-certified", "not-certified", "source-overloaded"]
        now_s = 3_600.0
        is_over.set()
        void = await pair.wait_for_void()
        assert (void.delivered_bytes, void.reason) == (0, "release-window-expired")
        async with asyncio.timeout(30):  # the later receipt may be rejected after that void
            while provider.in_flight:
                await asyncio.sleep(0.01)
        assert len(pair.receipts()) == 2

    run(tmp_path, scenario)


def test_timeout_before_the_read_counts_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider, vault = pair.provider.provider, pair.provider.vault
        proceed, ended = threading.Event(), threading.Event()
        pack = provider._builder._run_job

        def late(*given: Any) -> Any:
            proceed.wait()
            try:
                return pack(*given)
            finally:
                ended.set()

        monkeypatch.setattr(provider._builder, "_run_job", late)
        assert await pair.refused({"id_number": "SYN-0001"}) == "source-timeout"
        proceed.set()
        await asyncio.to_thread(ended.wait)
        grant = get_grant(pair.provider.node.view(), pair.grant_id)
        assert grant is not None
        key = await provider.tag_keys.get_or_create(grant)
        assert vault.subjects.get_tag_proof(key.prover.public_key, "SYN-0001") is None
        assert not pair.receipts()

    run(tmp_path, scenario)


def test_revocation_blocks_exchanges_only_if_record_is_valid(tmp_path: Path) -> None:
    """Tries an all-zero signature, an expired record, and then a valid one."""

    async def stopped_by(pair: Pair, raw: bytes) -> tuple[bool, str]:
        """Submit a record. Returns whether it blocked exchanges while pending, and its outcome."""
        stopped, app = False, Token("desk", "steward", "", expires_at_ms=2**62)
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

    async def scenario(pair: Pair) -> None:
        body = GrantDecision(pair.grant_id, "over")
        draft = UnsignedRecord(kind="grant.revoke", body=body, actor="desk")
        record = pair.provider.signer.build(draft)
        forged = assemble_record(record.header, bytes(64), attached=None)
        assert await stopped_by(pair, forged.to_bytes()) == (False, "bad-signature")
        identity = pair.provider.node.identity
        late = msgspec.structs.replace(record.header, created_ms=1, valid_until_ms=2)
        unsigned = assemble_record(late, bytes(64), attached=None)
        expired = assemble_record(late, identity.sign_record(unsigned.statement()), attached=None)
        assert await stopped_by(pair, expired.to_bytes()) == (False, "expired")
        assert await stopped_by(pair, record.to_bytes()) == (True, "accepted")

    run(tmp_path, scenario)


def test_records_that_stop_grant_block_exchanges_on_submission() -> None:
    grant_id = bytes([7] * 32)
    for kind in ("grant.revoke", "grant.suspend"):
        assert stopped_grant_id(kind, GrantDecision(grant_id, "over")) == grant_id
    assert stopped_grant_id("grant.resume", GrantDecision(grant_id, "again")) is None
    review = EmergencyReview(grant_id, "unjustified", "nothing was found")
    assert stopped_grant_id("emergency.review", review) == grant_id
    justified = EmergencyReview(grant_id, "justified", "a flood")
    assert stopped_grant_id("emergency.review", justified) is None


def test_revocation_stops_release_between_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider.provider
        with closing(sqlite3.connect(tmp_path / "registry" / "residents.db")) as db, db:
            db.executemany(
                "INSERT INTO residents VALUES (?, ?, '2000-01-01', 1)",
                [(f"SYN-{number:06d}", "x" * 60) for number in range(ROWS)],
            )
        honest = provider._release

        async def interrupted(opened: Any, *, start: int) -> AsyncIterator[ResponsePart]:
            async for part in honest(opened, start=start):
                yield part
                if opened.sent == 2:
                    provider.revocations.pending.begin(pair.grant_id)

        monkeypatch.setattr(provider, "_release", interrupted)
        assert await pair.refused({}, timeout_s=50.0) == "grant-revoked"
        void = await pair.wait_for_void()
        assert 0 < void.delivered_bytes < ROWS * 60 and void.reason == "grant-revoked"
        assert await pair.refused({"id_number": "SYN-0001"}) == "grant-revoked"
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            grant = get_grant(pair.provider.node.view(), pair.grant_id)
            assert grant is not None
            if grant.denied:
                return

    run(tmp_path, scenario)


def test_whole_dataset_is_returned_only_on_explicit_request(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        for query in ({}, {"where": {}}, {"limit": 10}, {"all": False}):
            data_request = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
            with pytest.raises(ExchangeRefused, match='"all": true'):
                await pair.consumer.consumer.exchange(data_request, timeout_s=10)
        with closing(await pair.exchange({})) as received:
            assert len(received.read_chunk().rows) == 3

    run(tmp_path, scenario)


def test_endless_release_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(pair: Pair) -> None:
        release = pair.provider.provider._release

        async def stall(exchange: Any, *, start: int) -> AsyncIterator[bytes]:
            part = await anext(release(exchange, start=start))
            yield part()[0]  # only the header
            await asyncio.Event().wait()

        (await pair.exchange({"id_number": "SYN-0001"})).close()
        monkeypatch.setattr(pair.provider.provider, "_release", stall)
        monkeypatch.setattr(
            "node.gateway.exchange.consumer.release_fetcher.get_setting", lambda *_: 0
        )
        assert (
            await pair.refused({"id_number": "SYN-0001"}, timeout_s=SHORT_TIMEOUT_S)
            == "release-interrupted"
        )

    run(tmp_path, scenario)


def test_filter_on_ungranted_field_is_refused(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        assert await pair.refused({"born": "1990-01-31"}) == "query-refused"

    run(tmp_path, scenario)


def test_lagging_provider_catches_up_before_denying(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider, node = pair.provider.provider, pair.provider.node
        view = node.executed_view
        heights: list[int | None] = []

        class Empty:
            """A ledger view without any grants."""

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

    run(tmp_path, scenario)
