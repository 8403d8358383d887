"""The messages between the nodes of a consumer and a provider, and their size limits.

A result is a media type and a sequence of chunks, so neither side needs more than a few chunks in
memory. Rows travel as self-contained `Chunk` values, and files in pieces of `FILE_CHUNK_BYTES`. The
receipt commits to the media type and the RFC 6962 Merkle root of the chunks, and the release header
lists their leaf hashes. So the consumer can verify each chunk on arrival, and an interrupted
release can resume at the next chunk.
"""

from typing import Annotated

from msgspec import Meta

from contracts.catalogue import VALUES_MAX
from contracts.consents import NO_CONSENTS, ConsentSet
from contracts.services import ResponseHead
from ledger.codec import Decoder, Format
from ledger.types import DataText, Hash, Natural, PublicKey
from ledger.vrf import PROOF_BYTES
from node.replication.peers.frames import REQUEST_BYTES_MAX
from node.system.tracing import TRACEPARENT_PATTERN

CALL_METHOD = "call"
BODY_METHOD = "call-body"

INLINE_BODY_BYTES_MAX = 32 * 1024
"""Maximum size of a request body that is sent with the signed request."""


CHUNK_BYTES = 256 * 1024
"""A chunk ends with the first row that brings it to this many content bytes."""

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of one chunk, and therefore of one row."""

VALUE_BYTES_MIN = 3
"""Minimum size that a value counts for when rows are split into chunks."""

CHUNK_ROWS_MAX = CHUNK_BYTES // VALUE_BYTES_MIN + 1
"""Maximum number of rows per chunk. Each row has at least one value."""

FILE_CHUNK_BYTES = 1024 * 1024
"""Size of each chunk of a file. Only the last may be shorter, so a saved file can be verified."""

CHUNKS_MAX = 16_384
"""Maximum number of chunks per result, which limits a file to 16 GiB."""

SHARED_CONNECTION_BYTES_MAX = CHUNK_BYTES + 16 * 1024
"""Maximum size of a result that is sent on the connection which carried its request."""

NAMED_SUBJECTS_MAX = 2 * VALUES_MAX
"""Maximum number of persons whom one request may name. The release header has a proof for each."""

HEADER_COPY_BYTES_MAX = 8 * 1024
"""Maximum size of the sealed copy in a release header. A larger one needs a call of its own.

