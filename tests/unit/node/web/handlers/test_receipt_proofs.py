"""The client computes a tree's earlier roots from the subtrees that a node sends."""

import base64
from typing import Any

import pytest
from concordat_client import InvalidProof
from concordat_client.prefixes import SUBTREES_MAX, Prefixes
from hypothesis import given
from hypothesis import strategies as st

from ledger.quotas import GenerationalCache
from ledger.tree import TILE_ROOTS_MAX, TileRoots, inclusion_proof, leaf_hash, node_reader, root_of
from ledger.types import LeafIndex, TreeSize
from node.web.handlers.receipt_proofs import RECENT_LEAVES_MAX, list_subtrees

LEAVES = [leaf_hash(str(index).encode()) for index in range(600)]
HASH = base64.b64encode(bytes(32)).decode()


@given(sizes=st.lists(st.integers(0, len(LEAVES)), min_size=2, max_size=2).filter(any))
def test_subtrees_give_the_known_root_and_all_recent_ones(sizes: list[int]) -> None:
    known, size = sorted(sizes)
    subtrees = list_subtrees(known, size)
    roots = [root_of(LEAVES[index << level : (index + 1) << level]) for level, index in subtrees]
    prefixes = Prefixes(
        {
            "levels": [level for level, _ in subtrees],
            "hashes": [base64.b64encode(root).decode() for root in roots],
        }
    )
    assert prefixes.tree == (size, root_of(LEAVES[:size]))
    recent = range(max(known, size - RECENT_LEAVES_MAX), size)
    assert all(prefixes.find_root(each) for each in recent if each)
    for each in {known, *recent[:2], *recent[-2:]} - {0}:
        assert prefixes.find_root(each) == root_of(LEAVES[:each])
    assert prefixes.find_root(size + 1) is None


@given(sizes=st.lists(st.integers(1, 2**63 - 1), min_size=2, max_size=2))
def test_proof_is_small_however_far_the_client_is_behind(sizes: list[int]) -> None:
    assert len(list_subtrees(min(sizes), max(sizes))) < SUBTREES_MAX / 3


@pytest.mark.parametrize(
    "subtrees",
    [
        None,
        {"levels": [], "hashes": []},
        {"levels": [0], "hashes": [HASH, HASH]},
        {"levels": [0, 1], "hashes": [HASH, HASH]},
        {"levels": [-1], "hashes": [HASH]},
        {"levels": [10**9], "hashes": [HASH]},
        {"levels": [0], "hashes": ["AAAA"]},
        {"levels": [0] * (SUBTREES_MAX + 1), "hashes": [HASH] * (SUBTREES_MAX + 1)},
    ],
)
def test_malformed_subtrees_are_rejected(subtrees: Any) -> None:
    with pytest.raises(InvalidProof):
        Prefixes(subtrees)


def test_proofs_in_a_growing_tree_read_each_leaf_once() -> None:
    roots: TileRoots = GenerationalCache(TILE_ROOTS_MAX)
    reads = []

    def read_leaf(index: int) -> bytes:
        reads.append(index)
        return str(index).encode()

    for size in map(TreeSize, range(2, 200)):
        nodes = node_reader(size, leaf=read_leaf, tile=lambda *_: b"", roots=roots)
        inclusion_proof(nodes, leaf_index=LeafIndex(size - 1), tree_size=size)
    assert sorted(reads) == list(range(199))
