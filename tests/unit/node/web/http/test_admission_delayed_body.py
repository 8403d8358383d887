"""`admission`: a client gains nothing by delaying the request body."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from starlette.types import ASGIApp
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.sessions import SESSION_COOKIE
from node.web.tokens import TokenStore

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
    """Send the headers, await `before_body`, then send the body.

    Returns:
        The response's status, headers and body.
    """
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


def node_with_steward(
    directory: Path, revoked: str
) -> tuple[Path, str, Callable[[], Awaitable[None]]]:
    """Create a node with the steward token "ann".

    Returns:
        The node's directory, the token's secret, and a callback that revokes the token `revoked`.
    """
    folder = bootstrap_single_node(directory)
    tokens = TokenStore(folder / "tokens.json")
    secret = tokens.add(name="ann", role="steward", expires_at_ms=2**62)

    async def revoke() -> None:
        tokens.revoke(revoked)

    return folder, secret, revoke


@pytest.mark.parametrize(("revoked", "status"), [("ann", 401), ("nobody", 201)])
def test_token_revoked_before_body_arrives_cannot_write(
    tmp_path: Path, revoked: str, status: int
) -> None:
    folder, secret, revoke = node_with_steward(tmp_path, revoked)

    async def scenario() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            headers, body = {"authorization": f"Bearer {secret}"}, json.dumps(OFFER).encode()
            answer = await post(make_app(department), "/v1/datasets", headers, body, revoke)
            assert answer[0] == status, answer

    event_loop.run(scenario())


@pytest.mark.parametrize(("revoked", "signs_in"), [("ann", True), ("nobody", False)])
def test_session_ended_before_form_arrives_requires_sign_in(
    tmp_path: Path, revoked: str, signs_in: bool
) -> None:
    folder, secret, revoke = node_with_steward(tmp_path, revoked)

    async def scenario() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            app, path = make_app(department), "/console/inbox"
            _, headers, _ = await post(app, path, FORM, f"secret={secret}".encode())
            cookie = headers[b"set-cookie"].decode().partition(";")[0]
            assert cookie.startswith(SESSION_COOKIE)
            _, _, page = await post(app, path, FORM | {"cookie": cookie}, b"title=Trees", revoke)
            assert (b'name="secret"' in page) == signs_in

    event_loop.run(scenario())
