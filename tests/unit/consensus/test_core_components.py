"""The core's components in isolation: the log, the outbox and the `Ready` output."""

import pytest
from support.raft_cluster import (
    ONE,
    START,
    A,
    B,
    C,
    Node,
    SignedProposals,
    entry_point,
    make_append,
    make_log,
    messages_of,
)

from consensus import EntryVerdict, LogPosition, PendingWrite
from consensus import messages as m
from consensus.log import Log, Outbox
from consensus.memory import MemoryStorage
from consensus.ready import OutgoingMessage, SoftState
from consensus.types import NO_HASH, HardState, LogCorrupt, Role

FIVE_ENTRIES = make_log(1, 1, 2, 4, 4)


def log_of(*terms: int, commit: int = 0, cached: int = 10**6) -> Log:
    entries = {logged.entry.index: logged for logged in make_log(*terms)}
    storage = MemoryStorage(entries=entries, last=len(terms))
    return Log(storage, commit=commit, cached_bytes_max=cached)


# The log.


def test_indexes_outside_log_are_unknown() -> None:
    log = log_of(1, 1)
    assert [log.term_at(index) for index in (-1, 0, 1, 2, 3)] == [None, 0, 1, 1, None]
    assert log.point(0) == START
    with pytest.raises(AssertionError, match="^index 3 is outside the log$"):
        log.hash_at(3)


def test_lost_or_misplaced_stored_entry_terminates_node() -> None:
    log = log_of(1, 1)
    storage = log._storage
    assert isinstance(storage, MemoryStorage)
    storage.entries[1] = storage.entries[2]
    with pytest.raises(LogCorrupt, match="entry 1 is not in the store"):
        log.get(1)
    del storage.entries[2]
    with pytest.raises(LogCorrupt, match="entry 2 is not in the store"):
        log.get(2)


@pytest.mark.parametrize(
    ("index", "term", "found"),
    [(5, 4, 5), (9, 9, 5), (5, 3, 3), (4, 2, 3), (2, 4, 2), (5, 1, 2), (5, 0, 0), (0, 4, 0)],
)
def test_conflict_hint_is_newest_entry_of_no_later_term(index: int, term: int, found: int) -> None:
    log = log_of(1, 1, 2, 4, 4, commit=2)
    expected = entry_point(FIVE_ENTRIES, found) if found else START
    assert log.find_conflict_by_term(index=index, term=term) == expected
    log.compact(2)
    if found >= 2:
        assert log.find_conflict_by_term(index=index, term=term) == expected


def test_conflict_hint_never_precedes_compacted_index() -> None:
    log = log_of(1, 1, 2, 4, 4, commit=3)
    log.compact(3)
    assert log.find_conflict_by_term(index=5, term=1) == entry_point(FIVE_ENTRIES, 3)
    assert log.find_conflict_by_term(index=1, term=9) == entry_point(FIVE_ENTRIES, 3)
    assert log.find_conflict_by_term(index=4, term=4) == entry_point(FIVE_ENTRIES, 4)
    assert log.last_term == 4


def test_only_committed_entries_are_compacted() -> None:
    log = log_of(1, 1, 1, commit=2)
    with pytest.raises(AssertionError, match="^cannot compact uncommitted entries$"):
        log.compact(3)


def test_logs_are_compared_by_last_term_then_length() -> None:
    log = log_of(1, 2, 2)
    assert log.is_up_to_date(last_index=3, last_term=2)
    assert log.is_up_to_date(last_index=1, last_term=3)
    assert not log.is_up_to_date(last_index=2, last_term=2)
    assert not log.is_up_to_date(last_index=9, last_term=1)


def test_log_rejects_invalid_operations() -> None:
    log = log_of(1, 1, 1, commit=2)
    with pytest.raises(AssertionError, match="^appended entries must be contiguous$"):
        log.append(make_log(1, 1, 1, 1, 1)[4:])
    for first in (2, 4):
        with pytest.raises(AssertionError, match="^can truncate only uncommitted entries$"):
            log.truncate(first)
    with pytest.raises(AssertionError, match="^cannot commit beyond the last entry$"):
        log.commit_to(4)
    with pytest.raises(AssertionError, match="^no batch is in flight$"):
        log.written()
    with pytest.raises(AssertionError, match="^cannot replace committed entries$"):
        log.restart(LogPosition(2, 1, NO_HASH))
    log.take_unwritten()
    with pytest.raises(AssertionError, match="^a batch is already in flight$"):
        log.take_unwritten()


