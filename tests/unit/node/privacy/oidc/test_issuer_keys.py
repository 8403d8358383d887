"""`issuer_keys`: key rotation, outages, rate limiting and mirrors."""

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any

import pytest
from joserfc.jwk import ECKey
from support import id_tokens

from node.gateway.exchange.errors import SignInRefused
from node.outbound.http import Outgoing
from node.privacy.oidc import issuer_client, issuer_keys
from node.privacy.oidc.id_token import validate_id_token
from node.privacy.oidc.issuer_client import IssuerUnavailable
from node.privacy.oidc.issuer_keys import (
    FETCH_INTERVAL_S_MIN,
    KEYS_AGE_S_MAX,
    REFRESH_INTERVAL_S,
    IssuerKeys,
)
from node.web.health.checks import check_issuers

URL = id_tokens.URL
DISCOVERY, JWKS = f"{URL}/.well-known/openid-configuration", f"{URL}/keys"
OLD, NEW = id_tokens.KEYS["ES256"], ECKey.generate_key("P-256", {"kid": "new"})


@dataclass
class Provider:
    """An issuer's documents by URL, the requests for them with their times, and a manual clock."""

    documents: dict[str, Any] = field(default_factory=dict)
    requests: list[tuple[str, float]] = field(default_factory=list)
    now_s: float = 0.0

    def publish(self, *keys: Any) -> None:
        self.documents[JWKS] = {"keys": [key.as_dict(private=False) for key in keys]}

    def create_cache(self, mirrors: dict[str, str] | None = None) -> IssuerKeys:
        return IssuerKeys(Outgoing(), mirrors or {}, lambda: self.now_s)


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    endpoints = {"authorization_endpoint": URL, "token_endpoint": URL, "jwks_uri": JWKS}
    provider, sleep = Provider({DISCOVERY: {"issuer": URL} | endpoints}), asyncio.sleep
    provider.publish(OLD)

    async def request_json(_: Outgoing, url: str) -> Any:
        provider.requests.append((url, provider.now_s))
        if url not in provider.documents:
            raise IssuerUnavailable(f"{url} did not respond")
        return provider.documents[url]

    async def advance_clock(delay_s: float) -> None:
        await sleep(0)
        provider.now_s += delay_s

    monkeypatch.setattr(issuer_client, "request_json", request_json)
    monkeypatch.setattr(issuer_keys, "request_json", request_json)
    monkeypatch.setattr(asyncio, "sleep", advance_clock)
    return provider


async def is_accepted(keys: IssuerKeys, key: Any) -> bool:
    token, now_ms = id_tokens.token("SYN-1", key=key), time.time_ns() // 1_000_000
    try:
        await validate_id_token(token, keys, issuer=URL, client_id="my-data", now_ms=now_ms)
    except SignInRefused:
        return False
    return True


def get_states(keys: IssuerKeys) -> list[str]:
    checks = check_issuers([keys.get_status(URL)])
    assert all(URL in check.text for check in checks)
    return [check.state for check in checks]


def test_new_key_is_accepted_at_once_and_removed_key_expires(provider: Provider) -> None:
    async def scenario() -> None:
        keys = provider.create_cache()
        assert await is_accepted(keys, OLD)
        provider.publish(OLD, NEW)
        assert await is_accepted(keys, NEW)
        provider.publish(NEW)
        await keys.refresh_due([URL])
        assert await is_accepted(keys, OLD)
        provider.now_s += REFRESH_INTERVAL_S
        await keys.refresh_due([URL])
        assert not await is_accepted(keys, OLD)

    asyncio.run(scenario())


def test_forged_tokens_share_rate_limited_fetches(provider: Provider) -> None:
    async def scenario() -> None:
        keys = provider.create_cache()
        await keys.refresh(URL)
        for _ in range(2):
            assert not any(await asyncio.gather(*(is_accepted(keys, NEW) for _ in range(20))))

    asyncio.run(scenario())
    times_s = [time_s for url, time_s in provider.requests if url == JWKS]
    assert times_s == [0, FETCH_INTERVAL_S_MIN, 2 * FETCH_INTERVAL_S_MIN]


def test_outage_keeps_keys_for_an_hour_and_is_reported(provider: Provider) -> None:
    async def scenario() -> None:
        keys = provider.create_cache()
        await keys.refresh(URL)
        assert get_states(keys) == ["ok"]
        del provider.documents[JWKS]
        provider.now_s = KEYS_AGE_S_MAX - 1
        await keys.refresh_due([URL])
        assert (await is_accepted(keys, OLD), get_states(keys)) == (True, ["warning"])
        provider.now_s = KEYS_AGE_S_MAX
        assert (await is_accepted(keys, OLD), get_states(keys)) == (False, ["failed"])
        provider.publish(OLD)
        assert (await is_accepted(keys, OLD), get_states(keys)) == (True, ["ok"])

    asyncio.run(scenario())


def test_mirror_replaces_all_requests_to_the_issuer(provider: Provider) -> None:
    mirror = "https://mirror.example/keys"
    provider.documents[mirror] = provider.documents[JWKS]
    assert asyncio.run(is_accepted(provider.create_cache({URL: mirror}), OLD))
    assert provider.requests == [(mirror, 0)]


@pytest.mark.parametrize(
    "change", [{"issuer": "https://evil.example"}, {"jwks_uri": "http://id.example/keys"}]
)
def test_discovery_document_must_name_the_issuer_and_use_tls(
    provider: Provider, change: dict[str, str]
) -> None:
    provider.documents["http://id.example/keys"] = provider.documents[JWKS]
    provider.documents[DISCOVERY] |= change
    assert not asyncio.run(is_accepted(provider.create_cache(), OLD))


@pytest.mark.parametrize(
    "jwk",
    [
        None,
        {"kty": "oct", "k": "AAAA"},
        {"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"},
        {"kty": "RSA", "n": "AAAA", "e": "AQAB"},
        {"kty": "RSA", "n": 5},
        {"kty": "OKP", "crv": "Ed25519"},
        NEW.as_dict(private=True),
        NEW.as_dict(private=False) | {"use": "enc"},
    ],
)
def test_unusable_keys_are_ignored(provider: Provider, jwk: Any) -> None:
    keys = provider.create_cache()
    provider.documents[JWKS]["keys"].insert(0, jwk)
    asyncio.run(keys.refresh(URL))
    assert [key.kid for key in keys.get(URL)] == [OLD.kid]
    provider.documents[JWKS]["keys"] = [jwk]
    asyncio.run(keys.refresh(URL))
    assert get_states(keys) == ["failed"]
