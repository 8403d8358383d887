"""Validates ID tokens.

`validate_id_token` has the checks that all sign-ins share, including those to the console.

Every department that receives a request about a person's data verifies the accompanying ID token
(OpenID Connect Core §2) itself. The token is valid if all of these conditions are met:

- Issuer: governance has approved it, and one of the keys that it publishes signed the token.
- Audience: the requesting department is the portal, and the token was issued for its client id.
- Type: it is an ID token, and not an access token, which other parties may hold.
- Time: the person signed in within `SIGN_IN_AGE_MS_MAX`, so a portal cannot act on its own. Under
  rules 2, that replaces `exp`, which many issuers set just long enough to complete a sign-in.
- Strength: its `acr` is one of the issuer's `acr_values`, if there are any. The portal's request
  for them proves nothing, because it passes through the browser.
- Subject: the token identifies the person, or someone whom that person currently represents, by a
  resident number. Any other value could be the identifier of somebody else in a local register.

The token alone determines whose data is returned, so a portal cannot query anyone else's.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from joserfc import jws
from joserfc.errors import JoseError

from common.identifiers import NumberFormat
from contracts.consortium import find_inactive_department_refusal, get_setting, may_act_for
from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.governance import get_proposal
from contracts.grants import GrantEvent
from contracts.issuers import Issuer, RegisteredIssuer, get_portal
from contracts.membership import AddIssuer
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.resident_number import get_patterns
from contracts.state import PROPOSALS_LIST, View
from ledger.types import NodeId
from node.gateway.exchange.errors import SignInRefused
from node.privacy.oidc.issuer_keys import ALGORITHMS, IssuerKeys, PublicKey
from node.replication.runtime.ledger_time import is_postdated
from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import in_thread

SIGN_IN_AGE_MS_MAX = 600_000
"""Maximum time since the person signed in."""

LEEWAY_MS = 60_000
"""Tolerated clock skew of the issuer."""

IDENTIFIERS_MAX = 8
"""Maximum number of a person's current and former identifiers."""

IDENTIFIER_LENGTH_MAX = 200
"""Maximum length of each identifier, in characters."""

TOO_WEAK = "sign-in-too-weak"
"""The error code for a sign-in whose level of assurance is not accepted."""


class IssuerKeysUnavailable(SignInRefused):
    """A token may be valid, but its issuer's keys cannot be fetched at the moment."""

    def __init__(self, issuer: str) -> None:
        super().__init__("issuer-unavailable", f"this node cannot get the current keys of {issuer}")


class _UnusableClaim(SignInRefused):
    """A token lacks a claim, or has it in another form. The message never has the claim's value."""

    def __init__(self, path: str, problem: str, code: str = "sign-in-refused") -> None:
        super().__init__(code, f"the claim {path} {problem}")


@dataclass(frozen=True, slots=True)
class VerifiedSubject:
    """A signed-in person.

    Attributes:
        principal: The person's current identifier, qualified by its issuer.
        identifiers: Resident numbers of the data subject whose access log the person may see, in
            their official spelling, the current one first.
        represents_until_ms: When the right to represent that subject expires, or None if the person
            is the subject.
        expires_ms: When the sign-in expires.
        registration: The number of the issuer's registration (`contracts.issuers`).
        nonce: The token's `nonce` claim, or empty.
        number_format: How the issuer writes resident numbers.
    """

    principal: str
    identifiers: tuple[str, ...]
    represents_until_ms: int | None
    expires_ms: int
    registration: int
    nonce: str
    number_format: NumberFormat

    def has_number(self, text: str) -> bool:
        """Return True if this is one of `identifiers`, in the official or the issuer's spelling."""
        return self.number_format.parse(text, pad=False) in self.identifiers


