"""A fake OpenID Connect issuer that signs ID tokens for data subjects."""

import time
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey, OKPKey, RSAKey, import_key

from contracts.issuers import Issuer, issuer_from_json
from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_keys import IssuerKeys

URL = "https://id.example"
CLIENT_ID = "my-data"
PORTAL = "service-desk"

KEYS: dict[str, Any] = {
    "ES256": ECKey.generate_key("P-256", {"kid": "ES256", "alg": "ES256"}),
    "Ed25519": OKPKey.generate_key("Ed25519", {"kid": "Ed25519", "alg": "Ed25519"}),
    "PS256": RSAKey.generate_key(2048, {"kid": "PS256", "alg": "PS256"}),
    "RS256": RSAKey.generate_key(2048, {"kid": "RS256", "alg": "RS256"}),
}


def public_keys(*keys: Any) -> tuple[Any, ...]:
    """Return the public halves of `keys`, or else of all `KEYS`."""
    return tuple(import_key(key.as_dict(private=False)) for key in keys or KEYS.values())


def issuer_json(**changes: Any) -> dict[str, Any]:
    """Return the issuer in the JSON format of a proposal. Rules 1 need `acr_values=[]`."""
    return {
        "url": URL,
        "person_claim": "number",
        "represented_claim": "represents.number",
        "represented_until_claim": "represents.until",
        "client_id": CLIENT_ID,
        "scope": "openid profile",
        "spelling": "",
        "acr_values": ["substantial", "high"],
        "provider_enforces_level": False,
        "iat_is_auth_time": False,
    } | changes


def issuer(**changes: Any) -> Issuer:
    """Return the issuer as the ledger stores it. By default, it is valid under rules 1."""
    return issuer_from_json(issuer_json(acr_values=[]) | changes)


def claims(number: Any, **changes: Any) -> dict[str, Any]:
    """Return the claims of a person who has just signed in. None omits a claim."""
    now = int(time.time())
    identity = {
        "iss": URL,
        "sub": "u-17",
        "aud": CLIENT_ID,
        "number": number,
        "name": "Ada Example",
        "acr": "high",
    }
    values = identity | {"iat": now, "exp": now + 300, "auth_time": now} | changes
    return {name: value for name, value in values.items() if value is not None}


def token(
    number: Any, *, algorithm: str = "ES256", key: Any = None, header: Any = None, **changes: Any
) -> str:
    """Return a signed ID token for the person with this ID number."""
    signer = key or KEYS[algorithm]
    header = {"alg": algorithm, "kid": signer.kid} | (header or {})
    return jwt.encode(header, claims(number, **changes), signer, algorithms=[algorithm])


class FixedKeys(IssuerKeys):
    """An issuer that publishes the given keys, or else all of `KEYS`."""

    def __init__(self, *keys: Any) -> None:
        super().__init__(Outgoing(), {})
        self._keys = public_keys(*keys)

    def get(self, issuer: str) -> tuple[Any, ...]:
        return self._keys

    async def refresh(self, issuer: str) -> None:
        assert issuer == URL, "only an approved issuer is contacted"
