"""Sign-in issuers: the OpenID Connect providers trusted to authenticate data subjects.

A governance vote adds, replaces or removes an issuer (`contracts.membership`). Data providers
verify ID tokens only with the keys on the ledger, so a department that runs a portal cannot
impersonate a person.
"""

import base64
import binascii
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from msgspec import Meta

from contracts.consortium import get_member
from contracts.refusals import Refusal
from contracts.state import ISSUERS, Context, View, read
from ledger.codec import Decoder, Format, encode
from ledger.errors import BadKey, Malformed
from ledger.signatures import check_public_key
from ledger.types import Identifier

ISSUERS_MAX = 16
"""Maximum number of issuers."""

KEYS_MAX = 8
"""Maximum number of keys per issuer. A key has up to 512 bytes, and a record header 8 KiB."""

PORTALS_MAX = 16
"""Maximum number of portals per issuer."""

RSA_BYTES = range(256, 513)
"""Allowed lengths of an RSA modulus (2,048 to 4,096 bits)."""

Algorithm = Literal["ES256", "Ed25519", "EdDSA", "PS256", "RS256"]
Claim = Annotated[str, Meta(max_length=100)]


class IssuerKey(Format, frozen=True):
    """A public key that verifies an issuer's ID tokens.

    Attributes:
        key_id: The `kid` in the token header.
        algorithm: The only algorithm that the key may be used with (RFC 7518, RFC 9864).
        key: For ES256, the P-256 point x ‖ y (64 bytes). For Ed25519, formerly called EdDSA, 32
            bytes. Otherwise the big-endian RSA modulus; the exponent is 65,537.
    """

    key_id: Annotated[str, Meta(max_length=200)]
    algorithm: Algorithm
    key: Annotated[bytes, Meta(min_length=32, max_length=512)]


class Portal(Format, frozen=True):
    """A department that runs a portal where data subjects can view their access log.

    Attributes:
        client_id: The portal's OAuth client id, which its ID tokens have as `aud`.
    """

    department: Identifier
    client_id: Annotated[str, Meta(min_length=1, max_length=200)]


class Issuer(Format, frozen=True):
    """An OpenID Connect provider that authenticates data subjects.

    A nested claim is specified by its path, such as `represents.id`.

    Attributes:
        url: The `iss` claim of its tokens.
        keys: At least one key.
        person_claim: The claim that contains the person's identifier as used in datasets, or a list
            of the current identifier followed by former ones.
        represented_claim: The same for a person whom the user represents, such as a child. Empty if
            the issuer does not support representatives.
        represented_until_claim: The claim that contains the end of the representation, in the
            format of `exp`.
        portals: One per department, sorted by department.
    """

    url: Annotated[str, Meta(min_length=9, max_length=200, pattern=r"\Ahttps://[!-~]+\Z")]
    keys: Annotated[tuple[IssuerKey, ...], Meta(min_length=1, max_length=KEYS_MAX)]
    person_claim: Annotated[str, Meta(min_length=1, max_length=100)]
    represented_claim: Claim
    represented_until_claim: Claim
    portals: Annotated[tuple[Portal, ...], Meta(min_length=1, max_length=PORTALS_MAX)]


_ISSUERS: Decoder[tuple[Issuer, ...]] = Decoder(
    tuple[Issuer, ...], what="sign-in issuers", bytes_max=256 * 1024
)


def get_issuers(view: View) -> tuple[Issuer, ...]:
    """Return the trusted issuers, sorted by URL."""
    return read(view, ISSUERS, _ISSUERS) or ()


def get_portal_departments(view: View) -> frozenset[str]:
    """Return the departments that have a portal registered with a trusted issuer."""
    return frozenset(portal.department for issuer in get_issuers(view) for portal in issuer.portals)


def add_issuer(context: Context, issuer: Issuer) -> Refusal | None:
    """Add an issuer, replacing any existing one with the same URL."""
    problem = next(filter(None, map(_find_key_error, issuer.keys)), None) or _find_issuer_error(
        issuer
    )
    if problem is not None:
        return Refusal("invalid-issuer", problem)
    for entry in issuer.portals:
        if get_member(context.state, entry.department) is None:
            return Refusal("unknown-department", entry.department)
    current = get_issuers(context.state)
    if issuer in current:
        return Refusal("nothing-to-change", f"{issuer.url} is already registered with these keys")
    others = [entry for entry in current if entry.url != issuer.url]
    if len(others) >= ISSUERS_MAX:
        return Refusal("limit-reached", f"there are already {ISSUERS_MAX} issuers")
    _put_issuers(context, [*others, issuer])
    return None


def remove_issuer(context: Context, url: str) -> Refusal | None:
    """Remove an issuer. Its ID tokens are rejected from now on."""
    current = get_issuers(context.state)
    remaining = [issuer for issuer in current if issuer.url != url]
    if len(remaining) == len(current):
        return Refusal("unknown-issuer", url)
    _put_issuers(context, remaining)
    return None


def _put_issuers(context: Context, trusted: list[Issuer]) -> None:
    context.state.put(ISSUERS, encode(tuple(sorted(trusted, key=lambda issuer: issuer.url))))