def test_commit_index_is_monotonic() -> None:
    log = log_of(1, 1, 1)
    assert [log.commit_to(index) for index in (2, 1, 2, 3)] == [True, False, False, True]
    assert log.commit == 3


def test_committed_entries_are_returned_in_batches_of_at_least_one() -> None:
    log = log_of(1, 1, 1, 1, commit=3)
    size = len(log.get(1).entry.data)
    for limit, count in ((1, 1), (size, 1), (2 * size, 2), (2 * size + 1, 2), (99, 3)):
        assert len(log.committed_after(0, bytes_max=limit)) == count
    assert [each.entry.index for each in log.committed_after(2, bytes_max=99)] == [3]
    assert log.committed_after(3, bytes_max=99) == ()


def test_stored_entries_are_cached_up_to_limit() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=7)
    entries = make_log(*[1] * 5)
    log.append(entries[:4])
    _, taken = log.take_unwritten()
    assert list(taken) == entries[:4]
    log.append(entries[4:])
    log.written()
    assert sorted(log._memory) == [4, 5]
    assert log._cache_bytes == sum(len(each.entry.data) for each in log._memory.values()) <= 7
    log._cached_bytes_max = log._cache_bytes
    log._trim_cache()
    assert sorted(log._memory) == [4, 5], "exactly as much as the limit stays"
    log.take_unwritten()
    log.truncate(5)
    assert 5 not in log._memory
    log.written()
    assert log._cache_bytes == sum(len(each.entry.data) for each in log._memory.values())


def test_unstored_entries_are_never_evicted() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=1)
    entries = make_log(1, 1, 1)
    log.append(entries[:1])
    log.take_unwritten()
    log.append(entries[1:])
    log.written()
    assert sorted(log._memory) == [2, 3]
    assert (log.stable, log.has_unwritten) == (1, True)


def test_truncation_is_rewritten_from_truncation_point() -> None:
    log = log_of(1, 1, 1)
    assert not log.has_unwritten
    log.truncate(2)
    assert (log.last, log.stable, log.has_unwritten) == (1, 1, False)
    new = make_log(1, 2)
    log.append(new[1:])
    assert log.has_unwritten
    assert log.take_unwritten() == (None, (new[1],))
    assert not log.has_unwritten
    log.written()
    assert log.stable == 2


def test_truncation_keeps_unstored_entries_in_memory() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=10**6)
    entries = make_log(1, 1, 1)
    log.append(entries)
    log.truncate(3)
    assert [log.get(index) for index in (1, 2)] == entries[:2]
    assert sorted(log._memory) == [1, 2]


def test_compaction_frees_memory_but_keeps_unstored_entries() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=10**6)
    entries = make_log(1, 1, 1, 1)
    log.append(entries[:2])
    log.take_unwritten()
    log.written()
    log.append(entries[2:])
    log.commit_to(2)
    log.compact(2)
    assert sorted(log._memory) == [3, 4]
    assert log.get(3) == entries[2]
    assert log._cache_bytes == sum(len(each.entry.data) for each in entries[2:])


def test_reset_log_discards_its_entries() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=10**6)
    log.append(make_log(1, 1, 1))
    start = LogPosition(7, 3, bytes(32))
    log.restart(start)
    assert (log.last, log.commit, log.stable, log.last_term) == (7, 7, 0, 3)
    assert (log._memory, log._cache_bytes, log.has_unwritten) == ({}, 0, True)
    assert log.take_unwritten() == (start, ())
    log.written()
    assert (log.stable, log.has_unwritten) == (7, False)


# The outbox.


def test_messages_are_released_when_their_write_is_durable() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=10**6)
    outbox = Outbox(log, HardState())
    hello = m.HeartbeatReply(0, 0)
    outbox.send(B, hello)
    outbox.send_durably(C, hello, HardState())
    assert outbox.take() == (OutgoingMessage(B, hello), OutgoingMessage(C, hello))
    assert outbox.take() == ()
    one, two = HardState(1, A, 0), HardState(2, None, 0)
    outbox.send_durably(B, hello, one)
    assert outbox.take() == ()
    assert outbox.take_unwritten(one) == PendingWrite(one, None, (), 0)
    assert outbox.take_unwritten(two) is None
    outbox.send_durably(C, hello, one)
    outbox.send_durably(A, hello, two)
    assert (outbox.take(), outbox.durable) == ((), HardState())
    outbox.written()
    assert outbox.take() == (OutgoingMessage(B, hello), OutgoingMessage(C, hello))
    assert outbox.durable == one
    outbox.take_unwritten(two)
    outbox.written()
    assert outbox.take() == (OutgoingMessage(A, hello),)
    assert outbox.take_unwritten(two) is None
    with pytest.raises(AssertionError, match="^no write is in flight$"):
        outbox.written()


