"""Record attachments: either an ordered list of items or a single document.

Items are committed to by an RFC 6962 root, so one receipt of a batch can be proved on its own. They
may be withheld from a copy of the ledger, and no contract reads them. A document is addressed by
its digest and always retained, and contracts may read it. Nodes validate both kinds against the
record header at execution. Auditors validate them again wherever the bytes are available.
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
"""Maximum number of items in one attachment."""

ITEM_BYTES_MAX = 4096
"""Maximum size of one item."""

Items = Annotated[
    tuple[Annotated[bytes, Meta(max_length=ITEM_BYTES_MAX)], ...],
    Meta(min_length=1, max_length=ITEMS_MAX),
]

_ITEMS: Decoder[tuple[bytes, ...]] = Decoder(Items, what="attachment", bytes_max=ATTACHED_BYTES_MAX)


def items_root(items: Sequence[bytes]) -> bytes:
    """Return the RFC 6962 root over `items` in their order, 32 bytes."""
    return root_of(leaf_hashes(items))


def attach_items(items: Sequence[bytes], root: bytes | None = None) -> tuple[AttachmentRef, bytes]:
    """Encode items as an attachment. Returns the reference for the header and the attached bytes.

    Args:
        root: The result of `items_root`, if already computed.

    Raises:
        Malformed: There are too many items, or they are too long.
    """
    data = encode(tuple(items))
    _ITEMS.decode(data)
    digest = items_root(items) if root is None else root
    return AttachmentRef(form="items", digest=digest, count=len(items), size_bytes=len(data)), data


def attach_document(document: bytes) -> tuple[AttachmentRef, bytes]:
    """Return a document's reference for the header and its bytes. Raises Malformed if too long."""
    if len(document) > DOCUMENT_BYTES_MAX:
        raise Malformed("document", f"{len(document)} bytes, at most {DOCUMENT_BYTES_MAX} allowed")
    digest = sha256(document).digest()
    return AttachmentRef(
        form="document", digest=digest, count=1, size_bytes=len(document)
    ), document


def parse_items(data: bytes) -> tuple[bytes, ...]:
    """Parse an attachment into its items, in order. Raises Malformed."""
    return _ITEMS.decode(data)


def attachment_error(attached: AttachmentRef, data: bytes) -> str | None:
    """Return why the attached bytes do not match their reference, or None if they match."""
    if len(data) != attached.size_bytes:
        return f"the header declares {attached.size_bytes} bytes, but {len(data)} are attached"
    if attached.form == "document":
        if attached.count != 1 or len(data) > DOCUMENT_BYTES_MAX:
            return f"a document counts as 1 and has at most {DOCUMENT_BYTES_MAX} bytes"
        return None if sha256(data).digest() == attached.digest else "the document's digest differs"
    try:
        items = parse_items(data)
    except Malformed as error:
        return str(error)
    if len(items) != attached.count:
        return f"the header declares {attached.count} items, but {len(items)} are attached"
    return None if items_root(items) == attached.digest else "the items' root differs"
