"""A node's Raft log over its storage, and the outbox of messages that wait for a write.

    0 … compacted │ … stable │ … flying │ … last
                  └ stored ──┘ └ in memory ──────┘     commit ≤ last, applied ≤ commit

Invariants: compacted ≤ applied ≤ commit ≤ last; stable ≤ last; terms never fall along the log. A
leader of a higher term may still replace an entry above `commit`, but never one at or below it
(R20). Recently stored entries stay in memory too, up to a limit, so that a leader need not read
them back.

The log's beginning moves in two ways (Raft §7). `compact` forgets entries that are executed and
durable. `restart` replaces the whole log by the place of a state that came from elsewhere. Both
become durable with the next write.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Protocol

from consensus.messages import PROTOCOL_VERSION, AnyMessage, Message, for_version, since
from consensus.ready import OutgoingMessage, Unwritten
from consensus.types import (
    EntryPoint,
    HardState,
    LogBroken,
    LogEntry,
    Logged,
    NodeId,
    RaftIndex,
    Term,
)


class LogStorage(Protocol):
    """The durable log, as the newest finished write left it."""

    def hard_state(self) -> HardState:
        """Return the durable term, vote and commit index. A new store has zeros."""

    def compacted(self) -> EntryPoint:
        """Return the place just before the first stored entry.

        That is the newest `Unwritten.log_start` that was written, or index 0 and term 0 if there
        was none.
        """

    def last_index(self) -> int:
        """Return the last stored entry's index, or that of `compacted()` if there is none."""

    def entry(self, index: int) -> Logged | None:
        """Return the stored entry at `index`, or None if there is none."""


