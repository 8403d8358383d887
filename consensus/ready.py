"""The types that pass between the core and its driver.

The driver can carry out a `Ready` at once. It must make an `Unwritten` durable and then call
`persisted()`. Until then the core holds back the messages that rest on it.
"""

from enum import Enum
from typing import Protocol

import msgspec

from consensus.messages import AnyMessage
from consensus.types import EntryPoint, HardState, LogEntry, Logged, NodeId, RaftIndex, Role, Term


class EntryVerdict(Enum):
    """A node's judgement of an entry that another node proposes."""

    ACCEPT = "accept"
    FORGED = "forged"
    EARLY = "early"
    FAR_AHEAD = "far ahead"


class Proposals(Protocol):
    """The port that signs, hashes and judges entries, and reads the wall clock.

    All methods but `now_ms`, `is_early` and `is_late` are pure. Signatures of terms have at most
    `SIGNATURE_BYTES_MAX` bytes.
    """

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        """Return this node's signature on the entry that it proposes."""

    def entry_hash(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        """Return the entry's hash, 32 bytes, which also covers `previous_hash`."""

    def check(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        """Judge an entry.

        Returns FORGED if the signature is not its proposer's or the data is no entry. Returns EARLY
        if its time is too far ahead of this node's clock, and FAR_AHEAD if it is so far ahead that
        this node does not believe the leader that the entry is committed.
        """

    def sign_term(self, term: int) -> bytes:
        """Return this node's signature that `term` may begin."""

    def check_term(self, *, voter: NodeId, term: int, signature: bytes) -> bool:
        """Return True if `signature` is the voter's and says that `term` may begin."""

    def seal(self, *, term: int, index: int) -> bytes:
        """Return this node's seal on its vote in `term`, or on its log.

        index: 0 for the vote, else the last index of the log that is sealed. No other node can make
        the seal. The same call always gives the same bytes, at most `SEAL_BYTES_MAX`.
        """

    def now_ms(self) -> int:
        """Return this node's clock, Unix time in ms, for vote requests."""

    def is_early(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is too far ahead of this node's."""

    def is_late(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is so late that another node should lead."""


class ProposalRefused(msgspec.Struct, frozen=True):
    """A refusal to propose data. This call has certainly not proposed it.

    why: "not-leader" (`leader` is the leader, if known), "too-much-uncommitted" (try again later),
    "transferring" (leadership is being handed over), or "change-pending" (a configuration step has
    to wait for the one before, or for the term's first entry to commit).
    """

    why: str
    leader: NodeId | None


class TransferRefused(msgspec.Struct, frozen=True):
    """A refusal to hand leadership over.

    why: "not-leader", "itself" (the target leads already), "not-a-voter", "transferring" (to
    another node), or "too-old" (the target's version knows no transfer).
    """

    why: str


class OutgoingMessage(msgspec.Struct, frozen=True):
    """A message to a peer; it may be lost, doubled, late or out of order."""

    to: NodeId
    message: AnyMessage


class ReadState(msgspec.Struct, frozen=True):
    """A read may run once `index` is applied. `index` is None if no leader confirmed the read."""

    token: int
    index: RaftIndex | None


class Equivocation(msgspec.Struct, frozen=True):
    """Two entries that one leader signed in one term and that exclude each other.

    Either both are for one index, and differ or build on different logs. Or `kept` is for the index
    after `refused` and does not build on it. Both signatures are good, each over its previous hash.
    """

    kept: LogEntry
    refused: LogEntry
    previous_hash_kept: bytes
    previous_hash_refused: bytes


class ReplacementRefused(msgspec.Struct, frozen=True):
    """Evidence of an append that would have replaced a committed entry. The append was refused."""

    sender: NodeId
    kept: LogEntry
    refused: LogEntry
    previous_hash_kept: bytes
    previous_hash_refused: bytes


Evidence = Equivocation | ReplacementRefused


class SoftState(msgspec.Struct, frozen=True):
    """The state that need not be durable: this node's role and its leader."""

    role: Role
    term: Term
    leader: NodeId | None


class SnapshotRequest(msgspec.Struct, frozen=True):
    """A request for the state at `point` or later.

    The leader has compacted entries this node lacks.

    The driver may fetch the state from any node, and checks it. The leader's word is no proof
    (R41).
    """

    leader: NodeId
    point: EntryPoint


class Ready(msgspec.Struct, frozen=True):
    """The work that the driver can carry out now, in any order.

    committed: entries to execute, in order, each handed out once.
    soft_state: set when it changed.
    snapshot: a state to fetch. It is repeated from time to time until it is installed.
    """

    messages: tuple[OutgoingMessage, ...]
    committed: tuple[Logged, ...]
    reads: tuple[ReadState, ...]
    evidence: tuple[Evidence, ...]
    soft_state: SoftState | None
    snapshot: SnapshotRequest | None


NOTHING = Ready((), (), (), (), None, None)
"""The usual result: nothing to do."""


class Unwritten(msgspec.Struct, frozen=True):
    """One synced write. Its entries replace all stored entries at their indexes and above.

    hard_state: None if it did not change. log_start: the entry after which the log begins from now
    on, None if that did not change; the same write removes entries at or below it. last_index: the
    log's end after the write; the same write removes stored entries above it.
    """

    hard_state: HardState | None
    log_start: EntryPoint | None
    entries: tuple[Logged, ...]
    last_index: int
