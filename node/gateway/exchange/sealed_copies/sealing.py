"""The content of a sealed copy, whose size depends only on what the ledger shows.

| part      | bytes                                                                           |
|-----------|---------------------------------------------------------------------------------|
| head      | the blinding, and the names of other fields that the tags may list              |
| each slot | a tag ‖ a big-endian bitmap: used, named, its fields, its `further_fields`      |

There is one slot for each of the receipt's `subjects`, and unused ones are zero. The bitmaps refer
to the fields that the receipt's grant version reveals, followed by the names in the head. The
content is encrypted in parts of `PART_BYTES`, each bound to the receipt and to its position.
"""

import hmac
from collections.abc import Sequence
from itertools import batched

from msgspec import DecodeError, msgpack

from contracts.exchanges import Receipt, TagGroup
from contracts.subjects import TAG_BYTES
from contracts.usage_index_proofs import OpenedTags
from ledger.codec import encode
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.scoped_store import Cipher

PART_BYTES = 128 * 1024
"""Content bytes per part, so that a part fits into a request."""

OVERHEAD_BYTES = 28
"""What encryption adds to a part or a key."""

PARTS_MAX = 64
"""Maximum number of parts: enough for at least 50,000 persons. A larger receipt gets no copy."""

EXTRA_FIELDS_MAX = 32
"""A holder allows for this many names in the head, which are subject and change fields."""

_HEAD_BYTES_MAX = 64 + 72 * EXTRA_FIELDS_MAX
_USED, _NAMED, _FLAG_BITS = 1, 2, 2
_CONTENT = msgpack.Decoder(tuple[bytes, tuple[str, ...], bytes])


def create_cipher(secret: bytes) -> Cipher:
    """Return the cipher of a tag key's seed, or of a secret that derives from a recovery key."""
    key = hmac.digest(secret, b"concordat/sealed-copy/v1", "sha256")
    return Cipher(key, ("a sealed copy was altered, or sealed under another key", ""))


def fits_receipt(receipt: Receipt, field_count: int, number: int, sealed: bytes) -> bool:
    """Return True if a receipt accounts for a part, under a grant with this many fields."""
    slots_bytes = receipt.subjects * _get_slot_bytes(field_count + EXTRA_FIELDS_MAX)
    room_bytes = _HEAD_BYTES_MAX + slots_bytes - number * PART_BYTES
    return room_bytes > 0 and len(sealed) <= min(room_bytes, PART_BYTES) + OVERHEAD_BYTES


def _get_slot_bytes(field_count: int) -> int:
    return TAG_BYTES + (_FLAG_BITS + 2 * field_count + 7) // 8


def seal_tags(
    cipher: Cipher,
    receipt: Receipt,
    opening: OpenedTags,
    named: Sequence[bytes],
    *,
    fields: Sequence[str],
    extra_fields: Sequence[str],
) -> list[bytes]:
    """Return the parts of a receipt's copy, or none if there would be more than `PARTS_MAX`.

    Args:
        named: The tags of the persons whom the request named.
        fields: Those that the receipt's grant version reveals.
        extra_fields: The dataset's other fields that a tag could list, used or not.
    """
    listed = {name for group in opening.groups for name in group.fields}
    extra = sorted(listed.union(extra_fields).difference(fields))
    bits = {name: 1 << number for number, name in enumerate((*fields, *extra), _FLAG_BITS)}
    slot_bytes, named_tags, slots = _get_slot_bytes(len(bits)), set(named), []
    if receipt.subjects * slot_bytes + _HEAD_BYTES_MAX > PARTS_MAX * PART_BYTES:
        return []
    for group in opening.groups:
        further = sum(bits[name] for name in group.further_fields) << len(bits)
        bitmap = _USED | sum(bits[name] for name in group.fields) | further
        plain, flagged = (
            each.to_bytes(slot_bytes - TAG_BYTES) for each in (bitmap, bitmap | _NAMED)
        )
        slots += [tag + (flagged if tag in named_tags else plain) for tag in group.tags]
    padded = b"".join(sorted(slots)).ljust(receipt.subjects * slot_bytes, b"\0")
    content = encode((opening.blinding, tuple(extra), padded))
    return [
        cipher.encrypt(_locate(receipt, number), content[start : start + PART_BYTES])
        for number, start in enumerate(range(0, len(content), PART_BYTES))
    ]


def unseal_tags(
    cipher: Cipher, receipt: Receipt, parts: Sequence[bytes], *, fields: Sequence[str]
) -> tuple[OpenedTags, tuple[bytes, ...]] | None:
    """Return the opening and the named tags, or None if the parts are incomplete or altered."""
    try:
        content = [cipher.decrypt(_locate(receipt, n), part) for n, part in enumerate(parts)]
        blinding, extra, padded = _CONTENT.decode(b"".join(content))
    except StoreCorrupt, DecodeError:
        return None
    names, named = (*fields, *extra), []
    tags_by_bitmap: dict[int, list[bytes]] = {}
    for slot in map(bytes, batched(padded, _get_slot_bytes(len(names)), strict=False)):
        tag, bitmap = slot[:TAG_BYTES], int.from_bytes(slot[TAG_BYTES:])
        if bitmap & _USED:
            tags_by_bitmap.setdefault(bitmap >> _FLAG_BITS, []).append(tag)
        if bitmap & _NAMED:
            named.append(tag)

    def select(bitmap: int) -> tuple[str, ...]:
        return tuple(sorted(name for number, name in enumerate(names) if bitmap >> number & 1))

    groups = tuple(
        TagGroup(select(bitmap), tuple(tags), select(bitmap >> len(names)))
        for bitmap, tags in tags_by_bitmap.items()
    )
    return OpenedTags(blinding, groups), tuple(named)


def _locate(receipt: Receipt, number: int) -> bytes:
    return receipt.subjects_root + number.to_bytes(2)