def test_entries_only_write_keeps_durable_hard_state() -> None:
    log = Log(MemoryStorage(), commit=0, cached_bytes_max=10**6)
    hard = HardState(3, A, 0)
    outbox = Outbox(log, hard)
    log.append(make_log(1))
    assert outbox.take_unwritten(hard) == PendingWrite(None, None, tuple(make_log(1)), 1)
    outbox.send_durably(B, m.HeartbeatReply(4, 0), HardState(4, None, 0))
    outbox.written()
    assert (outbox.durable, outbox.take()) == (hard, ())


def test_commit_index_is_written_without_delaying_messages() -> None:
    log = log_of(1)
    outbox = Outbox(log, HardState(1, A, 0))
    now = HardState(1, A, 1)
    outbox.send_durably(B, m.HeartbeatReply(1, 0), now)
    assert len(outbox.take()) == 1
    unwritten = outbox.take_unwritten(now)
    assert unwritten == PendingWrite(now, None, (), 1)


# Output to the driver.


def test_soft_state_is_reported_on_change() -> None:
    node = Node(B)
    assert node.raft.ready().soft_state is None
    node.prove_term(A, 2)
    node.raft.step(A, m.Heartbeat(2, 0, 0))
    assert node.raft.ready().soft_state == SoftState(Role.FOLLOWER, 2, A)
    assert node.raft.ready().soft_state is None


def test_entries_are_returned_once_in_order_and_on_demand() -> None:
    fresh = Node(B, log=make_log(1, 1, 1), term=1, commit=2, applied=0)
    assert fresh.raft.ready(hand_out=False).committed == ()
    handed = fresh.raft.ready().committed
    assert [logged.entry.index for logged in handed] == [1, 2]
    assert fresh.raft.ready().committed == ()
    assert fresh.raft.applied_index == 0
    for index in (3, 4):
        with pytest.raises(AssertionError, match="^applied index out of range$"):
            fresh.raft.applied_to(index)
    fresh.raft.applied_to(2)
    fresh.raft.applied_to(2)
    with pytest.raises(AssertionError, match="^applied index out of range$"):
        fresh.raft.applied_to(1)


def test_only_one_write_is_in_flight() -> None:
    node = Node(A, ONE)
    node.raft.campaign()
    assert node.raft.take_unwritten() == PendingWrite(node.hard_state(1, A), None, (), 0)
    assert node.raft.take_unwritten() is None
    node.raft.persisted()
    node.raft.propose(b"x")
    unwritten = node.raft.take_unwritten()
    assert unwritten is not None and unwritten.hard_state is None
    assert [logged.entry.data for logged in unwritten.entries] == [b"x"]


def test_commit_index_and_entries_share_one_write() -> None:
    node = Node(B, term=1)
    node.disk_works = False
    log = make_log(1, 1)
    node.receive(A, make_append(log, term=1, previous=0, commit=1))
    assert node.raft.take_unwritten() == PendingWrite(
        node.hard_state(1, None, 1), None, tuple(log), 2
    )


def test_signature_covers_term_index_previous_hash_and_data() -> None:
    node = Node(A, log=make_log(1), term=1)
    node.become_leader()
    logged = node.raft.entry(2)
    assert node.proposals.signed == [(2, 2, b"")]
    assert SignedProposals(B).evaluate(logged.entry, make_log(1)[0].hash) is EntryVerdict.ACCEPT
    assert logged.hash == node.proposals.entry_hash(logged.entry, make_log(1)[0].hash)
    assert (logged.entry.proposer, logged.entry.term, logged.entry.index) == (A, 2, 2)


# A new leader.


def test_new_leader_sends_heartbeats_first() -> None:
    sent = Node(A).become_leader()
    assert messages_of(m.Heartbeat, sent) == [m.Heartbeat(1, 0, 0)] * 2
