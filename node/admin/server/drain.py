"""Maintenance mode: drains a node before it is stopped.

In maintenance mode the node gives up leadership, and `GET /readyz` returns 503 so that a load
balancer stops routing to it. Responses close their connections. As a provider, it refuses new
exchanges while a sibling responds (`node.gateway.exchange.provider.readiness`). As with `doctor`,
the operator authenticates with the node's own TLS key.

Unless it is forced, a drain is refused if the ledger needs the node (`node.web.health.voters`). The
voters are asked again once the mode is on, so of two operators who start at the same time, at least
one sees the other.
"""

import asyncio
import time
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

RECONNECT_WAIT_S = 5.0
"""Wait before a refusal. In a rolling upgrade, the previous voter has only just restarted."""


class DrainStatus(msgspec.Struct, frozen=True):
    """The work that stopping the node would interrupt.

    Attributes:
        is_leader: True if the node is the leader and another voter could take over.
        exchanges: Number of exchanges in progress.
        refusal: Why the ledger cannot do without the node, or None if it can.
    """

    is_leader: bool
    exchanges: int
    refusal: str | None


async def handle_maintenance_request(
    department: DepartmentContext, sender: bytes, body: bytes
) -> AsyncGenerator[bytes]:
    """Handle the `MAINTENANCE_METHOD` RPC, but only if it was made with the node's own key."""
    node = department.node
    if sender != node.identity.node_id:
        return
    if body:
        node.in_maintenance = body == b"on"
    refusal = await department.health.find_stop_refusal()
    status = DrainStatus(node.can_transfer_leadership, department.in_flight, refusal)
    yield msgspec.json.encode(status)


async def enter_maintenance(
    config: Config, *, timeout_s: float, force: bool, on_progress: Callable[[DrainStatus], None]
) -> bool:
    """Enable maintenance mode and wait until the node is drained.

    Args:
        force: Drain the node even if the ledger cannot do without it.
        on_progress: Called with the remaining work whenever it changes.

    Returns:
        False if the timeout expired first.

    Raises:
        Unavailable: The node is not running, or the ledger needs it. In that case the node is
            returned to service.
    """

    async def request(body: bytes) -> DrainStatus:
        status = await _request(config, body)
        if status.refusal is None or force:
            return status
        await leave_maintenance(config)
        raise Unavailable(
            "do not stop this node: without it, the ledger and all data sharing would stop, "
            f"because {status.refusal}",
            remedy=(
                "Maintenance is off. Try again when `concordat-node doctor` says that a voter may "
                "fail, or add --force to accept the outage."
            ),
        )

    deadline_s = time.monotonic() + RECONNECT_WAIT_S
    while not force and time.monotonic() < deadline_s and (await _request(config, b"")).refusal:
        await asyncio.sleep(POLL_INTERVAL_S)
    await request(b"")  # a refusal at this point moves neither traffic nor leadership
    status, previous = await request(b"on"), None
    deadline_s = time.monotonic() + timeout_s
    while status.is_leader or status.exchanges:
        if status != previous:
            on_progress(status)
        if time.monotonic() >= deadline_s:
            return False
        await asyncio.sleep(POLL_INTERVAL_S)
        status, previous = await request(b""), status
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
    lifecycle.add_rpc_handlers({MAINTENANCE_METHOD: handler}, even_out_of_service=True)
