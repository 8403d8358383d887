"""`oidc`: anonymous clients can neither replay a sign-in nor learn settings."""

import asyncio
import math
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2
import pytest
from starlette.requests import Request
from support import id_tokens
from support.id_tokens import FixedKeys

from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.system.files import read_secret
from node.web.console import oidc
from node.web.console.oidc import STATE_COOKIE, ClientRegistration, OpenIdClient, TokenResponse
from node.web.console.sessions import CookieSigner
from node.web.handlers.problems import Problem

DISCOVERY_DOCUMENT = {"authorization_endpoint": "https://issuer.example/sign-in"}


class StubClient(OpenIdClient):
    """An OpenID client whose issuer accepts every authorization code."""

    def __init__(self, read_secret: Callable[[], str] = str) -> None:
        known = ClientRegistration(
            "https://issuer.example", "portal", read_secret, "openid", "https://node", "/my-data"
        )
        super().__init__(known, CookieSigner(), Outgoing(), IssuerKeys(Outgoing(), {}))

    async def _discover(self) -> dict[str, Any]:
        return DISCOVERY_DOCUMENT

    async def _exchange_code(self, code: str, *_: object) -> TokenResponse:
        await asyncio.sleep(0)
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
        path.chmod(0o600)
    with pytest.raises(Problem, match="unreadable") as refused:
        StubClient(lambda: read_secret("setting", path.name, tmp_path))._read_secret()
    assert str(tmp_path) not in refused.value.detail
    assert "0xff" not in refused.value.detail


def test_sign_out_url_has_the_id_token_and_keeps_the_endpoint_query() -> None:
    client = StubClient()
    assert client.sign_out_url("a.b.c") is None
    client._metadata = {"end_session_endpoint": "https://issuer.example/end?tenant=city"}
    assert dict(httpx2.URL(client.sign_out_url("a.b.c") or "").params) == {
        "tenant": "city",
        "client_id": "portal",
        "id_token_hint": "a.b.c",
        "post_logout_redirect_uri": "https://node/my-data",
    }


@pytest.mark.parametrize(
    ("claims", "error"),
    [
        ({"nonce": "another"}, "another sign-in"),
        ({"typ": "Bearer"}, "another type"),
        ({"nbf": 2**33}, "not valid now"),
    ],
)
def test_code_exchange_validates_the_id_token(
    claims: dict[str, Any], error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def request_token(*_: object, **__: object) -> dict[str, str]:
        return {"id_token": id_tokens.token("SYN-1", **{"nonce": "n"} | claims)}

    monkeypatch.setattr(oidc, "request_token", request_token)
    registration = ClientRegistration(id_tokens.URL, "my-data", str, "", "https://node", "/")
    client = OpenIdClient(registration, CookieSigner(), Outgoing(), FixedKeys())
    client._metadata, client._metadata_expires_s = {"token_endpoint": id_tokens.URL}, math.inf
    with pytest.raises(Problem, match=error):
        asyncio.run(client._exchange_code("code", oidc._AuthState("", "", "n", "", "", 0)))
