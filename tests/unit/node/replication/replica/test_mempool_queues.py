"""Pending records, the proposal queue, the verification cache and the write buffer."""

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import dataset

from contracts.state_machine import parse_candidate
from ledger.types import NodeId
from node.replication.replica.mempool import (
    CACHE_TTL_TICKS,
    RECHECK_TICKS,
    PendingRecords,
    ProposalQueue,
    VerificationCache,
    chunks,
)
from node.replication.replica.settings import QueueLimits
from node.replication.replica.write_buffer import WriteBuffer

CONSORTIUM = InMemoryConsortium()
ONE, OTHER = NodeId(b"1" * 32), NodeId(b"2" * 32)
RECORDS = [dataset(CONSORTIUM, "health", f"table-{number}") for number in range(5)]


def limits(records: int, size: int = 10**6) -> QueueLimits:
    return QueueLimits(records_max=records, bytes_max=size, resend_ticks=3)


def test_pending_records_are_resent_until_settled() -> None:
    waiting = PendingRecords(resend_ticks=3)
    first, second = RECORDS[:2]
    assert waiting.add(first, first.to_bytes(), tick=0)
    assert not waiting.add(first, first.to_bytes(), tick=0) and len(waiting) == 1
    assert waiting.add(second, second.to_bytes(), tick=2)
    assert waiting.overdue(tick=3) == [first.to_bytes()]
    assert waiting.overdue(tick=5) == [second.to_bytes()]
    assert waiting.resend_all(tick=9) == [first.to_bytes(), second.to_bytes()]
    assert waiting.expired(time_ms=first.header.valid_until_ms) == [
        first.record_id,
        second.record_id,
    ]
    assert waiting.settle(first.record_id) and not waiting.settle(first.record_id)
    assert first.record_id not in waiting and second.record_id in waiting


def test_resend_backs_off_exponentially_and_resets_on_leader_change() -> None:
    waiting = PendingRecords(resend_ticks=3)
    raw = RECORDS[0].to_bytes()
    assert waiting.add(RECORDS[0], raw, tick=0)
    sent = [tick for tick in range(1, 100) if waiting.overdue(tick=tick)]
    assert sent == [3, 9, 21, 45, 69, 93]
    assert waiting.resend_all(tick=100) == [raw]
    assert [tick for tick in range(101, 115) if waiting.overdue(tick=tick)] == [103, 109]


def test_records_are_not_resent_while_earlier_ones_settle_in_order() -> None:
    waiting = PendingRecords(resend_ticks=3)
    for tick, record in enumerate(RECORDS):
        assert waiting.add(record, record.to_bytes(), tick=tick)
    for tick, record in enumerate(RECORDS[:2], start=4):
        assert waiting.settle(record.record_id) and not waiting.overdue(tick=tick)
    assert waiting.settle(RECORDS[3].record_id), "it overtakes a pending record"
    sent = {tick: waiting.overdue(tick=tick) for tick in range(6, 20)}
    overtaken, last = RECORDS[2].to_bytes(), RECORDS[4].to_bytes()
    assert [raw for raws in sent.values() for raw in raws][:2] == [overtaken, last]
    assert min(tick for tick, raws in sent.items() if raws) <= 4 + RECHECK_TICKS
    assert min(tick for tick, raws in sent.items() if last in raws) >= 6 + 3


def test_proposal_queue_deduplicates_and_preserves_order() -> None:
    queue = ProposalQueue(limits(5))
    for name in (b"a", b"b", b"c", b"a"):
        assert queue.add(name, name * 10, ONE)
    assert not queue.add(b"d", b"d", ONE)
    taken = queue.take(records_max=2, bytes_max=100)
    assert taken == [(b"a", b"a" * 10), (b"b", b"b" * 10)]
    assert queue.add(b"a", b"a" * 10, ONE) and len(queue) == 1
    queue.requeue(taken)
    assert queue.take(records_max=9, bytes_max=15) == [(b"a", b"a" * 10)]
    assert queue.take(records_max=9, bytes_max=5) == [(b"b", b"b" * 10)]
    queue.on_executed([b"a", b"b"])
    assert queue.add(b"a", b"again", ONE) and len(queue) == 2
    queue.clear()
    assert len(queue) == 0 and queue.take(records_max=1, bytes_max=1) == []


