"""Checks a proposal for mistakes that contracts cannot find, before anybody votes on it."""

from collections.abc import Mapping
from typing import Any

from common.identifiers import NumberFormat
from common.number_declaration import find_declaration_error
from contracts.issuers import Issuer
from contracts.membership import Action, AddIssuer, SetResidentNumber
from contracts.resident_number import get_patterns
from node.privacy.oidc.issuer_client import IssuerUnavailable, discover
from node.privacy.oidc.issuer_keys import fetch_keys
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem


async def check_action(department: DepartmentContext, action: Action) -> list[str]:
    """Check an action that the ledger would accept, and return warnings for its proposer.

    Raises:
        Problem: A resident number would have two spellings, or nobody could sign in at an issuer.
    """
    match action:
        case SetResidentNumber(number) if error := find_declaration_error(number):
            raise Problem("refused", error, code="invalid-resident-number")
        case AddIssuer():
            return await _check_issuer(department, action.issuer)
    return []


async def _check_issuer(department: DepartmentContext, issuer: Issuer) -> list[str]:
    number_format = NumberFormat(get_patterns(department.node.executed_view()), issuer.spelling)
    if (error := number_format.find_spelling_error()) is not None:
        raise Problem("refused", error, code="invalid-issuer")
    outgoing = department.shared.outgoing
    mirror = department.node.config.jwks_mirrors.get(issuer.url)
    try:
        metadata = {} if mirror else await discover(outgoing, issuer.url)
        if not await fetch_keys(outgoing, issuer.url, mirror or metadata["jwks_uri"]):
            raise IssuerUnavailable("its JWK Set has no supported signing key")
    except IssuerUnavailable as failure:
        detail = f"this node cannot get the keys of {issuer.url}: {failure}. {failure.remedy}"
        raise Problem("refused", detail.rstrip(". "), code="invalid-issuer") from None
    if mirror:
        return [f"only the keys were checked, because this node uses a mirror for {issuer.url}"]
    return _list_unadvertised(issuer, metadata)


def _list_unadvertised(issuer: Issuer, metadata: Mapping[str, Any]) -> list[str]:
    """These are only warnings, because a provider may advertise less than it supports.

    See OpenID Connect Discovery 1.0 §3.
    """
    scopes, claims = metadata.get("scopes_supported"), metadata.get("claims_supported")
    missing = []
    if isinstance(scopes, list):
        missing += [f"scope {each}" for each in issuer.scope.split() if each not in scopes]
    if isinstance(claims, list):
        for path in (issuer.person_claim, issuer.represented_claim, issuer.represented_until_claim):
            if path and path not in claims and path.partition(".")[0] not in claims:
                missing.append(f"claim {path}")
    return [f"{issuer.url} does not advertise the {each}; check the name" for each in missing]
