"""Reads the ledger and its state from a consistent snapshot."""

from collections.abc import Iterator
from contextlib import contextmanager

from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.context import DepartmentContext


@contextmanager
def open_snapshot(department: DepartmentContext) -> Iterator[LedgerView]:
    """Open a snapshot of the state."""
    snapshot = department.node.store.snapshot()
    try:
        yield LedgerView(snapshot)
    finally:
        snapshot.close()