async def validate_id_token(
    token: str,
    keys: IssuerKeys,
    *,
    issuer: str,
    client_id: str,
    now_ms: int,
    may_be_expired: bool = False,
) -> dict[str, Any]:
    """Validate an ID token (OpenID Connect Core §3.1.3.7), and return its claims.

    If no cached key has signed it, this waits for the issuer's current keys. The client that
    started the sign-in must also check the `nonce`.

    Raises:
        SignInRefused: The signature, type, issuer, audience or validity period is wrong, or the
            issuer's keys are not available.
    """
    header, claims = _parse_unverified(token)
    if claims.get("iss") != issuer:
        raise _refusal("the token is from another issuer")
    if not any(_is_signed_by(token, header, key) for key in keys.get(issuer)):
        await keys.refresh(issuer)
        if not any(_is_signed_by(token, header, key) for key in keys.get(issuer)):
            if keys.get_status(issuer).error:
                raise IssuerKeysUnavailable(issuer)
            raise _refusal("the token is not signed by a current key of its issuer")
    if _is_marked_as_other_type(header, claims):
        raise _refusal("the token is of another type than an ID token")
    if not _is_for_client(claims, client_id):
        raise _refusal("the token is for another client")
    starts = ("iat", "nbf") if "nbf" in claims else ("iat",)
    start_ms = max(_get_timestamp_ms(claims, name) for name in starts)
    is_expired = now_ms >= _get_timestamp_ms(claims, "exp") + LEEWAY_MS
    if now_ms < start_ms - LEEWAY_MS or (is_expired and not may_be_expired):
        raise SignInRefused("sign-in-expired", "the token is not valid now")
    return claims


def check_portal_node(view: View, sender: bytes, portal: str) -> None:
    """Raise SignInRefused unless the peer `sender` may present ID tokens for `portal`."""
    if not may_act_for(view, NodeId(sender), portal):
        raise _refusal(f"this node does not serve {portal}")
    if find_inactive_department_refusal(view, portal) is not None:
        raise _refusal(f"{portal} is not an active department")


async def verify_id_token(
    view: View, token: str, keys: IssuerKeys, *, portal: str, now_ms: int
) -> VerifiedSubject:
    """Verify an ID token that the department `portal` presents, and return whom it identifies.

    Raises:
        SignInRefused: The token is invalid or expired, or the representation has expired.
    """
    registered = _get_registered_issuer(view, token, portal)
    try:
        subject, claims = await _verify(view, token, keys, registered, now_ms=now_ms)
        if (error := _find_unmarked_type_error(claims)) is not None:
            raise error
    except _UnusableClaim as error:
        keys.record_sign_in(registered.issuer.url, claim_error=error.detail)
        raise
    keys.record_sign_in(registered.issuer.url)
    return subject


def find_token_response_error(issuer: Issuer, access_token: str, refresh_token: str) -> str | None:
    """Return why the tokens that came with a resident's ID token make its issuer unsafe, or None.

    Only the portal sees them, and a discovery document does not reveal either fault.
    """
    if refresh_token and issuer.iat_is_auth_time:
        return "it issues refresh tokens, although it is registered with iat_is_auth_time"
    try:
        header, claims = _parse_unverified(access_token)
    except SignInRefused:
        return None
    if (
        _is_for_client(claims, issuer.client_id)
        and not _is_marked_as_other_type(header, claims)
        and _find_unmarked_type_error(claims) is None
        and get_claim(claims, issuer.person_claim) is not None
    ):
        return "its access tokens cannot be told from ID tokens; give them another audience"
    return None


def _get_registered_issuer(view: View, token: str, portal: str) -> RegisteredIssuer:
    if len(token) > ID_TOKEN_LENGTH_MAX:
        raise _refusal("not an ID token")
    approved = get_portal(view)
    registered = approved.find_issuer(_parse_unverified(token)[1].get("iss", ""))
    if registered is None:
        raise _refusal("the token's issuer is not approved")
    if portal != approved.department:
        raise _refusal(f"the portal is {approved.department}, not {portal}")
    return registered


async def _verify(
    view: View, token: str, keys: IssuerKeys, registered: RegisteredIssuer, *, now_ms: int
) -> tuple[VerifiedSubject, dict[str, Any]]:
    issuer = registered.issuer
    number_format = NumberFormat(get_patterns(view), issuer.spelling)
    outlasts_token = get_setting(view, "rules") >= 2  # nodes of rules 1 refuse an expired token
    claims = await validate_id_token(
        token,
        keys,
        issuer=issuer.url,
        client_id=issuer.client_id,
        now_ms=now_ms,
        may_be_expired=outlasts_token,
    )
    _check_level(claims, issuer)  # first, because a weak method may not release the number
    subject = _read_subject(claims, registered, number_format, now_ms=now_ms)
    if not outlasts_token:
        token_end_ms = _get_timestamp_ms(claims, "exp")
        if token_end_ms <= now_ms:  # the issuer's clock may be behind
            token_end_ms += LEEWAY_MS
        subject = replace(subject, expires_ms=min(subject.expires_ms, token_end_ms))
    return subject, claims


