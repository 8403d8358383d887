"""The Merkle tree of RFC 6962 (RFC 9162 §2.1): hashing, appending, and building proofs.

`ledger.proofs` checks proofs. It is separate, so that neither module can hide a mistake of the
other.

A tree grows only at its right edge. To append to it, a *compact range* is enough: the roots of the
complete subtrees that cover the leaves from the left, one per set bit of the size, largest first.
It has at most 63 hashes however large the tree is.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.quotas import Recent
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


def grow(hashes: list[bytes], *, size: int, leaves: Iterable[bytes]) -> int:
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
    """The right edge of a tree: enough to append to it and to compute its root.

    size: number of leaves. hashes: roots of its complete subtrees, largest (leftmost) first. Raises
    ValueError unless there is one hash for each bit that is set in `size`.
    """

    size: TreeSize = TreeSize(0)
    hashes: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        if self.size < 0 or len(self.hashes) != self.size.bit_count():
            raise ValueError("a compact range has one hash per set bit of its size")

    def append(self, leaf: bytes) -> "CompactRange":
        """Return the range with one more leaf, given by its leaf hash (32 bytes)."""
        return self.extend((leaf,))

    def extend(self, leaves: Iterable[bytes]) -> "CompactRange":
        """Return the range with more leaves, given by their leaf hashes in order."""
        hashes = list(self.hashes)
        size = grow(hashes, size=self.size, leaves=leaves)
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


def compact_range(nodes: NodeReader, size: TreeSize) -> CompactRange:
    """Read the compact range of the first `size` leaves from a tree's nodes."""
    hashes: list[bytes] = []
    begin = 0
    for level in range(size.bit_length() - 1, -1, -1):
        if size >> level & 1:
            hashes.append(nodes(level, begin >> level))
            begin += 1 << level
    return CompactRange(size, tuple(hashes))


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
        above = [sha256(b"\x01" + left + right).digest() for left, right in pairs]
        if len(level) % 2:
            above.append(level[-1])
        level = above
    return level[0]


def inclusion_proof(
    nodes: NodeReader, *, leaf_index: LeafIndex, tree_size: TreeSize
) -> tuple[bytes, ...]:
    """Build the proof from a leaf to the root, lowest hash first (RFC 9162 §2.1.3.1).

    leaf_index: 0 ≤ leaf_index < tree_size. Raises ValueError outside that range.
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
    """Build the proof that the old tree is a prefix of the new one (RFC 9162 §2.1.4.1).

    0 < old_size ≤ new_size. Equal sizes need no hashes. Raises ValueError outside that range.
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


def _split(count: int) -> int:
    """Return the largest power of two smaller than `count` (≥ 2) (RFC 9162 §2.1.1)."""
    return 1 << ((count - 1).bit_length() - 1)


def _range_root(nodes: NodeReader, begin: int, end: int) -> bytes:
    """Return the root over leaves [begin, end).

    begin: a multiple of the largest power of two ≤ end − begin.
    """
    pieces: list[bytes] = []
    while begin < end:
        level = (end - begin).bit_length() - 1
        pieces.append(nodes(level, begin >> level))
        begin += 1 << level
    root = pieces.pop()
    while pieces:
        root = node_hash(pieces.pop(), root)
    return root


# The tree as C2SP tlog-tiles divides it: tiles of 256 hashes, 8 levels high.
#
# A tile at level L and index N holds the roots of the complete subtrees of height 8·L numbered
# N·256 … N·256 + 255. At level 0 these are leaf hashes. A full tile never changes. A store keeps
# full tiles only. The unfinished right edge has at most 255 hashes a level, and is rebuilt from the
# leaves and tiles below it.

TILE_HEIGHT = 8
TILE_WIDTH = 1 << TILE_HEIGHT
TILE_BYTES = TILE_WIDTH * HASH_BYTES
LEVELS_MAX = 8
"""Levels of tiles that a tree of up to 2⁶³ leaves has: 63 bits in steps of 8."""

StoredTile: TypeAlias = Callable[[int, int], bytes]
"""(level, index) → the full tile's 8,192 bytes."""

StoredLeaf: TypeAlias = Callable[[LeafIndex], bytes]
"""Leaf index → the leaf's data."""

TileRoots: TypeAlias = Recent[tuple[int, int], bytes]
"""(level, index) → the root over that full tile."""

TILE_ROOTS_MAX = 4_096
"""Limit of the tile roots that are kept. A proof asks for at most 255 a level."""

ROWS_MAX = 64
"""Limit of the tiles that a reader of a stored tree keeps decoded, some 17 KiB each."""


def edge_tiles(size: TreeSize) -> Iterator[tuple[int, int]]:
    """Yield level and index of each full tile that `RightEdge.rebuild` reads, in order."""
    for level in range(LEVELS_MAX - 1):
        count = size >> (TILE_HEIGHT * (level + 1))
        for index in range(count - count % TILE_WIDTH, count):
            yield level, index


class RightEdge:
    """The unfinished tiles of a growing tree.

    Invariant: level L holds the ((size >> 8·L) mod 256) newest hashes of that level.
    """

    __slots__ = ("_levels", "size")

    def __init__(self, size: TreeSize, levels: Sequence[Sequence[bytes]]) -> None:
        self.size = size
        self._levels = [list(level) for level in levels]
        self._levels += [[] for _ in range(LEVELS_MAX - len(self._levels))]

    @classmethod
    def rebuild(cls, size: TreeSize, *, leaf: StoredLeaf, tile: StoredTile) -> "RightEdge":
        """Rebuild the edge of a stored tree from at most 255 leaves and 255 full tiles a level."""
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
        """Return the unfinished tile at `level`: at most 255 hashes, joined."""
        return b"".join(self._levels[level])


