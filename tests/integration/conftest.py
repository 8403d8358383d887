"""Fixtures shared by the integration tests."""

from typing import Any

import pytest
from support import id_tokens

from node.privacy.access_logs import portal_grants
from node.privacy.oidc import issuer_keys
from node.privacy.usage_index import indexer


@pytest.fixture(autouse=True)
def published_keys(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Serve the keys of `support.id_tokens` to in-process nodes. A test may edit the list."""
    keys, fetch_keys = list(id_tokens.KEYS.values()), issuer_keys.fetch_keys

    async def fetch(outgoing: Any, issuer: str, mirror: str | None) -> tuple[Any, ...]:
        if issuer == id_tokens.URL:
            return id_tokens.public_keys(*keys)
        return await fetch_keys(outgoing, issuer, mirror)

    monkeypatch.setattr(issuer_keys, "fetch_keys", fetch)
    monkeypatch.setattr(issuer_keys, "FETCH_INTERVAL_S_MIN", 0.0)
    return keys


@pytest.fixture
def disable_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each node poll only at startup. Tests trigger further polls explicitly."""
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(portal_grants, "POLL_INTERVAL_S", 3_600.0)
