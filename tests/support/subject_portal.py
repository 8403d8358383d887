"""Enables the data subjects' portal on a pair of nodes, and uses it as a person would."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest

from contracts.grants import Grant
from contracts.membership import AddIssuer
from node.privacy.access_logs import portal_grants
from node.web.console import subject_sessions
from node.web.console.app import Console
from node.web.console.oidc import TokenResponse
from node.web.console.views import my_data_sign_in
from node.web.handlers import my_data
from node.web.handlers.schemas.my_data import AccessLogRequest, AccessLogView
from node.web.tokens import Token
from support import id_tokens
from support.node_pair import Pair, pass_proposal

TOKEN = Token("my-data", "portal", "", 2**62)


async def enable_portal(pair: Pair, *providers: str) -> None:
    """Add the issuer, and wait until the providers have approved the portal's grants."""
    await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
    for provider in providers or ("registry",):
        while True:
            for each in (pair.provider, pair.consumer, *pair.others):
                await each.access_logs.portal_grants.reconcile()
            known = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", provider)
            if known is not None and known.status == "approved":
                break
            # yield to the nodes, because `reconcile` may return without awaiting
            await asyncio.sleep(0)


async def fetch_access_log(pair: Pair, id_token: str, **period: int) -> AccessLogView:
    """Return the access log that the portal shows for an ID token."""
    return await my_data.get_access_log(
        pair.consumer, TOKEN, AccessLogRequest(id_token=id_token, **period)
    )


def get_portal_grant(pair: Pair) -> Grant:
    found = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", "registry")
    assert found is not None
    return found


class Browsers:
    """Browser sessions at the portal, with an issuer that authenticates anyone without a prompt."""

    def __init__(self, pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
        self.console = Console(pair.consumer)
        self.token = ""
        client = SimpleNamespace(
            handle_callback=self._callback,
            state_cookie_header=lambda _: ("X-State", ""),
            sign_out_url=lambda _: None,
        )
        monkeypatch.setattr(my_data_sign_in, "get_client", lambda *_: client)

    async def _callback(self, _: Any) -> TokenResponse:
        return TokenResponse(
            {"iss": id_tokens.URL, "name": "Ada Example"}, self.token, subject_sessions.HOME
        )

    @asynccontextmanager
    async def sign_in(
        self, number: str | list[str], **claims: Any
    ) -> AsyncIterator[httpx2.AsyncClient]:
        """Provide a browser in which this person has just signed in."""
        self.token = id_tokens.token(number, **claims)
        transport = httpx2.ASGITransport(self.console)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as browser:
            answer = await browser.get("/my-data/sign-in/callback")
            assert answer.status_code == 200, answer.text
            yield browser
