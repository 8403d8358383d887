"""`node.console.oidc`: anonymous clients can neither replay a sign-in nor learn settings."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from starlette.requests import Request

from node.console.oidc import STATE_COOKIE, ClientRegistration, OpenIdClient, TokenResponse
from node.console.sessions import CookieSigner
from node.http.problems import Problem

DISCOVERY_DOCUMENT = {"authorization_endpoint": "https://issuer.example/sign-in"}


class StubClient(OpenIdClient):
    """An OpenID client whose issuer accepts every authorization code."""

    def __init__(self, secret_file: Path | None = None) -> None:
        known = ClientRegistration(
            "https://issuer.example", "portal", secret_file, "openid", "https://node", "/my-data"
        )
        super().__init__(known, CookieSigner())

    def _discover(self) -> dict[str, Any]:
        return DISCOVERY_DOCUMENT

    def _exchange_code(self, code: str, *_: object) -> TokenResponse:
        return TokenResponse({}, "", "/my-data")

    def request(self, query: str, cookie: str) -> Request:
        """Build a browser request with a state cookie."""
        return Request(
            {
                "type": "http",
                "query_string": query.encode(),
                "headers": [(b"cookie", f"{STATE_COOKIE}={cookie}".encode())],
            }
        )

    async def callback_request(self) -> Request:
        """Start a sign-in and return the browser's callback request."""
        there, cookie = await self.start_sign_in("")
        state = there.partition("&state=")[2].partition("&")[0]
        return self.request(f"state={state}&code=code", cookie)


def test_concurrent_callbacks_for_one_sign_in_are_rejected() -> None:
    async def scenario() -> None:
        portal = StubClient()
        request = await portal.callback_request()
        asked = [portal.handle_callback(request) for _ in range(3)]
        found = await asyncio.gather(*asked, return_exceptions=True)
        assert [isinstance(each, Problem) for each in found] == [False, True, True]
        await portal.handle_callback(request)

    asyncio.run(scenario())


@pytest.mark.parametrize("content", [None, b"\xff"])
def test_secret_file_error_reveals_neither_path_nor_content(
    content: bytes | None, tmp_path: Path
) -> None:
    path = tmp_path / "client.secret"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(Problem, match="unreadable") as refused:
        StubClient(path)._read_secret()
    assert str(tmp_path) not in refused.value.detail
    assert "0xff" not in refused.value.detail
