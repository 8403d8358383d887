"""Detects that this ledger has been replaced by a successor (`contracts.successor_ledger`).

A lost voter that returns after disaster recovery still runs the old ledger. The successor's nodes
allow it only one request, for the new genesis file. If more than half of the departments on its own
ledger have signed that file, the node goes out of service and saves the file for its operator.
"""

import asyncio
from collections.abc import AsyncGenerator
from functools import partial

import structlog

from common.bounded_files import read_file
from common.file_limits import GENESIS_FILE
from contracts.successor_ledger import latest_approved_successor
from ledger.errors import LedgerError, Malformed
from ledger.genesis import GENESIS_FILE_BYTES_MAX, GenesisFile, parse_genesis_file
from node.errors import NodeError
from node.replication.peers import RpcError
from node.replication.peers.rpc import PeerUnavailable, RpcHandler, read_response
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.runtime.node import SUCCESSOR_GENESIS_METHOD, Node
from node.system.files import write_atomically
from node.system.periodic import DONE, run_periodically
from node.system.threads import in_thread

SUCCESSOR_FILE = "successor.json"
"""The name under which the successor's genesis file is saved, next to `node.toml`."""

POLL_INTERVAL_S = 2.0
"""Seconds between two checks for peers that claim to run a successor ledger."""

RETRY_S = 10.0
"""Timeout of a request, and the delay after a failed one, in seconds."""

_CHUNK_BYTES = 256 * 1024

log = structlog.get_logger("concordat")


def create_genesis_handler(node: Node) -> RpcHandler:
    """Return the RPC handler that serves this node's genesis file."""

    data = node.genesis.to_json()

    async def serve(sender: bytes, body: bytes) -> AsyncGenerator[bytes]:
        del sender, body
        for start in range(0, len(data), _CHUNK_BYTES):
            yield data[start : start + _CHUNK_BYTES]

    return serve


async def watch_for_successor(node: Node) -> None:
    """Request the genesis from each peer that claims to run a successor, until one is valid.

    The node then goes out of service. If it cannot save the file, for example on a full disk, it
    keeps retrying, even after a restart.
    """
    await run_periodically(
        partial(_poll, node), interval_s=POLL_INTERVAL_S, delay_s=POLL_INTERVAL_S
    )


async def _poll(node: Node) -> float | None:
    if node.status.is_final and (
        node.status is not ReplicaStatus.SUPERSEDED or _is_successor_saved(node)
    ):
        return DONE
    for peer in sorted(node.peers_on_successor):
        try:
            genesis = await _fetch_successor(node, peer)
            node.mark_superseded()
            write_atomically(node.config.path(SUCCESSOR_FILE), genesis.to_json())
        except (NodeError, RpcError, LedgerError) as error:
            log.warning("could not obtain the successor ledger's genesis", error=str(error))
            await asyncio.sleep(RETRY_S)
        else:
            return DONE
    return None


def _is_successor_saved(node: Node) -> bool:
    """Return True if the genesis file of a successor to this ledger has been saved."""
    try:
        genesis = parse_genesis_file(read_file(node.config.path(SUCCESSOR_FILE), GENESIS_FILE))
    except OSError, LedgerError:
        return False
    return node.ledger_id in genesis.ledger_ids[:-1]


async def _fetch_successor(node: Node, peer: bytes) -> GenesisFile:
    """Fetch and verify a successor's genesis file from a peer. Raises `LedgerError` if invalid."""
    assert node.network is not None, "the node has been started"
    try:
        async with asyncio.timeout(RETRY_S):
            chunks = node.network.call(peer, SUCCESSOR_GENESIS_METHOD, b"", timeout_s=RETRY_S)
            data = await read_response(chunks, GENESIS_FILE_BYTES_MAX)
    except TimeoutError:
        raise PeerUnavailable("timed out fetching the genesis file") from None
    return await in_thread(_verify_successor, node, data)


def _verify_successor(node: Node, data: bytes) -> GenesisFile:
    """Return the latest approved successor of this ledger in a genesis file.

    Any member may have sent the file. To bound the cost, only what known departments appear to have
    signed is verified, and this runs off the event loop. Raises `LedgerError`.
    """
    genesis = parse_genesis_file(data)
    approved = latest_approved_successor(genesis, node.ledger_id, node.executed_view())
    if approved is None:
        raise Malformed(
            "genesis file", "it is signed by too few of the departments that this node knows"
        )
    approved.check()
    return approved