def _find_issuer_error(issuer: Issuer) -> str | None:
    names = [entry.department for entry in issuer.portals]
    if names != sorted(set(names)):
        return "the portals must be sorted by department, with one per department"
    if len({entry.key_id for entry in issuer.keys}) < len(issuer.keys):
        return "two keys have the same id"
    if bool(issuer.represented_claim) != bool(issuer.represented_until_claim):
        return "represented_claim and represented_until_claim must be given together"
    return None


# The curve P-256 (FIPS 186-5): y² = x³ − 3x + b, modulo p.

_P = 2**256 - 2**224 + 2**192 + 2**96 - 1
_B = 0x5AC635D8AA3A93E7B3EBBD55769886BC651D06B0CC53B0F63BCE3C3E27D2604B


def _find_key_error(issuer_key: IssuerKey) -> str | None:
    """Describe why a key is invalid for its algorithm, or return None."""
    key, label = issuer_key.key, f"key {issuer_key.key_id!r}"
    if issuer_key.algorithm in ("Ed25519", "EdDSA"):
        try:
            check_public_key(key)
        except BadKey as error:
            return f"{label}: {error}"
        return None
    if issuer_key.algorithm == "ES256":
        x, y = int.from_bytes(key[:32], "big"), int.from_bytes(key[32:], "big")
        if len(key) == 64 and max(x, y) < _P and (y * y - x**3 + 3 * x - _B) % _P == 0:
            return None
        return f"{label} is not a point on the curve P-256"
    if len(key) in RSA_BYTES and key[0] >= 0x80 and key[-1] & 1:
        return None
    return f"{label} is not an RSA modulus of 2,048 to 4,096 bits"


def issuer_from_json(values: Mapping[str, Any]) -> Issuer:
    """Build an issuer from its JSON form, in which `keys` is the issuer's published JWK set.

    Raises:
        Malformed: A key is invalid or of an unsupported type.
    """
    portals = [Portal(entry["department"], entry["client_id"]) for entry in values["portals"]]
    keys = [entry for entry in values["keys"]["keys"] if entry.get("use", "sig") == "sig"]
    return Issuer(
        values["url"],
        tuple(map(_parse_jwk, keys)),
        values["person_claim"],
        values["represented_claim"],
        values["represented_until_claim"],
        tuple(sorted(portals, key=lambda entry: entry.department)),
    )


def issuer_to_json(issuer: Issuer) -> dict[str, Any]:
    """Convert an issuer to its JSON form. The inverse of `issuer_from_json`."""
    return {
        "url": issuer.url,
        "keys": {"keys": [to_jwk(entry) for entry in issuer.keys]},
        "person_claim": issuer.person_claim,
        "represented_claim": issuer.represented_claim,
        "represented_until_claim": issuer.represented_until_claim,
        "portals": [
            {"department": entry.department, "client_id": entry.client_id}
            for entry in issuer.portals
        ],
    }


_JWK: Mapping[Algorithm, tuple[str, str, str]] = {
    "ES256": ("EC", "P-256", "xy"),
    "EdDSA": ("OKP", "Ed25519", "x"),
    "Ed25519": ("OKP", "Ed25519", "x"),
    "RS256": ("RSA", "", "n"),
    "PS256": ("RSA", "", "n"),
}
"""For each algorithm: the JWK key type, the curve, and the members that hold the key."""


def _parse_jwk(jwk: Mapping[str, Any]) -> IssuerKey:
    key_id, key_type = str(jwk.get("kid", "")), (jwk.get("kty"), jwk.get("crv", ""))
    candidates = (candidate for candidate, spec in _JWK.items() if spec[:2] == key_type)
    algorithm = next(
        (candidate for candidate in candidates if jwk.get("alg", candidate) == candidate), None
    )
    if algorithm is None or jwk.get("e", "AQAB") != "AQAB":
        raise Malformed(
            "issuer's key",
            f"{key_id!r} uses none of the supported algorithms: {', '.join(sorted(_JWK))}",
        )
    try:
        parts = [base64.urlsafe_b64decode(jwk[name] + "==") for name in _JWK[algorithm][2]]
    except (binascii.Error, KeyError, TypeError, ValueError):
        raise Malformed("issuer's key", f"{key_id!r} is malformed") from None
    return IssuerKey(key_id, algorithm, b"".join(parts))


def to_jwk(issuer_key: IssuerKey) -> dict[str, str]:
    """Convert a key to a JWK (RFC 7517)."""
    key_type, curve, names = _JWK[issuer_key.algorithm]
    size = len(issuer_key.key) // len(names)
    parts = {
        name: base64.urlsafe_b64encode(issuer_key.key[index * size : (index + 1) * size])
        .decode()
        .rstrip("=")
        for index, name in enumerate(names)
    }
    parameters = {"crv": curve} if curve else {"e": "AQAB"}
    return {
        "kty": key_type,
        "kid": issuer_key.key_id,
        "alg": issuer_key.algorithm,
        **parameters,
        **parts,
    }
