"""`admission`: authentication, body limits and concurrency limits."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import Consumer
from node.web.handlers import exchanges
from node.web.handlers.problems import Problem
from node.web.http import admission
from node.web.http.admission import LARGE_BODY_BYTES, ConcurrencyLimiter
from node.web.tokens import TokenStore

EXCHANGE = {"grant_id": "0" * 64, "purpose": "dpv:Marketing", "case": "A", "query": {}}


def run_as_app(tmp_path: Path, test: Callable[[httpx2.AsyncClient], Awaitable[None]]) -> None:
    """Run a test against an in-process node, with a client that sends the token "app"."""
    folder = bootstrap_single_node(tmp_path)
    secret = TokenStore(folder / "tokens.json").add(name="app", role="app", expires_at_ms=2**62)

    async def main() -> None:
        async with (
            run_node(load_config(folder / "node.toml")) as department,
            httpx2.AsyncClient(
                transport=httpx2.ASGITransport(make_app(department)),
                base_url="http://node",
                headers={"Authorization": f"Bearer {secret}", "Content-Type": "application/json"},
            ) as client,
        ):
            await test(client)

    event_loop.run(main())


def take_all(limiter: ConcurrencyLimiter, stack: ExitStack, principal: str) -> int:
    """Take as many slots as the principal can get, and return their number."""
    count = 0
    while True:
        try:
            stack.enter_context(limiter.slot(principal))
        except Problem:
            return count
        count += 1


def test_each_token_gets_at_most_half_of_free_slots() -> None:
    limiter = ConcurrencyLimiter("reads", lambda: 64)
    with ExitStack() as stack:
        assert [take_all(limiter, stack, name) for name in "abcdefgh"] == [32, 16, 8, 4, 2, 1, 1, 0]
        for name, kind in (("a", "too-many-requests"), ("h", "busy")):
            with pytest.raises(Problem) as rejected, limiter.slot(name):
                pass
            assert (rejected.value.kind, rejected.value.retry_after_ms) == (kind, 1_000)


def test_slot_is_released_after_a_failure() -> None:
    limiter = ConcurrencyLimiter("reads", lambda: 1)
    with pytest.raises(KeyError), limiter.slot("a"):
        raise KeyError
    with limiter.slot("b"):
        pass


def test_body_is_not_read_without_a_valid_token(tmp_path: Path) -> None:
    async def body() -> AsyncIterator[bytes]:
        yield pytest.fail("the body was read")

    async def test(client: httpx2.AsyncClient) -> None:
        for path in ("/v1/exchanges", "/v1/reports"):
            response = await client.post(
                path, content=body(), headers={"Authorization": "Bearer x"}
            )
            assert response.status_code == 401

    run_as_app(tmp_path, test)


def test_body_limit(tmp_path: Path) -> None:
    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield bytes(LARGE_BODY_BYTES)

    async def test(client: httpx2.AsyncClient) -> None:
        for path in ("/v1/exchanges", "/console"):
            assert (await client.post(path, content=endless())).status_code == 413
        for length in ("9000000", "0" * 5_000):
            response = await client.post("/v1/exchanges", headers={"Content-Length": length})
            assert response.status_code == 413

    run_as_app(tmp_path, test)


def test_large_bodies_have_their_own_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(client: httpx2.AsyncClient) -> None:
        for size, status in ((LARGE_BODY_BYTES, 422), (LARGE_BODY_BYTES + 1, 503)):
            assert (await client.post("/v1/exchanges", content=b" " * size)).status_code == status

    monkeypatch.setattr(admission, "LARGE_BODIES_MAX", 0)
    run_as_app(tmp_path, test)


def test_invalid_json_is_explained(tmp_path: Path) -> None:
    async def test(client: httpx2.AsyncClient) -> None:
        for body, detail in (
            ('{"case": ', "body.9: malformed JSON at this offset"),
            ('{"case": "A", "case": "B"}', "repeats the member 'case'"),
            ("[" * 40 + "]" * 40, "nested too deeply"),
            (json.dumps(EXCHANGE | {"dry_run": True}), "this belongs in the URL, as ?dry_run="),
            ("", "body.case"),
        ):
            response = await client.post("/v1/exchanges", content=body)
            assert response.status_code == 422
            assert detail in response.json()["detail"]

    run_as_app(tmp_path, test)


def test_token_revoked_during_an_exchange_gets_no_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def exchange(*_: object, **__: object) -> Mock:
        await asyncio.sleep(0)
        assert TokenStore(tmp_path / "housing" / "tokens.json").revoke("app")
        return Mock(exchange_id=bytes(32))

    async def page(*_: object) -> SimpleNamespace:
        return SimpleNamespace(rows=[["personal data"]], next=None)

    async def test(client: httpx2.AsyncClient) -> None:
        response = await client.post("/v1/exchanges", json=EXCHANGE)
        assert response.status_code == 401
        assert "personal data" not in response.text

    grant = Mock(grant_id=bytes(32), consumer="housing", request=Mock(applications=("app",)))
    monkeypatch.setattr(exchanges, "choose_grant", AsyncMock(return_value=grant))
    monkeypatch.setattr(exchanges, "_get_page", page)
    monkeypatch.setattr(Consumer, "exchange", exchange)
    run_as_app(tmp_path, test)
