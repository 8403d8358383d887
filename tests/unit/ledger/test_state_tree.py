"""Tests of the state tree against a recursive reference implementation."""

from hashlib import sha256
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger import store_keys
from ledger.errors import Malformed, ProofMismatch
from ledger.state_tree import (
    NeighbourLeaf,
    StateProof,
    StateTree,
    UnflushedPageCache,
    changed_keys,
    check_absence,
    check_presence,
    open_latest_tree,
    parse_page,
    parse_state_proof,
)
from ledger.types import Height


def reference_root(hashed: dict[bytes, bytes], depth: int = 0) -> bytes:
    """Compute the root as `ledger.state_tree` defines it, from hashed keys and values."""
    if not hashed:
        return bytes(32)
    if len(hashed) == 1:
        ((key, value),) = hashed.items()
        return sha256(b"\x01" + key + value).digest()
    halves: list[dict[bytes, bytes]] = [{}, {}]
    for key, value in hashed.items():
        halves[key[depth // 8] >> (7 - depth % 8) & 1][key] = value
    return sha256(
        b"\x02" + reference_root(halves[0], depth + 1) + reference_root(halves[1], depth + 1)
    ).digest()


def reference_key_hash(key: bytes) -> bytes:
    near = key[6:8] if key.startswith(b"grant/") else sha256(key).digest()[:2]
    return near + sha256(key).digest()[2:]


def root_of_map(content: dict[bytes, bytes]) -> bytes:
    return reference_root(
        {reference_key_hash(key): sha256(value).digest() for key, value in content.items()}
    )


class StoredTree:
    """A state tree over in-memory pages, reopened on every access to bypass its cache."""

    def __init__(self) -> None:
        self.pages: dict[bytes, bytes] = {}

    def tree(self) -> StateTree:
        return StateTree(self.pages.get)

    def update(self, changes: dict[bytes, bytes]) -> bytes:
        update = self.tree().update(changes)
        self.pages.update(update.pages)
        return update.root


grants = st.binary(min_size=2, max_size=3).map(lambda name: b"grant/" + name.ljust(32, b"\0"))
keys = st.binary(min_size=1, max_size=3) | grants
batches = st.lists(st.dictionaries(keys, st.binary(max_size=4), max_size=30), max_size=6)


@given(batches)
def test_root_matches_reference_after_every_batch(
    changes: list[dict[bytes, bytes]],
) -> None:
    stored, content = StoredTree(), {}
    cached = StateTree(stored.pages.get)
    for batch in changes:
        content.update(batch)
        root = stored.update(batch)
        assert root == root_of_map(content) == stored.tree().root()
        assert cached.update(batch).root == root


def test_root_is_independent_of_batching() -> None:
    content = {b"key %d" % number: b"value %d" % number for number in range(3_000)}
    at_once, one_by_one = StoredTree(), StoredTree()
    at_once.update(content)
    tree = one_by_one.tree()
    for key, value in content.items():
        update = tree.update({key: value})
        one_by_one.pages.update(update.pages)
    assert at_once.pages == one_by_one.pages
    assert at_once.tree().root() == root_of_map(content)


@given(st.dictionaries(keys, st.binary(max_size=4), max_size=60), keys)
def test_proofs_verify_only_true_presence_and_absence(
    content: dict[bytes, bytes], key: bytes
) -> None:
    stored = StoredTree()
    root = stored.update(content)
    proof = parse_state_proof(stored.tree().prove(key).to_bytes())
    if key in content:
        check_presence(root, key, content[key], proof)
        with pytest.raises(ProofMismatch):
            check_presence(root, key, content[key] + b"!", proof)
        with pytest.raises(ProofMismatch):
            check_absence(root, key, proof)
    else:
        check_absence(root, key, proof)
        with pytest.raises(ProofMismatch):
            check_presence(root, key, b"", proof)


def test_proof_with_flipped_byte_is_refused() -> None:
    stored = StoredTree()
    content = {b"key %d" % number: b"value" for number in range(200)}
    root = stored.update(content)
    for key, check in (
        (b"key 7", lambda proof: check_presence(root, b"key 7", b"value", proof)),
        (b"other", lambda proof: check_absence(root, b"other", proof)),
    ):
        data = stored.tree().prove(key).to_bytes()
        check(parse_state_proof(data))
        for offset in range(len(data)):
            flipped = data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
            with pytest.raises((Malformed, ProofMismatch)):
                check(parse_state_proof(flipped))


def test_absence_cannot_be_forged_with_own_or_unrelated_leaf() -> None:
    stored = StoredTree()
    content = {b"%d" % number: b"" for number in range(50)}
    root = stored.update(content)
    proof = stored.tree().prove(b"7")
    own = NeighbourLeaf(sha256(b"7").digest(), sha256(b"").digest())
    with pytest.raises(ProofMismatch, match="path"):
        check_absence(root, b"7", StateProof(proof.siblings, own))
    elsewhere = stored.tree().prove(b"8")
    with pytest.raises(ProofMismatch):
        check_absence(
            root,
            b"7",
            StateProof(
                elsewhere.siblings, NeighbourLeaf(sha256(b"8").digest(), sha256(b"").digest())
            ),
        )
    with pytest.raises(ProofMismatch, match="absence"):
        check_presence(root, b"7", b"", StateProof(proof.siblings, own))


def test_page_cache_is_bounded_and_transparent() -> None:
    stored = StoredTree()
    content = {b"key %d" % number: b"" for number in range(300)}
    tree = StateTree(stored.pages.get, cached_pages_max=2)
    for key in content:
        stored.pages.update(tree.update({key: b""}).pages)
    assert tree.root() == root_of_map(content)
    assert len(tree._pages._cached._young) + len(tree._pages._cached._old) <= 2


def test_empty_update_keeps_root() -> None:
    stored = StoredTree()
    assert stored.update({}) == bytes(32)
    root = stored.update({b"a": b"b"})
    assert stored.update({}) == root


@given(st.binary(max_size=300))
def test_arbitrary_bytes_parse_as_page_or_are_malformed(data: bytes) -> None:
    try:
        slots = parse_page(data)
    except Malformed:
        return
    assert sum(map(len, slots.values())) == len(data) - 4


def test_deep_keys_in_large_state_can_be_proved() -> None:
    stored = StoredTree()
    content = {b"key %d" % number: b"value %d" % number for number in range(3_000)}
    root = stored.update(content)
    tree = stored.tree()
    depths = set()
    for number in range(0, 3_000, 60):
        key = b"key %d" % number
        proof = tree.prove(key)
        check_presence(root, key, content[key], proof)
        check_absence(root, b"no " + key, tree.prove(b"no " + key))
        depths.add(len(proof.siblings))
    assert max(depths) > 12


def test_cached_unflushed_pages_match_the_tree_during_and_after_flushes() -> None:
    store: dict[bytes, bytes] = {}
    pages: dict[bytes, bytes] = {}
    flushing: list[tuple[bytes, bytes]] = []
    rng, tree, cache = Random(1), StateTree(pages.get), UnflushedPageCache()
    keys, flushing_height = [b"%d" % number for number in range(400)], 0
    for height in map(Height, range(1, 150)):
        writes = {key: rng.randbytes(4) for key in rng.sample(keys, 3)}
        pages |= tree.update(writes).pages
        store |= {store_keys.state_key(key): value for key, value in writes.items()}
        store[store_keys.changed_key(height)] = changed_keys(writes)
        if height % 40 == 0:
            flushing, flushing_height = sorted(pages.items()), height
        for _ in range(min(5, len(flushing))):
            path, page = flushing.pop()
            store[store_keys.state_page_key(path)] = page
        for flushed in range(0 if flushing else flushing_height + 1):
            store.pop(store_keys.changed_key(Height(flushed)), None)
        if rng.random() < 0.3:
            opened = open_latest_tree(store.get, height, cache)
            assert all(opened.prove(key) == tree.prove(key) for key in keys)
    assert cache.load(store.get, height) is cache.load(store.get, height)


def test_unflushed_value_is_read_once_however_many_blocks_set_it() -> None:
    changed = changed_keys({b"grant": b"value"})
    store = {store_keys.changed_key(Height(height)): changed for height in range(1, 51)}
    store[store_keys.state_key(b"grant")] = b"value"
    reads = []

    def get(key: bytes) -> bytes | None:
        reads.append(key)
        return store.get(key)

    assert UnflushedPageCache().load(get, Height(50))
    assert reads.count(store_keys.state_key(b"grant")) == 1
