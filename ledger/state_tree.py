"""The state tree: a Merkle prefix tree over all keys and values of the state.

This module builds and verifies state proofs, which define the tree's hashes, and reads and writes
the pages in which the tree is stored.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from ledger import store_keys
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed, ProofMismatch
from ledger.quotas import GenerationalCache
from ledger.store_keys import hash_key
from ledger.types import Hash, Height

# Hashing and proof verification.
#
# The tree is a binary trie over 32-byte key hashes (`ledger.store_keys.hash_key`), which are mostly
# SHA-256(key). In other respects it is the prefix tree of IETF KEYTRANS:
#
#     no key        EMPTY, 32 zero bytes
#     one key       SHA-256(0x01 ‖ key hash ‖ SHA-256(value)), wherever its prefix is unique
#     two or more   SHA-256(0x02 ‖ left ‖ right), split by the next bit of the key hash
#
# A proof follows the bits of the key hash from the root. It ends at the key's own leaf (presence),
# or at an empty subtree or another key's leaf (absence, because two keys there would have formed a
# branch).

EMPTY = bytes(32)
"""Hash of an empty subtree."""

DEPTH_MAX = 256


def leaf_commitment(key_hash: bytes, value_hash: bytes) -> bytes:
    """Return the hash of a subtree with one key, 32 bytes."""
    return sha256(b"\x01" + key_hash + value_hash).digest()


def branch_commitment(left: bytes, right: bytes) -> bytes:
    """Return the hash of a subtree with two keys or more, 32 bytes."""
    return sha256(b"\x02" + left + right).digest()


class NeighbourLeaf(Format, frozen=True):
    """The only key in the subtree where an absent key would be.

    Attributes:
        key_hash: Hash of that key (`ledger.store_keys.hash_key`).
        value_hash: SHA-256 of its value.
    """

    key_hash: Hash
    value_hash: Hash


class StateProof(Format, frozen=True):
    """A Merkle path from the state root along the bits of a key hash.

    Attributes:
        siblings: The sibling hash at each depth, starting with the root's children.
        other: In a proof of absence, the single key found where the path ends. Nil if that subtree
            is empty, and in a proof of presence.
    """

    siblings: Annotated[tuple[Hash, ...], Meta(max_length=DEPTH_MAX)]
    other: NeighbourLeaf | None

    def to_bytes(self) -> bytes:
        """Encode the proof for transmission."""
        return encode(self)


_PROOF: Decoder[StateProof] = Decoder(StateProof, what="state proof", bytes_max=16 * 1024)


def parse_state_proof(data: bytes) -> StateProof:
    """Parse a state proof. Raises Malformed."""
    return _PROOF.decode(data)


def check_presence(root: bytes, key: bytes, value: bytes, proof: StateProof) -> None:
    """Verify that `key` has `value` in the state with this root. Raises ProofMismatch otherwise."""
    if proof.other is not None:
        raise ProofMismatch("state proof", "it proves an absence")
    key_hash = hash_key(key)
    leaf = leaf_commitment(key_hash, sha256(value).digest())
    if _root_from_path(key_hash, leaf, proof.siblings) != root:
        raise ProofMismatch("state proof", "it does not lead to this root")


def check_absence(root: bytes, key: bytes, proof: StateProof) -> None:
    """Verify that `key` is absent from the state with this root. Raises ProofMismatch otherwise."""
    key_hash = hash_key(key)
    end = EMPTY
    if proof.other is not None:
        depth = len(proof.siblings)
        if proof.other.key_hash == key_hash or _prefix(proof.other.key_hash, depth) != _prefix(
            key_hash, depth
        ):
            raise ProofMismatch("state proof", "its other key is not on this key's path")
        end = leaf_commitment(proof.other.key_hash, proof.other.value_hash)
    if _root_from_path(key_hash, end, proof.siblings) != root:
        raise ProofMismatch("state proof", "it does not lead to this root")


def _root_from_path(key_hash: bytes, end: bytes, siblings: tuple[bytes, ...]) -> bytes:
    bits = int.from_bytes(key_hash, "big")
    derived = end
    for depth in range(len(siblings) - 1, -1, -1):
        if bits >> (DEPTH_MAX - 1 - depth) & 1:
            derived = branch_commitment(siblings[depth], derived)
        else:
            derived = branch_commitment(derived, siblings[depth])
    return derived


def _prefix(key_hash: bytes, depth: int) -> int:
    return int.from_bytes(key_hash, "big") >> (DEPTH_MAX - depth)


# Pages. Each page stores four levels of the tree and is rehashed once per batch of changes.
#
# There is a page at every fourth depth where two or more keys remain. It has sixteen slots, one for
# each value of the next nibble of the key hash:
#
#     page = bitmap of used slots (2 bytes) ‖ bitmap of branch slots (2 bytes) ‖ the slots in order
#     slot = a branch's commitment (32 bytes; its page is one level down)
#          | a single key: key hash ‖ SHA-256(value) (64 bytes)
#
# A page's path is its depth in nibbles (1 byte), followed by that many nibbles of the key hash,
# padded with zero bits. Keys are never deleted, so a branch never collapses into a single key.

SLOTS = 16
LEVELS = 4
_LEAF_BYTES = 64
_BRANCH_BYTES = 32
_BRANCH = 2
_CHILDREN = tuple((node, 2 * node, 2 * node + 1) for node in range(SLOTS))
"""The inner nodes of a page's tree, each with its children."""

