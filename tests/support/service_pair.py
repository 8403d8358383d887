"""A pair of nodes in this process, with a published REST service behind the provider."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
import pytest

from contracts.catalogue import Description
from contracts.grants import GrantDecision
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import CallRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.vault.entries import ConsumerEntry
from support import services
from support.node_pair import Pair, run
from support.pair_servers import add_token, serve
from support.services import RegistryService


@dataclass
class ServicePair:
    """Two nodes, the service behind the provider, and a grant on it.

    Attributes:
        http: A client for the consumer's HTTP API, which sends the application's `token`.
    """

    pair: Pair
    service: RegistryService
    http: httpx2.AsyncClient
    token: str
    grant_id: bytes

    async def grant(self, *fields: Any, **terms: Any) -> None:
        """Create another grant, and use it for the rest of the step."""
        pair = self.pair
        self.grant_id = await services.grant_service(pair.provider, pair.consumer, *fields, **terms)

    def build(self, target: str, body: bytes = b"", **options: Any) -> CallRequest:
        """Build a call under the current grant without sending it."""
        return services.build_call(self.pair.consumer, self.grant_id, target, body, **options)

    async def call(self, request: str | CallRequest) -> DataResponse:
        """Call the service from the consumer's node, bypassing its HTTP API."""
        request = self.build(request) if isinstance(request, str) else request
        return await self.pair.consumer.consumer.call(request)

    async def refusal_of(self, request: str | CallRequest) -> ExchangeRefused:
        """Make a call that must be refused, and return the error."""
        with pytest.raises(ExchangeRefused) as refused:
            await self.call(request)
        return refused.value

    def get_entry(self, response: httpx2.Response) -> ConsumerEntry:
        """Return what the consumer's vault has about a response."""
        entry = self.pair.consumer.vault.entries.get(
            bytes.fromhex(response.headers["concordat-exchange"])
        )
        assert isinstance(entry, ConsumerEntry)
        return entry

    async def revoke(self, grant_id: bytes) -> None:
        """Revoke a grant, and wait until the consumer knows."""
        await _submit(self.pair.provider, "grant.revoke", GrantDecision(grant_id, "ended"), None)
        await self.pair.consumer.node.read_barrier(timeout_s=10)


def run_with_service(
    folder: Path,
    scenario: Callable[[Pair, RegistryService], Awaitable[None]],
    *,
    description: Description = services.DESCRIPTION,
    source_settings: str = "",
    **options: Any,
) -> None:
    """Start the service and the nodes, publish the service without a grant, and run the scenario.

    Args:
        source_settings: Further lines of the source's table in `node.toml`.
        options: Passed to `node_pair.run`.
    """

    def configure(_: Path) -> None:
        service.configure(folder / "registry", settings=source_settings)

    async def publish_and_run(pair: Pair) -> None:
        await services.publish_service(pair.provider, description)
        await scenario(pair, service)

    with services.registry_service() as service:
        run(folder, publish_and_run, prepare=configure, **options)


def run_service_pair(
    folder: Path,
    *steps: Callable[[ServicePair], Awaitable[None]],
    fields: Sequence[str] = services.OPERATION_NAMES,
    **options: Any,
) -> None:
    """Run the steps on one pair of nodes. Each starts with the same grant and a reset service.

    Args:
        fields: The operations to grant.
        options: Passed to `run_with_service`.
    """

    async def scenario(pair: Pair, service: RegistryService) -> None:
        grant_id = await services.grant_service(pair.provider, pair.consumer, fields)
        token = add_token(pair)
        async with serve(pair, token) as http:
            for step in steps:
                service.respond = services.respond_normally
                service.received.clear()
                await step(ServicePair(pair, service, http, token, grant_id))

    run_with_service(folder, scenario, **options)
