"""In-memory storage and unsigned proposals, for tests, comparisons and simple drivers.

`MemoryStorage.write` is also the reference for how any storage must process a write.
"""

from dataclasses import dataclass, field
from hashlib import sha256

from consensus.ready import EntryVerdict, PendingWrite
from consensus.types import NO_HASH, HardState, HashedEntry, LogEntry, LogPosition, NodeId


@dataclass(slots=True)
class MemoryStorage:
    """A `LogStorage` in memory, which does not survive the process."""

    hard: HardState = HardState()
    start: LogPosition = LogPosition(0, 0, NO_HASH)
    entries: dict[int, HashedEntry] = field(default_factory=dict)
    last: int = 0

    def write(self, unwritten: PendingWrite) -> None:
        """Apply a write. Storage on disk must do this atomically and fsync."""
        if unwritten.hard_state is not None:
            self.hard = unwritten.hard_state
        if unwritten.log_start is not None:
            self.start = unwritten.log_start
        self.entries |= {logged.entry.index: logged for logged in unwritten.entries}
        self.last = unwritten.last_index
        for index in [at for at in self.entries if not self.start.index < at <= self.last]:
            del self.entries[index]

    def hard_state(self) -> HardState:
        """Return the last hard state that was written."""
        return self.hard

    def compacted(self) -> LogPosition:
        """Return the position just before the log's first entry."""
        return self.start

    def last_index(self) -> int:
        """Return the last entry's index."""
        return self.last

    def entry(self, index: int) -> HashedEntry | None:
        """Return the entry at `index`, or None."""
        return self.entries.get(index)


class UnsignedProposals:
    """`ProposalHooks` for nodes that trust each other and share one clock."""

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        """Return an empty signature."""
        return b""

    def entry_hash(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        """Return SHA-256 over the previous hash, term, index and data."""
        position = entry.term.to_bytes(8, "big") + entry.index.to_bytes(8, "big")
        return sha256(previous_hash + position + entry.data).digest()

    def evaluate(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        """Accept every entry."""
        return EntryVerdict.ACCEPT

    def sign_term(self, term: int) -> bytes:
        """Return an empty signature."""
        return b""

    def is_valid_term_consent(self, *, voter: NodeId, term: int, signature: bytes) -> bool:
        """Accept every consent."""
        return True

    def mac(self, *, term: int, index: int) -> bytes:
        """Return an empty MAC."""
        return b""

    def now_ms(self) -> int:
        """Return 0 always."""
        return 0

    def is_early(self, time_ms: int) -> bool:
        """Return False always."""
        return False

    def is_late(self, time_ms: int) -> bool:
        """Return False always."""
        return False
