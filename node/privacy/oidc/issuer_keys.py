"""Fetches and caches the signing keys of OpenID Connect providers (JWK Sets, RFC 7517).

Providers rotate keys without notice, so the ledger names only the issuer. Every node fetches the
keys itself: from the `jwks_uri` in the issuer's discovery document, or from the mirror that its own
operator has configured. Keys never come from a token or a portal.
"""

import asyncio
import math
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeAlias

import structlog
from cachetools import LRUCache
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, OKPKey, RSAKey, import_key

from contracts.issuers import ISSUERS_MAX, Issuer, get_issuers, get_portal
from contracts.state import View
from node.config import Config
from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_client import IssuerUnavailable, discover, request_json

REFRESH_INTERVAL_S = 300.0
"""Interval between fetches. A key that the issuer has removed is accepted for this long."""

RETRY_INTERVAL_S = 30.0
"""Interval between fetches while they fail."""

FETCH_INTERVAL_S_MIN = 2.0
"""Minimum interval between fetches from one issuer, however many unknown keys tokens name."""

KEYS_AGE_S_MAX = 3_600.0
"""How long after the last successful fetch its keys are still used."""

POLL_INTERVAL_S = 5.0
"""Interval at which a node should call `IssuerKeys.refresh_due`."""


KEYS_MAX = 32
"""Maximum number of signing keys that are used per issuer."""

ALGORITHMS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "Ed25519", "EdDSA"),
)
"""Accepted signature algorithms (RFC 7518, RFC 9864). Symmetric algorithms are excluded."""

_RSA_MODULUS_LENGTHS = range(342, 1_368)
"""Lengths in base64url of a modulus of 2,048 to 8,192 bits."""


PublicKey: TypeAlias = ECKey | OKPKey | RSAKey

log = structlog.get_logger("concordat")


class IssuerStatus(NamedTuple):
    """The outcome of the latest fetch from an issuer, and of the latest sign-in there.

    Attributes:
        key_count: Number of keys in use. After an error, they are from an earlier fetch.
        error: Why the fetch failed, or "".
        remedy: What to do about it, or "" if the cause is unknown.
        claim_error: Which claim of its latest valid token was unusable and why, or "".
    """

    url: str
    key_count: int
    error: str
    remedy: str = ""
    claim_error: str = ""


