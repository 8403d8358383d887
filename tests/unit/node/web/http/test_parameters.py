"""`parameters`: every route under /v1 rejects unknown query parameters."""

import asyncio
import re

import httpx2
import pytest
from starlette.types import Receive, Scope, Send
from support.openapi import APP
from support.paths import PROJECT

from node.web.handlers.problems import MEDIA_TYPE, TYPE_PREFIX
from node.web.tokens import Token

ROUTES = [
    (verb, path)
    for path, verbs in APP.openapi()["paths"].items()
    for verb in verbs
    if path.startswith("/v1/")
]
PAGE = PROJECT / "docs/reference/http-api.md"


async def routes(scope: Scope, receive: Receive, send: Send) -> None:
    """Serve a request with a token that has no role on any route."""
    token = Token("nobody", "none", "", expires_at_ms=0)
    await APP({**scope, "state": {"token": token, "department": None}}, receive, send)


def send_request(verb: str, path: str, *, logged: bool = False) -> httpx2.Response:
    """Send a request with a token that has no role.

    Args:
        logged: Raise the exceptions that the server would log.
    """

    async def ask() -> httpx2.Response:
        transport = httpx2.ASGITransport(app=routes, raise_app_exceptions=logged)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            return await client.request(verb, path)

    return asyncio.run(ask())


@pytest.mark.parametrize(("verb", "path"), ROUTES)
def test_unknown_query_parameter_is_rejected_with_valid_names(verb: str, path: str) -> None:
    known = [
        each["name"]
        for each in APP.openapi()["paths"][path][verb].get("parameters", [])
        if each["in"] == "query"
    ]
    refused = send_request(verb, f"{path}?dryrun=true")
    assert refused.status_code == 422
    (fault,) = refused.json()["errors"]
    assert fault["field"] == "query.dryrun"
    assert all(name in fault["message"] for name in known)


def test_documented_examples_use_existing_query_parameters() -> None:
    found = re.findall(r'"\$URL(/[^"]+\?[^"]+)"', PAGE.read_text(encoding="utf-8"))
    assert len(found) > 5
    for path in found:
        verb = "POST" if path.partition("?")[0].endswith("/refuse") else "GET"
        assert send_request(verb, path).status_code == 403, path


def test_unexpected_error_returns_problem_and_is_logged() -> None:
    path = "/readyz"  # fails, because the app has no node
    failed = send_request("GET", path)
    assert failed.headers["content-type"] == MEDIA_TYPE
    assert (failed.status_code, failed.json()["type"]) == (500, f"{TYPE_PREFIX}internal-error")
    with pytest.raises(AttributeError):
        send_request("GET", path, logged=True)
