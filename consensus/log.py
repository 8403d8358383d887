"""The Raft log on top of its storage, and the outbox of messages that wait for a write.

    0 … compacted │ … stable │ … in flight │ … last
                  └ stored ──┘ └ in memory ─────────┘     commit ≤ last, applied ≤ commit

Invariants: compacted ≤ applied ≤ commit ≤ last; stable ≤ last; terms never decrease along the log.
A leader of a higher term may overwrite an entry above `commit`, but never one at or below it.
Recently stored entries are also cached in memory, up to a limit, so that a leader need not read
them back.

The start of the log moves in two ways (Raft §7). `compact` discards entries that are applied and
durable. `restart` replaces the whole log with the position of a snapshot from another node. Both
become durable with the next write.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Protocol

from consensus.messages import AnyMessage
from consensus.ready import OutgoingMessage, PendingWrite
from consensus.types import (
    HardState,
    HashedEntry,
    LogCorrupt,
    LogEntry,
    LogPosition,
    NodeId,
    RaftIndex,
    Term,
)


class LogStorage(Protocol):
    """Read access to the durable log, as of the last completed write."""

    def hard_state(self) -> HardState:
        """Return the durable term, vote and commit index. A new store has zeros."""

    def compacted(self) -> LogPosition:
        """Return the position just before the first stored entry.

        This is the last `PendingWrite.log_start` that was written, or index 0 and term 0 if there
        was none.
        """

    def last_index(self) -> int:
        """Return the last stored entry's index, or that of `compacted()` if there is none."""

    def entry(self, index: int) -> HashedEntry | None:
        """Return the stored entry at `index`, or None if there is none."""


