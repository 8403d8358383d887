"""Attachments of records: a list of ordered items, or one document.

Items have an RFC 6962 root, so that a single receipt of a batch can be proved alone. They may be
withheld from a copy, and no contract reads them. A document is found by its digest and always
stays. Contracts may read it. Nodes check both against the header when they execute the record.
Auditors check again wherever the bytes are still held.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated

from msgspec import Meta

from ledger.codec import Decoder, encode
from ledger.errors import Malformed
from ledger.records import ATTACHED_BYTES_MAX, DOCUMENT_BYTES_MAX, AttachmentRef
from ledger.tree import leaf_hashes, root_of

ITEMS_MAX = 10_000
"""Limit of the items in one attachment."""

ITEM_BYTES_MAX = 4096
"""Limit of one item, in bytes."""

Items = Annotated[
    tuple[Annotated[bytes, Meta(max_length=ITEM_BYTES_MAX)], ...],
    Meta(min_length=1, max_length=ITEMS_MAX),
]

_ITEMS: Decoder[tuple[bytes, ...]] = Decoder(Items, what="attachment", bytes_max=ATTACHED_BYTES_MAX)


def items_root(items: Sequence[bytes]) -> bytes:
    """Return the RFC 6962 root over `items` in their order, 32 bytes."""
    return root_of(leaf_hashes(items))


def attach_items(items: Sequence[bytes], root: bytes | None = None) -> tuple[AttachmentRef, bytes]:
    """Return an attachment's description for the header, and its bytes.

    root: `items_root`, if known. Raises Malformed if the items are too many or too long.
    """
    data = encode(tuple(items))
    _ITEMS.decode(data)
    digest = items_root(items) if root is None else root
    return AttachmentRef(form="items", digest=digest, count=len(items), size_bytes=len(data)), data


def attach_document(document: bytes) -> tuple[AttachmentRef, bytes]:
    """Return a document's description for the header, and its bytes.

    Raises Malformed if too long.
    """
    if len(document) > DOCUMENT_BYTES_MAX:
        raise Malformed("document", f"{len(document)} bytes, at most {DOCUMENT_BYTES_MAX} allowed")
    digest = sha256(document).digest()
    return AttachmentRef(
        form="document", digest=digest, count=1, size_bytes=len(document)
    ), document


def parse_items(data: bytes) -> tuple[bytes, ...]:
    """Read an attachment's items, in order. Raises Malformed."""
    return _ITEMS.decode(data)


def attached_fault(attached: AttachmentRef, data: bytes) -> str | None:
    """Explain why attached bytes do not fit their description. Returns None if they fit."""
    if len(data) != attached.size_bytes:
        return f"the header announces {attached.size_bytes} bytes, {len(data)} came"
    if attached.form == "document":
        if attached.count != 1 or len(data) > DOCUMENT_BYTES_MAX:
            return f"a document counts as 1 and has at most {DOCUMENT_BYTES_MAX} bytes"
        return None if sha256(data).digest() == attached.digest else "the document's digest differs"
    try:
        items = parse_items(data)
    except Malformed as error:
        return str(error)
    if len(items) != attached.count:
        return f"the header announces {attached.count} items, {len(items)} came"
    return None if items_root(items) == attached.digest else "the items' root differs"
