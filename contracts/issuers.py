"""The portal, and the OpenID Connect providers (issuers) with which data subjects sign in there.

A governance vote adds, updates or removes an issuer (`contracts.membership`). Data providers fetch
its signing keys themselves and verify every ID token, so the portal cannot impersonate a person.

1. At most one department is the portal. The portal can change only while there is one issuer.
2. Each issuer has a numbered registration, and each consent names the one under which it was given.
3. A registration ends when people may no longer be able to sign in and withdraw those consents: the
   issuer is removed or gets other claims or another spelling, or the portal moves or is retired.
4. Numbers are never reused. One state change therefore ends all of those consents for good.
"""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta
from msgspec.structs import replace

from contracts.consortium import get_member, is_retired
from contracts.refusals import Refusal
from contracts.resident_number import get_resident_number
from contracts.state import PORTAL, Context, View, read, registration_key
from ledger.codec import Decoder, Format
from ledger.types import Identifier, Natural

ISSUERS_MAX = 16
"""Maximum number of issuers."""

DEFAULT_SCOPE = "openid profile"

SCOPE_PATTERN = r"[!#-\[\]-~]+(?: [!#-\[\]-~]+)*"
"""Scopes that are separated by single spaces (RFC 6749 §3.3)."""

ACR_VALUES_MAX = 8
"""Maximum number of levels of assurance that are accepted from one issuer."""

ACR_PATTERN = "[!-~]{1,100}"
"""A level of assurance. It has no spaces, because they separate the levels in a request."""

Claim = Annotated[str, Meta(max_length=100)]
AcrValue = Annotated[str, Meta(pattern=rf"\A{ACR_PATTERN}\Z")]


class Issuer(Format, frozen=True):
    """An OpenID Connect provider that authenticates data subjects.

    A nested claim is specified by its path, such as `represents.id`.

    Attributes:
        url: The `iss` claim of its tokens.
        person_claim: The claim that contains the person's resident number, or a list of the current
            number followed by former ones.
        represented_claim: The same for a person whom the user represents, such as a child. Empty if
            the issuer does not support representatives.
        represented_until_claim: The claim that contains the end of the representation, in the
            format of `exp`.
        client_id: The portal's OAuth client id, which its ID tokens have as `aud`.
        scope: The scopes that the portal requests, separated by spaces. One of them is `openid`.
        spelling: How the claims write a resident number, with a `#` for each of its characters, as
            in `EE###########`. Empty if they use the official spelling.
        acr_values: The accepted values of the `acr` claim (levels of assurance), which the portal
            requests in this order. Empty if nodes do not check the claim.
        provider_enforces_level: States that the issuer itself allows only sign-ins that are strong
            enough for this client. It excludes `acr_values`.
        iat_is_auth_time: States that the issuer has neither sessions nor refresh tokens, so that
            `iat` is the time of the sign-in if a token has no `auth_time`.
    """

    later = (2, 2, 2)

    url: Annotated[str, Meta(min_length=9, max_length=200, pattern=r"\Ahttps://[!-~]+\Z")]
    person_claim: Annotated[str, Meta(min_length=1, max_length=100)]
    represented_claim: Claim
    represented_until_claim: Claim
    client_id: Annotated[str, Meta(min_length=1, max_length=200)]
    scope: Annotated[str, Meta(max_length=500, pattern=rf"\A{SCOPE_PATTERN}\Z")] = DEFAULT_SCOPE
    spelling: Annotated[str, Meta(max_length=100)] = ""
    acr_values: Annotated[tuple[AcrValue, ...], Meta(max_length=ACR_VALUES_MAX)] = ()
    provider_enforces_level: bool = False
    iat_is_auth_time: bool = False

    @property
    def states_level(self) -> bool:
        """Whether it says who checks how strongly a person has signed in."""
        return bool(self.acr_values) or self.provider_enforces_level

    def keeps_identities_of(self, previous: Issuer) -> bool:
        """Return True if a token's claims name the same people as before this update."""
        names = ("client_id", "scope", "acr_values", "provider_enforces_level", "iat_is_auth_time")
        return replace(self, **{name: getattr(previous, name) for name in names}) == previous


class RegisteredIssuer(Format, frozen=True):
    """A trusted issuer.

    Attributes:
        registration: The number of its current `Registration`.
    """

    issuer: Issuer
    registration: Natural


class Portal(Format, frozen=True):
    """The department at which data subjects sign in, and its issuers.

    Attributes:
        department: None while there is no issuer.
        issuers: Sorted by URL.
        registration_count: Number of registrations so far. They are numbered from 1.
    """

    department: Identifier | None
    issuers: Annotated[tuple[RegisteredIssuer, ...], Meta(max_length=ISSUERS_MAX)]
    registration_count: Natural

    def find_issuer(self, url: str) -> RegisteredIssuer | None:
        """Return the trusted issuer with a URL, or None."""
        return next((each for each in self.issuers if each.issuer.url == url), None)


