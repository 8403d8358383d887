"""Fixtures for signing in to My data."""

from typing import Any
from urllib.parse import parse_qsl

import pytest
from support import id_tokens

from node.web.console import oidc


@pytest.fixture
def fake_issuer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the issuer with one whose authorization codes are a person's number and the nonce."""

    async def discover(*_: Any) -> dict[str, str]:
        return dict.fromkeys(("authorization_endpoint", "token_endpoint"), id_tokens.URL)

    async def issue_token(*_: Any, form: str, **__: Any) -> dict[str, str]:
        number, nonce = dict(parse_qsl(form))["code"].split()
        return {"id_token": id_tokens.token(number, nonce=nonce)}

    monkeypatch.setattr(oidc, "discover", discover)
    monkeypatch.setattr(oidc, "request_token", issue_token)
