"""Basic Raft types and quorum arithmetic.

Names follow the paper (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
2014) and the thesis (Ongaro 2014). Terms and indexes are both integers but have distinct types. A
quorum is a majority of the voters, or of both voter sets during joint consensus (Raft §6).

Misuse of this package raises ValueError. Invalid input from peers is ignored or becomes evidence.
`LogCorrupt` terminates a node whose storage is corrupt.
"""

from collections.abc import Container, Mapping
from enum import Enum
from typing import Annotated, NewType, TypeAlias

import msgspec
from msgspec import Meta

Term = NewType("Term", int)
"""A period with at most one leader (Raft §5.1); 0 before the first election."""

RaftIndex = NewType("RaftIndex", int)
"""An entry's position in the log (Raft §5.3). The first entry is 1, and 0 precedes it."""

Tick = NewType("Tick", int)
"""A number of calls of `tick()`."""

NodeId: TypeAlias = bytes
"""A node's identifier; opaque here, compared and sorted as bytes."""

CONSENTS_MAX = 256
"""Maximum number of consents to one term."""

MAC_BYTES_MAX = 32

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Digest = Annotated[bytes, Meta(min_length=32, max_length=32)]

Consent: TypeAlias = tuple[
    Annotated[bytes, Meta(max_length=32)], Annotated[bytes, Meta(max_length=64)]
]
"""A voter's id and its signature that a term may begin."""

Consents: TypeAlias = Annotated[tuple[Consent, ...], Meta(max_length=CONSENTS_MAX)]
"""The consents to one term, sorted by voter, at most one per voter."""

Mac = Annotated[bytes, Meta(max_length=MAC_BYTES_MAX)]
"""A message authentication code by which a node recognizes its own vote or acknowledgement."""

NO_HASH = bytes(32)


class Role(Enum):
    """A node's role in its term (Raft §5.1, thesis §9.6 for pre-candidates)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class LogEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """One log entry, as its leader proposed and signed it.

    Attributes:
        term: The term in which it was proposed.
        index: Its position in the log.
        data: Opaque to consensus. For the ledger, an encoded `ledger.blocks.Entry`.
        proposer: The leader of `term`.
        signature: The proposer's signature, verified through `ProposalHooks`. It stays with the
            entry permanently.
    """

    term: Number
    index: Number
    data: bytes
    proposer: bytes
    signature: bytes


class HashedEntry(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False
):
    """An entry and its hash, which chains to the hash of the previous entry."""

    entry: LogEntry
    hash: Digest


class LogPosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log position identified by index, term and hash, so that two logs can be compared."""

    index: Number
    term: Number
    hash: Digest


class HardState(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The state that a node must persist (Raft figure 2): term, vote and commit index.

    The commit index is not needed for safety, but entries at or below it are never truncated.

    Attributes:
        consents: The consents to `term`, to present to other nodes. Old stores may contain invalid
            ones.
    """

    term: Number = 0
    vote: bytes | None = None
    commit: Number = 0
    consents: tuple[tuple[bytes, bytes], ...] = ()


class Configuration(msgspec.Struct, frozen=True):
    """The members of the cluster. Each tuple is sorted and has no duplicates.

    Attributes:
        incoming: The new voter set. Empty except during joint consensus (Raft §6).
        learners: Non-voting members, which receive entries but count towards no quorum (thesis
            §4.2.1). A removed voter receives entries while it is listed here. The list may differ
            between nodes.
    """

    voters: tuple[NodeId, ...]
    incoming: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()

    @property
    def voting(self) -> tuple[NodeId, ...]:
        """The voters of both sets, sorted."""
        return tuple(sorted({*self.voters, *self.incoming}))

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All voters and learners, sorted."""
        return tuple(sorted({*self.voters, *self.incoming, *self.learners}))

    def may_become(self, after: Configuration) -> bool:
        """Return True if `after` is a valid next configuration (Raft §6).

        A single step enters joint consensus, leaves it, or changes only the learners.
        """
        if (after.voters, after.incoming) == (self.voters, self.incoming):
            return True
        if self.incoming:
            return (after.voters, after.incoming) == (self.incoming, ())
        return after.voters == self.voters


class LogCorrupt(Exception):
    """The storage does not return the log that was written. The node must stop.

    A node that has forgotten its votes or acknowledgements is Byzantine. It may rejoin only with a
    new key.
    """


def is_majority(voters: tuple[NodeId, ...], agreeing: Container[NodeId]) -> bool:
    """Return True if more than half of `voters` agree. An empty set never has a majority."""
    return 2 * sum(node in agreeing for node in voters) > len(voters)


def is_quorum(configuration: Configuration, agreeing: Container[NodeId]) -> bool:
    """Return True if a majority of each voter set in effect agrees."""
    return is_majority(configuration.voters, agreeing) and (
        not configuration.incoming or is_majority(configuration.incoming, agreeing)
    )


def is_quorum_impossible(configuration: Configuration, refusing: Container[NodeId]) -> bool:
    """Return True if so many voters refuse that a quorum is no longer possible."""
    others = {node for node in configuration.voting if node not in refusing}
    return not is_quorum(configuration, others)


def quorum_index(configuration: Configuration, match: Mapping[NodeId, RaftIndex]) -> RaftIndex:
    """Return the highest index that a quorum has stored durably (Raft §5.3).

    Args:
        match: The last durable index of each node.
    """

    def majority_index(voters: tuple[NodeId, ...]) -> RaftIndex:
        indexes = sorted((match.get(node, RaftIndex(0)) for node in voters), reverse=True)
        return indexes[len(indexes) // 2]

    index = majority_index(configuration.voters)
    return min(index, majority_index(configuration.incoming)) if configuration.incoming else index
