"""The check of a person's sign-in, by each department that is asked about her data.

Her ID token (OpenID Connect Core §2) comes with the question. It counts if all of this holds:

    issuer     ballots have named it, and one of its keys on the ledger signed the token
    portal     the token is for the portal of the department that asks
    time       the person signed in within SIGN_IN_MS, so that a portal cannot ask without her
    person     the token names her, or the person whom she represents now

Nothing else says whose data is meant. So a portal cannot ask about somebody else.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from joserfc import jws, jwt
from joserfc.errors import JoseError
from joserfc.jwk import import_key

from contracts.exchanges import SIGN_IN_MAX
from contracts.issuers import Issuer, IssuerKey, as_jwk, issuers
from contracts.state import View
from ledger.quotas import Recent
from node.exchange.errors import SignInRefused

SIGN_IN_MS = 600_000
"""Longest time since a person signed in, in milliseconds."""

LEEWAY_MS = 60_000
"""How far the issuer's clock may be off."""

IDENTIFIERS_MAX = 8
"""Limit of a person's present and former identifiers."""

IDENTIFIER_MAX = 200
"""Limit of the characters of each."""


@dataclass(frozen=True, slots=True)
class VerifiedSubject:
    """A person who has signed in.

    names: stand for her at her issuer, today's first. identifiers: of the person whose uses she may
    see, today's first. until_ms: until when she represents that person, None if it is she herself.
    ends_ms: when the sign-in counts no more.
    """

    names: tuple[str, ...]
    identifiers: tuple[str, ...]
    until_ms: int | None
    ends_ms: int

    @property
    def by(self) -> str:
        """Her name of today."""
        return self.names[0]


def signed_in(view: View, token: str, *, portal: str, now_ms: int) -> VerifiedSubject:
    """Return the person of an ID token. portal: the department that asks. Raises SignInRefused."""
    issuer, claims = _opened(view, token)
    client_id = next((each.client_id for each in issuer.portals if each.department == portal), None)
    if client_id is None:
        raise _refused(f"{issuer.url} signs nobody in for a portal of {portal}")
    audience = claims.get("aud")
    only = audience[0] if isinstance(audience, list) and len(audience) == 1 else audience
    is_listed = isinstance(audience, list) and client_id in audience
    if not (is_listed or only == client_id) or claims.get("azp", only) != client_id:
        raise _refused("it is for another portal")
    if _moment(claims, "exp") + LEEWAY_MS <= now_ms or _moment(claims, "iat") - LEEWAY_MS > now_ms:
        raise SignInRefused("sign-in-old", "the token is not valid now")
    ends_ms = _moment(claims, "auth_time") + SIGN_IN_MS
    if not -LEEWAY_MS <= ends_ms - now_ms <= SIGN_IN_MS + LEEWAY_MS:
        minutes = SIGN_IN_MS // 60_000
        raise SignInRefused("sign-in-old", f"the person signed in more than {minutes} minutes ago")
    own = _identifiers(claim(claims, issuer.person_claim))
    if not own:
        raise _refused(f"it has no {issuer.person_claim}")
    names = tuple(f"{issuer.url} {each}" for each in own)
    represented = issuer.represented_claim and claim(claims, issuer.represented_claim)
    if not represented:
        return VerifiedSubject(names, own, None, ends_ms)
    until_ms = _moment(claims, issuer.represented_until_claim)
    if until_ms <= now_ms:
        raise SignInRefused("representation-ended", "the right to represent this person has ended")
    identifiers = _identifiers(represented)
    if not identifiers:
        raise _refused(f"its {issuer.represented_claim} names nobody")
    return VerifiedSubject(names, identifiers, until_ms, min(ends_ms, until_ms))


def claim(claims: Mapping[str, Any], path: str) -> Any:
    """Return a claim by its path, as `realm_access.roles`, or None."""
    found: Any = claims.get(path)
    if found is None:
        found = claims
        for name in path.split("."):
            found = found.get(name) if isinstance(found, dict) else None
    return found


def _opened(view: View, token: str) -> tuple[Issuer, dict[str, Any]]:
    """Return the claims of a token, and the issuer in force whose key signed it.

    The ledger says for which algorithm a key counts, whatever the token's head says.
    """
    try:
        unchecked = jws.extract_compact(token[: SIGN_IN_MAX + 1].encode())
        url = json.loads(unchecked.payload)["iss"]
        issuer = next((each for each in issuers(view) if each.url == url), None)
        if issuer is None:
            raise _refused("ballots have named no such issuer")
        key_id = unchecked.headers().get("kid")
        for known in issuer.keys:
            if key_id in (None, known.key_id):
                found = _claims(token, known)
                if found is not None:
                    return issuer, found
    except (JoseError, LookupError, RecursionError, TypeError, ValueError):
        raise _refused("it is no ID token") from None
    raise _refused("no key of its issuer in force signed it")


def _claims(token: str, known: IssuerKey) -> dict[str, Any] | None:
    """Return a token's claims, or None if this key did not sign it."""
    try:
        return dict(jwt.decode(token, _key(known), algorithms=[known.algorithm]).claims)
    except (JoseError, ValueError):
        return None


def _key(known: IssuerKey) -> Any:
    return import_key(dict(as_jwk(known)))


def _moment(claims: Mapping[str, Any], path: str) -> int:
    """Return a time in milliseconds. Raises SignInRefused if there is none."""
    value = claim(claims, path)
    if type(value) not in (int, float) or not 0 <= value < 2**40:
        raise _refused(f"it does not say {path}, in seconds since 1970")
    return int(value * 1_000)


def _identifiers(value: object) -> tuple[str, ...]:
    """Return one identifier or a list of them, each once. Raises SignInRefused."""
    listed = value if isinstance(value, list) else [] if value is None else [value]
    found = tuple(dict.fromkeys(str(each) for each in listed if type(each) in (int, str)))
    if len(found) > IDENTIFIERS_MAX or not all(0 < len(each) <= IDENTIFIER_MAX for each in found):
        raise _refused("it names the person in another way than by an identifier")
    return found


def _refused(why: str) -> SignInRefused:
    return SignInRefused("sign-in-refused", why)


# How often people look.
#
# The looks of the person who signs in count, not those of the one whom she represents. So nobody
# uses up another's.

LOOKS_MAX = 30
"""Looks that one person has in LOOKS_MS."""

LOOKS_MS = 3_600_000

PEOPLE_MAX = 50_000
"""Limit of the people whose looks a node remembers, about 200 bytes each."""


class LookupRateLimiter:
    """The number of looks by each person, from the first one on."""

    def __init__(self) -> None:
        self._known: Recent[str, tuple[int, int]] = Recent(PEOPLE_MAX)

    def take(self, by: str, now_ms: int) -> int:
        """Count a look. Returns 0, or how many milliseconds to wait if there were too many."""
        since_ms, count = self._known.get(by) or (now_ms, 0)
        if not 0 <= now_ms - since_ms < LOOKS_MS:
            since_ms, count = now_ms, 0
        if count >= LOOKS_MAX:
            return since_ms + LOOKS_MS - now_ms
        self._known.put(by, (since_ms, count + 1))
        return 0