def test_one_sender_cannot_monopolize_queue_or_entries() -> None:
    queue = ProposalQueue(limits(100, 1_000))
    greedy = [b"%d" % number for number in range(200)]
    assert sum(queue.add(name, b"g" * 100, ONE) for name in greedy) == 5, "half of the bytes"
    assert all(queue.add(name, b"o" * 10, OTHER) for name in (b"x", b"y", b"z"))
    taken = [name for name, _ in queue.take(records_max=4, bytes_max=1_000)]
    assert taken == [b"0", b"x", b"y", b"z"]
    assert all(queue.add(name, b"o" * 10, OTHER) for name in (b"u", b"v"))
    assert not queue.add(b"more", b"g" * 100, ONE), "proposed records still count"
    first, second = (queue.take(records_max=9, bytes_max=110) for _ in range(2))
    assert [name for name, _ in first] == [b"1", b"u"] and [name for name, _ in second] == [
        b"v",
        b"2",
    ]
    queue.on_executed([b"0", b"1"])
    assert queue.add(b"more", b"g" * 100, ONE)


def test_chunks_respect_order_and_limits() -> None:
    parts = list(chunks([b"aa", b"bb", b"cccccc", b"d"], records_max=2, bytes_max=5))
    assert parts == [(b"aa", b"bb"), (b"cccccc",), (b"d",)]


def request_checks(verification: VerificationCache, raws: list[bytes]) -> list[bytes]:
    """Request a log entry's records, and return those that need a signature check."""
    for raw in raws:
        verification.request(raw, in_log=True)
    return [raw for _, jobs in verification.take_requests() for raw, _ in jobs]


def test_signature_is_verified_once_and_evicted_after_execution() -> None:
    verification = VerificationCache(records_max=2, bytes_max=10**6)
    raws = [record.to_bytes() for record in RECORDS[:3]]
    assert (
        request_checks(verification, [*raws, b"junk"]) == raws
        and request_checks(verification, raws) == []
    )
    assert (
        verification.get_verified(raws[0]) is None and verification.get_all_verified(raws) is None
    )
    junk = verification.get_verified(b"junk")
    assert junk is not None and junk.record is None and junk.parse_error
    for raw in raws:
        verification.set_result(raw, valid=raw is not raws[1])
    verification.set_result(b"unknown", valid=True)
    found = verification.get_all_verified(raws)
    assert found is not None
    assert [each.signature_valid for each in found] == [True, False, True]
    verification.tick()
    assert (
        verification.get_verified(raws[0]) is None
        and verification.get_verified(raws[2]) is not None
    )
    verification.evict(raws)
    assert verification.get_verified(raws[2]) is None


def test_verified_records_are_evicted_by_size_age_and_refusal() -> None:
    raws = [record.to_bytes() for record in RECORDS[:3]]
    verification = VerificationCache(records_max=9, bytes_max=len(raws[1]) + len(raws[2]))
    for raw in raws:
        verification.request(raw, parse_candidate(raw))
    verification.tick()
    assert len(verification._entries) == 3, "unverified records are not evicted"
    for raw in raws:
        verification.set_result(raw, valid=True)
    verification.tick()
    assert [verification.get_verified(raw) is None for raw in raws] == [True, False, False]
    verification.evict_refused(raws[1])
    assert verification.get_verified(raws[1]) is None
    list(verification.take_requests())
    verification.request(raws[1], parse_candidate(raws[1]))
    assert len(request_checks(verification, [raws[1]])) == 2, "a log entry requests it again"
    assert not request_checks(verification, [raws[1]])
    verification.evict([raws[1]])
    verification.request(raws[2], in_log=True)
    verification.evict_refused(raws[2])
    assert verification.get_verified(raws[2]) is not None, "a log entry contains it"
    for _ in range(CACHE_TTL_TICKS):
        verification.tick()
    assert not verification._entries and not verification._bytes


class _Store:
    def __init__(self) -> None:
        self.values = {b"stored": b"s", b"gone": b"g"}

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)


def test_write_buffer_reads_pending_and_in_flight_writes() -> None:
    buffer = WriteBuffer(_Store(), last_batch_number=7)  # type: ignore[arg-type]
    buffer.put(b"a", b"1")
    buffer.delete(b"gone")
    first = buffer.take_batch(term=1, vote=None, signed_height=0)
    assert first.number == 8 and dict(first.puts) == {b"a": b"1"} and first.deletes == (b"gone",)
    assert buffer.in_flight and buffer.is_empty
    buffer.put(b"a", b"2")
    assert buffer.get(b"a") == b"2" and buffer.get(b"gone") is None
    assert buffer.get(b"stored") == b"s" and buffer.pending_bytes == 1
    with pytest.raises(AssertionError):
        buffer.take_batch(term=1, vote=None, signed_height=0)
    buffer.on_persisted(8)
    assert not buffer.in_flight
    with pytest.raises(AssertionError):
        buffer.on_persisted(8)
