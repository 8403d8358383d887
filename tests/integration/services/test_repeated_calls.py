"""How often a service executes a call whose response is lost on the way to the application."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import AsyncClient, NodeUnreachable, Problem
from support.service_pair import ServicePair, run_service_pair

from node.gateway.exchange.provider.authorizer import RequestAuthorizer
from node.replication.peers.rpc import PeerUnavailable, RpcError
from node.web.health.runtime_checks import HEALTH_METHOD

pytestmark = pytest.mark.slow

GET: dict[str, Any] = {"path": "/persons/SYN-0007"}
POST_READ: dict[str, Any] = {"method": "POST", "path": "/queries", "json": {"id": "SYN-0007"}}
WRITE: dict[str, Any] = {"method": "POST", "path": "/persons/SYN-0007/notices", "json": {}}


class FailingTransport(httpx2.AsyncHTTPTransport):
    """Fails the first request: before it is sent with a ConnectError, and otherwise afterwards."""

    def __init__(self, error: Exception | None) -> None:
        super().__init__(verify=False)
        self._error = error

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        error, self._error = self._error, None
        if error is None:
            return await super().handle_async_request(request)
        if not isinstance(error, httpx2.ConnectError):
            await (await super().handle_async_request(request)).aread()
        raise error


async def send_call(
    harness: ServicePair, call: dict[str, Any], error: Exception | None = None
) -> tuple[Any, int]:
    """Return the status or the error code, and how often the service got the request."""
    harness.service.received.clear()
    url = str(harness.http.base_url)
    http = httpx2.AsyncClient(transport=FailingTransport(error), timeout=30)
    outcome: int | str
    async with AsyncClient(url, harness.token, http_factory=lambda: http) as client:
        try:
            outcome = (await client.call("registry/persons", **call)).status_code
        except (NodeUnreachable, Problem) as failure:
            outcome = failure.code
    return outcome, len(harness.service.received)


async def client_loses_the_response(harness: ServicePair) -> None:
    lost = httpx2.ReadError("lost")
    assert await send_call(harness, GET, lost) == (200, 2)
    assert await send_call(harness, WRITE, lost) == (201, 1)
    assert await send_call(harness, POST_READ, lost) == ("unreachable", 1)


async def client_cannot_connect_at_first(harness: ServicePair) -> None:
    assert await send_call(harness, POST_READ, httpx2.ConnectError("refused")) == (200, 1)


async def provider_forgets_the_exchange(harness: ServicePair) -> None:
    """Its node restarts after it has called the service, before it stores anything."""
    network = harness.pair.consumer.node.network
    assert network is not None
    call = network.call
    methods = []

    async def crash(peer: bytes, method: str, body: bytes, **options: Any) -> AsyncIterator[bytes]:
        if method == HEALTH_METHOD:
            raise PeerUnavailable("the poll is not part of this test")
        methods.append(method)
        if method == "resume":
            raise RpcError("unknown-exchange", "the node has restarted")
        chunks = [chunk async for chunk in call(peer, method, body, **options)]
        if methods == ["call"]:
            raise PeerUnavailable("the connection was lost")
        for chunk in chunks:
            yield chunk

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(network, "call", crash)
        patch.setattr(RequestAuthorizer, "claim_id", lambda *_: True)
        assert await send_call(harness, POST_READ) == ("unknown-exchange", 1)


def test_post_is_executed_once_even_if_it_is_a_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("concordat_client.retries.DELAY_S_MIN", 0.01)
    run_service_pair(
        tmp_path,
        provider_forgets_the_exchange,
        client_loses_the_response,
        client_cannot_connect_at_first,
    )
