"""Tests for storing a Merkle tree as tiles and reading proofs from them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import Malformed
from ledger.proofs import check_consistency, check_inclusion
from ledger.tree import (
    TILE_CACHE_SIZE,
    CompactRange,
    RightEdge,
    consistency_proof,
    encode_entries,
    entries_path,
    hashes_of,
    inclusion_proof,
    leaf_hash,
    node_reader,
    parse_entries,
    parse_index_path,
    root_of,
    tile_path,
    tile_root,
)
from ledger.types import LeafIndex, TreeSize


class TileStore:
    """In-memory store of a tree's leaves and full tiles."""

    def __init__(self, count: int) -> None:
        self.leaves = [b"%d" % number for number in range(count)]
        self.hashes = [leaf_hash(leaf) for leaf in self.leaves]
        edge = RightEdge(TreeSize(0), [])
        self.tiles = {(level, index): tile for level, index, tile in edge.extend(self.hashes)}
        self.edge = edge

    def leaf(self, index: LeafIndex) -> bytes:
        return self.leaves[index]

    def tile(self, level: int, index: int) -> bytes:
        return self.tiles[(level, index)]


@pytest.fixture(scope="module")
def stored() -> TileStore:
    return TileStore(66_000)


def test_tiles_are_written_once_when_full(stored: TileStore) -> None:
    assert sorted(stored.tiles) == [
        *[(0, index) for index in range(66_000 // 256)],
        (1, 0),
    ]
    assert hashes_of(stored.tiles[(1, 0)])[3] == root_of(stored.hashes[768:1024])


def test_tree_edge_is_rebuilt_from_store(stored: TileStore) -> None:
    rebuilt = RightEdge.rebuild(TreeSize(66_000), leaf=stored.leaf, tile=stored.tile)
    assert [rebuilt.partial(level) for level in range(8)] == [
        stored.edge.partial(level) for level in range(8)
    ]
    more = [leaf_hash(b"more %d" % number) for number in range(300)]
    assert rebuilt.extend(more) == RightEdge.rebuild(
        TreeSize(66_000), leaf=stored.leaf, tile=stored.tile
    ).extend(more)


@given(st.integers(1, 66_000), st.data())
def test_proofs_from_tiles_verify_at_every_size(stored: TileStore, size: int, draw) -> None:
    index = LeafIndex(draw.draw(st.integers(0, size - 1)))
    old = TreeSize(draw.draw(st.integers(1, size)))
    read = node_reader(TreeSize(size), leaf=stored.leaf, tile=stored.tile)
    root = CompactRange().extend(stored.hashes[:size]).root()
    check_inclusion(
        leaf_hash=stored.hashes[index],
        leaf_index=index,
        tree_size=TreeSize(size),
        proof=inclusion_proof(read, leaf_index=index, tree_size=TreeSize(size)),
        root=root,
    )
    check_consistency(
        old_size=old,
        old_root=CompactRange().extend(stored.hashes[:old]).root(),
        new_size=TreeSize(size),
        new_root=root,
        proof=consistency_proof(read, old_size=old, new_size=TreeSize(size)),
    )


def test_reader_caches_only_most_recent_tiles(stored: TileStore) -> None:
    read: list[int] = []

    def tile(level: int, index: int) -> bytes:
        read.append(index)
        return stored.tile(level, index)

    reader = node_reader(TreeSize(66_000), leaf=stored.leaf, tile=tile)
    for index in (0, 0, *range(2 * TILE_CACHE_SIZE), 2 * TILE_CACHE_SIZE - 1, 0):
        assert reader(0, index * 256) == stored.hashes[index * 256]
    assert read == [*range(2 * TILE_CACHE_SIZE), 0]


def test_incomplete_subtree_cannot_be_read(stored: TileStore) -> None:
    read = node_reader(TreeSize(300), leaf=stored.leaf, tile=stored.tile)
    with pytest.raises(ValueError, match="not complete"):
        read(6, 4)


def test_paths_use_groups_of_three_digits() -> None:
    assert tile_path(level=0, index=1234067) == "tile/0/x001/x234/067"
    assert tile_path(level=2, index=0, width=7) == "tile/2/000.p/7"
    assert entries_path(index=999) == "tile/entries/999"
    assert entries_path(index=1000, width=1) == "tile/entries/x001/000.p/1"


@given(st.integers(0, 2**55))
def test_index_path_round_trips(index: int) -> None:
    assert parse_index_path(tile_path(level=0, index=index).removeprefix("tile/0/")) == index


@given(st.lists(st.binary(max_size=70), max_size=256))
def test_entry_bundles_round_trip(leaves: list[bytes]) -> None:
    assert parse_entries(encode_entries(leaves)) == leaves


@given(st.binary(max_size=200))
def test_arbitrary_bytes_parse_as_bundle_or_are_malformed(data: bytes) -> None:
    try:
        leaves = parse_entries(data)
    except Malformed:
        return
    assert encode_entries(leaves) == data


def test_tile_or_bundle_of_wrong_length_is_malformed() -> None:
    with pytest.raises(Malformed, match="instead of"):
        tile_root(bytes(32))
    with pytest.raises(Malformed, match="whole number"):
        hashes_of(bytes(33))
    with pytest.raises(Malformed, match="at most 256"):
        parse_entries(bytes(2 * 257))


def test_one_leaf_may_complete_tiles_at_every_level() -> None:
    row = [leaf_hash(b"%d" % number) for number in range(255)]
    edge = RightEdge(TreeSize(256**8 - 1), [row] * 8)
    assert edge.partial(0) == edge.partial(7) == b"".join(row)
    full = edge.extend([leaf_hash(b"last")])
    index = 256**8
    assert [(level, at) for level, at, _ in full] == [
        (level, index // 256 ** (level + 1) - 1) for level in range(8)
    ]
    last = leaf_hash(b"last")
    for _, _, tile in full:
        assert tile == b"".join([*row, last])
        last = root_of([*row, last])
    assert [edge.partial(level) for level in range(8)] == [b""] * 8
    assert edge.size == 256**8


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("", "'' is not a tile index"),
        ("1", "'1' is not a tile index"),
        ("1/000", "'1/000' is not a tile index"),
        ("abc", "'abc' is not a tile index"),
        ("x001", "'x001' is not a tile index"),
        ("٠٠٠", "'٠٠٠' is not a tile index"),
        ("x000/001", "'x000/001' is a non-canonical form of '001'"),
        ("001/000", "'001/000' is a non-canonical form of 'x001/000'"),
    ],
)
def test_malformed_index_path_reports_reason(path: str, why: str) -> None:
    with pytest.raises(Malformed) as caught:
        parse_index_path(path)
    assert str(caught.value) == f"tile path: {why}"


@pytest.mark.parametrize(
    ("bundle", "why"),
    [
        (b"\x00", "it ends within entry 0"),
        (b"\x00\x01a\x00\x02b", "it ends within entry 1"),
        (b"\x00\x00\x01", "it ends within entry 1"),
        (bytes(2 * 257), "257 entries, at most 256 allowed"),
    ],
)
def test_malformed_entry_bundle_reports_reason(bundle: bytes, why: str) -> None:
    with pytest.raises(Malformed) as caught:
        parse_entries(bundle)
    assert str(caught.value) == f"entry bundle: {why}"


def test_bundle_contains_up_to_256_entries_of_any_length() -> None:
    leaves = [bytes(number) for number in range(256)]
    assert parse_entries(encode_entries(leaves)) == leaves
    long = [b"x" * 300]
    assert encode_entries(long) == b"\x01\x2c" + long[0]
