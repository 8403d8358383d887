"""`middleware`: proxy headers and unhandled errors."""

import asyncio
from unittest.mock import Mock

import httpx2
import pytest
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from node.web.handlers.client_address import client_address
from node.web.http import middleware
from node.web.http.middleware import (
    ConventionsMiddleware,
    RequestMiddleware,
    TrustedProxyMiddleware,
)

FORWARDED = {
    "X-Forwarded-For": "192.0.2.66, 192.0.2.1",  # the client itself supplied the first entry
    "X-Forwarded-Proto": "https",
    "X-Forwarded-Host": "forged.example, public.example",
}


def get(
    app: ASGIApp, *, sender: str = "127.0.0.1", headers: dict[str, str] = FORWARDED
) -> httpx2.Response:
    async def request() -> httpx2.Response:
        transport = httpx2.ASGITransport(app, client=(sender, 1), raise_app_exceptions=False)
        async with httpx2.AsyncClient(transport=transport) as client:
            return await client.get("http://node/", headers=headers)

    return asyncio.run(request())


async def echo(scope: Scope, receive: Receive, send: Send) -> None:
    await JSONResponse([client_address(scope), str(Request(scope).url)])(scope, receive, send)


@pytest.mark.parametrize(
    ("setting", "sender", "is_trusted"),
    [
        ("127.0.0.1, ::1", "::1", True),
        ("127.0.0.1, ::1", "10.0.0.7", False),
        ("10.0.0.0/28", "10.0.0.7", True),
        ("10.0.0.0/28", "::ffff:10.0.0.7", True),
        ("", "127.0.0.1", False),
    ],
)
def test_forwarded_headers_are_honoured_only_from_trusted_proxies(
    setting: str, sender: str, is_trusted: bool
) -> None:
    node = Mock()
    node.config.http.trusted_proxies = "0.0.0.0/0"
    app = TrustedProxyMiddleware(echo, node)
    node.config.http.trusted_proxies = setting  # as after a reload
    expected = ["192.0.2.1", "https://public.example/"] if is_trusted else [sender, "http://node/"]
    assert get(app, sender=sender).json() == expected


@pytest.mark.parametrize(
    ("host", "port", "expected"),
    [
        ("a.example", "8443", "a.example:8443"),
        ("[::1]", "8443", "[::1]:8443"),
        ("", "8443", "node:8443"),
        ("a.example:9000", "8443", "a.example:9000"),
        ("a.example", "443", "a.example"),
        ("a.example", "1/x", "a.example"),
        ("public.example", "8443", "public.example"),
    ],
)
def test_forwarded_port_completes_the_host(host: str, port: str, expected: str) -> None:
    node = Mock()
    node.config.http.trusted_proxies = "127.0.0.1, 10.0.0.0/8"
    node.config.console.public_url = "https://public.example/housing"
    headers = {"X-Forwarded-Host": host, "X-Forwarded-Port": port}
    headers["X-Forwarded-For"] = "192.0.2.66, 192.0.2.1, 10.0.0.7"
    response = get(TrustedProxyMiddleware(echo, node), headers=headers)
    assert response.json() == ["192.0.2.1", f"http://{expected}/"]


def test_root_leads_to_the_api_documentation_without_a_console() -> None:
    assert get(ConventionsMiddleware(echo, has_console=False)).headers["Location"] == "/docs"


def test_unhandled_error_becomes_a_problem_and_logs_the_request_id(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail(*_: object) -> None:
        raise RuntimeError("internal detail")

    log = Mock()
    monkeypatch.setattr(middleware, "log", log)
    response = get(RequestMiddleware(fail, Mock(certificate=None)))
    assert response.status_code == 500
    assert "internal detail" not in response.text
    assert log.error.call_args.kwargs == {"request_id": response.headers["X-Request-ID"]}
