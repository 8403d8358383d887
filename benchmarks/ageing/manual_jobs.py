"""Launches a node whose long jobs run only on request, so that each can be timed alone.

    python -m benchmarks.ageing.manual_jobs concordat-node run ...

Each job listens on an abstract Unix socket, and does all its due work once per connection.
"""

import asyncio
import os
import runpy
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial, partialmethod
from typing import Any

from contracts.calendars import DAY_MS
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater

LAUNCHER = (sys.executable, "-m", "benchmarks.ageing.manual_jobs")

TIMEOUT_S = 600.0

_Job = Callable[[Any], Awaitable[None]]


async def _finish(component: Any) -> None:
    while await component.poll() == 0:
        pass


async def _compare_indexes(indexer: UsageIndexer) -> None:
    """Compare the unchanged periods' stores with the ledger, as a node does once after a start."""
    until_ms = indexer.settled_ms() // DAY_MS * DAY_MS
    for period in indexer.publisher.list_due(until_ms):
        if not period.is_index_due(until_ms):
            await indexer.publisher.update(period, until_ms)


async def _schedule_consents(enforcer: RetentionEnforcer) -> None:
    """Give each consent its due date, as a node does in the hour after it is given."""
    await enforcer._sweeper.sweep_consents(enforcer._indexer.settled_ms())


JOBS: dict[Any, dict[str, _Job]] = {
    UsageIndexer: {"indexer": _finish, "index-comparison": _compare_indexes},
    RetentionEnforcer: {"sweep": _finish, "consent-scheduling": _schedule_consents},
    AccessTableUpdater: {"access-table": _finish},
}


def poll(pid: int, job: str) -> None:
    """Have a node poll one of `JOBS`, and wait for it. Raises RuntimeError if the poll fails."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(_format_address(pid, job))
        if not connection.recv(1):
            raise RuntimeError(f"the {job} failed; see the node's log")


def _format_address(pid: int, job: str) -> str:
    return f"\0concordat-bench-{pid}-{job}"


async def _serve(component: Any, jobs: dict[str, _Job]) -> None:
    async def handle(job: _Job, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await job(component)
            writer.write(b".")

    servers = [
        await asyncio.start_unix_server(partial(handle, job), _format_address(os.getpid(), name))
        for name, job in jobs.items()
    ]
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    for component_type, component_jobs in JOBS.items():
        component_type.run = partialmethod(_serve, component_jobs)
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
