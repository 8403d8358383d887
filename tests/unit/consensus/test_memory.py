"""Tests for `consensus.memory`: in-memory storage and unsigned proposals."""

from hashlib import sha256

from support.raft_cluster import A, make_log

from consensus import EntryVerdict, HardState, LogEntry, LogPosition, PendingWrite
from consensus.memory import MemoryStorage, UnsignedProposals
from consensus.types import NO_HASH


def test_new_storage_is_empty() -> None:
    storage = MemoryStorage()
    assert storage.hard_state() == HardState(0, None, 0)
    assert storage.compacted() == LogPosition(0, 0, NO_HASH)
    assert storage.last_index() == 0 and storage.entry(1) is None


def test_write_appends_replaces_and_truncates_at_both_ends() -> None:
    storage = MemoryStorage()
    log = make_log(1, 1, 2, 2)
    storage.write(PendingWrite(HardState(2, A, 1), None, tuple(log), 4))
    assert [storage.entry(index) for index in range(6)] == [None, *log, None]
    assert storage.hard_state() == HardState(2, A, 1) and storage.last_index() == 4
    other = make_log(1, 1, 3, data="other")
    storage.write(PendingWrite(None, None, (other[2],), 3))
    assert storage.entry(3) == other[2] and storage.entry(4) is None
    assert storage.hard_state() == HardState(2, A, 1)
    start = LogPosition(2, 1, log[1].hash)
    storage.write(PendingWrite(None, start, (), 3))
    assert storage.compacted() == start and storage.last_index() == 3
    assert [storage.entry(index) for index in range(1, 4)] == [None, None, other[2]]
    storage.write(PendingWrite(None, None, (), 3))
    assert storage.compacted() == start


def test_unsigned_proposals_accept_everything_and_chain_hashes() -> None:
    proposals = UnsignedProposals()
    assert proposals.sign(term=1, index=2, previous_hash=NO_HASH, data=b"x") == b""
    assert (proposals.sign_term(1), proposals.mac(term=1, index=0)) == (b"", b"")
    entry = LogEntry(258, 772, b"data", A, b"")
    before = bytes(range(32))
    text = before + bytes([0] * 6 + [1, 2]) + bytes([0] * 6 + [3, 4]) + b"data"
    assert proposals.entry_hash(entry, before) == sha256(text).digest()
    assert proposals.evaluate(entry, before) is EntryVerdict.ACCEPT
    assert proposals.is_valid_term_consent(voter=A, term=1, signature=b"any") is True
    assert proposals.now_ms() == 0 and proposals.is_early(2**62) is False
    assert proposals.is_late(-(2**62)) is False