class Registration(Format, frozen=True):
    """A period in which one issuer signs people in at one portal under the same identifiers.

    Attributes:
        ended_ms: The time of the block that ended it, or None.
    """

    ended_ms: Natural | None


_PORTAL: Decoder[Portal] = Decoder(Portal, what="portal", bytes_max=64 * 1024)
_REGISTRATION: Decoder[Registration] = Decoder(Registration, what="registration", bytes_max=64)


def get_portal(view: View) -> Portal:
    """Return the portal. Its department is None if the consortium has none."""
    return read(view, PORTAL, _PORTAL) or Portal(None, (), 0)


def get_issuers(view: View) -> tuple[Issuer, ...]:
    """Return the trusted issuers, sorted by URL."""
    return tuple(each.issuer for each in get_portal(view).issuers)


def get_registration(view: View, number: int) -> Registration | None:
    """Return a registration, even one that has ended, or None if it does not exist."""
    return read(view, registration_key(number), _REGISTRATION)


def add_issuer(context: Context, department: str, issuer: Issuer) -> Refusal | None:
    """Add an issuer or update the one with its URL, and make `department` the portal."""
    if bool(issuer.represented_claim) != bool(issuer.represented_until_claim):
        detail = "represented_claim and represented_until_claim must be given together"
        return Refusal("invalid-issuer", detail)
    if "openid" not in issuer.scope.split():
        return Refusal("invalid-issuer", "the scope must include openid")
    if issuer.acr_values and issuer.provider_enforces_level:
        return Refusal("invalid-issuer", "give acr_values or provider_enforces_level, not both")
    if get_resident_number(context.state) is None:
        return Refusal("no-resident-number", "an issuer identifies people by it")
    if get_member(context.state, department) is None:
        return Refusal("unknown-department", department)
    if is_retired(context.state, department):
        return Refusal("department-retired", department)
    portal = get_portal(context.state)
    is_same_portal = department == portal.department
    previous = portal.find_issuer(issuer.url)
    others = [each for each in portal.issuers if each != previous]
    if others and not is_same_portal:
        return Refusal("portal-exists", f"{portal.department} is the portal")
    if len(others) >= ISSUERS_MAX:
        return Refusal("limit-reached", f"there are already {ISSUERS_MAX} issuers")

    count = portal.registration_count
    if previous is not None and is_same_portal and issuer.keeps_identities_of(previous.issuer):
        if issuer == previous.issuer:
            return Refusal("nothing-to-change", f"{issuer.url} is already registered like this")
        registered = replace(previous, issuer=issuer)
    else:
        if previous is not None:
            _end_registration(context, previous)
        count += 1
        context.state.put_value(registration_key(count), Registration(ended_ms=None))
        registered = RegisteredIssuer(issuer, registration=count)
    issuers = sorted([*others, registered], key=lambda each: each.issuer.url)
    context.state.put_value(PORTAL, Portal(department, tuple(issuers), count))
    return None


def remove_issuer(context: Context, url: str) -> Refusal | None:
    """Remove an issuer. Its ID tokens are rejected from now on, and its consents end."""
    portal = get_portal(context.state)
    removed = portal.find_issuer(url)
    if removed is None:
        return Refusal("unknown-issuer", url)
    _end_registration(context, removed)
    remaining = tuple(each for each in portal.issuers if each != removed)
    department = portal.department if remaining else None
    context.state.put_value(PORTAL, replace(portal, department=department, issuers=remaining))
    return None


def remove_portal(context: Context) -> None:
    """Remove the portal with all its issuers, which ends every consent."""
    for issuer in get_issuers(context.state):
        remove_issuer(context, issuer.url)


def _end_registration(context: Context, registered: RegisteredIssuer) -> None:
    ended = Registration(ended_ms=context.time_ms)
    context.state.put_value(registration_key(registered.registration), ended)


def issuer_from_json(values: Mapping[str, Any]) -> Issuer:
    """Build an issuer from its JSON form, with the defaults of the HTTP API."""
    return Issuer(
        values["url"],
        values["person_claim"],
        values.get("represented_claim", ""),
        values.get("represented_until_claim", ""),
        values["client_id"],
        values.get("scope", DEFAULT_SCOPE),
        values.get("spelling", ""),
        tuple(values.get("acr_values", ())),
        values.get("provider_enforces_level", False),
        values.get("iat_is_auth_time", False),
    )
