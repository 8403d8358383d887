"""The background task that keeps `usage_stats.sqlite` in the `node.data` directory up to date.

A thread counts blocks in steps (`node.web.statistics.writer`), and a node that is far behind
throttles itself between them. The database is created on the first query, so nodes whose statistics
are never read pay nothing.
"""

import asyncio
import sqlite3
import time
from collections.abc import Iterator
from contextlib import aclosing, contextmanager
from threading import Event

import structlog

from common.paths import path_exists
from contracts.calendars import get_working_days
from node.errors import Unavailable
from node.replication.runtime.node import Node
from node.system.files import remedy_for_message
from node.system.threads import in_thread
from node.web.statistics.database import (
    is_corruption,
    remove_database,
)
from node.web.statistics.reader import UsageStatsReader
from node.web.statistics.writer import UsageStatsWriter

DATABASE_FILE = "usage_stats.sqlite"

STEP_INTERVAL_S = 1.0
"""Seconds between two steps when the statistics are up to date."""

FIRST_QUERY_WAIT_S = 3.0
"""How long the first query waits for the statistics to be built, in seconds."""

IDLE_RATIO = 3
"""Ratio of idle time to working time for a node that is catching up."""

log = structlog.get_logger("concordat")


class UsageStats(UsageStatsReader):
    """The usage statistics of a running node: keeps them up to date, and answers queries."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.store.path / DATABASE_FILE)
        self._node = node
        self._writer: UsageStatsWriter | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._requested = asyncio.Event()
        self._ready = Event()

    async def run(self) -> None:
        """Count certified blocks until the node stops. Without a database, first await a query."""
        events = self._node.events
        if path_exists(self._path):
            self._ready.set()
        else:
            self._loop = asyncio.get_running_loop()
            await self._requested.wait()
        try:
            height = 0
            while not events.stopping:
                started_s = time.monotonic()
                height, is_behind = await in_thread(self._step)
                if is_behind:
                    await asyncio.sleep(IDLE_RATIO * (time.monotonic() - started_s))
                    continue
                self._ready.set()
                await asyncio.sleep(STEP_INTERVAL_S)
                # With certified=True, this node would certify each block immediately.
                async with aclosing(events.heights(height, certified=False)) as heights:
                    await anext(heights, None)
        finally:
            if self._writer is not None:
                self._writer.close()
                self._writer = None

    @contextmanager
    def _read_transaction(self) -> Iterator[sqlite3.Connection]:
        """Open the database. The first query triggers counting, and waits briefly for it."""
        if self._loop is not None and not self._ready.is_set():
            self._loop.call_soon_threadsafe(self._requested.set)
            self._ready.wait(FIRST_QUERY_WAIT_S)
            self._ready.set()  # a long ledger takes minutes, so later queries do not wait
        with super()._read_transaction() as db:
            yield db

    def _step(self) -> tuple[int, bool]:
        """Count some blocks. Return the last counted height, and whether more are pending."""
        node = self._node
        try:
            if self._writer is None:
                offset_ms = get_working_days(node.view()).offset_ms
                self._writer = UsageStatsWriter(self._path, node.ledger_id, offset_ms)
            return self._writer.count(node.store, node.events.certified_height)
        except sqlite3.DatabaseError as error:
            if self._writer is not None:
                self._writer.close()
                self._writer = None
            if not is_corruption(error):
                raise Unavailable(
                    f"{self._path}: {error}", remedy=remedy_for_message(str(error))
                ) from None
            log.warning("the usage statistics are corrupt and will be rebuilt", why=str(error))
            remove_database(self._path)
            return 0, True