def _check_level(claims: Mapping[str, Any], issuer: Issuer) -> None:
    if not issuer.acr_values or claims.get("acr") in issuer.acr_values:
        return
    if "acr" not in claims:  # unlike a weak method, this is for the operator to correct
        raise _UnusableClaim("acr", "is missing", TOO_WEAK)
    levels = ", ".join(issuer.acr_values)
    raise SignInRefused("sign-in-too-weak", f"the claim acr is not one of {levels}")


def _read_subject(
    claims: Mapping[str, Any],
    registered: RegisteredIssuer,
    number_format: NumberFormat,
    *,
    now_ms: int,
) -> VerifiedSubject:
    issuer = registered.issuer
    time_claim = "iat" if issuer.iat_is_auth_time and "auth_time" not in claims else "auth_time"
    expires_ms = _get_timestamp_ms(claims, time_claim) + SIGN_IN_AGE_MS_MAX
    if not -LEEWAY_MS <= expires_ms - now_ms <= SIGN_IN_AGE_MS_MAX + LEEWAY_MS:
        minutes = SIGN_IN_AGE_MS_MAX // 60_000
        raise SignInRefused(
            "sign-in-expired", f"the person signed in more than {minutes} minutes ago"
        )
    identifiers = _read_numbers(claims, issuer.person_claim, number_format)
    person = VerifiedSubject(
        principal=f"{issuer.url} {identifiers[0]}",
        identifiers=identifiers,
        represents_until_ms=None,
        expires_ms=expires_ms,
        registration=registered.registration,
        nonce=str(claims.get("nonce", "")),
        number_format=number_format,
    )
    if not (issuer.represented_claim and get_claim(claims, issuer.represented_claim)):
        return person
    until_ms = _get_timestamp_ms(claims, issuer.represented_until_claim)
    if until_ms <= now_ms:
        raise SignInRefused("representation-expired", "the right to represent this person expired")
    return replace(
        person,
        identifiers=_read_numbers(claims, issuer.represented_claim, number_format),
        represents_until_ms=until_ms,
        expires_ms=min(expires_ms, until_ms),
    )


async def verify_recorded_id_token(
    node: Node, token: str, keys: IssuerKeys, *, event: GrantEvent
) -> VerifiedSubject:
    """Verify the ID token behind a portal's record, as of the time when its block was created.

    That is normally the block's timestamp, so a portal cannot use a token for a later record. If
    ledger time was ahead, the block may have been created up to `CLOCK_JUMP_MS_MAX` earlier, and
    a token that was valid at any time in that range is accepted.

    A later vote on the issuer, such as for a stronger sign-in, does not invalidate the record. The
    levels of its own time still apply, or a portal could record a weak sign-in and have it fetched.
    The caller compares the nonce with the record, which also settles the token's type.

    Args:
        event: The record's block and author.

    Raises:
        SignInRefused: The token is invalid, or was not valid then.
    """
    time_ms = event.time_ms
    if is_postdated(node, height=event.height, time_ms=time_ms):
        issued_ms = _get_timestamp_ms(_parse_unverified(token)[1], "iat")
        time_ms = min(time_ms, max(issued_ms, time_ms - CLOCK_JUMP_MS_MAX))
    view = node.view()
    registered = _get_registered_issuer(view, token, event.department)
    try:
        subject, _ = await _verify(view, token, keys, registered, now_ms=time_ms)
    except SignInRefused as error:
        if isinstance(error, IssuerKeysUnavailable):
            raise
        earlier = await in_thread(_find_issuer_before, view, registered.issuer.url, event.height)
        if earlier is None or not earlier.keeps_identities_of(registered.issuer):
            raise
        as_recorded = RegisteredIssuer(earlier, registered.registration)
        subject, _ = await _verify(view, token, keys, as_recorded, now_ms=time_ms)
    return subject


def _find_issuer_before(view: LedgerView, url: str, height: int) -> Issuer | None:
    """Return an issuer as the last vote before a block described it. Reads all proposals."""
    issuer, decided_height = None, -1
    for proposal_id in view.list_items(PROPOSALS_LIST):
        proposal = get_proposal(view, proposal_id)
        assert proposal is not None, "a proposal is never removed"
        if (
            isinstance(proposal.action, AddIssuer)
            and (proposal.action.issuer.url, proposal.status) == (url, "decided")
            and decided_height <= proposal.decided_height < height
        ):
            issuer, decided_height = proposal.action.issuer, proposal.decided_height
    return issuer


