"""Which calls move to a provider's other node, with real nodes and a real service."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from support import event_loop, services, write_cluster
from support.services import Reply
from support.write_cluster import NOTICES, PROVIDERS

from contracts.limits import Limits
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.balancer import LoadBalancer
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

CERTIFICATE = "/persons/SYN-0007/certificate"
QUERY = b'{"id": "SYN-0007"}'


class TwoProviderNodes:
    """A consumer's node, and both nodes of its provider."""

    def __init__(
        self, nodes: dict[str, DepartmentContext], service: services.RegistryService
    ) -> None:
        self.desk = nodes["desk"]
        self.providers = [nodes[name] for name in PROVIDERS]
        self.service = service
        self.grant_id = b""

    async def grant(self, **terms: Any) -> None:
        self.grant_id = await services.grant_service(self.providers[0], self.desk, **terms)

    async def call(self, target: str, body: bytes = b"") -> int | str:
        """Return the service's status or the gateway's error code."""
        try:
            request = services.build_call(self.desk, self.grant_id, target, body)
            response = await self.desk.consumer.call(request)
        except ExchangeRefused as error:
            return error.code
        response.close()
        assert response.content.head is not None
        return response.content.head.status

    async def count_served(self, calls: int, target: str, body: bytes = b"") -> list[int]:
        """Make calls that must all succeed, and return how many each node served."""
        before = [each.provider.served for each in self.providers]
        assert [await self.call(target, body) for _ in range(calls)] == [200] * calls
        after = [each.provider.served for each in self.providers]
        return [new - old for old, new in zip(before, after, strict=True)]


async def both_nodes_serve(nodes: TwoProviderNodes) -> None:
    await nodes.grant()
    assert 0 not in await nodes.count_served(30, CERTIFICATE)


async def grant_with_separate_limit_stays_at_one_node(nodes: TwoProviderNodes) -> None:
    await nodes.grant(limits=Limits(size_bytes_max=2**30))
    assert sorted(await nodes.count_served(10, CERTIFICATE)) == [0, 10]


async def limit_on_bytes_holds_across_failover(nodes: TwoProviderNodes) -> None:
    nodes.service.respond = lambda _: Reply({"text": "x" * 1_000})
    await nodes.grant(limits=Limits(size_bytes_max=3_900))
    preferred = nodes.providers[(await nodes.count_served(2, CERTIFICATE)).index(2)]
    served = preferred.provider.served
    preferred.node.in_maintenance = True
    assert [await nodes.call(CERTIFICATE) for _ in range(2)] == [200, "bytes-exhausted"]
    assert preferred.provider.served == served
    preferred.node.in_maintenance = False


async def write_moves_from_draining_node(nodes: TwoProviderNodes) -> None:
    await nodes.grant()
    nodes.service.received.clear()
    nodes.providers[0].node.in_maintenance = True
    assert await nodes.count_served(8, NOTICES, b"{}") == [0, 8]
    assert len(nodes.service.received) == 8
    nodes.providers[0].node.in_maintenance = False


async def only_get_is_repeated_after_lost_response(nodes: TwoProviderNodes) -> None:
    await nodes.grant()
    outcomes = []
    for target, body in ((CERTIFICATE, b""), ("/queries", QUERY), (NOTICES, b"{}")):
        replies = iter([None, Reply({})])
        nodes.service.respond = lambda _, replies=replies: next(replies)  # type: ignore[misc]
        nodes.service.received.clear()
        outcomes.append((await nodes.call(target, body), len(nodes.service.received)))
    assert outcomes == [(200, 2), ("source-interrupted", 1), ("source-interrupted", 1)]


def test_calls_are_spread_and_fail_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LoadBalancer, "is_responsive", lambda *_: True)  # however slow the test is

    async def main(service: services.RegistryService) -> None:
        cluster = write_cluster.create_write_cluster(tmp_path, service)
        service.respond = lambda _: Reply({})
        async with asyncio.timeout(90), AsyncExitStack() as stack:
            running = {}
            for name in (write_cluster.VOTER, *PROVIDERS, "desk"):
                config = load_config(cluster[name].folder / "node.toml")
                running[name] = await stack.enter_async_context(run_node(config))
            await services.publish_service(
                running["registry"], services.describe_service(services.SERVICE)
            )
            nodes = TwoProviderNodes(running, service)
            await both_nodes_serve(nodes)
            await grant_with_separate_limit_stays_at_one_node(nodes)
            await write_moves_from_draining_node(nodes)
            await only_get_is_repeated_after_lost_response(nodes)
            await limit_on_bytes_holds_across_failover(nodes)

    with services.registry_service() as service:
        event_loop.run(main(service))
