"""`DirtyPages`: the state tree can be rebuilt after a crash at any block."""

import random
from collections.abc import Iterator

import pytest

from ledger import store_keys
from ledger.state_tree import StateTree
from ledger.types import Height
from node.replication.replica.chain import FLUSH_FACTOR, DirtyPages
from node.replication.replica.write_buffer import WriteBuffer


class MemoryStore(dict[bytes, bytes]):
    """An in-memory store."""

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        raise AssertionError("pages are looked up one by one")


def persist(buffer: WriteBuffer, store: MemoryStore) -> None:
    batch = buffer.take_batch(term=1, vote=None, signed_height=0)
    store.update(batch.puts)
    for key in batch.deletes:
        store.pop(key, None)
    buffer.on_persisted(batch.number)


@pytest.mark.parametrize("late_max", [1, 30, 300, 100_000])
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(1, 4))]
)
def test_restart_after_any_block_restores_same_tree(late_max: int, seed: int) -> None:
    rng = random.Random(seed)
    store, state = MemoryStore(), dict[bytes, bytes]()
    buffer = WriteBuffer(store, last_batch_number=0)
    pages = DirtyPages(buffer, dirty_pages_max=late_max)
    tree = StateTree(pages.get, cached_pages_max=16)
    written = set[int]()
    for height in range(1, 250):
        writes = {
            rng.randrange(3_000).to_bytes(2, "big"): rng.randbytes(4)
            for _ in range(rng.choice((1, 2, 30)))
        }
        state |= writes
        update = tree.update(writes)
        for key, value in writes.items():
            buffer.put(store_keys.state_key(key), value)
        before = sum(key[:1] == store_keys.STATE_PAGE for key in store)
        pages.update(Height(height), update.pages, writes)
        persist(buffer, store)
        after = sum(key[:1] == store_keys.STATE_PAGE for key in store)
        assert after - before <= FLUSH_FACTOR * len(update.pages)
        written.add(after)
        if rng.random() < 0.1:
            buffer = WriteBuffer(store, last_batch_number=height)
            pages = DirtyPages(buffer, dirty_pages_max=late_max)
            pages.restore(Height(height))
            tree = StateTree(pages.get, cached_pages_max=16)
            assert tree.root() == update.root
    assert StateTree(lambda _: None).update(state).root == tree.root()
    assert (len(written) > 1) is (late_max < 100_000)


def test_empty_blocks_also_flush_dirty_pages() -> None:
    store = MemoryStore()
    buffer = WriteBuffer(store, last_batch_number=0)
    pages = DirtyPages(buffer, dirty_pages_max=30)
    tree = StateTree(pages.get)
    writes = {bytes([number]): b"" for number in range(40)}
    update = tree.update(writes)
    pages.update(Height(1), update.pages, writes)
    for height in range(2, 100):
        pages.update(Height(height), {}, {})
        persist(buffer, store)
        assert sum(key[:1] == store_keys.CHANGED for key in store) < 31
