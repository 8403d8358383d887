"""Decides when a new or restored node has caught up, and logs its progress until then.

The node has caught up once it has a certificate for everything that the leader has committed, and
that certificate follows from its trust anchor.
"""

import asyncio
from functools import partial

import structlog

from node.replication.runtime.catch_up import STARTUP_GRACE_S
from node.replication.runtime.node import Node
from node.replication.sync.trust_anchor import AnchorUpdater
from node.system.periodic import background_tasks, run_periodically

POLL_INTERVAL_S = 0.05
BARRIER_TIMEOUT_S = 10.0
ANCHOR_RETRY_S = 5.0
LOG_INTERVAL_S = 30.0

log = structlog.get_logger("concordat")


async def complete_first_sync(node: Node) -> None:
    """Wait until the node has caught up for the first time, and record that."""
    if node.has_caught_up:
        return
    log_progress = partial(
        run_periodically,
        partial(_log_progress, node),
        interval_s=LOG_INTERVAL_S,
        delay_s=STARTUP_GRACE_S,
    )
    anchor = AnchorUpdater(node)
    async with background_tasks([log_progress]):
        while not node.has_caught_up:
            if node.lag.is_behind or not await node.certified_barrier(timeout_s=BARRIER_TIMEOUT_S):
                await asyncio.sleep(POLL_INTERVAL_S)
            elif not await anchor.update():
                await asyncio.sleep(ANCHOR_RETRY_S)
            else:
                for prepare in node.catch_up.preparations:
                    await prepare()
                node.mark_caught_up()
    log.info("caught up with the ledger", height=node.events.height)


async def _log_progress(node: Node) -> None:
    if node.catch_up.blocks_behind:
        log.info("catching up", progress=str(node.catch_up.describe_progress()))
    elif not node.get_department(node.identity.node_id):
        log.warning(
            "this node has not been admitted, or has not learned of it yet",
            node=node.identity.node_id.hex(),
            remedy="unless the members have voted, ask one of them to propose its enrolment",
        )
