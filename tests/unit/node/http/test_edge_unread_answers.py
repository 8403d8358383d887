"""Answers that their clients do not read leave memory for others."""

import asyncio
import json
import tracemalloc
import weakref
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import node_loop
import pytest
from founding import founded

from node.config import load_config
from node.exchange.consumer import Consumer, Received
from node.exchange.spool import Spool, chunks_of
from node.http import edge, exchanges
from node.http.app import make_app
from node.http.edge import PART_BYTES, DirectRoute, Edge
from node.http.harvest import HERE, parts_of
from node.http.models import ExchangeResult
from node.http.tokens import Tokens
from node.server import running


class Client:
    """A client that sends one request, and reads only the first part of the answer until
    `reads_on` is set."""

    def __init__(
        self, app: Edge, method: str, path: str, token: str = "", body: bytes = b""
    ) -> None:
        self.status = 0
        self.has_part = asyncio.Event()
        self.reads_on = asyncio.Event()
        self._body = body
        path, _, query = path.partition("?")
        headers = [(b"content-type", b"application/json")] if body else []
        self.headers = headers
        if token:
            headers.append((b"authorization", f"Bearer {token}".encode()))
        scope = {
            "type": "http",
            "method": method,
            "path": path,
            "root_path": "",
            "scheme": "http",
            "server": ("node", 80),
            "query_string": query.encode(),
            "headers": headers,
        }
        self.task = asyncio.create_task(app(scope, self._receive, self._send))
        self.task.add_done_callback(lambda _: self.has_part.set())

    async def _receive(self) -> dict[str, Any]:
        return {"type": "http.request", "body": self._body, "more_body": False}

    async def _send(self, message: Any) -> None:
        if message["type"] == "http.response.start":
            self.status = message["status"]
            return
        self.has_part.set()
        if message.get("more_body"):
            await self.reads_on.wait()

    async def first_part(self) -> int:
        """Return the status once a part of the answer is there."""
        await self.has_part.wait()
        return self.status


class Bench:
    """A node and its clients. secrets: the tokens of two apps."""

    def __init__(self, app: Edge, secrets: list[str]) -> None:
        self._app = app
        self.secrets = secrets
        self._clients: list[Client] = []

    def ask(self, path: str, token: str = "", body: bytes = b"") -> Client:
        """Send a request: POST with a body, else GET."""
        client = Client(self._app, "POST" if body else "GET", path, token, body)
        self._clients.append(client)
        return client

    async def leave(self) -> None:
        """End all clients, and the threads that work for them."""
        for client in self._clients:
            client.task.cancel()
        await asyncio.wait([client.task for client in self._clients])


def play(scene: Callable[[Bench], Awaitable[None]], folder: Path) -> None:
    """Run a scene at a node."""

    async def whole() -> None:
        home = founded(folder)
        tokens = Tokens(home / "tokens.json")
        secrets = [tokens.add(name=each, role="app", expires_at_ms=2**62) for each in ("a", "b")]
        async with running(load_config(home / "node.toml")) as service:
            bench = Bench(make_app(service), secrets)
            try:
                await scene(bench)
            finally:
                await bench.leave()

    node_loop.run(whole())


def result(rows: int) -> ExchangeResult:
    return ExchangeResult(
        exchange_id="0" * 64,
        fields=["name"],
        rows=[[f"{row:09d}"] for row in range(rows)],
        receipt_record="0" * 64,
        height=1,
        leaf_index=1,
        response_blinding="0" * 64,
        request_blinding="0" * 64,
    )


ASKED = json.dumps(
    {"grant_id": "0" * 64, "purpose": "dpv:Marketing", "case": "A", "query": {}}
).encode()


def test_rows_are_freed_while_their_app_reads_the_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made: list[weakref.ref[ExchangeResult]] = []

    async def exchange(*_: object, **__: object) -> ExchangeResult:
        found = result(rows=PART_BYTES)
        made.append(weakref.ref(found))
        return found

    async def scene(bench: Bench) -> None:
        client = bench.ask("/v1/exchanges", bench.secrets[0], ASKED)
        assert await client.first_part() == 200
        assert [each() for each in made] == [None]

    [route] = [each for each in exchanges.router.routes if isinstance(each, DirectRoute)]
    monkeypatch.setattr(route, "endpoint", exchange)
    play(scene, tmp_path)


