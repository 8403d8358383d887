"""Sign-in issuers: the OpenID Connect providers trusted to authenticate data subjects.

A governance vote adds, replaces or removes an issuer (`contracts.membership`). Data providers
fetch its signing keys themselves and verify every ID token, so a department that runs a portal
cannot impersonate a person.
"""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta

from contracts.consortium import get_member
from contracts.refusals import Refusal
from contracts.state import ISSUERS, Context, View, read
from ledger.codec import Decoder, Format, encode
from ledger.types import Identifier

ISSUERS_MAX = 16
"""Maximum number of issuers."""

PORTALS_MAX = 16
"""Maximum number of portals per issuer."""

Claim = Annotated[str, Meta(max_length=100)]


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
        person_claim: The claim that contains the person's identifier as used in datasets, or a list
            of the current identifier followed by former ones.
        represented_claim: The same for a person whom the user represents, such as a child. Empty if
            the issuer does not support representatives.
        represented_until_claim: The claim that contains the end of the representation, in the
            format of `exp`.
        portals: One per department, sorted by department, each with its own client id.
    """

    url: Annotated[str, Meta(min_length=9, max_length=200, pattern=r"\Ahttps://[!-~]+\Z")]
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


def get_portal_client_ids(view: View, department: str) -> dict[str, str]:
    """Return the client ids of a department's portal, by the URL of each trusted issuer."""
    return {
        issuer.url: portal.client_id
        for issuer in get_issuers(view)
        for portal in issuer.portals
        if portal.department == department
    }


def add_issuer(context: Context, issuer: Issuer) -> Refusal | None:
    """Add an issuer, replacing any existing one with the same URL."""
    problem = _find_issuer_error(issuer)
    if problem is not None:
        return Refusal("invalid-issuer", problem)
    for entry in issuer.portals:
        if get_member(context.state, entry.department) is None:
            return Refusal("unknown-department", entry.department)
    current = get_issuers(context.state)
    if issuer in current:
        return Refusal("nothing-to-change", f"{issuer.url} is already registered like this")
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
    if len({entry.client_id for entry in issuer.portals}) < len(issuer.portals):
        return "two portals have the same client id, so each could use the other's ID tokens"
    if bool(issuer.represented_claim) != bool(issuer.represented_until_claim):
        return "represented_claim and represented_until_claim must be given together"
    return None


def issuer_from_json(values: Mapping[str, Any]) -> Issuer:
    """Build an issuer from its JSON form."""
    portals = [Portal(entry["department"], entry["client_id"]) for entry in values["portals"]]
    return Issuer(
        values["url"],
        values["person_claim"],
        values["represented_claim"],
        values["represented_until_claim"],
        tuple(sorted(portals, key=lambda entry: entry.department)),
    )


def issuer_to_json(issuer: Issuer) -> dict[str, Any]:
    """Convert an issuer to its JSON form. The inverse of `issuer_from_json`."""
    return {
        "url": issuer.url,
        "person_claim": issuer.person_claim,
        "represented_claim": issuer.represented_claim,
        "represented_until_claim": issuer.represented_until_claim,
        "portals": [
            {"department": entry.department, "client_id": entry.client_id}
            for entry in issuer.portals
        ],
    }
