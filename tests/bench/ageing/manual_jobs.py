"""Launches a node whose long jobs run only on request, so that each can be timed alone.

    python -m bench.ageing.manual_jobs concordat-node run ...

Each job listens on an abstract Unix socket, and polls once per connection.
"""

import asyncio
import os
import runpy
import socket
import sys
from contextlib import closing
from functools import partialmethod
from typing import Any

from node.privacy.retention import RetentionEnforcer
from node.privacy.unindexed_accesses import UnindexedAccesses
from node.privacy.usage_index import UsageIndexer

LAUNCHER = (sys.executable, "-m", "bench.ageing.manual_jobs")

JOBS = {"indexer": UsageIndexer, "sweep": RetentionEnforcer, "unindexed": UnindexedAccesses}

TIMEOUT_S = 600.0


def poll(pid: int, job: str) -> None:
    """Have a node poll one of `JOBS`, and wait for it. Raises RuntimeError if the poll fails."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(_format_address(pid, job))
        if not connection.recv(1):
            raise RuntimeError(f"the {job} failed; see the node's log")


def _format_address(pid: int, job: str) -> str:
    return f"\0concordat-bench-{pid}-{job}"


async def _serve(component: Any, job: str) -> None:
    async def handle(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await component.poll()
            writer.write(b".")

    server = await asyncio.start_unix_server(handle, _format_address(os.getpid(), job))
    await server.serve_forever()


if __name__ == "__main__":
    for name, component_type in JOBS.items():
        component_type.run = partialmethod(_serve, name)
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