ANCESTOR_CACHE_SIZE = 8_192
"""Size of the cache of ancestors by slot set. An entry takes about 300 bytes.

There are 2,516 sets of at most four slots. The cache makes an update about 10% faster.
"""


@lru_cache(ANCESTOR_CACHE_SIZE)
def _ancestors(slot_bitmap: int) -> tuple[tuple[int, int, int], ...]:
    """Return the distinct ancestors of the slots in a bitmap, with their children, lowest first."""
    nodes = {
        (SLOTS + number) >> level
        for number in range(SLOTS)
        if slot_bitmap >> number & 1
        for level in range(1, LEVELS + 1)
    }
    return tuple(_CHILDREN[node] for node in sorted(nodes, reverse=True))


Slots: TypeAlias = dict[int, bytes]
"""Used slots by number: 32 bytes for a branch's commitment, 64 for a key hash and value hash."""


class Page:
    """A decoded page with the commitment of every node, so that a change rehashes only one path.

    The sixteen slots are the leaves of a binary tree in heap layout: node n has the children 2n and
    2n + 1, and slot s is node 16 + s. After `rehash`, `commitments` contains each node's
    commitment, and `keys` the number of keys below each node: 0, 1 (the node then has that key's
    commitment) or `_BRANCH`.
    """

    __slots__ = ("branches", "commitments", "keys", "slots", "used")

    def __init__(self, slots: Slots) -> None:
        self.slots = [b""] * SLOTS
        self.used = self.branches = 0
        self.commitments = [EMPTY] * (2 * SLOTS)
        self.keys = [0] * (2 * SLOTS)
        for number, slot in slots.items():
            self.put(number, slot)
        if slots:
            self.rehash(self.used)

    def put(self, number: int, slot: bytes) -> None:
        """Fill a slot. Call `rehash` afterwards to update its ancestors."""
        self.slots[number] = slot
        self.used |= 1 << number
        if len(slot) == _LEAF_BYTES:
            self.keys[SLOTS + number] = 1
            self.commitments[SLOTS + number] = sha256(b"\x01" + slot).digest()
        else:
            self.keys[SLOTS + number] = _BRANCH
            self.branches |= 1 << number
            self.commitments[SLOTS + number] = slot

    def rehash(self, slot_bitmap: int) -> None:
        """Rehash the ancestors of the filled slots in a bitmap, each once, lowest first.

        A node with a single key below it takes that key's commitment. Any other node gets the hash
        of its two children.
        """
        commitments, keys = self.commitments, self.keys
        for node, left, right in _ancestors(slot_bitmap):
            left_hash, right_hash = commitments[left], commitments[right]
            if left_hash is EMPTY and keys[right] == 1:
                keys[node], commitments[node] = 1, right_hash
            elif right_hash is EMPTY and keys[left] == 1:
                keys[node], commitments[node] = 1, left_hash
            else:
                keys[node] = _BRANCH
                commitments[node] = sha256(b"\x02" + left_hash + right_hash).digest()

    def root(self) -> bytes:
        """Return the whole page's commitment."""
        return self.commitments[1]

    def single_below(self, node: int) -> bytes:
        """Return the key hash and value hash of the only key below a node."""
        while node < SLOTS:
            node = 2 * node if self.keys[2 * node] else 2 * node + 1
        return self.slots[node - SLOTS]

    def to_bytes(self) -> bytes:
        """Encode the page for storage."""
        bitmaps = self.used << 16 | self.branches
        return bitmaps.to_bytes(4, "big") + b"".join(self.slots)


