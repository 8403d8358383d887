"""A node writes to the ledger what the others have to know of it: its rules, and a new address."""

import asyncio

import structlog

from contracts.consortium import RULES_SUPPORTED, NodeSupports, get_supported_rules
from contracts.consortium import get_node as state_of
from contracts.keys import NodeMove
from contracts.state import View
from node.config import Config
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replica.ports import Rejected
from node.runtime.node import Node

TIMEOUT_S = 30.0
PAUSE_S, PAUSE_MAX_S = 10.0, 3_600.0

log = structlog.get_logger("concordat")


async def announce(node: Node, author: RecordSigner) -> None:
    """Write the newest rules that this node knows, and `rpc.address`, unless they stand there.

    It waits until the ledger names this node. If the ledger refuses a record, it tries again
    after a pause, which doubles each time.
    """
    node_id, pause_s = node.identity.node_id, PAUSE_S
    async for _ in node.events.heights(0, certified=False):
        view = node.view()
        known = state_of(view, node_id)
        if known is None or known.retired_height is not None:
            continue
        draft = _news(view, node_id, known.description.rpc_address, node.config)
        if draft is None:
            return
        record = author.build(draft).to_bytes()
        outcome = await node.submit(record, wait="committed", timeout_s=TIMEOUT_S)
        if isinstance(outcome, Rejected):
            log.warning(
                "the ledger does not take what this node says of itself",
                kind=draft.kind,
                refusal=outcome.code,
            )
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)


def _news(view: View, node_id: bytes, address: str, config: Config) -> UnsignedRecord | None:
    """Return what the ledger does not know yet, or None. address: the one that it knows."""
    if get_supported_rules(view, node_id) != RULES_SUPPORTED:
        return UnsignedRecord("node.supports", NodeSupports(node_id, RULES_SUPPORTED), "node")
    if config.rpc.address not in {"", address}:
        return UnsignedRecord("node.move", NodeMove(node_id, config.rpc.address), "node")
    return None
