"""The messages of the consensus protocol, each a frozen, tagged struct.

Every message carries its sender's term (Raft §5.1). It does not identify its sender, which the
caller knows from the authenticated connection.

A receiver advances to a higher term only on seeing the *consents*: signatures by a majority of the
voters that this term may begin. `PreVoteReply` carries one voter's consent. `PreVoteRequest`,
`VoteRequest`, `TimeoutNow` and `NewTerm` carry the collected consents.

A message that makes a promise (a vote or an acknowledgement) carries a MAC that only its sender can
compute, and the receiver stores it. A sender that has lost its storage asks its peers for its
promises, and trusts only those with a valid MAC.

These messages never change, because a node needs them to reach the block at which new rules take
effect.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from consensus.types import Consents, Digest, LogEntry, Mac, Number

SIGNATURE_BYTES_MAX = 64
"""Maximum size of a signature in a message."""

ENTRIES_MAX = 4_096
"""Maximum number of entries in one append."""

Signature = Annotated[bytes, Meta(max_length=SIGNATURE_BYTES_MAX)]


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base class of all messages.

    Attributes:
        term: The sender's current term.
    """

    term: Number


class PreVoteRequest(Message, frozen=True, tag=1):
    """Asks whether the receiver would vote for the sender, without starting a term (thesis §9.6).

    Attributes:
        time_ms: The sender's clock. Voters reject a candidate whose clock is ahead of theirs and,
            for a limited time, one whose clock is behind.
        consents: The consents to `term`.
    """

    last_index: Number
    last_term: Number
    time_ms: Number
    consents: Consents = ()


class PreVoteReply(Message, frozen=True, tag=2):
    """The response to a PreVoteRequest.

    Attributes:
        consent: The voter's signature that term + 1 may begin (`ProposalHooks.sign_term`). Unlike
            other signatures, it has 0 to 64 bytes. It is empty in a rejection.
    """

    granted: bool
    consent: Signature = b""


class VoteRequest(Message, frozen=True, tag=3):
    """RequestVote (Raft §5.2, §5.4.1). The sender's vote for itself is already durable.

    Attributes:
        consents: The consents to `term`.
        mac: The candidate's MAC over its vote for itself.
    """

    last_index: Number
    last_term: Number
    time_ms: Number
    consents: Consents = ()
    mac: Mac = b""


class VoteReply(Message, frozen=True, tag=4):
    """The response to a VoteRequest. A granted vote is durable before it is sent.

    Attributes:
        mac: The voter's MAC over its vote. Empty in a rejection.
    """

    granted: bool
    mac: Mac = b""


class Append(Message, frozen=True, tag=5):
    """AppendEntries (Raft §5.3).

    An append without entries announces a commit index or polls the end of the receiver's log. The
    receiver does not respond to one that advances its commit index.

    Attributes:
        previous_index: Index of the entry that precedes `entries`.
        previous_term: Term of that entry.
        commit: The leader's commit index.
    """

    previous_index: Number
    previous_term: Number
    entries: Annotated[tuple[LogEntry, ...], Meta(max_length=ENTRIES_MAX)]
    commit: Number


class AppendReply(Message, frozen=True, tag=6):
    """A follower's acknowledgement that its log is durable and matches the leader's up to `index`.

    Attributes:
        hash: Hash of the entry at `index`.
        mac: The sender's MAC over term and index.
    """

    index: Number
    hash: Digest
    mac: Mac = b""


class AppendRefused(Message, frozen=True, tag=7):
    """A follower's rejection: its log lacks `previous_index`, or an entry is from the future.

    Attributes:
        hint_index: Where the logs may agree: the follower's last entry at or before previous_index
            whose term is at most previous_term.
        hint_term: Term of that entry.
        early: True if the entries were rejected because their timestamps are ahead of the
            follower's clock.
    """

    previous_index: Number
    hint_index: Number
    hint_term: Number
    early: bool


class Heartbeat(Message, frozen=True, tag=8):
    """A leader's periodic heartbeat.

    Attributes:
        commit: The commit index, capped at the receiver's match index, beyond which the logs may
            differ.
        round: The latest ReadIndex round (thesis §6.4).
    """

    commit: Number
    round: Number


class HeartbeatReply(Message, frozen=True, tag=9):
    """Confirms that the sender still followed this leader at the heartbeat of `round`."""

    round: Number


class ReadRequest(Message, frozen=True, tag=10):
    """A follower's ReadIndex request for the index that a read must observe (thesis §6.4)."""

    token: Number


class ReadReply(Message, frozen=True, tag=11):
    """The response to a ReadRequest.

    Attributes:
        index: The read may run once this index is applied. None means retry later.
    """

    token: Number
    index: Number | None


class TimeoutNow(Message, frozen=True, tag=12):
    """Tells the target of a leadership transfer to campaign immediately (thesis §3.10).

    Attributes:
        consents: The consents to the next term, which the leader has collected.
    """

    consents: Consents = ()


class SnapshotOffer(Message, frozen=True, tag=13):
    """A leader's offer of the snapshot at the start of its log (Raft §7).

    It is sent when the leader has compacted the receiver's next entry. The receiver's driver
    fetches and verifies that snapshot or a later one. The receiver then acknowledges with an
    AppendReply.

    Attributes:
        index: Index of the last entry that the leader has compacted.
        entry_term: Term of that entry.
        hash: Hash of that entry.
    """

    index: Number
    entry_term: Number
    hash: Digest


class NewTerm(Message, frozen=True, tag=14):
    """Announces the sender's term, so that the receiver can advance to it.

    It is also the response to a leader of a later term that has not presented its consents.

    Attributes:
        consents: The consents to `term`.
    """

    consents: Consents = ()


AnyMessage = (
    PreVoteRequest
    | PreVoteReply
    | VoteRequest
    | VoteReply
    | Append
    | AppendReply
    | AppendRefused
    | Heartbeat
    | HeartbeatReply
    | ReadRequest
    | ReadReply
    | TimeoutNow
    | SnapshotOffer
    | NewTerm
)
