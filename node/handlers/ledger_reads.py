"""Reads the ledger and its state from a consistent snapshot."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from contracts.catalogue import Dataset, parse_dataset
from contracts.state_machine import parse_tip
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
    sync_tip = view.reader.get(store_keys.BACKFILL_MARK)
    if sync_tip is not None and index < parse_tip(sync_tip).tree_size:
        raise blocks_missing(department.node.replica.blocks_missing)


def iter_offered_datasets(view: StateView, *, after: str = "") -> Iterator[Dataset]:
    """Yield the offered datasets in order, starting after the "publisher/name" `after`."""
    prefix = store_keys.STATE_VALUE + b"dataset/"
    start = prefix + after.encode() + b"\x00" if after else prefix
    for _, value in view.reader.scan(start, store_keys.prefix_end(prefix)):
        dataset = parse_dataset(value)
        if dataset.status == "offered":
            yield dataset


def iter_latest_items(reader: StoreReader, list_key: bytes, count: int) -> Iterator[bytes]:
    """Iterate over the last `count` items of an append-only list, newest first."""
    prefix = store_keys.LIST_ITEM + store_keys.hash_key(list_key)
    rows = reader.scan(prefix, store_keys.prefix_end(prefix), reverse=True)
    return (item for _, item in islice(rows, count))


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
