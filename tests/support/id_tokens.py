"""A sign-in issuer for people, which makes ID tokens as OpenID Connect providers do."""

import time
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey, OKPKey, RSAKey

from contracts.issuers import Issuer, issuer_from_json

URL = "https://id.example"
CLIENT_ID = "my-data"
PORTAL = "service-desk"

KEYS: dict[str, Any] = {
    "ES256": ECKey.generate_key("P-256", {"kid": "ES256", "alg": "ES256"}),
    "Ed25519": OKPKey.generate_key("Ed25519", {"kid": "Ed25519", "alg": "Ed25519"}),
    "PS256": RSAKey.generate_key(2048, {"kid": "PS256", "alg": "PS256"}),
    "RS256": RSAKey.generate_key(2048, {"kid": "RS256", "alg": "RS256"}),
}


def described(*keys: Any, **changes: Any) -> dict[str, Any]:
    """The issuer, as a proposal names it. keys: its own, or all of KEYS."""
    published = [each.as_dict(private=False) for each in keys or KEYS.values()]
    return {
        "url": URL,
        "keys": {"keys": published},
        "person_claim": "number",
        "represented_claim": "represents.number",
        "represented_until_claim": "represents.until",
        "portals": [{"department": PORTAL, "client_id": CLIENT_ID}],
    } | changes


def issuer(*keys: Any, **changes: Any) -> Issuer:
    """The same, as ballots put it in force."""
    return issuer_from_json(described(*keys, **changes))


def claims(number: Any, **changes: Any) -> dict[str, Any]:
    """The issuer's claims about a person who has just signed in."""
    now = int(time.time())
    said = {"iss": URL, "sub": "u-17", "aud": CLIENT_ID, "number": number, "name": "Ada Example"}
    return said | {"iat": now, "exp": now + 300, "auth_time": now} | changes


def token(number: Any, *, algorithm: str = "ES256", key: Any = None, **changes: Any) -> str:
    """An ID token of a person with this number."""
    signer = key or KEYS[algorithm]
    header = {"alg": algorithm, "kid": signer.kid}
    return jwt.encode(header, claims(number, **changes), signer, algorithms=[algorithm])
