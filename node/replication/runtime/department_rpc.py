"""Calls all nodes of a department, because each of them has a vault of its own."""

import asyncio

from contracts.consortium import get_setting, list_serving_nodes
from contracts.state import View
from node.replication.peers.rpc import PeerUnavailable, RpcError, method_name_at, read_response
from node.replication.runtime.node import Node

RESPONSE_BYTES_MAX = 1024 * 1024

RPC_TIMEOUT_S = 5.0
"""How long a caller waits for the nodes of one department."""

IDLE_TIMEOUT_S = 2.0
"""One of several nodes is not waited for once it has sent nothing for this long, despite pings."""

OUTAGE_WAIT_MS_MIN = 20_000


def list_siblings(node: Node, department: str) -> list[bytes]:
    """Return the ids of the nodes that serve a department, except for this node."""
    node_ids = list_serving_nodes(node.view(), department)
    return [node_id for node_id in node_ids if node_id != node.identity.node_id]


def get_idle_timeout_s(view: View, department: str) -> float | None:
    """Return `idle_timeout_s` for a call to a department. Its only node gets the whole timeout."""
    return IDLE_TIMEOUT_S if len(list_serving_nodes(view, department)) > 1 else None


def get_outage_wait_ms(view: View) -> int:
    """Return how long an index waits for one of a department's several nodes.

    It is a quarter of the index interval, so that the index can still be published in time.
    """
    return max(OUTAGE_WAIT_MS_MIN, get_setting(view, "index-interval-ms") // 4)


async def call_node(
    node: Node,
    node_id: bytes,
    department: str,
    name: str,
    body: bytes,
    *,
    bytes_max: int = RESPONSE_BYTES_MAX,
) -> bytes | RpcError | None:
    """Call a department at one node. Return the response, its error, or None if neither arrives."""
    assert node.network is not None, "a running node has a network"
    idle_timeout_s = get_idle_timeout_s(node.view(), department)
    try:
        method = method_name_at(node.view(), node_id, name, department)
        async with asyncio.timeout(RPC_TIMEOUT_S):
            chunks = node.network.call(
                node_id, method, body, timeout_s=RPC_TIMEOUT_S, idle_timeout_s=idle_timeout_s
            )
            return await read_response(chunks, bytes_max)
    except RpcError as error:
        return error
    except PeerUnavailable, TimeoutError:
        return None


async def call_department(node: Node, department: str, name: str, body: bytes) -> list[bytes]:
    """Call all nodes of a department concurrently, and return the responses that arrive in time.

    Nodes that are known to be down are left out, unless all are.

    Raises:
        RpcError: No node succeeded, and at least one returned an error.
    """
    node_ids = list_serving_nodes(node.view(), department)
    assert node.network is not None, "a running node has a network"
    node_ids = tuple(filter(node.network.is_responsive, node_ids)) or node_ids
    results = await asyncio.gather(
        *(call_node(node, node_id, department, name, body) for node_id in node_ids)
    )
    responses = [result for result in results if isinstance(result, bytes)]
    errors = [result for result in results if isinstance(result, RpcError)]
    if errors and not responses:
        raise errors[0]
    return responses
