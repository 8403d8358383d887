"""Calls all nodes of a department, because each of them has a vault of its own."""

import asyncio

from contracts.consortium import get_member, get_serving_department, get_setting
from contracts.state import View
from node.peers.rpc import PeerUnavailable, RpcError, method_name_at, read_response
from node.runtime.node import Node

RESPONSE_BYTES_MAX = 1024 * 1024

RPC_TIMEOUT_S = 5.0
"""How long a caller waits for the nodes of one department."""

OUTAGE_WAIT_MS_MIN = 20_000


def get_outage_wait_ms(view: View) -> int:
    """Return how long an index waits for one of a department's several nodes.

    It is a quarter of the index interval, so that the index can still be published in time.
    """
    return max(OUTAGE_WAIT_MS_MIN, get_setting(view, "index-interval-ms") // 4)


async def call_node(
    node: Node, node_id: bytes, department: str, name: str, body: bytes
) -> bytes | RpcError | None:
    """Call a department at one node. Return the response, its error, or None if neither arrives."""
    assert node.network is not None, "a running node has a network"
    try:
        method = method_name_at(node.view(), node_id, name, department)
        async with asyncio.timeout(RPC_TIMEOUT_S):
            chunks = node.network.call(node_id, method, body, timeout_s=RPC_TIMEOUT_S)
            return await read_response(chunks, RESPONSE_BYTES_MAX)
    except RpcError as error:
        return error
    except (PeerUnavailable, TimeoutError):
        return None


async def call_department(node: Node, department: str, name: str, body: bytes) -> list[bytes]:
    """Call all nodes of a department concurrently, and return the responses that arrive in time.

    Raises:
        RpcError: No node succeeded, and at least one returned an error.
    """
    view = node.view()
    serving_member = get_member(view, get_serving_department(view, department))
    node_ids = () if serving_member is None else serving_member.nodes
    results = await asyncio.gather(
        *(call_node(node, node_id, department, name, body) for node_id in node_ids)
    )
    responses = [result for result in results if isinstance(result, bytes)]
    errors = [result for result in results if isinstance(result, RpcError)]
    if errors and not responses:
        raise errors[0]
    return responses
