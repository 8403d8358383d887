"""The Merkle tree of RFC 6962 (RFC 9162 §2.1): hashing, appending and building proofs.

Proof verification is in `ledger.proofs`, kept separate so that a bug in one module cannot mask a
bug in the other.

The tree is append-only. Appending needs only a *compact range*: the roots of the complete subtrees
that cover the leaves from left to right, one per set bit of the tree size, largest first. A compact
range never has more than 63 hashes.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.quotas import GenerationalCache
from ledger.types import HASH_BYTES, Hash, LeafIndex, Natural, TreeSize

EMPTY_ROOT = sha256(b"").digest()
"""Root of the tree without leaves (RFC 9162 §2.1.1)."""

NodeReader: TypeAlias = Callable[[int, int], bytes]
"""(level, index) → root of the complete subtree over leaves [index·2^level, (index+1)·2^level)."""


def leaf_hash(data: bytes) -> bytes:
    """Return the hash of a leaf, 32 bytes: SHA-256(0x00 ‖ data) (RFC 9162 §2.1.1)."""
    return sha256(b"\x00" + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return an inner node's hash, 32 bytes: SHA-256(0x01 ‖ left ‖ right) (RFC 9162 §2.1.1)."""
    return sha256(b"\x01" + left + right).digest()


def extend_range(hashes: list[bytes], *, size: int, leaves: Iterable[bytes]) -> int:
    """Append leaf hashes to a compact range of `size` leaves, in place. Returns the new size."""
    for leaf in leaves:
        carry = size
        while carry & 1:
            leaf = sha256(b"\x01" + hashes.pop() + leaf).digest()
            carry >>= 1
        hashes.append(leaf)
        size += 1
    return size


class CompactRange(msgspec.Struct, frozen=True):
    """The right edge of a tree, which suffices to append to it and to compute its root.

    Raises ValueError unless there is one hash per set bit of `size`.

    Attributes:
        size: Number of leaves.
        hashes: Roots of the complete subtrees, largest (leftmost) first.
    """

    size: TreeSize = TreeSize(0)
    hashes: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        if self.size < 0 or len(self.hashes) != self.size.bit_count():
            raise ValueError("a compact range has one hash per set bit of its size")

    def append(self, leaf: bytes) -> CompactRange:
        """Return the range with one more leaf, given by its leaf hash (32 bytes)."""
        return self.extend((leaf,))

    def extend(self, leaves: Iterable[bytes]) -> CompactRange:
        """Return the range with more leaves, given by their leaf hashes in order."""
        hashes = list(self.hashes)
        size = extend_range(hashes, size=self.size, leaves=leaves)
        return CompactRange(TreeSize(size), tuple(hashes))

    def root(self) -> bytes:
        """Return the tree's root hash, 32 bytes."""
        if not self.hashes:
            return EMPTY_ROOT
        root = self.hashes[-1]
        for left in reversed(self.hashes[:-1]):
            root = node_hash(left, root)
        return root


def leaf_hashes(items: Sequence[bytes]) -> list[bytes]:
    """Return the `leaf_hash` of each item."""
    return [sha256(b"\x00" + item).digest() for item in items]


def root_of(leaves: Sequence[bytes]) -> bytes:
    """Return the root over leaf hashes in order, 32 bytes. Returns EMPTY_ROOT for no leaves.

    Works level by level. An odd node at the end of a level moves up unchanged, which gives the tree
    of RFC 9162 §2.1.1.
    """
    level = leaves
    if not level:
        return EMPTY_ROOT
    while len(level) > 1:
        nodes = iter(level)
        pairs = zip(nodes, nodes, strict=False)
        parents = [sha256(b"\x01" + left + right).digest() for left, right in pairs]
        if len(level) % 2:
            parents.append(level[-1])
        level = parents
    return level[0]


def inclusion_proof(
    nodes: NodeReader, *, leaf_index: LeafIndex, tree_size: TreeSize
) -> tuple[bytes, ...]:
    """Build an inclusion proof, lowest hash first (RFC 9162 §2.1.3.1).

    Raises ValueError unless 0 ≤ leaf_index < tree_size.
    """
    if not 0 <= leaf_index < tree_size:
        raise ValueError(f"there is no leaf {leaf_index} in a tree of {tree_size}")
    return tuple(_path(nodes, leaf_index, 0, tree_size))


