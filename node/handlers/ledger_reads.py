"""Reads the ledger and its state from a consistent snapshot."""

from collections.abc import Iterator
from contextlib import contextmanager

from ledger import store_keys
from ledger.store_keys import find_header
from node.handlers.context import DepartmentContext
from node.handlers.problems import blocks_missing
from node.replica.ports import StoreReader
from node.storage.leveldb import StateView


@contextmanager
def open_snapshot(department: DepartmentContext) -> Iterator[StateView]:
    """Open a snapshot of the state."""
    snapshot = department.node.store.snapshot()
    try:
        yield StateView(snapshot)
    finally:
        snapshot.close()


def check_leaf_backfilled(department: DepartmentContext, view: StateView, index: int) -> None:
    """Raise the Problem `blocks-missing` if `index` lies in blocks that are not backfilled yet.

    Args:
        index: A leaf index or a tree size.
    """
    if index < view.available_leaves().start:
        raise blocks_missing(department.node.replica.blocks_missing)


def height_of_leaf(reader: StoreReader, leaf_index: int) -> int:
    """Find a leaf's block by binary search: the first whose header is not before the leaf."""
    blocks = reader.scan(store_keys.BLOCK, store_keys.prefix_end(store_keys.BLOCK), reverse=True)
    last_key, _ = next(iter(blocks))
    low = 1
    high = store_keys.read_number(last_key[1:])
    while low < high:
        middle = (low + high) // 2
        header = find_header(reader.get, middle)
        assert header is not None, "every block up to the last has a header"
        if header >= leaf_index:
            high = middle
        else:
            low = middle + 1
    return low
