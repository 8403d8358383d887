"""Reads the ledger and its state from a consistent snapshot."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.handlers.context import DepartmentContext
from node.handlers.problems import blocks_missing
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