def _path(nodes: NodeReader, leaf_index: int, begin: int, end: int) -> list[bytes]:
    """Return PATH(m, D[begin:end]), lowest hash first. Descends from the root, then reverses."""
    siblings: list[bytes] = []
    while end - begin > 1:
        middle = begin + _split(end - begin)
        if leaf_index < middle:
            siblings.append(_range_root(nodes, middle, end))
            end = middle
        else:
            siblings.append(_range_root(nodes, begin, middle))
            begin = middle
    siblings.reverse()
    return siblings


def consistency_proof(
    nodes: NodeReader, *, old_size: TreeSize, new_size: TreeSize
) -> tuple[bytes, ...]:
    """Build a consistency proof that the old tree is a prefix of the new one (RFC 9162 §2.1.4.1).

    The proof is empty if the sizes are equal. Raises ValueError unless 0 < old_size ≤ new_size.
    """
    if not 0 < old_size <= new_size:
        raise ValueError(f"no consistency proof leads from size {old_size} to {new_size}")
    begin, end = 0, int(new_size)
    siblings: list[bytes] = []
    while end != old_size:
        middle = begin + _split(end - begin)
        if old_size <= middle:
            siblings.append(_range_root(nodes, middle, end))
            end = middle
        else:
            siblings.append(_range_root(nodes, begin, middle))
            begin = middle
    if begin:
        siblings.append(_range_root(nodes, begin, end))
    siblings.reverse()
    return tuple(siblings)


def tree_root(nodes: NodeReader, size: TreeSize) -> bytes:
    """Return the root over the first `size` leaves, size > 0."""
    return _range_root(nodes, 0, size)


def _split(count: int) -> int:
    """Return the largest power of two smaller than `count` (≥ 2) (RFC 9162 §2.1.1)."""
    return 1 << ((count - 1).bit_length() - 1)


def _range_root(nodes: NodeReader, begin: int, end: int) -> bytes:
    """Return the root over leaves [begin, end).

    `begin` must be a multiple of the largest power of two ≤ end − begin.
    """
    subtree_roots: list[bytes] = []
    while begin < end:
        level = (end - begin).bit_length() - 1
        subtree_roots.append(nodes(level, begin >> level))
        begin += 1 << level
    root = subtree_roots.pop()
    while subtree_roots:
        root = node_hash(subtree_roots.pop(), root)
    return root


# Tiles (C2SP tlog-tiles): 256 hashes wide and 8 tree levels high.
#
# The tile at level L and index N contains the roots of the complete subtrees of height 8·L numbered
# N·256 … N·256 + 255. At level 0 these are leaf hashes. Full tiles are immutable, and only full
# tiles are stored. The partial tiles at the right edge have at most 255 hashes per level and are
# rebuilt from the leaves and tiles below them.

TILE_HEIGHT = 8
TILE_WIDTH = 1 << TILE_HEIGHT
TILE_BYTES = TILE_WIDTH * HASH_BYTES
LEVELS_MAX = 8
"""Number of tile levels in a tree of up to 2⁶³ leaves: 63 bits in steps of 8."""

StoredTile: TypeAlias = Callable[[int, int], bytes]
"""(level, index) → the full tile's 8,192 bytes."""

StoredLeaf: TypeAlias = Callable[[LeafIndex], bytes]
"""Leaf index → the leaf's data."""

TileRoots: TypeAlias = GenerationalCache[tuple[int, int], bytes]
"""(level, index) → the root over that full tile. Level −1 has the hashes of single leaves."""

TILE_ROOTS_MAX = 4_096
"""Size of the cache of tile roots. A proof reads at most 255 per level."""

TILE_CACHE_SIZE = 64
"""Size of a node reader's cache of decoded tiles, about 17 KiB each."""