def find_signing_key(token: str, keys: IssuerKeys) -> PublicKey:
    """Return the cached key that signed a token which was just verified."""
    header, claims = _parse_unverified(token)
    return next(key for key in keys.get(claims["iss"]) if _is_signed_by(token, header, key))


def get_claim(claims: Mapping[str, Any], path: str) -> Any:
    """Return a claim by its dotted path, such as `realm_access.roles`, or None."""
    value: Any = claims.get(path)
    if value is None:
        value = claims
        for name in path.split("."):
            value = value.get(name) if isinstance(value, dict) else None
    return value


def _parse_unverified(token: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a token's header and claims, or raise `SignInRefused`."""
    try:
        signed = jws.extract_compact(token.encode())
        header, claims = signed.headers(), json.loads(signed.payload)
    except JoseError, LookupError, RecursionError, TypeError, ValueError:
        raise _refusal("not an ID token") from None
    if not isinstance(header, dict) or not isinstance(claims, dict):
        raise _refusal("not an ID token")
    if header.get("alg") not in ALGORITHMS or "crit" in header:
        raise _refusal("the token's signature algorithm is not supported")
    return header, claims


def _is_signed_by(token: str, header: Mapping[str, Any], key: PublicKey) -> bool:
    algorithm = header["alg"]
    if header.get("kid") not in (None, key.kid) or key.get("alg") not in (None, algorithm):
        return False
    registry = jws.JWSRegistry(algorithms=[algorithm], strict_check_header=False)
    try:
        jws.deserialize_compact(token, key, registry=registry)
    except JoseError, TypeError, ValueError:
        return False
    return True


def _is_for_client(claims: Mapping[str, Any], client_id: str) -> bool:
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    authorized_party = claims.get("azp", audiences[0] if len(audiences) == 1 else None)
    return client_id in audiences and authorized_party == client_id


def _find_unmarked_type_error(claims: Mapping[str, Any]) -> _UnusableClaim | None:
    """Recognize an access token that is not marked as one, by the scopes that it grants.

    Some issuers put scopes into ID tokens too, but only those can have the access token's hash.
    """
    for name in ("scope", "scp"):
        if name in claims and "at_hash" not in claims:
            return _UnusableClaim(name, "is there without at_hash, so this may be an access token")
    return None


def _is_marked_as_other_type(header: Mapping[str, Any], claims: Mapping[str, Any]) -> bool:
    """Recognize the other tokens that an issuer signs with the same key (RFC 8725 §3.11).

    Access tokens (RFC 9068) and logout tokens have their own `typ` header. Keycloak names the type
    in a `typ` claim and Amazon Cognito in `token_use`, and untyped logout tokens have `events`.
    """
    return not (
        str(header.get("typ", "JWT")).lower().removeprefix("application/") == "jwt"
        and claims.get("typ", "ID") == "ID"
        and claims.get("token_use", "id") == "id"
        and "events" not in claims
        and isinstance(claims.get("sub"), str)
        and claims["sub"] != ""
    )


def _get_timestamp_ms(claims: Mapping[str, Any], path: str) -> int:
    """Return a timestamp claim in milliseconds, or raise `SignInRefused`."""
    value = get_claim(claims, path)
    if type(value) not in (int, float) or not 0 <= value < 2**40:
        raise _UnusableClaim(path, "is missing or not a Unix time in seconds")
    return int(value * 1_000)


def _read_numbers(
    claims: Mapping[str, Any], path: str, number_format: NumberFormat
) -> tuple[str, ...]:
    """Return the current number in a claim, and the former ones that fit, without duplicates."""
    value = get_claim(claims, path)
    if value in (None, "", []):
        raise _UnusableClaim(path, "is missing")
    # Padding would turn a short account number into some resident's number.
    parsed = [
        number_format.parse(str(each), pad=False) if type(each) in (int, str) else None
        for each in (value if isinstance(value, list) else [value])
    ]
    if parsed[0] is None:
        raise _UnusableClaim(path, "does not contain a resident number")
    numbers = tuple(dict.fromkeys(each for each in parsed if each is not None))
    if len(numbers) > IDENTIFIERS_MAX:
        raise _UnusableClaim(path, f"has more than {IDENTIFIERS_MAX} numbers")
    return numbers


def _refusal(detail: str) -> SignInRefused:
    return SignInRefused("sign-in-refused", detail)
