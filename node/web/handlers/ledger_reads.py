"""Reads the ledger and its state from a consistent snapshot."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from node.replication.storage.ledger_view import SnapshotView
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem

BARRIER_RETRY_S = 0.1
"""Delay before a read barrier is repeated. It fails at once while there is no leader."""


@contextmanager
def open_snapshot(department: DepartmentContext) -> Iterator[SnapshotView]:
    """Open a snapshot of the state."""
    snapshot = department.node.store.snapshot()
    try:
        yield SnapshotView(snapshot)
    finally:
        snapshot.close()


async def require_read_barrier(department: DepartmentContext) -> None:
    """Wait until this node has every committed record, even across a change of leader.

    Raises:
        Problem: No leader confirmed the read in time, or this node is cut off or stopping.
    """
    node, clock = department.node, asyncio.get_running_loop().time
    deadline_s = clock() + node.config.http.wait_timeout_ms / 1000
    while await node.read_barrier(timeout_s=deadline_s - clock()) is None:
        expects_leader = node.cut_off_reason is None and not node.events.stopping
        if not expects_leader or clock() + BARRIER_RETRY_S >= deadline_s:
            raise Problem("no-leader", "no leader confirmed the read", retry_after_ms=1_000)
        await asyncio.sleep(BARRIER_RETRY_S)