class Log:
    """The Raft log: stored entries, plus newer ones that are only in memory."""

    __slots__ = (
        "_cache_bytes",
        "_cached_bytes_max",
        "_compacted",
        "_in_flight_last",
        "_memory",
        "_start_moved",
        "_storage",
        "_taken_last",
        "commit",
        "last",
        "stable",
    )

    def __init__(self, storage: LogStorage, *, commit: int, cached_bytes_max: int) -> None:
        self._storage = storage
        self._compacted = storage.compacted()
        self._memory: dict[int, HashedEntry] = {}
        self._cache_bytes = 0
        self._cached_bytes_max = cached_bytes_max
        self.last = RaftIndex(storage.last_index())
        self.stable = self.last
        self.commit = RaftIndex(commit)
        self._taken_last = self.last
        self._in_flight_last: RaftIndex | None = None
        self._start_moved = False
        if not self._compacted.index <= commit <= self.last:
            raise LogCorrupt(f"commit index {commit} is outside the stored log")

    @property
    def last_term(self) -> Term:
        """The last entry's term (Raft §5.4.1)."""
        term = self.term_at(self.last)
        assert term is not None, "the last entry is always known"
        return term

    @property
    def compacted(self) -> LogPosition:
        """The position just before the log's first entry. Entries at or below it cannot be read."""
        return self._compacted

    @property
    def has_unwritten(self) -> bool:
        """True if entries or a new log start are waiting to be written."""
        return self._taken_last < self.last or self._start_moved

    def get(self, index: int) -> HashedEntry:
        """Return the entry at `index`, compacted < index ≤ last.

        Raises LogCorrupt if it is missing from storage.
        """
        logged = self._memory.get(index)
        if logged is None:
            logged = self._storage.entry(index)
            if logged is None or logged.entry.index != index:
                raise LogCorrupt(f"entry {index} is not in the store")
        return logged

    def point(self, index: int) -> LogPosition | None:
        """Return the position at `index`, or None if that is outside the log."""
        if index == self._compacted.index:
            return self._compacted
        if not self._compacted.index < index <= self.last:
            return None
        return self._point(index)

    def term_at(self, index: int) -> Term | None:
        """Return the term of the entry at `index`, or None if that is outside the log."""
        if self._compacted.index < index <= self.last:
            return Term(self.get(index).entry.term)
        return Term(self._compacted.term) if index == self._compacted.index else None

    def hash_at(self, index: int) -> bytes:
        """Return the hash of the entry at `index`, compacted ≤ index ≤ last."""
        if self._compacted.index < index <= self.last:
            return self.get(index).hash
        assert index == self._compacted.index, f"index {index} is outside the log"
        return self._compacted.hash

    def is_up_to_date(self, *, last_index: int, last_term: int) -> bool:
        """Return True if a candidate's log is at least as up to date as this one (Raft §5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last)

    def append(self, entries: Iterable[HashedEntry]) -> None:
        """Add entries right after `last`."""
        for logged in entries:
            index = logged.entry.index
            assert index == self.last + 1, "appended entries must be contiguous"
            self._memory[index] = logged
            self._cache_bytes += len(logged.entry.data)
            self.last = RaftIndex(index)

    def truncate(self, first: int) -> None:
        """Remove the entries from `first` on, which conflict with a later leader's (Raft §5.3).

        If a write is in flight, its completion does not mark the removed indexes as durable,
        because it stored the old entries and not their replacements.
        """
        assert self.commit < first <= self.last, "can truncate only uncommitted entries"
        for index in range(first, self.last + 1):
            self._evict(index)
        new_last = RaftIndex(first - 1)
        self.last = new_last
        self.stable = min(self.stable, new_last)
        self._taken_last = min(self._taken_last, new_last)
        if self._in_flight_last is not None:
            self._in_flight_last = min(self._in_flight_last, new_last)

    def take_unwritten(self) -> tuple[LogPosition | None, tuple[HashedEntry, ...]]:
        """Return the log's new start (None if unchanged) and the new entries, for one write.

        The write is in flight until `written()` is called.
        """
        assert self._in_flight_last is None, "a batch is already in flight"
        start = self._compacted if self._start_moved else None
        entries = tuple(self.get(at) for at in range(self._taken_last + 1, self.last + 1))
        self._taken_last = self._in_flight_last = self.last
        self._start_moved = False
        return start, entries

    def written(self) -> None:
        """Mark the entries of the in-flight write as durable, unless they were truncated since."""
        assert self._in_flight_last is not None, "no batch is in flight"
        self.stable = max(self.stable, self._in_flight_last)
        self._in_flight_last = None
        self._trim_cache()

    def compact(self, index: int) -> None:
        """Discard the durable entries up to `index`."""
        index = min(index, self.stable)
        if index <= self._compacted.index:
            return
        assert index <= self.commit, "cannot compact uncommitted entries"
        first = self._compacted.index + 1
        self._compacted = self._point(index)
        self._start_moved = True
        for at in range(first, index + 1):
            self._evict(at)

    def restart(self, start: LogPosition) -> None:
        """Replace the log with an empty one that starts after `start` (Raft §7).

        The commit index becomes that of `start`. The new log is not durable until the next write
        completes. A write that is already in flight does not count.
        """
        assert start.index > self.commit, "cannot replace committed entries"
        for index in list(self._memory):
            self._evict(index)
        self._compacted = start
        self._start_moved = True
        self.last = self.commit = self._taken_last = RaftIndex(start.index)
        self.stable = RaftIndex(0)
        if self._in_flight_last is not None:
            self._in_flight_last = RaftIndex(0)

    def commit_to(self, index: int) -> bool:
        """Advance the commit index. Returns True if it changed."""
        if index <= self.commit:
            return False
        assert index <= self.last, "cannot commit beyond the last entry"
        self.commit = RaftIndex(index)
        return True

    def committed_after(self, index: int, *, bytes_max: int) -> tuple[HashedEntry, ...]:
        """Return committed entries after `index`: up to `bytes_max` of data, but at least one."""
        entries: list[HashedEntry] = []
        size = 0
        for at in range(index + 1, self.commit + 1):
            logged = self.get(at)
            size += len(logged.entry.data)
            if entries and size > bytes_max:
                break
            entries.append(logged)
        return tuple(entries)

    def size_of(self, first: int, last: int) -> int:
        """Return the size in bytes of the entries first … last, as `data_bytes` counts it."""
        return data_bytes(self.get(index).entry for index in range(first, last + 1))

    def find_conflict_by_term(self, *, index: int, term: int) -> LogPosition:
        """Return the last position with at most this index and term, where two logs may agree.

        This lets log backtracking (end of Raft §5.3) take one round trip per term, not per entry.
        """
        first = self._compacted.index
        indexes = range(first + 1, min(index, self.last) + 1)
        count = bisect_right(indexes, term, key=lambda at: self.get(at).entry.term)
        return self._point(first + count) if count else self._compacted

    def _point(self, index: int) -> LogPosition:
        logged = self.get(index)
        return LogPosition(index, logged.entry.term, logged.hash)

    def _evict(self, index: int) -> None:
        logged = self._memory.pop(index, None)
        if logged is not None:
            self._cache_bytes -= len(logged.entry.data)

    def _trim_cache(self) -> None:
        """Evict the oldest stored entries from memory until the cache is within its limit."""
        while self._cache_bytes > self._cached_bytes_max and self._memory:
            index = next(iter(self._memory))
            if index > self.stable:
                return
            self._evict(index)


def data_bytes(entries: Iterable[LogEntry]) -> int:
    """Return the size of the entries' data in bytes, plus 64 for each entry's frame."""
    return sum(len(entry.data) + 64 for entry in entries)


# The outbox holds back each message until the state that it depends on is durable.
#
#     held ── the next write starts ──> in flight ── the write completes ──> sendable
#
# A message that needs no write, or whose state is already durable, is sendable immediately. Waiting
# messages are deduplicated, so a stalled disk accumulates no more than the windows of
# `consensus.leader` allow.


class Outbox:
    """Outgoing messages, and the hard state that is durable or being written.

    Invariant: `_in_flight` is None if and only if no write is in flight.

    Attributes:
        durable: The hard state of the last completed write. Its commit index may lag the log's.
    """

    __slots__ = (
        "_held",
        "_in_flight",
        "_in_flight_state",
        "_log",
        "_sendable",
        "durable",
    )

    def __init__(self, log: Log, durable: HardState) -> None:
        self._log = log
        self.durable = durable
        self._sendable: list[OutgoingMessage] = []
        self._held: list[OutgoingMessage] = []
        self._in_flight: list[OutgoingMessage] | None = None
        self._in_flight_state: HardState | None = None

    def send(self, to: NodeId, message: AnyMessage) -> None:
        """Send a message that does not depend on any write."""
        self._put(self._sendable, to, message)

    def send_durably(self, to: NodeId, message: AnyMessage, hard: HardState) -> None:
        """Send a message once `hard`'s term and vote and the whole log are durable."""
        latest = self.durable if self._in_flight_state is None else self._in_flight_state
        if (hard.term, hard.vote) != (latest.term, latest.vote) or self._log.has_unwritten:
            self._put(self._held, to, message)
        elif self._in_flight is not None:
            self._put(self._in_flight, to, message)
        else:
            self._put(self._sendable, to, message)

    def take_unwritten(self, hard: HardState) -> PendingWrite | None:
        """Start the next write and return it.

        Returns None if there is nothing to write or a write is already in flight.
        """
        if self._in_flight is not None:
            return None
        has_changed = hard != self.durable
        if not has_changed and not self._log.has_unwritten and not self._held:
            return None
        self._in_flight, self._held = self._held, []
        self._in_flight_state = hard if has_changed else None
        log_start, entries = self._log.take_unwritten()
        return PendingWrite(self._in_flight_state, log_start, entries, self._log.last)

    def written(self) -> None:
        """Mark the in-flight write as durable, and release the messages that depend on it."""
        assert self._in_flight is not None, "no write is in flight"
        self._sendable += self._in_flight
        self._in_flight = None
        self.durable = self._in_flight_state or self.durable
        self._in_flight_state = None
        self._log.written()

    def take(self) -> tuple[OutgoingMessage, ...]:
        """Remove and return all sendable messages."""
        if not self._sendable:
            return ()
        messages, self._sendable = self._sendable, []
        return tuple(messages)

    def _put(self, queue: list[OutgoingMessage], to: NodeId, message: AnyMessage) -> None:
        outgoing = OutgoingMessage(to, message)
        if queue is self._sendable or outgoing not in queue:
            queue.append(outgoing)
