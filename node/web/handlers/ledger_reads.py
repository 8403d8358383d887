"""Reads the ledger and its state from a consistent snapshot."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import blocks_missing


@contextmanager
def open_snapshot(department: DepartmentContext) -> Iterator[LedgerView]:
    """Open a snapshot of the state."""
    snapshot = department.node.store.snapshot()
    try:
        yield LedgerView(snapshot)
    finally:
        snapshot.close()


def check_leaf_backfilled(department: DepartmentContext, view: LedgerView, index: int) -> None:
    """Raise the Problem `blocks-missing` if `index` lies in blocks that are not backfilled yet.

    Args:
        index: A leaf index or a tree size.
    """
    if index < view.available_leaves().start:
        raise blocks_missing(department.node.replica.blocks_missing)
