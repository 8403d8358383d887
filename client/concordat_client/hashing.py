"""Cryptographic primitives: SHA-256, Ed25519 signatures and Merkle proofs.

References: RFC 9162 for Merkle trees, RFC 8032 for signatures, and parts 1, 5 and 7 of
docs/reference/formats.md for lists and the state tree.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from .errors import InvalidProof

HASH_BYTES = 32
_FIELD_PRIME = 2**255 - 19
_ORDER_8_Y = int("7a03ac9277fdc74ec6cc392cfa53202a0f67100d760b3cba4fd84d3d706a17c7", 16)
_LOW_ORDER = frozenset({0, 1, _FIELD_PRIME - 1, _ORDER_8_Y, _FIELD_PRIME - _ORDER_8_Y})
"""The y coordinates of the eight points whose order divides 8."""


def digest(*parts: bytes) -> bytes:
    """Return the 32-byte SHA-256 hash of the concatenated parts."""
    return sha256(b"".join(parts)).digest()


def leaf_hash(leaf: bytes) -> bytes:
    """Hash a Merkle leaf."""
    return digest(b"\x00", leaf)


def node_hash(left: bytes, right: bytes) -> bytes:
    """Hash an inner node of a Merkle tree."""
    return digest(b"\x01", left, right)


def is_valid_signature(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` (64 bytes) is valid for `message` under `key` (32 bytes).

    A low-order key or point R is rejected, because anyone could forge such a signature.
    """
    for point in (key, signature[:HASH_BYTES]):
        y = int.from_bytes(point, "little") % 2**255
        if y in _LOW_ORDER or y >= _FIELD_PRIME:
            return False
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


def split_hashes(joined: bytes) -> list[bytes]:
    """Split concatenated hashes. Raises `InvalidProof` if the last one is incomplete."""
    if len(joined) % HASH_BYTES:
        raise InvalidProof("a path's length is not a multiple of the hash size")
    return [joined[offset : offset + HASH_BYTES] for offset in range(0, len(joined), HASH_BYTES)]


def root_from_path(leaf: bytes, index: int, size: int, path: Sequence[bytes]) -> bytes:
    """Compute the root from a leaf and its inclusion path (RFC 9162 §2.1.3.2)."""
    if index >= size:
        raise InvalidProof("a leaf index is out of range")
    current, position, last = leaf_hash(leaf), index, size - 1
    for sibling in path:
        if last == 0:
            raise InvalidProof("a path is too long")
        if position % 2 or position == last:
            current = node_hash(sibling, current)
            while position % 2 == 0 and position:
                position, last = position >> 1, last >> 1
        else:
            current = node_hash(current, sibling)
        position, last = position >> 1, last >> 1
    if last:
        raise InvalidProof("a path is too short")
    return current


def verify_inclusion(leaf: bytes, index: int, size: int, path: bytes, root: bytes) -> None:
    """Verify a Merkle inclusion proof with a concatenated `path`. Raises `InvalidProof`."""
    if root_from_path(leaf, index, size, split_hashes(path)) != root:
        raise InvalidProof("a path does not lead to the certified root")


def is_consistent(old: tuple[int, bytes], new: tuple[int, bytes], path: Sequence[bytes]) -> bool:
    """Return whether `path` is a valid consistency proof between two trees (RFC 9162 §2.1.4.2).

    Both trees are (size, root), with 0 < old size ≤ new size.
    """
    (old_size, old_root), (new_size, new_root) = old, new
    if old_size == new_size:
        return not path and old_root == new_root
    hashes = [old_root, *path] if old_size & (old_size - 1) == 0 else list(path)
    if not hashes:
        return False
    position, last = old_size - 1, new_size - 1
    while position % 2:
        position, last = position >> 1, last >> 1
    old_hash = new_hash = hashes[0]
    for sibling in hashes[1:]:
        if last == 0:
            return False
        if position % 2 or position == last:
            old_hash, new_hash = node_hash(sibling, old_hash), node_hash(sibling, new_hash)
            while position % 2 == 0 and position:
                position, last = position >> 1, last >> 1
        else:
            new_hash = node_hash(new_hash, sibling)
        position, last = position >> 1, last >> 1
    return last == 0 and (old_hash, new_hash) == (old_root, new_root)


def list_head(items: Sequence[bytes]) -> dict[str, Any]:
    """Compute a list's head: its item count, and one subtree root per set bit of the count."""
    hashes, start = [], 0
    for bit in range(len(items).bit_length() - 1, -1, -1):
        if len(items) >> bit & 1:
            hashes.append(merkle_root(items[start : start + (1 << bit)]))
            start += 1 << bit
    return {"count": len(items), "hashes": hashes}


def merkle_root(items: Sequence[bytes]) -> bytes:
    """Compute the Merkle root of one or more items (RFC 9162 §2.1.1)."""
    return root_of_hashes([leaf_hash(item) for item in items])


def root_of_hashes(hashes: Sequence[bytes]) -> bytes:
    """Compute the Merkle root from one or more leaf hashes."""
    if len(hashes) == 1:
        return hashes[0]
    split = 1 << (len(hashes) - 1).bit_length() - 1
    return node_hash(root_of_hashes(hashes[:split]), root_of_hashes(hashes[split:]))


def _key_hash(key: bytes) -> bytes:
    hashed = digest(key)
    return key[-32:-30] + hashed[2:] if key[-33:-32] == b"/" else hashed


def verify_state_proof(root: bytes, key: bytes, value: bytes, siblings: Sequence[bytes]) -> None:
    """Verify a state tree proof that `key` has `value`.

    Args:
        siblings: Sibling hashes, from the root downwards.

    Raises:
        InvalidProof: The proof leads to another root.
    """
    key_hash, depth = _key_hash(key), len(siblings)
    current = digest(b"\x01", key_hash, digest(value))
    bits = int.from_bytes(key_hash, "big")
    for level in range(depth - 1, -1, -1):
        is_right = bits >> (255 - level) & 1
        pair = (siblings[level], current) if is_right else (current, siblings[level])
        current = digest(b"\x02", *pair)
    if current != root:
        raise InvalidProof("a state proof does not lead to the certified state root")
