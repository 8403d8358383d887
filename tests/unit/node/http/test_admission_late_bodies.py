"""`node.http.admission`: a client gains nothing if it holds back the end of a body."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from starlette.types import ASGIApp
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.config import load_config
from node.console.sessions import SESSION_COOKIE
from node.credentials.tokens import Tokens
from node.server.app import make_app
from node.server.wiring import run_node

OFFER = {
    "name": "trees",
    "title": "Trees",
    "fields": [{"name": "species", "type": "text", "meaning": "kind of tree"}],
    "classification": "internal",
    "sharing": "conditional",
}

FORM = {"content-type": "application/x-www-form-urlencoded", "origin": "http://localhost"}


async def post(
    app: ASGIApp,
    path: str,
    headers: dict[str, str],
    body: bytes,
    before_body: Callable[[], Awaitable[Any]] = lambda: asyncio.sleep(0),
) -> tuple[int, dict[bytes, bytes], bytes]:
    """Send a head, await `before_body`, and send the body. Returns status, headers and body."""
    sent: list[Any] = []

    async def receive() -> Any:
        await before_body()
        return {"type": "http.request", "body": body}

    async def send(message: Any) -> None:
        sent.append(message)

    named = {"host": "localhost", "content-type": "application/json"} | headers
    scope = {"type": "http", "method": "POST", "path": path, "query_string": b""}
    encoded = [(name.encode(), value.encode()) for name, value in named.items()]
    await app(scope | {"headers": encoded}, receive, send)
    return sent[0]["status"], dict(sent[0]["headers"]), b"".join(m["body"] for m in sent[1:])


def with_steward(place: Path, revoked: str) -> tuple[Path, str, Callable[[], Awaitable[None]]]:
    """Found a node with the token "ann". Returns its folder, that secret, and a revocation."""
    folder = bootstrap_single_node(place)
    tokens = Tokens(folder / "tokens.json")
    secret = tokens.add(name="ann", role="steward", expires_at_ms=2**62)

    async def revoke() -> None:
        tokens.revoke(revoked)

    return folder, secret, revoke


@pytest.mark.parametrize(("revoked", "status"), [("ann", 401), ("nobody", 201)])
def test_a_token_that_is_revoked_before_its_body_comes_writes_nothing(
    tmp_path: Path, revoked: str, status: int
) -> None:
    folder, secret, revoke = with_steward(tmp_path, revoked)

    async def scene() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            headers, body = {"authorization": f"Bearer {secret}"}, json.dumps(OFFER).encode()
            answer = await post(make_app(department), "/v1/datasets", headers, body, revoke)
            assert answer[0] == status, answer

    event_loop.run(scene())


@pytest.mark.parametrize(("revoked", "signs_in"), [("ann", True), ("nobody", False)])
def test_a_session_that_ends_before_its_form_comes_has_to_sign_in(
    tmp_path: Path, revoked: str, signs_in: bool
) -> None:
    folder, secret, revoke = with_steward(tmp_path, revoked)

    async def scene() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            app, path = make_app(department), "/console/inbox"
            _, headers, _ = await post(app, path, FORM, f"secret={secret}".encode())
            cookie = headers[b"set-cookie"].decode().partition(";")[0]
            assert cookie.startswith(SESSION_COOKIE)
            _, _, page = await post(app, path, FORM | {"cookie": cookie}, b"title=Trees", revoke)
            assert (b'name="secret"' in page) == signs_in

    event_loop.run(scene())