class PageStore:
    """The pages of a state tree, with a cache of recently used decoded pages (3 KiB each).

    Args:
        read_page: Returns the stored page at a path, or None. It must reflect all earlier updates.
        cached_pages_max: Size of the cache.
    """

    __slots__ = ("_cached", "_read_page")

    def __init__(self, read_page: Callable[[bytes], bytes | None], cached_pages_max: int) -> None:
        self._read_page = read_page
        self._cached: GenerationalCache[bytes, Page] = GenerationalCache(cached_pages_max)

    def update(self, changes: Mapping[bytes, bytes]) -> tuple[bytes, dict[bytes, bytes]]:
        """Apply a non-empty batch of changes. Returns the new root and the changed pages by path.

        Each changed page is hashed once.
        """
        pages: dict[bytes, bytes] = {}
        leaves = sorted([hash_key(key) + sha256(value).digest() for key, value in changes.items()])
        return self._update(0, leaves, pages), pages

    def get(self, path: bytes) -> bytes:
        """Return the stored page at a path, or a page without slots if there is none."""
        return self.load(path).to_bytes()

    def _update(
        self, depth: int, leaves: list[bytes], pages: dict[bytes, bytes], *, is_new: bool = False
    ) -> bytes:
        """Insert sorted leaves below their common page at `depth`, and return its commitment.

        Args:
            is_new: True if that page does not exist yet.
        """
        path = path_of(leaves[0], depth)
        page = self._new(path, {}) if is_new else self.load(path)
        slot_bitmap = 0
        for number, group in _group_by_nibble(leaves, depth):
            slot_bitmap |= 1 << number
            slot = page.slots[number]
            if len(slot) == _BRANCH_BYTES:
                branch = self._update(depth + 1, group, pages)
                page.slots[number] = page.commitments[SLOTS + number] = branch
                continue
            if slot and slot[:32] not in [leaf[:32] for leaf in group]:
                group = sorted([*group, slot])
            if len(group) == 1:
                page.put(number, group[0])
            else:
                page.put(number, self._update(depth + 1, group, pages, is_new=True))
        page.rehash(slot_bitmap)
        pages[path] = page.to_bytes()
        return page.root()

    def load(self, path: bytes) -> Page:
        """Return the hashed page at a path. It is the cached object, so do not change it."""
        page = self._cached.get(path)
        if page is None:
            stored = self._read_page(path)
            page = self._new(path, {} if stored is None else parse_page(stored))
        return page

    def _new(self, path: bytes, slots: Slots) -> Page:
        page = Page(slots)
        self._cached.put(path, page)
        return page


def parse_page(page: bytes) -> Slots:
    """Parse a page into its slots. Raises Malformed."""
    used = int.from_bytes(page[:2], "big")
    branches = int.from_bytes(page[2:4], "big")
    size = 4 + _LEAF_BYTES * used.bit_count() - (_LEAF_BYTES - _BRANCH_BYTES) * branches.bit_count()
    if branches & ~used or len(page) != size:
        raise Malformed("state page", "its length does not match its slots")
    slots: Slots = {}
    offset = 4
    for number in range(SLOTS):
        if used >> number & 1:
            end = offset + (_BRANCH_BYTES if branches >> number & 1 else _LEAF_BYTES)
            slots[number] = page[offset:end]
            offset = end
    return slots


def _group_by_nibble(leaves: list[bytes], depth: int) -> list[tuple[int, list[bytes]]]:
    """Group sorted leaves by their nibble at a depth, in order."""
    if len(leaves) == 1:
        return [(nibble(leaves[0], depth), leaves)]
    at, shift = depth >> 1, 0 if depth & 1 else 4
    groups: list[tuple[int, list[bytes]]] = []
    last = -1
    for leaf in leaves:
        number = leaf[at] >> shift & 0x0F
        if number == last:
            groups[-1][1].append(leaf)
        else:
            groups.append((number, [leaf]))
            last = number
    return groups


def nibble(key_hash: bytes, depth: int) -> int:
    """Return the nibble of a key hash at a depth, which is its slot number in that page."""
    byte = key_hash[depth >> 1]
    return byte & 0x0F if depth & 1 else byte >> 4


def path_of(key_hash: bytes, depth: int) -> bytes:
    """Return the path of the page at a depth on the way to a key hash."""
    prefix = key_hash[: depth >> 1]
    if depth & 1:
        prefix += bytes([key_hash[depth >> 1] & 0xF0])
    return bytes([depth]) + prefix


CACHED_PAGES_MAX = 8_192
"""Default size of the cache of decoded pages, about 3 KiB each.

The cache makes the update for a small block three times as fast.
"""


class StateUpdate(msgspec.Struct, frozen=True):
    """The result of a batch of changes: the new root, and the pages to store by path."""

    root: bytes
    pages: dict[bytes, bytes]


