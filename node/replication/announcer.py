"""Announces a node's supported rules version and its peer address on the ledger."""

import asyncio

import structlog

from contracts.consortium import RULES_SUPPORTED, NodeSupports, get_node, get_supported_rules
from contracts.keys import NodeMove
from contracts.state import View
from node.config import Config
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica.ports import Rejected
from node.replication.runtime.node import Node

SUBMIT_TIMEOUT_S = 30.0
BACKOFF_INITIAL_S = 10.0
BACKOFF_MAX_S = 3_600.0

log = structlog.get_logger("concordat")


async def announce(node: Node, signer: RecordSigner) -> None:
    """Record this node's rules version and `rpc.address` on the ledger, unless they are up to date.

    This waits until the node is a member. A refused record is retried with exponential backoff.
    """
    await node.clock_guard.wait_until_trusted()
    node_id = node.identity.node_id
    backoff_s = BACKOFF_INITIAL_S
    async for _ in node.events.heights(0, certified=False):
        view = node.view()
        member = get_node(view, node_id)
        if member is None or member.retired_height is not None:
            continue
        draft = _next_announcement(view, node_id, member.description.rpc_address, node.config)
        if draft is None:
            return
        record = signer.build(draft).to_bytes()
        outcome = await node.submit(record, wait="committed", timeout_s=SUBMIT_TIMEOUT_S)
        if isinstance(outcome, Rejected):
            log.warning(
                "the ledger refused this node's announcement",
                kind=draft.kind,
                refusal=outcome.code,
            )
            await asyncio.sleep(backoff_s)
            backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)


def _next_announcement(
    view: View, node_id: bytes, recorded_address: str, config: Config
) -> UnsignedRecord | None:
    """Return the next record to submit, or None if the ledger is up to date."""
    if get_supported_rules(view, node_id) != RULES_SUPPORTED:
        return UnsignedRecord("node.supports", NodeSupports(node_id, RULES_SUPPORTED), "node")
    if config.rpc.address not in {"", recorded_address}:
        return UnsignedRecord("node.move", NodeMove(node_id, config.rpc.address), "node")
    return None
