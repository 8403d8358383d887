"""The end of a ledger that the departments continue in another one (`contracts.successor_ledger`).

A voter that was lost and comes back still belongs to the old ledger. The nodes of the new one let
it ask for one thing, the new genesis file. If more than half of the departments that its own ledger
names have signed that, the node takes no part in the old ledger any more. It keeps the file for its
operator.
"""

import asyncio
from collections.abc import AsyncGenerator
from functools import partial

import structlog

from contracts.successor_ledger import latest_approved_successor
from ledger.errors import LedgerError, Malformed
from ledger.genesis import GENESIS_FILE_BYTES_MAX, GenesisFile, parse_genesis_file
from node.peers import RpcError
from node.peers.rpc import PeerUnavailable, RpcHandler, whole
from node.replica.errors import NodeError
from node.replica.rollback_guard import ReplicaStatus
from node.runtime.node import CONTINUATION, Node
from node.system.files import write_whole
from node.system.periodic import DONE, run_periodically

FILE = "successor.json"
"""The new genesis file's name, beside `node.toml`."""

PAUSE_S = 2.0
"""Seconds between two looks for peers that name another ledger."""

AGAIN_S = 10.0
"""Seconds to wait after an answer that proves nothing, and longest wait for an answer."""

_CHUNK_BYTES = 256 * 1024

log = structlog.get_logger("concordat")


def serve_continuation(node: Node) -> RpcHandler:
    """Return the method that shows this node's genesis file."""

    data = node.genesis.to_json()

    async def serve(sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
        del sender, body
        for start in range(0, len(data), _CHUNK_BYTES):
            yield data[start : start + _CHUNK_BYTES]

    return serve


async def watch_continuation(node: Node) -> None:
    """Ask each peer that says that its ledger continues this one, until one proves it.

    From then on this node takes no part in the old ledger. If it cannot keep the new genesis file,
    as on a full disk, it asks again, also after a restart.
    """
    await run_periodically(partial(_poll, node), interval_s=PAUSE_S, delay_s=PAUSE_S)


async def _poll(node: Node) -> float | None:
    if node.standing.is_final and (node.standing is not ReplicaStatus.SUPERSEDED or _is_kept(node)):
        return DONE
    for peer in sorted(node.continued_by):
        try:
            genesis = await _ask(node, peer)
            node.continued()
            write_whole(node.config.path(FILE), genesis.to_json())
        except (NodeError, RpcError, LedgerError) as error:
            log.warning("no genesis of a ledger that continues this one", why=str(error))
            await asyncio.sleep(AGAIN_S)
        else:
            return DONE
    return None


def _is_kept(node: Node) -> bool:
    """Return True if the file beside `node.toml` is of a ledger that continues this node's."""
    try:
        genesis = parse_genesis_file(node.config.path(FILE).read_bytes())
    except (OSError, LedgerError):
        return False
    return node.ledger_id in [file.ledger_id for file in genesis.lineage[:-1]]


async def _ask(node: Node, peer: bytes) -> GenesisFile:
    """Return a peer's genesis file if it continues this node's ledger. Raises LedgerError."""
    assert node.network is not None, "the node has been started"
    try:
        async with asyncio.timeout(AGAIN_S):
            chunks = node.network.call(peer, CONTINUATION, b"", timeout_s=AGAIN_S)
            data = await whole(chunks, GENESIS_FILE_BYTES_MAX)
    except TimeoutError:
        raise PeerUnavailable("it sends its genesis file too slowly") from None
    return await asyncio.to_thread(_approved, node, data)


def _approved(node: Node, data: bytes) -> GenesisFile:
    """Return the ledger of a genesis file that continues this node's. Raises LedgerError.

    Any member may have sent the file. So only what known departments seem to have signed is
    checked, and not on the event loop.
    """
    genesis = parse_genesis_file(data)
    approved = latest_approved_successor(genesis, node.ledger_id, node.executed_view())
    if approved is None:
        raise Malformed("genesis file", "too few of the departments that this node knows signed it")
    approved.check()
    return approved