class RightEdge:
    """The partial tiles at the right edge of a growing tree.

    Invariant: level L contains the last ((size >> 8·L) mod 256) hashes of that level.
    """

    __slots__ = ("_levels", "size")

    def __init__(self, size: TreeSize, levels: Sequence[Sequence[bytes]]) -> None:
        self.size = size
        self._levels = [list(level) for level in levels]
        self._levels += [[] for _ in range(LEVELS_MAX - len(self._levels))]

    @classmethod
    def rebuild(cls, size: TreeSize, *, leaf: StoredLeaf, tile: StoredTile) -> RightEdge:
        """Rebuild the edge of a stored tree from at most 255 leaves and 255 tiles per level."""
        levels: list[list[bytes]] = []
        count = int(size)
        for level in range(LEVELS_MAX):
            begin = count - count % TILE_WIDTH
            if level == 0:
                hashes = [leaf_hash(leaf(LeafIndex(index))) for index in range(begin, count)]
            else:
                hashes = [tile_root(tile(level - 1, index)) for index in range(begin, count)]
            levels.append(hashes)
            count //= TILE_WIDTH
        return cls(size, levels)

    def extend(self, leaves: Iterable[bytes]) -> list[tuple[int, int, bytes]]:
        """Append leaf hashes.

        Returns the tiles that became full: (level, index, bytes), lowest first.
        """
        full: list[tuple[int, int, bytes]] = []
        edge = self._levels[0]
        for digest in leaves:
            edge.append(digest)
            self.size = TreeSize(self.size + 1)
            if len(edge) == TILE_WIDTH:
                self._complete(0, full)
        return full

    def _complete(self, level: int, full: list[tuple[int, int, bytes]]) -> None:
        while level < LEVELS_MAX and len(self._levels[level]) == TILE_WIDTH:
            hashes = self._levels[level]
            index = (self.size >> (TILE_HEIGHT * (level + 1))) - 1
            full.append((level, index, b"".join(hashes)))
            if level + 1 < LEVELS_MAX:
                self._levels[level + 1].append(root_of(hashes))
            hashes.clear()
            level += 1

    def partial(self, level: int) -> bytes:
        """Return the partial tile at `level`: at most 255 concatenated hashes."""
        return b"".join(self._levels[level])


def tile_root(tile: bytes) -> bytes:
    """Return the root over a full tile's hashes, 32 bytes. Raises Malformed."""
    if len(tile) != TILE_BYTES:
        raise Malformed("tile", f"{len(tile)} bytes instead of {TILE_BYTES}")
    return root_of(hashes_of(tile))


def hashes_of(tile: bytes) -> list[bytes]:
    """Split a tile into its hashes. Raises Malformed if its length is not a multiple of 32."""
    if len(tile) % HASH_BYTES:
        raise Malformed("tile", f"{len(tile)} bytes are not a whole number of hashes")
    return [tile[offset : offset + HASH_BYTES] for offset in range(0, len(tile), HASH_BYTES)]