@dataclass(slots=True)
class _Entry:
    """One issuer's keys. Times are the monotonic clock at the start of a fetch.

    Attributes:
        started_s: The latest fetch.
        completed_s: The latest fetch that was not cancelled.
        succeeded_s: The fetch that returned `keys`.
    """

    keys: tuple[PublicKey, ...] = ()
    error: str = ""
    remedy: str = ""
    claim_error: str = ""
    started_s: float = -math.inf
    completed_s: float = -math.inf
    succeeded_s: float = -math.inf
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class IssuerKeys:
    """A node's cache of signing keys, by issuer URL. Use it only on the event loop.

    Callers pass only URLs from the ledger or the configuration, never one from a token.
    """

    def __init__(
        self,
        outgoing: Outgoing,
        mirrors: Mapping[str, str],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create an empty cache. `mirrors` has the URL of a JWK Set, by issuer."""
        self._outgoing = outgoing
        self._mirrors = mirrors
        self._clock = clock
        self._entries: LRUCache[str, _Entry] = LRUCache(2 * ISSUERS_MAX)

    def get(self, issuer: str) -> tuple[PublicKey, ...]:
        """Return an issuer's cached keys, or none if they are older than `KEYS_AGE_S_MAX`."""
        entry = self._get_entry(issuer)
        return entry.keys if self._clock() - entry.succeeded_s < KEYS_AGE_S_MAX else ()

    def get_status(self, issuer: str) -> IssuerStatus:
        """Return the outcome of the latest fetch. Before the first, it has no keys and no error."""
        entry = self._get_entry(issuer)
        return IssuerStatus(
            issuer, len(self.get(issuer)), entry.error, entry.remedy, entry.claim_error
        )

    def record_sign_in(self, issuer: str, *, claim_error: str = "") -> None:
        """Report whether a token that the issuer has signed had the claims that My data needs."""
        self._get_entry(issuer).claim_error = claim_error
        if claim_error:
            log.warning("sign-in to My data refused", issuer=issuer, reason=claim_error)

    async def refresh(self, issuer: str) -> None:
        """Wait for a fetch that starts after this call. `get_status` reports a failure.

        Concurrent callers share one fetch. The rate limit delays a fetch instead of skipping it, so
        forged tokens cannot make a node refuse a genuine new key.
        """
        entry, called_s = self._get_entry(issuer), self._clock()
        async with entry.lock:
            if entry.completed_s > called_s:
                return
            await asyncio.sleep(max(0.0, entry.started_s + FETCH_INTERVAL_S_MIN - self._clock()))
            entry.started_s = self._clock()
            try:
                entry.keys = await fetch_keys(self._outgoing, issuer, self._mirrors.get(issuer))
            except IssuerUnavailable as failure:
                error, entry.remedy = str(failure), failure.remedy
            else:
                entry.succeeded_s, entry.remedy = entry.started_s, ""
                error = "" if entry.keys else "its JWK Set has no supported signing key"
            entry.error, entry.completed_s = error, entry.started_s

    async def refresh_due(self, issuers: Collection[str]) -> None:
        """Fetch the keys of those issuers whose refresh or retry interval has passed."""

        async def refresh_if_due(issuer: str) -> None:
            entry = self._get_entry(issuer)
            last_error = entry.error
            interval_s = RETRY_INTERVAL_S if last_error else REFRESH_INTERVAL_S
            if self._clock() - entry.completed_s >= interval_s:
                await self.refresh(issuer)
            if entry.error not in ("", last_error):
                log.warning("cannot get an issuer's keys", issuer=issuer, error=entry.error)

        await asyncio.gather(*map(refresh_if_due, issuers))

    def _get_entry(self, issuer: str) -> _Entry:
        if issuer not in self._entries:
            self._entries[issuer] = _Entry()
        return self._entries[issuer]


def list_portal_issuers(config: Config, view: View) -> tuple[Issuer, ...]:
    """Return the approved issuers if the node's department is the portal, and otherwise none."""
    return get_issuers(view) if get_portal(view).department == config.node.department else ()


def list_issuer_urls(config: Config, view: View | None) -> list[str]:
    """Return the issuers that a node relies on: those on the ledger, and that of its console."""
    urls = {issuer.url for issuer in (() if view is None else get_issuers(view))}
    if config.console.enabled and config.console.issuer:
        urls.add(config.console.issuer)
    return sorted(urls)


async def fetch_keys(outgoing: Outgoing, issuer: str, mirror: str | None) -> tuple[PublicKey, ...]:
    """Fetch an issuer's supported signing keys. Raises IssuerUnavailable."""
    url = mirror or (await discover(outgoing, issuer))["jwks_uri"]
    members = (await request_json(outgoing, url)).get("keys")
    if not isinstance(members, list):
        raise IssuerUnavailable(f"{url} did not return a JWK Set")
    keys = (_import_signing_key(member) for member in members[: 4 * KEYS_MAX])
    return tuple(key for key in keys if key is not None)[:KEYS_MAX]


def _import_signing_key(jwk: Any) -> PublicKey | None:
    """Import a JWK, or return None if it is to be ignored (RFC 7517 §5)."""
    try:
        if jwk.get("use", "sig") != "sig" or jwk.get("alg", "RS256") not in ALGORITHMS:
            return None
        if jwk["kty"] == "oct" or "d" in jwk:  # a published secret proves nothing
            return None
        if jwk["kty"] == "RSA" and len(jwk["n"]) not in _RSA_MODULUS_LENGTHS:
            return None
        key: Any = import_key(jwk)
    except AttributeError, JoseError, LookupError, TypeError, ValueError:
        return None
    return key if isinstance(key, PublicKey) else None
