"""Records: signed headers with optional attachments.

    header    = [version, ledger id, kind, department, actor, key, created, valid until, nonce,
                 body, attached]                                       at most 8 KiB
    leaf      = [1, header bytes, signature]                            the Merkle leaf
    record    = [leaf bytes, attached bytes or nil]                     what travels
    record id = of the header and its time                              `ledger.store_keys`

The tree contains the leaf alone. The leaf has the digest of the attachment (`ledger.attachments`),
which can therefore be withheld while every proof still holds. The header names the record key that
signs it, so the bytes alone show whether the signature is *valid*. The contracts
decide from the state just before the record whether the key is *authorised*.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.statements import record_statement
from ledger.store_keys import record_id
from ledger.types import Hash, Identifier, Natural, PublicKey, Signature

HEADER_BYTES_MAX = 8192
"""Limit of a record header, in bytes. A request for 256 fields fits, with texts in Chinese."""

LEAF_BYTES_MAX = HEADER_BYTES_MAX + 80
"""Limit of a leaf, in bytes: the header, its signature and their framing."""

ATTACHED_BYTES_MAX = 4 * 1024 * 1024
"""Limit of an attachment, in bytes."""

DOCUMENT_BYTES_MAX = 256 * 1024
"""Limit of a document, in bytes."""

RECORD_BYTES_MAX = LEAF_BYTES_MAX + ATTACHED_BYTES_MAX + 16
"""Limit of a whole record, in bytes."""

Nonce = Annotated[bytes, Meta(min_length=16, max_length=16)]
Kind = Annotated[str, Meta(pattern=r"\A[a-z][a-z-]{0,30}\.[a-z][a-z-]{0,30}\Z")]
Actor = Annotated[str, Meta(min_length=1, max_length=128)]


class AttachmentRef(Format, frozen=True):
    """The header's description of the bytes that are attached to it.

    form: a list of ordered items, or a document. digest: the items' RFC 6962 root, or the
    document's SHA-256. count: number of items, ≥ 1; 1 for a document. size_bytes: length of the
    attached bytes.
    """

    form: Literal["items", "document"]
    digest: Hash
    count: Natural
    size_bytes: Natural


class RecordHeader(Format, frozen=True):
    """The part of a record that its author signs. `ledger.records` gives the whole record's layout.

    ledger_id: the ledger it is for. kind: which contract judges it. department: the author. actor:
    the acting person or app under a pseudonym, which only the department can resolve. key: the
    Ed25519 record key that signs, in full. created_ms: Unix time. valid_until_ms: Unix time; the
    record is not executed after it. nonce: a key uses each nonce once. body: the kind's own format
    (`contracts.registry`), in place and not as bytes. attached: describes the attachment.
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
    """A header whose bytes were accepted before.

    Its names are not matched again, which would take twice as long as all the rest.
    """

    kind: str
    department: str


class RecordLeaf(Format, frozen=True, tag=1):
    """A signed header: the Merkle leaf of a record.

    header: the record header's bytes. signature: over the statement `record`, by the header's key.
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
    """A parsed record, with the very bytes that it was read from.

    leaf_bytes: the Merkle leaf's data. header_bytes: what `record_id` hashes.
    attached: the attached bytes, or None if none came with the header.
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
        """Return the whole record as it is sent."""
        return record_bytes(self.leaf_bytes, self.attached)


def parse_record(data: bytes) -> Record:
    """Read a record. Its signature and its attachment are not checked.

    Raises Malformed if any layer is not canonical.
    """
    envelope = _ENVELOPE.decode(data)
    return _record(envelope.leaf, envelope.attached)


def record_bytes(leaf_bytes: bytes, attached: bytes | None) -> bytes:
    """Return a whole record as it is sent, made of its Merkle leaf and its attachment."""
    return encode(_Envelope(leaf_bytes, attached))


def parse_leaf(leaf_bytes: bytes) -> Record:
    """Read a record from its Merkle leaf alone, without attachment. Raises Malformed."""
    return _record(leaf_bytes, None)


def record_of_leaf(leaf: RecordLeaf, leaf_bytes: bytes) -> Record:
    """Make a record of a leaf that was decoded from `leaf_bytes`. Raises Malformed."""
    return _made(leaf, leaf_bytes, None)


def reread_record(
    leaf: RecordLeaf, leaf_bytes: bytes, record_id: bytes, attached: bytes | None
) -> Record:
    """Make the record that `record_of_leaf` made of the same bytes before, without any check.

    record_id: the id from then. attached: the record's checked attachment, None if it is not held.
    """
    return Record(
        header=_REREAD.reread(leaf.header),
        signature=leaf.signature,
        leaf_bytes=leaf_bytes,
        header_bytes=leaf.header,
        record_id=record_id,
        attached=attached,
    )


def _record(leaf_bytes: bytes, attached: bytes | None) -> Record:
    return _made(_LEAF.decode(leaf_bytes), leaf_bytes, attached)


def _made(leaf: RecordLeaf, leaf_bytes: bytes, attached: bytes | None) -> Record:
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
    """Make the record of a header and its author's signature over `record_statement`."""
    header_bytes = encode(header)
    return _record(encode(RecordLeaf(header_bytes, signature)), attached)