A receipt with so small a copy names few persons, so it fits where their proofs could be.
"""

_PATH_BYTES_MAX = 32 * 32
_SUBJECT_BYTES_MAX = PROOF_BYTES + _PATH_BYTES_MAX + 48

RELEASE_HEADER_BYTES_MAX = (
    8_192 + 34 * CHUNKS_MAX + 34 * VALUES_MAX + _SUBJECT_BYTES_MAX * NAMED_SUBJECTS_MAX
)

Value = DataText | int | bool | None
Row = tuple[Value, ...]


def needs_dedicated_connection(size_bytes: int) -> bool:
    """Return True for a result that would delay the other exchanges on a shared connection.

    The `exchange` and `call` RPCs send only its header. The consumer then fetches the chunks with
    `resume`, on a dedicated connection.
    """
    return size_bytes > SHARED_CONNECTION_BYTES_MAX


class Chunk(Format, frozen=True):
    """A chunk of an exchange's content.

    Attributes:
        fields: The requested fields, in the requested order.
        rows: One value per field in each row. Decimals, dates and times are strings.
    """

    fields: tuple[str, ...]
    rows: Annotated[tuple[Row, ...], Meta(max_length=CHUNK_ROWS_MAX)]


class NamedLeaf(Format, frozen=True):
    """Opens the leaf of one named person under a receipt's `subjects_root`, and no other.

    Attributes:
        position: The leaf's index in the tree.
        blinding: The leaf's own blinding.
        path: Concatenated sibling hashes of 32 bytes each, from the leaf upwards.
    """

    position: Natural
    blinding: Hash
    path: Annotated[bytes, Meta(max_length=_PATH_BYTES_MAX)]


class SubjectProofs(Format, frozen=True):
    """Lets a consumer verify that a receipt has the tags of the persons whom its request names.

    Attributes:
        proofs: Concatenated tag proofs (`contracts.subjects`) of 80 bytes each, sorted by the
            persons' UTF-8 identifiers.
        blinding: The blinding of all the receipt's tags, if the request alone determines them.
            Otherwise None, because the consumer could identify further persons with it.
        leaves: Without `blinding`, one leaf per proof, in the same order.
    """

    proofs: Annotated[bytes, Meta(max_length=PROOF_BYTES * NAMED_SUBJECTS_MAX)]
    blinding: Hash | None = None
    leaves: Annotated[tuple[NamedLeaf, ...], Meta(max_length=NAMED_SUBJECTS_MAX)] = ()


class SealedKey(Format, frozen=True):
    """A private tag key that only the provider's recovery key opens.

    Attributes:
        sealed: The encrypted seed.
    """

    public_key: PublicKey
    sealed: Annotated[bytes, Meta(max_length=64)]


class HeaderCopy(Format, frozen=True):
    """The sealed copy of a receipt's tags, which the consumer stores for the provider.

    Attributes:
        period: The retention period of the tag key.
        sealed: The only part of the copy.
    """

    period: Natural
    sealed: Annotated[bytes, Meta(max_length=HEADER_COPY_BYTES_MAX)]


class ReleaseHeader(Format, frozen=True):
    """The first message of a release.

    Attributes:
        receipt_record: Id of the record that contains the receipt.
        item: The encoded receipt, as in that record's attachment.
        response_blinding: Opens the commitment to the response.
        media_type: Media type of the content.
        size_bytes: Total size of the chunks.
        hashes: Leaf hashes of all chunks, in order.
        subjects: None if the request names nobody.
        rows: The exact number of rows, which the receipt has only rounded up.
        outcome_record: For a write, the id of the `write.outcome` record. It commits to the
            response in place of the receipt.
        consents: The consumer's node stops delivering the content once one of them ends.
        warnings: What an export leaves out, in English. The receipt does not commit to them.
        copy: None if the receipt has no tags, or if their copy is sent separately.
    """

    receipt_record: Hash
    item: Annotated[bytes, Meta(max_length=4096)]
    response_blinding: Hash
    media_type: Annotated[str, Meta(max_length=255)]
    size_bytes: Natural
    hashes: Annotated[tuple[Hash, ...], Meta(min_length=1, max_length=CHUNKS_MAX)]
    subjects: SubjectProofs | None = None
    rows: Natural = 0
    outcome_record: Hash | None = None
    consents: ConsentSet = NO_CONSENTS
    warnings: Annotated[tuple[Annotated[str, Meta(max_length=500)], ...], Meta(max_length=4)] = ()
    copy: HeaderCopy | None = None
    later = (2,)


class Resume(Format, frozen=True):
    """Body of the `resume` RPC, which fetches a large result or continues an interrupted release.

    Attributes:
        number: Number of the next chunk, starting at 0.
    """

    exchange_id: Hash
    number: Natural


CHUNK: Decoder[Chunk] = Decoder(Chunk, what="chunk", bytes_max=CHUNK_BYTES_MAX)
RELEASE_HEADER: Decoder[ReleaseHeader] = Decoder(
    ReleaseHeader, what="release", bytes_max=RELEASE_HEADER_BYTES_MAX
)
RESPONSE_HEAD: Decoder[ResponseHead] = Decoder(
    ResponseHead, what="response head", bytes_max=FILE_CHUNK_BYTES
)
RESUME: Decoder[Resume] = Decoder(Resume, what="resumption", bytes_max=256)


class CallEnvelope(Format, frozen=True):
    """Body of the `call` RPC.

    Attributes:
        signed: An encoded SignedRequest. Its query has the digest and size of the request body.
        body: The request body, or empty if the provider must fetch it with the `call-body` RPC.
        traceparent: The application's trace context, or empty.
    """

    signed: bytes
    body: Annotated[bytes, Meta(max_length=INLINE_BODY_BYTES_MAX)]
    traceparent: Annotated[str, Meta(pattern=TRACEPARENT_PATTERN)]


CALL_ENVELOPE: Decoder[CallEnvelope] = Decoder(
    CallEnvelope, what="service call", bytes_max=REQUEST_BYTES_MAX
)
