"""`node.console.oidc`: anonymous clients can neither replay a sign-in nor read settings."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from starlette.requests import Request

from node.console.oidc import STATE_COOKIE, ClientRegistration, OpenIdClient, TokenResponse
from node.console.sessions import CookieSigner
from node.http.problems import Problem

DESCRIBED = {"authorization_endpoint": "https://issuer.example/sign-in"}


class Portal(OpenIdClient):
    """A portal whose issuer confirms everybody."""

    def __init__(self, secret_file: Path | None = None) -> None:
        known = ClientRegistration(
            "https://issuer.example", "portal", secret_file, "openid", "https://node", "/my-data"
        )
        super().__init__(known, CookieSigner())

    def _discover(self) -> dict[str, Any]:
        return DESCRIBED

    def _exchange_code(self, code: str, *_: object) -> TokenResponse:
        return TokenResponse({}, "", "/my-data")

    def request(self, query: str, cookie: str) -> Request:
        """Return a request of a browser."""
        return Request(
            {
                "type": "http",
                "query_string": query.encode(),
                "headers": [(b"cookie", f"{STATE_COOKIE}={cookie}".encode())],
            }
        )

    async def back(self) -> Request:
        """Return the request of a browser that comes back from the issuer."""
        there, cookie = await self.start_sign_in("")
        state = there.partition("&state=")[2].partition("&")[0]
        return self.request(f"state={state}&code=code", cookie)


def test_a_sign_in_is_confirmed_once_at_a_time() -> None:
    async def scene() -> None:
        portal = Portal()
        request = await portal.back()
        asked = [portal.handle_callback(request) for _ in range(3)]
        found = await asyncio.gather(*asked, return_exceptions=True)
        assert [isinstance(each, Problem) for each in found] == [False, True, True]
        await portal.handle_callback(request)

    asyncio.run(scene())


@pytest.mark.parametrize("content", [None, b"\xff"])
def test_strangers_do_not_learn_where_the_secret_is(content: bytes | None, tmp_path: Path) -> None:
    path = tmp_path / "client.secret"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(Problem, match="unreadable") as refused:
        Portal(path)._read_secret()
    assert str(tmp_path) not in refused.value.detail
    assert "0xff" not in refused.value.detail
