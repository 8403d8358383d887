"""The types exchanged between the Raft core and its driver.

The driver can act on a `Ready` immediately. It must persist a `PendingWrite` and then call
`persisted()`. Until then, the core holds back the messages that depend on it.
"""

from enum import Enum
from typing import Protocol

import msgspec

from consensus.messages import AnyMessage
from consensus.types import (
    HardState,
    HashedEntry,
    LogEntry,
    LogPosition,
    NodeId,
    RaftIndex,
    Role,
    Term,
)


class EntryVerdict(Enum):
    """The result of validating an entry that another node has proposed."""

    ACCEPT = "accept"
    FORGED = "forged"
    EARLY = "early"
    FAR_AHEAD = "far ahead"


class ProposalHooks(Protocol):
    """The interface through which the core signs, hashes and validates entries and reads the clock.

    All methods except `now_ms`, `is_early` and `is_late` are pure functions. Term signatures have
    at most `SIGNATURE_BYTES_MAX` bytes.
    """

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        """Return this node's signature on the entry that it proposes."""

    def entry_hash(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        """Return the entry's hash, 32 bytes, which also covers `previous_hash`."""

    def evaluate(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        """Validate an entry.

        Returns:
            FORGED if the signature is not the proposer's or the data is malformed. EARLY if its
            timestamp is too far ahead of this node's clock. FAR_AHEAD if it is so far ahead that
            this node does not trust the leader's claim that the entry is committed. Otherwise
            ACCEPT.
        """

    def sign_term(self, term: int) -> bytes:
        """Return this node's signed consent that `term` may begin."""

    def is_valid_term_consent(self, *, voter: NodeId, term: int, signature: bytes) -> bool:
        """Return True if `signature` is the voter's valid consent to `term`."""

    def mac(self, *, term: int, index: int) -> bytes:
        """Return this node's MAC over its vote in `term`, or over an acknowledgement of its log.

        Only this node can compute it. It is deterministic and has at most `MAC_BYTES_MAX` bytes.

        Args:
            index: 0 for the vote, otherwise the acknowledged index.
        """

    def now_ms(self) -> int:
        """Return this node's clock, Unix time in ms, for vote requests."""

    def is_early(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is too far ahead of this node's."""

    def is_late(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is so far behind that another node should lead."""


class ProposalRefused(msgspec.Struct, frozen=True):
    """A refused proposal. This call has definitely not appended it.

    Attributes:
        why: "not-leader", "too-much-uncommitted" (retry later), "transferring" (a leadership
            transfer is in progress), or "change-pending" (a configuration change must wait for the
            previous one, or for the term's first entry to commit).
        leader: The current leader, if known.
    """

    why: str
    leader: NodeId | None


class TransferRefused(msgspec.Struct, frozen=True):
    """A refused leadership transfer.

    Attributes:
        why: "not-leader", "itself" (the target is already the leader), "not-a-voter", or
            "transferring" (to another node).
    """

    why: str


class OutgoingMessage(msgspec.Struct, frozen=True):
    """A message to a peer. It may be lost, duplicated, delayed or reordered."""

    to: NodeId
    message: AnyMessage


class ReadState(msgspec.Struct, frozen=True):
    """A read may run once `index` is applied. `index` is None if no leader confirmed the read."""

    token: int
    index: RaftIndex | None


class Equivocation(msgspec.Struct, frozen=True):
    """Two conflicting entries that one leader signed in one term.

    Either both have the same index and differ in content or log prefix, or `kept` has the index
    after `refused` and does not build on it. Both signatures are valid, each over its own previous
    hash.
    """

    kept: LogEntry
    refused: LogEntry
    previous_hash_kept: bytes
    previous_hash_refused: bytes


class ReplacementRefused(msgspec.Struct, frozen=True):
    """Evidence of a rejected append that would have replaced a committed entry."""

    sender: NodeId
    kept: LogEntry
    refused: LogEntry
    previous_hash_kept: bytes
    previous_hash_refused: bytes


Evidence = Equivocation | ReplacementRefused


class SoftState(msgspec.Struct, frozen=True):
    """Volatile state that need not be persisted: this node's role and its leader."""

    role: Role
    term: Term
    leader: NodeId | None


class SnapshotRequest(msgspec.Struct, frozen=True):
    """A request to fetch the snapshot at `point` or later, because the leader compacted its log.

    The driver may fetch it from any node and must verify it. The leader's claim is not proof.
    """

    leader: NodeId
    point: LogPosition


class Ready(msgspec.Struct, frozen=True):
    """The work that the driver can do now, in any order.

    Attributes:
        committed: Entries to apply, in order. Each is handed out once.
        soft_state: The new soft state, or None if unchanged.
        snapshot: A snapshot to fetch. The request is repeated periodically until it is installed.
    """

    messages: tuple[OutgoingMessage, ...]
    committed: tuple[HashedEntry, ...]
    reads: tuple[ReadState, ...]
    evidence: tuple[Evidence, ...]
    soft_state: SoftState | None
    snapshot: SnapshotRequest | None


NOTHING = Ready((), (), (), (), None, None)
"""The usual result: nothing to do."""


class PendingWrite(msgspec.Struct, frozen=True):
    """One atomic, fsynced write. Its entries replace all stored entries at or above their indexes.

    Attributes:
        hard_state: The new hard state, or None if unchanged.
        log_start: The position after which the log now starts, or None if unchanged. The write also
            removes the entries at or below it.
        last_index: The end of the log after the write. The write also removes the entries above it.
    """

    hard_state: HardState | None
    log_start: LogPosition | None
    entries: tuple[HashedEntry, ...]
    last_index: int
