"""Maintenance: a node that is about to stop gives its work to others first.

Until it ends, the node does not lead, and `GET /readyz` answers 503, so that a load balancer sends
no more apps. All else goes on. The operator proves to hold the node's own TLS key, as for `doctor`.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable

import msgspec

from node.config import Config
from node.credentials.identity import load_genesis, load_identity
from node.errors import Unavailable
from node.peers import DialFailure
from node.tasks.department import Department

MAINTENANCE = "maintenance"
"""The RPC method. Its body is `on`, `off`, or empty to ask only. Its answer is a `WorkLeft`."""

LOOK_S = 0.5
"""Seconds between two questions whether the node still has work."""


class WorkLeft(msgspec.Struct, frozen=True):
    """The work that a stop would interrupt.

    leads: True if the node leads, and another voter could. exchanges: number of those under way.
    """

    leads: bool
    exchanges: int


async def serve(service: Department, sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
    """Answer `MAINTENANCE`. Only the node's own operator is served."""
    node = service.node
    if sender != node.identity.node_id:
        return
    if body:
        node.in_maintenance = body == b"on"
    yield msgspec.json.encode(WorkLeft(node.leads_others, service.in_flight))


async def begin(config: Config, *, timeout_s: float, told: Callable[[WorkLeft], None]) -> bool:
    """Begin maintenance, and wait until the node has no work. Returns False after the timeout.

    told: gets the rest of the work, each time it has changed. Raises Unavailable if the node does
    not run.
    """
    work, last = await _ask(config, b"on"), None
    try:
        async with asyncio.timeout(timeout_s):
            while work.leads or work.exchanges:
                if work != last:
                    told(work)
                await asyncio.sleep(LOOK_S)
                work, last = await _ask(config, b""), work
    except TimeoutError:
        return False
    return True


async def end(config: Config) -> None:
    """End maintenance. Raises Unavailable if the node does not run."""
    await _ask(config, b"off")


async def _ask(config: Config, body: bytes) -> WorkLeft:
    from node.tasks.peer_probe import PeerProbe  # which a running node does not need

    identity = load_identity(config.path(config.node.keys))
    asking = PeerProbe(identity, load_genesis(config.path(config.node.genesis)))
    own_key = identity.description(rpc_address="").tls_key
    answer = await asking.ask(config.rpc.listen, own_key, WorkLeft, method=MAINTENANCE, body=body)
    if isinstance(answer, DialFailure):
        raise Unavailable(
            f"the node does not answer at {config.rpc.listen}: {answer.why}",
            remedy="A node that does not run can be worked on at once. Else see "
            "`concordat-node doctor`.",
        )
    return answer