def test_a_length_of_thousands_of_digits_is_refused(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        client = bench.ask("/v1/exchanges", bench.secrets[0], ASKED)
        client.headers.append((b"content-length", b"0" * 5_000 + b"%d" % len(ASKED)))
        assert await client.first_part() == 413

    play(scene, tmp_path)


class Exchanged:
    """Exchanges that have all the same large result. They end once `count` have begun.

    There is room for four unread answers.
    """

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, *, count: int = 1) -> None:
        self._spool = Spool(folder, bytes_max=2**30)
        self._begun = 0
        self._count = count
        self.one_has_begun, self._all_have_begun = asyncio.Event(), asyncio.Event()
        with closing(self._received()) as one:
            size = one.result.size_bytes
        known = SimpleNamespace(
            grant_id=bytes(32), request=SimpleNamespace(provider="water", dataset="meters")
        )
        monkeypatch.setattr(edge, "UNREAD_BYTES_MAX", 4 * size)
        monkeypatch.setattr(edge, "EXCHANGE_BYTES", size)
        monkeypatch.setattr(edge, "REFUSAL_S", 0)
        monkeypatch.setattr(exchanges, "grant", lambda *_: known)
        monkeypatch.setattr(Consumer, "exchange", self._exchange)

    async def _exchange(self, *_: object, **__: object) -> Received:
        self._begun += 1
        self.one_has_begun.set()
        if self._begun == self._count:
            self._all_have_begun.set()
        await self._all_have_begun.wait()
        return self._received()

    def _received(self) -> Received:
        found = self._spool.begin(owner=("app",))
        for chunk in chunks_of(["name"], [("x" * 1_000,)] * 200):
            found.add(chunk)
        found.finish()
        one = bytes(32)
        return Received(one, found, one, 1, 1, None, one, 1, one, one)


@pytest.mark.parametrize("path", ["/v1/exchanges", "/v1/exchanges?timeout_ms=60000"])
def test_the_data_of_a_finished_exchange_waits_for_room_and_is_never_refused(
    path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        clients = [bench.ask(path, bench.secrets[0], ASKED) for _ in range(16)]
        await next(asyncio.as_completed([each.first_part() for each in clients]))
        assert sum(each.has_part.is_set() for each in clients) <= 2
        for each in clients:
            each.reads_on.set()
        await asyncio.gather(*(each.task for each in clients))
        assert [each.status for each in clients] == [200] * 16

    Exchanged(tmp_path, monkeypatch, count=16)
    play(scene, tmp_path / "node")


def test_a_token_that_is_revoked_during_its_exchange_gets_no_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        revoked = bench.ask("/v1/exchanges", bench.secrets[0], ASKED)
        await exchanged.one_has_begun.wait()
        assert Tokens(tmp_path / "node" / "housing" / "tokens.json").revoke("a")
        other = bench.ask("/v1/exchanges", bench.secrets[1], ASKED)
        assert [await revoked.first_part(), await other.first_part()] == [401, 200]

    exchanged = Exchanged(tmp_path, monkeypatch, count=2)
    play(scene, tmp_path / "node")


def test_an_app_that_reads_nothing_leaves_room_for_the_answers_of_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        greedy, other = bench.secrets
        clients = [bench.ask("/v1/exchanges", greedy, ASKED) for _ in range(3)]
        assert sorted([await each.first_part() for each in clients]) == [200, 200, 429]
        assert await bench.ask("/v1/exchanges", other, ASKED).first_part() == 200
        await bench.leave()
        assert await bench.ask("/v1/exchanges", greedy, ASKED).first_part() == 200

    Exchanged(tmp_path, monkeypatch)
    play(scene, tmp_path / "node")


def test_strangers_who_read_nothing_are_refused_beyond_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        clients = [bench.ask("/docs") for _ in range(20)]
        assert {await each.first_part() for each in clients} == {200, 429}
        assert await bench.ask("/healthz").first_part() == 200

    monkeypatch.setattr(edge, "PART_BYTES", 1_000)
    monkeypatch.setattr(edge, "UNREAD_BY_STRANGERS_MAX", 15_000)
    play(scene, tmp_path)


def test_readers_of_the_catalogue_share_one_copy() -> None:
    data = b"".join(HERE + b"/v1/datasets/water/%05d " % number for number in range(100_000))
    base = b"https://node.example"

    async def scene() -> None:
        whole = [part async for part in parts_of(data, base)]
        assert b"".join(whole) == data.replace(HERE, base)
        readers = [parts_of(data, base) for _ in range(100)]
        tracemalloc.start()
        parts = [await anext(reader) for reader in readers]
        used, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert len(parts) == 100
        assert used < 2 * len(data)

    asyncio.run(scene())
