"""Ledger comparison (same, prefix or fork) and Merkle paths computed from leaves."""

import pytest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset

from audit.evidence.forks import build_consistency_path, compare_checkpoint, compare_ledgers
from audit.export import export_ledger
from audit.leaves import compute_roots, iter_contiguous_leaves, read_ledger_id
from audit.verify.verifier import Verifier
from ledger import store_keys
from ledger.checkpoints import Checkpoint, are_conflicting
from ledger.errors import Malformed
from ledger.tree import consistency_proof, leaf_hash, root_of
from ledger.types import LeafIndex, TreeSize


@pytest.fixture(scope="module")
def consortium() -> InMemoryConsortium:
    return InMemoryConsortium()


@pytest.fixture(scope="module")
def trunk(consortium: InMemoryConsortium) -> Branch:
    branch = Branch(consortium)
    for number in range(9):
        branch.block(dataset(consortium, "health", f"table-{number}"))
    branch.certify(consortium.departments)
    return branch


def test_forged_test_branch_passes_verification(trunk: Branch) -> None:
    result = Verifier(trunk.genesis, trunk).run()
    assert result.findings == [] and result.height == 9 and len(result.signers) == 5


def test_equal_ledgers_compare_as_same(trunk: Branch) -> None:
    found = compare_ledgers(trunk, trunk.copy())
    assert (found.relation, found.leaf_index, found.shorter) == ("same", None, None)
    assert found.common == found.heads[0] == found.heads[1]
    assert found.common.height == 9 and found.common.root == trunk.checkpoint.root


def test_shorter_ledger_compares_as_prefix(trunk: Branch) -> None:
    longer = trunk.copy()
    longer.block()
    for pair, shorter in (((trunk, longer), 0), ((longer, trunk), 1)):
        found = compare_ledgers(*pair)
        assert (found.relation, found.shorter) == ("prefix", shorter)
        assert found.leaf_index == trunk.checkpoint.tree_size
        assert found.common.height == 9 and found.heads[1 - shorter].height == 10


def test_fork_is_reported_at_first_differing_leaf(
    trunk: Branch, consortium: InMemoryConsortium
) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(consortium, "health", "mine"))
    other.block(dataset(consortium, "health", "yours"))
    other.block()
    found = compare_ledgers(one, other)
    assert (found.relation, found.shorter) == ("fork", None)
    assert found.common.height == 9 and found.leaf_index == trunk.checkpoint.tree_size
    assert [end.height for end in found.heads] == [10, 11]
    assert found.heads[0].root == one.checkpoint.root


def test_ledger_with_missing_leaves_is_not_treated_as_prefix(trunk: Branch) -> None:
    gap = trunk.copy()
    del gap.values[store_keys.leaf_key(LeafIndex(6))]
    with pytest.raises(Malformed, match="leaf 6 is missing"):
        compare_ledgers(gap, trunk)
    with pytest.raises(Malformed, match="leaf 6 is missing"):
        list(export_ledger(gap, trunk.genesis))


def test_old_checkpoint_is_compared_with_ledger(trunk: Branch) -> None:
    end = trunk.checkpoint
    earlier = Checkpoint(end.ledger_id, 4, 8, compute_roots(trunk, [8])[8])
    assert compare_checkpoint(end, trunk) == "same"
    assert compare_checkpoint(earlier, trunk) == "prefix"
    assert compare_checkpoint(Checkpoint(end.ledger_id, 4, 8, bytes(32)), trunk) == "fork"
    assert compare_checkpoint(Checkpoint(end.ledger_id, 99, 999, bytes(32)), trunk) == "unknown"


def test_paths_computed_from_leaves_match_tree(trunk: Branch) -> None:
    hashes = [leaf_hash(leaf) for leaf in iter_contiguous_leaves(trunk)]
    last = len(hashes)
    for old in range(1, last):
        path = build_consistency_path(trunk, old_size=old, new_size=last)
        known = consistency_proof(
            lambda level, index: root_of(hashes[index << level : (index + 1) << level]),
            old_size=TreeSize(old),
            new_size=TreeSize(last),
        )
        complete = old & (old - 1) == 0
        assert path == ((root_of(hashes[:old]), *known) if complete else known)
        end = Checkpoint(bytes(32), 100, last, root_of(hashes))
        right = Checkpoint(bytes(32), 50, old, root_of(hashes[:old]))
        wrong = Checkpoint(bytes(32), 50, old, bytes(32))
        assert not are_conflicting(right, end, path)
        assert are_conflicting(wrong, end, path)


def test_ledger_id_is_read_from_store(trunk: Branch, consortium: InMemoryConsortium) -> None:
    assert read_ledger_id(trunk) == consortium.ledger_id
    assert read_ledger_id(Branch(consortium)) is None
    assert compare_ledgers(Branch(consortium), Branch(consortium)).relation == "same"