def node_reader(
    size: TreeSize, *, leaf: StoredLeaf, tile: StoredTile, roots: TileRoots | None = None
) -> NodeReader:
    """Return a `NodeReader` over a stored tree with `size` leaves.

    It computes a subtree root from the full tile that covers it, or else from the leaves or tiles
    below. It caches at most TILE_CACHE_SIZE tiles, so one reader can serve any number of proofs.

    Args:
        roots: A shared cache of this tree's tile roots, which the reader uses and fills. Without
            it, a proof reads and hashes up to 255 leaves, and as many tiles per level.
    """
    tile_cache: GenerationalCache[tuple[int, int], list[bytes]] = GenerationalCache(TILE_CACHE_SIZE)

    def root(level: int, index: int) -> bytes:
        result = None if roots is None else roots.get((level, index))
        if result is None:
            is_leaf = level < 0
            result = leaf_hash(leaf(LeafIndex(index))) if is_leaf else tile_root(tile(level, index))
            if roots is not None:
                roots.put((level, index), result)
        return result

    def hashes(level: int, index: int) -> list[bytes]:
        result = tile_cache.get((level, index))
        if result is None:
            begin = index * TILE_WIDTH
            end = min(begin + TILE_WIDTH, size >> (TILE_HEIGHT * level))
            if end - begin == TILE_WIDTH:
                result = hashes_of(tile(level, index))
            else:
                result = [root(level - 1, at) for at in range(begin, end)]
            tile_cache.put((level, index), result)
        return result

    def read(level: int, index: int) -> bytes:
        tile_level, height = divmod(level, TILE_HEIGHT)
        begin = index << height
        row = hashes(tile_level, begin // TILE_WIDTH)
        offset = begin % TILE_WIDTH
        part = row[offset : offset + (1 << height)]
        if len(part) != 1 << height:
            raise ValueError(f"subtree {level}/{index} is not complete in a tree of {size}")
        return root_of(part)

    return read


def tile_path(*, level: int, index: int, width: int = TILE_WIDTH) -> str:
    """Return a tile's path under tlog-tiles: `tile/L/N`.

    A partial tile of `width` hashes has `.p/W` at the end.
    """
    partial = "" if width == TILE_WIDTH else f".p/{width}"
    return f"tile/{level}/{index_path(index)}{partial}"


def entries_path(*, index: int, width: int = TILE_WIDTH) -> str:
    """Return an entry bundle's path under tlog-tiles: `tile/entries/N`.

    A partial bundle of `width` entries has `.p/W` at the end.
    """
    partial = "" if width == TILE_WIDTH else f".p/{width}"
    return f"tile/entries/{index_path(index)}{partial}"


def index_path(index: int) -> str:
    """Return an index in groups of three digits, all but the last with a leading x.

    For example 1234067 → x001/x234/067.
    """
    groups = [f"{index % 1000:03d}"]
    index //= 1000
    while index:
        groups.append(f"x{index % 1000:03d}")
        index //= 1000
    return "/".join(reversed(groups))


def parse_index_path(path: str) -> int:
    """Parse a path produced by `index_path`. Raises Malformed for any other string."""
    groups = path.split("/")
    index = 0
    for offset, group in enumerate(groups):
        digits = group.removeprefix("x") if offset < len(groups) - 1 else group
        if len(digits) != 3 or not (digits.isascii() and digits.isdigit()):
            raise Malformed("tile path", f"{path!r} is not a tile index")
        index = index * 1000 + int(digits)
    if index_path(index) != path:
        raise Malformed("tile path", f"{path!r} is a non-canonical form of {index_path(index)!r}")
    return index


def encode_entries(leaves: Sequence[bytes]) -> bytes:
    """Encode an entry bundle: each leaf's data prefixed by its length (2 bytes, big-endian)."""
    return b"".join(len(data).to_bytes(2, "big") + data for data in leaves)


def parse_entries(bundle: bytes) -> list[bytes]:
    """Parse an entry bundle into its leaves, at most 256. Raises Malformed."""
    leaves: list[bytes] = []
    offset = 0
    while offset < len(bundle):
        end = offset + 2 + int.from_bytes(bundle[offset : offset + 2], "big")
        if end > len(bundle):
            raise Malformed("entry bundle", f"it ends within entry {len(leaves)}")
        leaves.append(bundle[offset + 2 : end])
        offset = end
    if len(leaves) > TILE_WIDTH:
        raise Malformed("entry bundle", f"{len(leaves)} entries, at most {TILE_WIDTH} allowed")
    return leaves


# List heads: a small state value that commits to a whole append-only list.
#
# Append-only lists, such as the receipts of a grant or the grants of a dataset, are not stored in
# the state. Only their *head* is: the item count and the compact range of the RFC 6962 tree over
# the items. A list is complete as of a checkpoint if and only if it reproduces the head that the
# state proves.


class ListHead(Format, frozen=True):
    """The commitment to an append-only list.

    Attributes:
        count: Number of items so far.
        hashes: The compact range over the items' leaf hashes, largest subtree first.
    """

    count: Natural = 0
    hashes: Annotated[tuple[Hash, ...], Meta(max_length=63)] = ()

    def append(self, items: Iterable[bytes]) -> ListHead:
        """Return the head after appending `items` in order."""
        hashes = list(self.hashes)
        count = extend_range(hashes, size=self.count, leaves=map(leaf_hash, items))
        return ListHead(count, tuple(hashes))

    def root(self) -> bytes:
        """Return the RFC 6962 root over the list, 32 bytes."""
        return CompactRange(TreeSize(self.count), self.hashes).root()

    def to_bytes(self) -> bytes:
        """Encode the head as a state value."""
        return encode(self)


EMPTY_LIST = ListHead()

_HEAD: Decoder[ListHead] = Decoder(ListHead, what="list head", bytes_max=4096)


def parse_list_head(data: bytes) -> ListHead:
    """Parse a list head from a state value. Raises Malformed."""
    return checked_head(_HEAD.decode(data))


def checked_head(head: ListHead) -> ListHead:
    """Validate and return a head that was decoded as part of another value. Raises Malformed."""
    if len(head.hashes) != head.count.bit_count():
        raise Malformed("list head", "it does not have one hash per set bit of its count")
    return head


def matches_head(head: ListHead, items: Iterable[bytes]) -> bool:
    """Return True if `items`, in order, are exactly the list that `head` commits to."""
    return EMPTY_LIST.append(items) == head