class Log:
    """The log: stored entries, and newer ones in memory."""

    __slots__ = (
        "_cache_bytes",
        "_cached_bytes_max",
        "_compacted",
        "_flying_last",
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
        self._memory: dict[int, Logged] = {}
        self._cache_bytes = 0
        self._cached_bytes_max = cached_bytes_max
        self.last = RaftIndex(storage.last_index())
        self.stable = self.last
        self.commit = RaftIndex(commit)
        self._taken_last = self.last
        self._flying_last: RaftIndex | None = None
        self._start_moved = False
        if not self._compacted.index <= commit <= self.last:
            raise LogBroken(f"commit index {commit} is outside the stored log")

    @property
    def last_term(self) -> Term:
        """The last entry's term (Raft §5.4.1)."""
        term = self.term_at(self.last)
        assert term is not None, "the last entry is always known"
        return term

    @property
    def compacted(self) -> EntryPoint:
        """The place just before the log's first entry. Nothing at or below it can be read."""
        return self._compacted

    @property
    def has_unwritten(self) -> bool:
        """True if entries, or another beginning, wait for a write."""
        return self._taken_last < self.last or self._start_moved

    def get(self, index: int) -> Logged:
        """Return the entry at `index`, compacted < index ≤ last.

        Raises LogBroken if the store does not hold it.
        """
        logged = self._memory.get(index)
        if logged is None:
            logged = self._storage.entry(index)
            if logged is None or logged.entry.index != index:
                raise LogBroken(f"entry {index} is not in the store")
        return logged

    def point(self, index: int) -> EntryPoint | None:
        """Return the place at `index`, or None if the log does not reach there."""
        if index == self._compacted.index:
            return self._compacted
        if not self._compacted.index < index <= self.last:
            return None
        return self._point(index)

    def term_at(self, index: int) -> Term | None:
        """Return the term of the entry at `index`, or None if the log does not reach there."""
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

    def append(self, entries: Iterable[Logged]) -> None:
        """Add entries right after `last`."""
        for logged in entries:
            index = logged.entry.index
            assert index == self.last + 1, "entries are appended without gaps"
            self._memory[index] = logged
            self._cache_bytes += len(logged.entry.data)
            self.last = RaftIndex(index)

    def truncate(self, first: int) -> None:
        """Remove the entries from `first` on: a leader of a higher term has others (Raft §5.3).

        If a write is under way, its end does not make the removed entries count as durable (R21).
        """
        assert self.commit < first <= self.last, "a committed entry is never removed"
        for index in range(first, self.last + 1):
            self._forget(index)
        kept = RaftIndex(first - 1)
        self.last = kept
        self.stable = min(self.stable, kept)
        self._taken_last = min(self._taken_last, kept)
        if self._flying_last is not None:
            self._flying_last = min(self._flying_last, kept)

    def take_unwritten(self) -> tuple[EntryPoint | None, tuple[Logged, ...]]:
        """Return the log's new beginning, if it moved, and the new entries, for one write.

        The write is under way until `written()` is called.
        """
        assert self._flying_last is None, "one batch is in flight at a time"
        start = self._compacted if self._start_moved else None
        entries = tuple(self.get(at) for at in range(self._taken_last + 1, self.last + 1))
        self._taken_last = self._flying_last = self.last
        self._start_moved = False
        return start, entries

    def written(self) -> None:
        """Note that the write under way has finished.

        Its entries are durable, unless removed since.
        """
        assert self._flying_last is not None, "no batch is in flight"
        self.stable = max(self.stable, self._flying_last)
        self._flying_last = None
        self._trim_cache()

    def compact(self, index: int) -> None:
        """Forget the entries up to `index`, as far as they are durable."""
        index = min(index, self.stable)
        if index <= self._compacted.index:
            return
        assert index <= self.commit, "only what is committed is compacted"
        first = self._compacted.index + 1
        self._compacted = self._point(index)
        self._start_moved = True
        for at in range(first, index + 1):
            self._forget(at)

    def restart(self, start: EntryPoint) -> None:
        """Replace the log by an empty one that begins after `start` (Raft §7).

        The commit index is that of `start`. Nothing of the new log is durable until the next write
        has finished. A write that is under way does not count.
        """
        assert start.index > self.commit, "what is committed is never replaced"
        for index in list(self._memory):
            self._forget(index)
        self._compacted = start
        self._start_moved = True
        self.last = self.commit = self._taken_last = RaftIndex(start.index)
        self.stable = RaftIndex(0)
        if self._flying_last is not None:
            self._flying_last = RaftIndex(0)

    def commit_to(self, index: int) -> bool:
        """Raise the commit index. Returns True if it moved."""
        if index <= self.commit:
            return False
        assert index <= self.last, "only what the log holds can be committed"
        self.commit = RaftIndex(index)
        return True

    def committed_after(self, index: int, *, bytes_max: int) -> tuple[Logged, ...]:
        """Return committed entries after `index`, at most bytes_max bytes of data, one at least."""
        entries: list[Logged] = []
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

    def newest_at_most(self, *, index: int, term: int) -> EntryPoint:
        """Return the newest entry up to `index` of a term up to `term`: logs may agree there.

        Fast back-off (Raft §5.3, end) takes one step a term, not one an entry.
        """
        first = self._compacted.index
        places = range(first + 1, min(index, self.last) + 1)
        count = bisect_right(places, term, key=lambda at: self.get(at).entry.term)
        return self._point(first + count) if count else self._compacted

    def _point(self, index: int) -> EntryPoint:
        logged = self.get(index)
        return EntryPoint(index, logged.entry.term, logged.hash)

    def _forget(self, index: int) -> None:
        logged = self._memory.pop(index, None)
        if logged is not None:
            self._cache_bytes -= len(logged.entry.data)

    def _trim_cache(self) -> None:
        """Drop the oldest stored entries from memory while they exceed the limit."""
        while self._cache_bytes > self._cached_bytes_max and self._memory:
            index = next(iter(self._memory))
            if index > self.stable:
                return
            self._forget(index)


def data_bytes(entries: Iterable[LogEntry]) -> int:
    """Return the size of the entries' data in bytes, plus 64 for each entry's frame."""
    return sum(len(entry.data) + 64 for entry in entries)


# The outbox holds each message back until the data that it rests on is durable.
#
#     held ── the next write is taken ──> flying ── the write has finished ──> free
#
# A message that needs no write, or whose data is durable already, is free at once. Equal messages
# wait only once, so a stalled disk gathers no more messages than the windows of `consensus.leader`
# allow. A message goes only to a peer whose version knows it (`consensus.messages.for_version`).


class Outbox:
    """The messages to send, and the hard state that is durable or being written.

    durable: the hard state of the newest finished write. Its commit index may lag behind the log's.
    Invariant: `_flying` is None exactly while no write is under way.
    """

    __slots__ = ("_flying", "_flying_state", "_free", "_held", "_log", "_versions", "durable")

    def __init__(self, log: Log, durable: HardState) -> None:
        self._log = log
        self.durable = durable
        self._free: list[OutgoingMessage] = []
        self._held: list[OutgoingMessage] = []
        self._flying: list[OutgoingMessage] | None = None
        self._flying_state: HardState | None = None
        self._versions: dict[NodeId, int] = {}

    def learn_version(self, peer: NodeId, version: int) -> None:
        """Note which version a peer speaks. Until then it is taken to speak the newest."""
        self._versions[peer] = version

    def understands(self, peer: NodeId, kind: type[Message]) -> bool:
        """Return True if the peer's version knows this kind of message."""
        return self._versions.get(peer, PROTOCOL_VERSION) >= since(kind)

    def send(self, to: NodeId, message: AnyMessage) -> None:
        """Send a message that needs nothing to be durable."""
        self._put(self._free, to, message)

    def send_durably(self, to: NodeId, message: AnyMessage, hard: HardState) -> None:
        """Send a message once `hard`'s term and vote and the whole log are durable."""
        known = self.durable if self._flying_state is None else self._flying_state
        if (hard.term, hard.vote) != (known.term, known.vote) or self._log.has_unwritten:
            self._put(self._held, to, message)
        elif self._flying is not None:
            self._put(self._flying, to, message)
        else:
            self._put(self._free, to, message)

    def take_unwritten(self, hard: HardState) -> Unwritten | None:
        """Return the next write, which is under way from now on.

        Returns None if there is nothing to write or a write is under way.
        """
        if self._flying is not None:
            return None
        news = hard != self.durable
        if not news and not self._log.has_unwritten and not self._held:
            return None
        self._flying, self._held = self._held, []
        self._flying_state = hard if news else None
        log_start, entries = self._log.take_unwritten()
        return Unwritten(self._flying_state, log_start, entries, self._log.last)

    def landed(self) -> None:
        """Note that the write under way is durable, and free the messages that rest on it."""
        assert self._flying is not None, "nothing is being written"
        self._free += self._flying
        self._flying = None
        self.durable = self._flying_state or self.durable
        self._flying_state = None
        self._log.written()

    def take(self) -> tuple[OutgoingMessage, ...]:
        """Return every free message, each once."""
        if not self._free:
            return ()
        free, self._free = self._free, []
        return tuple(free)

    def _put(self, queue: list[OutgoingMessage], to: NodeId, message: AnyMessage) -> None:
        fitted = for_version(message, self._versions.get(to, PROTOCOL_VERSION))
        if fitted is None:
            return
        outgoing = OutgoingMessage(to, fitted)
        if queue is self._free or outgoing not in queue:
            queue.append(outgoing)
