"""Messages between nodes about the ledger, beside the messages of consensus.

All are frozen and tagged, so that one decoder reads every message on a consensus connection.
"""

from typing import Annotated

from msgspec import Meta

from consensus import messages as consensus_messages
from consensus.types import Seal
from ledger.blocks import BLOCK_HEADER_BYTES_MAX, ENTRY_RECORDS_MAX
from ledger.checkpoints import CERTIFICATE_BYTES_MAX, SignedCheckpoint
from ledger.codec import Decoder, Format
from ledger.records import RECORD_BYTES_MAX
from ledger.types import Hash, Natural

FORWARD_RECORDS_MAX = 1_000
"""Limit of the records in one `Forward`."""

COSIGNATURES_MAX = 1_000
"""Limit of the signatures in one `Cosignatures`."""

BLOCKS_MAX = 512
"""Limit of the blocks in one `CertifiedBlocks`."""

RECORD_BYTES_MIN = 64
"""Bytes that a record has at least, for its signature. They limit the records in one message."""

PATH_MAX = 128
"""Limit of the hashes in one consistency path."""

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
"""Limit of one peer message, in bytes; greater than the largest append."""


class Forward(Format, frozen=True, tag=100):
    """Records for the leader to propose. Their submitter resends them until they are executed."""

    records: Annotated[
        tuple[Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)], ...],
        Meta(min_length=1, max_length=FORWARD_RECORDS_MAX),
    ]


class ForwardRefused(Format, frozen=True, tag=101):
    """Records that the leader cannot take now, because its queue is full."""

    record_ids: Annotated[tuple[Hash, ...], Meta(max_length=FORWARD_RECORDS_MAX)]
    retry_after_ms: Natural


class Cosignatures(Format, frozen=True, tag=102):
    """The sender's own checkpoint signatures, oldest first."""

    checkpoints: Annotated[
        tuple[SignedCheckpoint, ...], Meta(min_length=1, max_length=COSIGNATURES_MAX)
    ]


class CertificateAnnouncement(Format, frozen=True, tag=103):
    """The newest certificate the sender knows (`ledger.checkpoints`)."""

    certificate: Annotated[bytes, Meta(max_length=64 * 1024)]


class PromiseResponse(Format, frozen=True, tag=104):
    """The *receiver's* promises as the sender remembers them, in answer to `PromiseRequest`.

    The receiver believes only its own signature and its own seals (`node.replica.rollback_guard`).

    checkpoint: the receiver's newest signature that the sender has. If it is above all that the
    receiver knows to have signed, the receiver's store went backwards. term: the highest term in
    which the receiver voted. match_term: term of the last entry that the receiver acknowledged, 0
    if there is none. match: index of that entry. vote_seal: the receiver's seal on its vote.
    match_seal: its seal on the acknowledgement.
    """

    checkpoint: SignedCheckpoint | None
    term: Natural
    match_term: Natural
    match: Natural
    vote_seal: Seal = b""
    match_seal: Seal = b""


class PromiseRequest(Format, frozen=True, tag=105):
    """A starting node's question about its own promises. It takes part only after the answers."""


class CertificateRequest(Format, frozen=True, tag=106):
    """A request for the certificate of this height, or a later one.

    `CertificateAnnouncement` answers it, or `Cosignatures` from a node that has only its own
    signature. For about a second, the receiver then sends its signatures to the sender at once.
    """

    height: Natural


class BlocksRequest(Format, frozen=True, tag=107):
    """A request for the blocks after `height`, proved by a certificate.

    tree_size: size of the sender's tree at `height`.
    """

    height: Natural
    tree_size: Natural


class ServedBlock(Format, frozen=True):
    """A block for a peer that is behind: its accepted records with attachments, and its header's
    leaf."""

    records: Annotated[
        tuple[
            Annotated[bytes, Meta(min_length=RECORD_BYTES_MIN, max_length=RECORD_BYTES_MAX)], ...
        ],
        Meta(max_length=ENTRY_RECORDS_MAX),
    ]
    header: Annotated[bytes, Meta(max_length=BLOCK_HEADER_BYTES_MAX)]


class CertifiedBlocks(Format, frozen=True, tag=108):
    """The blocks after `height` and their proof. Without blocks, the sender has none to offer.

    certificate: of the last block here or of a later one. It belongs to the first change of voters
    after `height`, or else is the newest. path: RFC 9162 consistency path from the tree after the
    last block here to the certificate's tree. path_before: consistency path from the tree size in
    the request to the certificate's tree. With it, a receiver on another branch finds that out.
    From an empty tree it is empty.
    """

    height: Natural
    blocks: Annotated[tuple[ServedBlock, ...], Meta(max_length=BLOCKS_MAX)]
    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    path: Annotated[tuple[Hash, ...], Meta(max_length=PATH_MAX)]
    path_before: Annotated[tuple[Hash, ...], Meta(max_length=PATH_MAX)]


PeerMessage = (
    consensus_messages.AnyMessage
    | Forward
    | ForwardRefused
    | Cosignatures
    | CertificateAnnouncement
    | PromiseResponse
    | PromiseRequest
    | CertificateRequest
    | BlocksRequest
    | CertifiedBlocks
)

_SINCE_VERSION_2 = (
    PromiseResponse,
    PromiseRequest,
    CertificateRequest,
    BlocksRequest,
    CertifiedBlocks,
)


def is_known_to(message: PeerMessage, version: int) -> bool:
    """Return True if a peer that speaks this protocol version knows this message.

    `consensus.messages` decides that for messages of consensus.
    """
    return version >= 2 or not isinstance(message, _SINCE_VERSION_2)


_MADE_STALE: dict[type, str] = {
    **dict.fromkeys((consensus_messages.Append, consensus_messages.SnapshotOffer), "append"),
    **dict.fromkeys(
        (consensus_messages.AppendReply, consensus_messages.AppendRefused), "append answer"
    ),
    consensus_messages.Heartbeat: "heartbeat",
    consensus_messages.HeartbeatReply: "heartbeat answer",
    **dict.fromkeys(
        (
            consensus_messages.PreVoteRequest,
            consensus_messages.VoteRequest,
        ),
        "vote request",
    ),
    CertificateAnnouncement: "certificate",
}


def stale_kind(message: object) -> str:
    """Return the kind of older messages to the same peer that this message replaces, "" if none.

    If an append is replaced, the leader probes again for what the peer lacks. An acknowledgement
    says how far the peer is.
    """
    return _MADE_STALE.get(type(message), "")


PEER_MESSAGE: Decoder[PeerMessage] = Decoder(
    PeerMessage, what="peer message", bytes_max=MESSAGE_BYTES_MAX
)
