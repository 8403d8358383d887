"""Maintenance mode: drains a node before it is stopped.

In maintenance mode the node gives up leadership, and `GET /readyz` returns 503 so that a load
balancer stops routing to it. Responses close their connections. As a provider, it refuses new
exchanges while a sibling responds (`node.gateway.exchange.provider.readiness`). As with `doctor`,
the operator authenticates with the node's own TLS key.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial

import msgspec

from node.config import Config
from node.errors import Unavailable
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.peers import DialFailure
from node.replication.runtime.lifecycle import Lifecycle
from node.web.handlers.context import DepartmentContext

MAINTENANCE_METHOD = "maintenance"
"""RPC method. The request body is `on`, `off`, or empty to poll. It returns a `DrainStatus`."""

POLL_INTERVAL_S = 0.5
"""Interval between polls of the drain status."""


class DrainStatus(msgspec.Struct, frozen=True):
    """The work that stopping the node would interrupt.

    Attributes:
        is_leader: True if the node is the leader and another voter could take over.
        exchanges: Number of exchanges in progress.
    """

    is_leader: bool
    exchanges: int


async def handle_maintenance_request(
    department: DepartmentContext, sender: bytes, body: bytes
) -> AsyncGenerator[bytes, None]:
    """Handle the `MAINTENANCE_METHOD` RPC, but only if it was made with the node's own key."""
    node = department.node
    if sender != node.identity.node_id:
        return
    if body:
        node.in_maintenance = body == b"on"
    yield msgspec.json.encode(DrainStatus(node.can_transfer_leadership, department.in_flight))


async def enter_maintenance(
    config: Config, *, timeout_s: float, on_progress: Callable[[DrainStatus], None]
) -> bool:
    """Enable maintenance mode and wait until the node is drained.

    Args:
        on_progress: Called with the remaining work whenever it changes.

    Returns:
        False if the timeout expired first.

    Raises:
        Unavailable: The node is not running.
    """
    status, previous = await _request(config, b"on"), None
    try:
        async with asyncio.timeout(timeout_s):
            while status.is_leader or status.exchanges:
                if status != previous:
                    on_progress(status)
                await asyncio.sleep(POLL_INTERVAL_S)
                status, previous = await _request(config, b""), status
    except TimeoutError:
        return False
    return True


async def leave_maintenance(config: Config) -> None:
    """Disable maintenance mode. Raises Unavailable if the node is not running."""
    await _request(config, b"off")


async def _request(config: Config, body: bytes) -> DrainStatus:
    from node.web.health.peer_probe import PeerProbe  # not needed by a running node

    identity = load_identity(config.path(config.node.keys))
    probe = PeerProbe(identity, load_genesis(config.path(config.node.genesis)))
    own_key = identity.description(rpc_address="").tls_key
    response = await probe.request(
        config.rpc.listen, own_key, DrainStatus, method=MAINTENANCE_METHOD, body=body
    )
    if isinstance(response, DialFailure):
        raise Unavailable(
            f"the node does not answer at {config.rpc.listen}: {response.reason}",
            remedy=(
                "A stopped node does not need to be drained. If it should be running, run "
                "`concordat-node doctor`."
            ),
        )
    return response


def set_up_maintenance(lifecycle: Lifecycle, department: DepartmentContext) -> None:
    """Let the node's operator switch maintenance mode on and off."""
    handler = partial(handle_maintenance_request, department)
    lifecycle.add_out_of_service_handler(MAINTENANCE_METHOD, handler)
