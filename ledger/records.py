"""Records: signed headers with optional attachments.

    header    = [version, ledger id, kind, department, actor, key, created, valid until, nonce,
                 body, attached]                                       at most 8 KiB
    leaf      = [1, header bytes, signature]                            the Merkle leaf
    record    = [leaf bytes, attached bytes or nil]                     the wire format
    record id = derived from the header and its timestamp               `ledger.store_keys`

The Merkle tree contains only the leaf. The leaf contains the digest of the attachment
(`ledger.attachments`), so the attachment can be withheld without invalidating any proof. The header
includes the record key that signs it, so the bytes alone show whether the signature is *valid*. The
contracts decide whether the key is *authorized*, from the state just before the record.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.statements import record_statement
from ledger.store_keys import record_id
from ledger.types import Hash, Identifier, Natural, PublicKey, Signature

ACTOR_LENGTH_MAX = 128
"""Maximum length of a record's actor, in characters."""

HEADER_BYTES_MAX = 8192
"""Maximum size of a record header. Enough for a request for 256 fields with Chinese text."""

LEAF_BYTES_MAX = HEADER_BYTES_MAX + 80
"""Maximum size of a leaf: the header, its signature and their framing."""

ATTACHED_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of an attachment."""

DOCUMENT_BYTES_MAX = 256 * 1024
"""Maximum size of a document."""

RECORD_BYTES_MAX = LEAF_BYTES_MAX + ATTACHED_BYTES_MAX + 16
"""Maximum size of a whole record."""

Nonce = Annotated[bytes, Meta(min_length=16, max_length=16)]
Kind = Annotated[str, Meta(pattern=r"\A[a-z][a-z-]{0,30}\.[a-z][a-z-]{0,30}\Z")]
Actor = Annotated[str, Meta(min_length=1, max_length=ACTOR_LENGTH_MAX)]

OFFLINE_ACTOR = "offline signer"
"""The actor of a record that is signed outside a node, where no token identifies the person."""


class AttachmentRef(Format, frozen=True):
    """A record header's reference to its attachment.

    Attributes:
        form: Whether the attachment is an ordered list of items or a document.
        digest: The RFC 6962 root of the items, or the SHA-256 of the document.
        count: Number of items, ≥ 1. It is 1 for a document.
        size_bytes: Length of the attached bytes.
    """

    form: Literal["items", "document"]
    digest: Hash
    count: Natural
    size_bytes: Natural


class RecordHeader(Format, frozen=True):
    """The part of a record that its author signs. See `ledger.records` for the full layout.

    Attributes:
        ledger_id: The ledger that the record is intended for.
        kind: Selects the contract that validates and executes the record.
        department: The author.
        actor: Pseudonym of the acting person or application. Only the department can resolve it.
        key: The full Ed25519 record key that signs.
        created_ms: Unix time.
        valid_until_ms: Unix time after which the record is no longer executed.
        nonce: Replay protection. A key uses each nonce once.
        body: The format specific to the kind (`contracts.registry`), embedded inline rather than as
            a byte string.
        attached: Reference to the attachment, if any.
    """

    version: Literal[1]
    ledger_id: Hash
    kind: Kind
    department: Identifier
    actor: Actor
    key: PublicKey
    created_ms: Natural
    valid_until_ms: Natural
    nonce: Nonce
    body: msgspec.Raw
    attached: AttachmentRef | None


class _RereadHeader(RecordHeader, frozen=True):
    """A header whose bytes have already been validated.

    It skips the pattern checks on names, which take twice as long as the rest of decoding.
    """

    kind: str
    department: str


class RecordLeaf(Format, frozen=True, tag=1):
    """A signed header, which is the Merkle leaf of a record.

    Attributes:
        header: The encoded record header.
        signature: Signature over the `record` statement, by the key in the header.
    """

    header: Annotated[bytes, Meta(max_length=HEADER_BYTES_MAX)]
    signature: Signature


class _Envelope(Format, frozen=True):
    leaf: Annotated[bytes, Meta(max_length=LEAF_BYTES_MAX)]
    attached: Annotated[bytes, Meta(max_length=ATTACHED_BYTES_MAX)] | None


_HEADER: Decoder[RecordHeader] = Decoder(
    RecordHeader, what="record header", bytes_max=HEADER_BYTES_MAX
)
_REREAD: Decoder[_RereadHeader] = Decoder(
    _RereadHeader, what="record header", bytes_max=HEADER_BYTES_MAX
)
_LEAF: Decoder[RecordLeaf] = Decoder(RecordLeaf, what="record leaf", bytes_max=LEAF_BYTES_MAX)
_ENVELOPE: Decoder[_Envelope] = Decoder(_Envelope, what="record", bytes_max=RECORD_BYTES_MAX)


class Record(msgspec.Struct, frozen=True, gc=False):
    """A parsed record, together with the exact bytes it was parsed from.

    Attributes:
        leaf_bytes: The data of the Merkle leaf.
        header_bytes: The encoded header, from which `record_id` is derived.
        attached: The attached bytes, or None if they were not included.
    """

    header: RecordHeader
    signature: bytes
    leaf_bytes: bytes
    header_bytes: bytes
    record_id: bytes
    attached: bytes | None

    def statement(self) -> bytes:
        """Return the bytes that the author's signature covers."""
        return record_statement(self.header.ledger_id, self.header_bytes)

    def to_bytes(self) -> bytes:
        """Encode the whole record for transmission."""
        return record_bytes(self.leaf_bytes, self.attached)