class StateTree:
    """The state tree over stored pages. The arguments are those of `PageStore`."""

    __slots__ = ("_pages",)

    def __init__(
        self,
        read_page: Callable[[bytes], bytes | None],
        *,
        cached_pages_max: int = CACHED_PAGES_MAX,
    ) -> None:
        self._pages = PageStore(read_page, cached_pages_max)

    def root(self) -> bytes:
        """Return the tree's root hash, 32 bytes. Returns EMPTY if there are no keys."""
        return self._page(b"", 0).root()

    def update(self, changes: Mapping[bytes, bytes]) -> StateUpdate:
        """Insert or overwrite keys. Each changed page is hashed once."""
        if not changes:
            return StateUpdate(self.root(), {})
        return StateUpdate(*self._pages.update(dict(changes)))

    def prove(self, key: bytes) -> StateProof:
        """Build a proof of presence or absence for `key`.

        Raises:
            Malformed: The pages do not form a tree. They may have come from another node.
        """
        key_hash = hash_key(key)
        siblings: list[bytes] = []
        for depth in range(DEPTH_MAX // LEVELS):
            page = self._page(key_hash, depth)
            slot_node = SLOTS + nibble(key_hash, depth)
            for level in range(LEVELS, -1, -1):
                at = slot_node >> level
                if page.keys[at] == 0:
                    return StateProof(tuple(siblings), None)
                if page.keys[at] == 1:
                    return _proof_ending_at(key_hash, page.single_below(at), siblings)
                if level:
                    siblings.append(page.commitments[slot_node >> (level - 1) ^ 1])
        raise Malformed("state page", "the pages lead on beyond the end of the key")

    def _page(self, key_hash: bytes, depth: int) -> Page:
        return self._pages.load(path_of(key_hash, depth))


def _proof_ending_at(key_hash: bytes, leaf: bytes, siblings: list[bytes]) -> StateProof:
    other = None if leaf[:32] == key_hash else NeighbourLeaf(leaf[:32], leaf[32:])
    return StateProof(tuple(siblings), other)


# Deferred page writes. Pages that are not stored yet are recomputed from the values.
#
# A block changes pages scattered all over the store. Writing them with every block would account
# for two thirds of a node's writes, and the next block would rewrite most of them. A node therefore
# flushes pages only after many have changed. Until then, it stores with each block the keys that
# the block set (`s` in `ledger.store_keys`), from which the pages can be recomputed.

CHANGED_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total size of the keys that one block sets."""

_CHANGED: Decoder[tuple[bytes, ...]] = Decoder(
    tuple[bytes, ...], what="changed state keys", bytes_max=CHANGED_BYTES_MAX
)

Get = Callable[[bytes], bytes | None]
"""A function that returns a store's value at a key (`ledger.store_keys`)."""


def unflushed_pages(get: Get, height: Height) -> dict[bytes, bytes]:
    """Recompute the pages that are missing or stale in a store, and return them by path.

    Args:
        height: Height of the store's latest block.

    Raises:
        Malformed: The store lacks the data to recompute them.
    """
    return UnflushedPageCache().load(get, height)


class UnflushedPageCache:
    """Keeps the latest `unflushed_pages` of one store, so that only new blocks are applied.

    It starts again after each flush, which bounds its size. Thread-safe.
    """

    def __init__(self) -> None:
        self._latest: tuple[range, dict[bytes, bytes]] = range(0), {}  # heights, and their pages

    def load(self, get: Get, height: Height) -> dict[bytes, bytes]:
        """Like `unflushed_pages`. The caller must not change the result."""
        cached_heights, cached_pages = self._latest
        is_usable = cached_heights and get(store_keys.changed_key(Height(cached_heights[0])))
        values: dict[bytes, bytes] = {}
        base: dict[bytes, bytes] = {}
        first = height + 1
        while (changed := get(store_keys.changed_key(Height(first - 1)))) is not None:
            if is_usable and first == cached_heights.stop:
                first, base = cached_heights.start, cached_pages
                break
            for key in _CHANGED.decode(changed):
                if key in values:
                    continue  # a busy grant changes in almost every block
                value = get(store_keys.state_key(key))
                if value is None:
                    raise Malformed("changed state keys", "one of them has no value")
                values[key] = value
            first -= 1
        pages = base | _open_tree(get, base).update(values).pages if values else base
        self._latest = range(first, height + 1), pages
        return pages


def open_latest_tree(
    get: Get, height: Height, cache: UnflushedPageCache | None = None
) -> StateTree:
    """Open the state tree at a store's latest block for reading. Raises like `unflushed_pages`."""
    return _open_tree(get, (cache or UnflushedPageCache()).load(get, height))


def _open_tree(get: Get, unflushed: Mapping[bytes, bytes]) -> StateTree:
    return StateTree(lambda path: unflushed.get(path) or get(store_keys.state_page_key(path)))


def changed_keys(writes: dict[bytes, bytes]) -> bytes:
    """Encode the state keys that a block set, to be stored until their pages are flushed."""
    return encode(tuple(writes))
