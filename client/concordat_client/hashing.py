"""Merkle trees, lists and signatures: every hash and signature check of this package.

Sources: RFC 9162 for Merkle trees, RFC 8032 for signatures, docs/reference/formats.md parts 1, 5
and 7 for the rest.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from concordat_client.errors import ProofRefused

HASH_BYTES = 32
_FIELD = 2**255 - 19
_EIGHTH = int("7a03ac9277fdc74ec6cc392cfa53202a0f67100d760b3cba4fd84d3d706a17c7", 16)
_LOW_ORDER = frozenset({0, 1, _FIELD - 1, _EIGHTH, _FIELD - _EIGHTH})
"""The y coordinates of the eight points whose order divides 8."""


def digest(*parts: bytes) -> bytes:
    """Hash the joined parts with SHA-256. Returns 32 bytes."""
    return sha256(b"".join(parts)).digest()


def leaf_hash(leaf: bytes) -> bytes:
    """Hash a Merkle leaf."""
    return digest(b"\x00", leaf)


def _fork(left: bytes, right: bytes) -> bytes:
    return digest(b"\x01", left, right)


def is_signed(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return True if `signature` (64 bytes) over `message` is by `key` (32 bytes).

    A key or a point R of low order signs nothing: others could sign with them too.
    """
    for point in (key, signature[:HASH_BYTES]):
        y = int.from_bytes(point, "little") % 2**255
        if y in _LOW_ORDER or y >= _FIELD:
            return False
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


def split(joined: bytes) -> list[bytes]:
    """Split joined hashes. Raises ProofRefused if they are not whole."""
    if len(joined) % HASH_BYTES:
        raise ProofRefused("a path is not made of whole hashes")
    return [joined[at : at + HASH_BYTES] for at in range(0, len(joined), HASH_BYTES)]


def root_by_path(leaf: bytes, index: int, size: int, path: Sequence[bytes]) -> bytes:
    """Return the root that a leaf's inclusion path leads to (RFC 9162 §2.1.3.2)."""
    if index >= size:
        raise ProofRefused("a leaf's index is beyond its tree")
    reached, place, last = leaf_hash(leaf), index, size - 1
    for sibling in path:
        if last == 0:
            raise ProofRefused("a path is too long")
        if place % 2 or place == last:
            reached = _fork(sibling, reached)
            while place % 2 == 0 and place:
                place, last = place >> 1, last >> 1
        else:
            reached = _fork(reached, sibling)
        place, last = place >> 1, last >> 1
    if last:
        raise ProofRefused("a path is too short")
    return reached


def check_leaf(leaf: bytes, index: int, size: int, path: bytes, root: bytes) -> None:
    """Raise ProofRefused unless the tree with this size and root has the leaf at this index."""
    if root_by_path(leaf, index, size, split(path)) != root:
        raise ProofRefused("a path does not lead to the certified root")


def continues(old: tuple[int, bytes], new: tuple[int, bytes], path: Sequence[bytes]) -> bool:
    """Return True if a tree, as size and root, begins with the old one (RFC 9162 §2.1.4.2).

    0 < size of old ≤ size of new.
    """
    (old_size, old_root), (new_size, new_root) = old, new
    if old_size == new_size:
        return not path and old_root == new_root
    hashes = [old_root, *path] if old_size & (old_size - 1) == 0 else list(path)
    if not hashes:
        return False
    place, last = old_size - 1, new_size - 1
    while place % 2:
        place, last = place >> 1, last >> 1
    before = after = hashes[0]
    for sibling in hashes[1:]:
        if last == 0:
            return False
        if place % 2 or place == last:
            before, after = _fork(sibling, before), _fork(sibling, after)
            while place % 2 == 0 and place:
                place, last = place >> 1, last >> 1
        else:
            after = _fork(after, sibling)
        place, last = place >> 1, last >> 1
    return last == 0 and (before, after) == (old_root, new_root)


def list_head(items: Sequence[bytes]) -> dict[str, Any]:
    """Return the head of the list of these items: their count, and a hash for each set bit of
    it."""
    hashes, start = [], 0
    for bit in range(len(items).bit_length() - 1, -1, -1):
        if len(items) >> bit & 1:
            level = [leaf_hash(item) for item in items[start : start + (1 << bit)]]
            while len(level) > 1:
                level = [_fork(*level[at : at + 2]) for at in range(0, len(level), 2)]
            hashes.append(level[0])
            start += 1 << bit
    return {"count": len(items), "hashes": hashes}


def root_of(items: Sequence[bytes]) -> bytes:
    """Return the root of the Merkle tree over these items, one or more (RFC 9162 §2.1.1)."""
    *hashes, root = list_head(items)["hashes"]
    for left in reversed(hashes):
        root = _fork(left, root)
    return bytes(root)


def _place(key: bytes) -> bytes:
    hashed = digest(key)
    return key[-32:-30] + hashed[2:] if key[-33:-32] == b"/" else hashed


def check_state(
    root: bytes, key: bytes, value: bytes | None, siblings: Sequence[bytes], other: Any
) -> None:
    """Check that the state with this root has this value at `key`, or no value if it is None.

    other: `key_hash` and `value_hash` of the only key in the place of a missing one. Raises
    ProofRefused.
    """
    place, depth = _place(key), len(siblings)
    if value is not None:
        if other is not None:
            raise ProofRefused("a value comes with the proof of an absence")
        reached = digest(b"\x01", place, digest(value))
    elif other is None:
        reached = bytes(HASH_BYTES)
    else:
        apart = int.from_bytes(other["key_hash"], "big") ^ int.from_bytes(place, "big")
        if apart == 0 or apart >> (256 - depth):
            raise ProofRefused("another key does not stand in the missing key's place")
        reached = digest(b"\x01", other["key_hash"], other["value_hash"])
    bits = int.from_bytes(place, "big")
    for at in range(depth - 1, -1, -1):
        right = bits >> (255 - at) & 1
        pair = (siblings[at], reached) if right else (reached, siblings[at])
        reached = digest(b"\x02", *pair)
    if reached != root:
        raise ProofRefused("a value does not lead to the certified state")