def tile_root(tile: bytes) -> bytes:
    """Return the root over a full tile's hashes, 32 bytes. Raises Malformed."""
    if len(tile) != TILE_BYTES:
        raise Malformed("tile", f"{len(tile)} bytes instead of {TILE_BYTES}")
    return root_of(hashes_of(tile))


def hashes_of(tile: bytes) -> list[bytes]:
    """Split a tile into its hashes. Raises Malformed if it is no whole number of them."""
    if len(tile) % HASH_BYTES:
        raise Malformed("tile", f"{len(tile)} bytes are no whole number of hashes")
    return [tile[place : place + HASH_BYTES] for place in range(0, len(tile), HASH_BYTES)]


def node_reader(
    size: TreeSize, *, leaf: StoredLeaf, tile: StoredTile, roots: TileRoots | None = None
) -> NodeReader:
    """Make a function that reads the roots of complete subtrees of a stored tree with `size`
    leaves.

    It hashes a root from the full tile that covers it, else from the leaves or tiles below. It
    keeps the last ROWS_MAX tiles, so one reader serves any number of proofs.
    roots: a shared cache of the roots of this tree's full tiles, which the reader uses and extends.
    Without it a proof hashes up to 255 tiles a level.
    """
    seen: Recent[tuple[int, int], list[bytes]] = Recent(ROWS_MAX)

    def root(level: int, index: int) -> bytes:
        known = None if roots is None else roots.get((level, index))
        if known is None:
            known = tile_root(tile(level, index))
            if roots is not None:
                roots.put((level, index), known)
        return known

    def hashes(level: int, index: int) -> list[bytes]:
        known = seen.get((level, index))
        if known is None:
            begin = index * TILE_WIDTH
            end = min(begin + TILE_WIDTH, size >> (TILE_HEIGHT * level))
            if end - begin == TILE_WIDTH:
                known = hashes_of(tile(level, index))
            elif level == 0:
                known = [leaf_hash(leaf(LeafIndex(at))) for at in range(begin, end)]
            else:
                known = [root(level - 1, at) for at in range(begin, end)]
            seen.put((level, index), known)
        return known

    def read(level: int, index: int) -> bytes:
        tile_level, height = divmod(level, TILE_HEIGHT)
        begin = index << height
        row = hashes(tile_level, begin // TILE_WIDTH)
        place = begin % TILE_WIDTH
        part = row[place : place + (1 << height)]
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
    """Return the index of a path that `index_path` made. Raises Malformed for any other text."""
    groups = path.split("/")
    index = 0
    for place, group in enumerate(groups):
        digits = group.removeprefix("x") if place < len(groups) - 1 else group
        if len(digits) != 3 or not (digits.isascii() and digits.isdigit()):
            raise Malformed("tile path", f"{path!r} is no tile index")
        index = index * 1000 + int(digits)
    if index_path(index) != path:
        raise Malformed("tile path", f"{path!r} is a second spelling of {index_path(index)!r}")
    return index


def encode_entries(leaves: Sequence[bytes]) -> bytes:
    """Return an entry bundle: each leaf's data after its length in two bytes, big-endian."""
    return b"".join(len(data).to_bytes(2, "big") + data for data in leaves)


def parse_entries(bundle: bytes) -> list[bytes]:
    """Read the leaves of an entry bundle, at most 256. Raises Malformed."""
    leaves: list[bytes] = []
    place = 0
    while place < len(bundle):
        end = place + 2 + int.from_bytes(bundle[place : place + 2], "big")
        if end > len(bundle):
            raise Malformed("entry bundle", f"it ends within entry {len(leaves)}")
        leaves.append(bundle[place + 2 : end])
        place = end
    if len(leaves) > TILE_WIDTH:
        raise Malformed("entry bundle", f"{len(leaves)} entries, at most {TILE_WIDTH} allowed")
    return leaves


# Heads of growing lists: one small value in the state that commits to a whole list.
#
# The receipts of a grant, the grants of a dataset and other lists that only grow are not in the
# state. Only their *head* is: the number of items, and the compact range of the RFC 6962 tree over
# them. A list is complete, as of a checkpoint, exactly if it gives the head that the state proves.


class ListHead(Format, frozen=True):
    """The commitment to a list that only grows.

    count: items so far. hashes: the compact range over their leaf hashes, largest subtree first.
    """

    count: Natural = 0
    hashes: Annotated[tuple[Hash, ...], Meta(max_length=63)] = ()

    def append(self, items: Iterable[bytes]) -> "ListHead":
        """Return the head after more items, each a few bytes, in order."""
        hashes = list(self.hashes)
        count = grow(hashes, size=self.count, leaves=map(leaf_hash, items))
        return ListHead(count, tuple(hashes))

    def root(self) -> bytes:
        """Return the RFC 6962 root over the list, 32 bytes."""
        return CompactRange(TreeSize(self.count), self.hashes).root()

    def to_bytes(self) -> bytes:
        """Return the head as a state value."""
        return encode(self)


EMPTY_LIST = ListHead()

_HEAD: Decoder[ListHead] = Decoder(ListHead, what="list head", bytes_max=4096)


def parse_list_head(data: bytes) -> ListHead:
    """Read a head from its state value. Raises Malformed."""
    return checked_head(_HEAD.decode(data))


def checked_head(head: ListHead) -> ListHead:
    """Check a head that was decoded as part of another value, and return it. Raises Malformed."""
    if len(head.hashes) != head.count.bit_count():
        raise Malformed("list head", "it has not one hash per set bit of its count")
    return head


def rebuilds(head: ListHead, items: Iterable[bytes]) -> bool:
    """Return True if `items`, in order, are exactly the list that `head` commits to."""
    return EMPTY_LIST.append(items) == head
