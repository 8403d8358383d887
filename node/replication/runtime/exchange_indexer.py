"""The background task that keeps a node's index of exchange ids up to date."""

import asyncio
import time
from contextlib import closing

import structlog

from common import leveldb
from common.exchange_index import DIRECTORY, ExchangeIndex
from node.replication.runtime.lifecycle import Lifecycle
from node.replication.runtime.node import Node
from node.system.threads import in_thread

STEP_INTERVAL_S = 2.0
"""Seconds between two steps when the index is up to date. Searches scan the newer leaves."""

RETRY_INTERVAL_S = 60.0
"""Seconds until the next attempt after the index could not be written."""

IDLE_RATIO = 3
"""Ratio of idle time to working time while the index is catching up."""

log = structlog.get_logger("concordat")


def set_up_exchange_index(lifecycle: Lifecycle) -> ExchangeIndex:
    """Return the node's index, which follows the ledger once the node has started."""
    node = lifecycle.node
    index = ExchangeIndex(node.store.path / DIRECTORY)
    lifecycle.resources.callback(index.close)
    lifecycle.add_worker(lambda: _follow_ledger(node, index), start_immediately=True)
    return index


async def _follow_ledger(node: Node, index: ExchangeIndex) -> None:
    def step() -> bool:
        with closing(node.store.snapshot()) as snapshot:
            return index.update(snapshot)

    while not node.events.stopping:
        started_s = time.monotonic()
        try:
            is_behind = await in_thread(step)
        except (leveldb.Error, OSError) as error:  # only proofs need the index
            log.warning("the index of exchange IDs cannot be written", why=str(error))
            await in_thread(index.close)
            await asyncio.sleep(RETRY_INTERVAL_S)
            continue
        busy_s = time.monotonic() - started_s
        await asyncio.sleep(IDLE_RATIO * busy_s if is_behind else STEP_INTERVAL_S)