def parse_record(data: bytes) -> Record:
    """Parse a record without verifying its signature or attachment.

    Raises:
        Malformed: One of its layers is not canonically encoded.
    """
    envelope = _ENVELOPE.decode(data)
    return _parse_record_leaf(envelope.leaf, envelope.attached)


def record_bytes(leaf_bytes: bytes, attached: bytes | None) -> bytes:
    """Encode a whole record from its Merkle leaf and its attachment."""
    return encode(_Envelope(leaf_bytes, attached))


def parse_leaf(leaf_bytes: bytes) -> Record:
    """Parse a record from its Merkle leaf, without the attachment. Raises Malformed."""
    return _parse_record_leaf(leaf_bytes, None)


def record_of_leaf(leaf: RecordLeaf, leaf_bytes: bytes) -> Record:
    """Build a record from a leaf that was decoded from `leaf_bytes`. Raises Malformed."""
    return _build_record(leaf, leaf_bytes, None)


def reread_record(
    leaf: RecordLeaf, leaf_bytes: bytes, record_id: bytes, attached: bytes | None
) -> Record:
    """Rebuild, without validation, a record that `record_of_leaf` has already accepted.

    Args:
        record_id: The id computed then.
        attached: The validated attachment, or None if it is not available.
    """
    return Record(
        header=_REREAD.reread(leaf.header),
        signature=leaf.signature,
        leaf_bytes=leaf_bytes,
        header_bytes=leaf.header,
        record_id=record_id,
        attached=attached,
    )


def _parse_record_leaf(leaf_bytes: bytes, attached: bytes | None) -> Record:
    return _build_record(_LEAF.decode(leaf_bytes), leaf_bytes, attached)


def _build_record(leaf: RecordLeaf, leaf_bytes: bytes, attached: bytes | None) -> Record:
    header = _HEADER.decode(leaf.header)
    if attached is not None and header.attached is None:
        raise Malformed("record", "bytes are attached that its header does not announce")
    return Record(
        header=header,
        signature=leaf.signature,
        leaf_bytes=leaf_bytes,
        header_bytes=leaf.header,
        record_id=record_id(leaf.header, header.created_ms),
        attached=attached,
    )


def assemble_record(
    header: RecordHeader, signature: bytes, *, attached: bytes | None = None
) -> Record:
    """Build a record from a header and its author's signature over `record_statement`.

    Raises:
        Malformed: The header is invalid or too large.
    """
    header_bytes = encode(header)
    if len(header_bytes) > HEADER_BYTES_MAX:
        raise Malformed(
            "record header",
            f"it has {len(header_bytes)} bytes, and at most {HEADER_BYTES_MAX} are allowed; "
            "shorten its texts and lists, for example by dividing the fields among several grants",
        )
    return _parse_record_leaf(encode(RecordLeaf(header_bytes, signature)), attached)
