"""Peer messages about the ledger, which share a connection with the Raft messages.

All are frozen and tagged, so that one decoder reads every message on a consensus connection.
"""

from typing import Annotated, Literal

from msgspec import Meta

from consensus import messages as consensus_messages
from consensus.types import Mac
from ledger.blocks import BLOCK_HEADER_BYTES_MAX, ENTRY_RECORDS_MAX
from ledger.checkpoints import CERTIFICATE_BYTES_MAX, SignedCheckpoint
from ledger.codec import Decoder, Format
from ledger.records import RECORD_BYTES_MAX
from ledger.types import Hash, Natural

FORWARD_RECORDS_MAX = 1_000
"""Maximum number of records in one `Forward`."""

COSIGNATURES_MAX = 1_000
"""Maximum number of signatures in one `Cosignatures`."""

BLOCKS_MAX = 512
"""Maximum number of blocks in one `CertifiedBlocks`."""

RECORD_BYTES_MIN = 64
"""Minimum size of a record: that of its signature. This bounds the records in one message."""

PATH_MAX = 128
"""Maximum number of hashes in one consistency proof."""

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of a peer message, which is greater than the largest append."""


Route = Literal["direct", "to-relay", "from-relay"]
"""Which hop a `Forward` is on."""


class Forward(Format, frozen=True, tag=100):
    """Records for the leader to propose. The submitter resends them until they are executed.

    Attributes:
        route: `direct` from the submitter to the leader, `to-relay` from a submitter that cannot
            reach the leader to a voter, or `from-relay` from that voter to the leader.
    """

    records: Annotated[
        tuple[Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)], ...],
        Meta(min_length=1, max_length=FORWARD_RECORDS_MAX),
    ]
    route: Route = "direct"


class Cosignatures(Format, frozen=True, tag=102):
    """The sender's own checkpoint signatures, oldest first."""

    checkpoints: Annotated[
        tuple[SignedCheckpoint, ...], Meta(min_length=1, max_length=COSIGNATURES_MAX)
    ]


class CertificateAnnouncement(Format, frozen=True, tag=103):
    """The latest certificate that the sender knows (`ledger.checkpoints`)."""

    certificate: Annotated[bytes, Meta(max_length=64 * 1024)]


class PromiseResponse(Format, frozen=True, tag=104):
    """The *receiver's* promises as recorded by the sender, in response to `PromiseRequest`.

    The receiver trusts only its own signature and its own MACs
    (`node.replication.replica.rollback_guard`).

    Attributes:
        checkpoint: The receiver's latest signature that the sender has. If it is above everything
            that the receiver remembers signing, the receiver's store was rolled back.
        term: The highest term in which the receiver voted.
        match_term: The term of the last entry that the receiver acknowledged, or 0.
        match: The index of that entry.
        vote_mac: The receiver's MAC on its vote.
        match_mac: The receiver's MAC on its acknowledgement.
    """

    checkpoint: SignedCheckpoint | None
    term: Natural
    match_term: Natural
    match: Natural
    vote_mac: Mac = b""
    match_mac: Mac = b""


class PromiseRequest(Format, frozen=True, tag=105):
    """A starting node's request for its own promises. It joins consensus after the responses."""


class CertificateRequest(Format, frozen=True, tag=106):
    """A request for the certificate at this height or a later one.

    The response is a `CertificateAnnouncement`, or `Cosignatures` from a node that has only its own
    signature. For about a second afterwards, the receiver sends the requester its signatures
    without delay.
    """

    height: Natural


class BlocksRequest(Format, frozen=True, tag=107):
    """A request for the blocks after `height`, proved by a certificate.

    Attributes:
        tree_size: Size of the sender's tree at `height`.
    """

    height: Natural
    tree_size: Natural


class ServedBlock(Format, frozen=True):
    """A block in a block sync response.

    Attributes:
        records: The block's accepted records with their attachments.
        header: The leaf data of the block's header.
    """

    records: Annotated[
        tuple[
            Annotated[bytes, Meta(min_length=RECORD_BYTES_MIN, max_length=RECORD_BYTES_MAX)], ...
        ],
        Meta(max_length=ENTRY_RECORDS_MAX),
    ]
    header: Annotated[bytes, Meta(max_length=BLOCK_HEADER_BYTES_MAX)]


class CertifiedBlocks(Format, frozen=True, tag=108):
    """The blocks after `height` and their proof.

    Attributes:
        blocks: Empty if the sender has none to offer.
        certificate: For the last block here or a later one: that of the first voter change after
            `height`, or else the latest.
        path: RFC 9162 consistency proof from the tree after the last block here to the
            certificate's tree.
        path_before: Consistency proof from the tree size in the request to the certificate's tree,
            with which a receiver on a different branch detects the fork. Empty for an empty tree.
    """

    height: Natural
    blocks: Annotated[tuple[ServedBlock, ...], Meta(max_length=BLOCKS_MAX)]
    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    path: Annotated[tuple[Hash, ...], Meta(max_length=PATH_MAX)]
    path_before: Annotated[tuple[Hash, ...], Meta(max_length=PATH_MAX)]


class HealthReport(Format, frozen=True, tag=109):
    """The sender's own health, sent on each new connection and after each change.

    It only affects which node is given a request, or asked to relay records.

    Attributes:
        reaches_leader: False once the sender has had no leader for longer than an election takes.
        is_ready: False while it is cut off, catching up, in maintenance or out of service for good.
            The other nodes of its department then leave no exchanges to it.
        has_slow_disk: Whether the recent syncs of its ledger or its vault were slow.
    """

    reaches_leader: bool
    is_ready: bool
    has_slow_disk: bool


class RefusalNotice(Format, frozen=True, tag=110):
    """A relay's notice that a block refused these records. Certified blocks do not list them."""

    record_ids: Annotated[tuple[Hash, ...], Meta(max_length=ENTRY_RECORDS_MAX)]


PeerMessage = (
    consensus_messages.AnyMessage
    | Forward
    | Cosignatures
    | CertificateAnnouncement
    | PromiseResponse
    | PromiseRequest
    | CertificateRequest
    | BlocksRequest
    | CertifiedBlocks
    | HealthReport
    | RefusalNotice
)

_COALESCING_KEYS: dict[type, str] = {
    **dict.fromkeys((consensus_messages.Append, consensus_messages.SnapshotOffer), "append"),
    **dict.fromkeys(
        (consensus_messages.AppendReply, consensus_messages.AppendRefused), "append reply"
    ),
    consensus_messages.Heartbeat: "heartbeat",
    consensus_messages.HeartbeatReply: "heartbeat reply",
    **dict.fromkeys(
        (
            consensus_messages.PreVoteRequest,
            consensus_messages.VoteRequest,
        ),
        "vote request",
    ),
    CertificateAnnouncement: "certificate",
}


def coalescing_key(message: object) -> str:
    """Return the key under which this message supersedes older unsent ones, or "" if none.

    Superseding is safe: the leader probes again for a dropped append, and acknowledgements are
    cumulative.
    """
    return _COALESCING_KEYS.get(type(message), "")


PEER_MESSAGE: Decoder[PeerMessage] = Decoder(
    PeerMessage, what="peer message", bytes_max=MESSAGE_BYTES_MAX
)
