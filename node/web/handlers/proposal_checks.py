"""Checks a proposal for mistakes that contracts cannot find, before anybody votes on it."""

from collections.abc import Iterator, Mapping
from typing import Any

from common.i18n import Language
from common.identifiers import NumberFormat
from common.number_declaration import find_declaration_error, list_ambiguous_patterns
from common.terms.proposals import describe_retained_evidence
from contracts.consortium import get_member, get_node, list_serving_nodes
from contracts.governance import get_open_proposals
from contracts.issuers import Issuer, get_issuers, get_portal
from contracts.membership import (
    Action,
    AddIssuer,
    RenameDepartment,
    RetireDepartment,
    RetireNode,
    SetResidentNumber,
    SuspendDepartment,
)
from contracts.resident_number import get_patterns
from contracts.retained_evidence import find_retained_evidence
from ledger.types import NodeId
from node.privacy.oidc.issuer_client import IssuerUnavailable, discover
from node.privacy.oidc.issuer_keys import fetch_keys
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem


async def check_action(department: DepartmentContext, action: Action) -> list[str]:
    """Check an action that the ledger would accept, and return warnings for its proposer.

    Raises:
        Problem: A resident number would have two spellings or a spelling two meanings, nobody could
            sign in at an issuer, a retirement would abandon evidence without saying so, or a title
            would mislead.
    """
    match action:
        case SetResidentNumber(number) if error := find_declaration_error(number):
            raise Problem("refused", error, code="invalid-resident-number")
        case SetResidentNumber(number):
            await in_thread(_check_patterns, department, number.patterns, executor=REQUEST_POOL)
            return []
        case AddIssuer():
            await in_thread(_check_spelling, department, action.issuer, executor=REQUEST_POOL)
            return await _check_issuer(department, action.issuer)
    return await in_thread(_check_membership_change, department, action, executor=REQUEST_POOL)


def _list_proposed(department: DepartmentContext, view: LedgerView) -> list[Action]:
    now_ms = department.node.ledger_clock.now_ms()
    return [
        proposal.action
        for name in view.read_members()
        for proposal in get_open_proposals(view, name, time_ms=now_ms)
    ]


def _check_patterns(department: DepartmentContext, patterns: tuple[str, ...]) -> None:
    """Refuse patterns that the spelling of a registered or proposed issuer can produce."""
    with open_snapshot(department) as view:
        proposed = [
            each.issuer for each in _list_proposed(department, view) if isinstance(each, AddIssuer)
        ]
        issuers, current = [*get_issuers(view), *proposed], get_patterns(view)
    for issuer in issuers:
        # A pattern that is in use cannot be removed, and must not prevent adding others.
        known = list_ambiguous_patterns(current, issuer.spelling)
        for pattern in list_ambiguous_patterns(patterns, issuer.spelling):
            if pattern not in known:
                detail = (
                    f"{_describe_ambiguity(pattern, issuer)}. Narrow the pattern, for example to "
                    "the prefixes that the spelling does not have"
                )
                raise Problem("refused", detail, code="invalid-resident-number")


def _check_spelling(department: DepartmentContext, issuer: Issuer) -> None:
    """Refuse a new spelling that a declared or proposed pattern can match."""
    with open_snapshot(department) as view:
        if (issuer.url, issuer.spelling) in {
            (each.url, each.spelling) for each in get_issuers(view)
        }:
            return
        declarations = [get_patterns(view)] + [
            each.resident_number.patterns
            for each in _list_proposed(department, view)
            if isinstance(each, SetResidentNumber)
        ]
    for patterns in declarations:
        for pattern in list_ambiguous_patterns(patterns, issuer.spelling):
            detail = (
                f"{_describe_ambiguity(pattern, issuer)}. Use a claim with another spelling, or "
                "have the pattern's proposal withdrawn if it is still open"
            )
            raise Problem("refused", detail, code="invalid-issuer")


def _describe_ambiguity(pattern: str, issuer: Issuer) -> str:
    return (
        f"the pattern {pattern} can match a number in the spelling {issuer.spelling} of "
        f"{issuer.url}, so one value could stand for two persons"
    )


def _check_membership_change(department: DepartmentContext, action: Action) -> list[str]:
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        match action:
            case RetireDepartment():
                return _check_retirement(view, action, now_ms)
            case SuspendDepartment(name, keep_access_log=True):
                return [*_list_merger_gaps(view, name), *_list_stranded(view, name)]
            case RetireNode():
                return _list_unserved_evidence(view, action.node_id, now_ms)
            case RenameDepartment():
                return _check_title(view, action)
    return []


def _check_retirement(view: LedgerView, action: RetireDepartment, now_ms: int) -> list[str]:
    name = action.department
    warnings = _list_stranded(view, name)
    evidence = find_retained_evidence(view.reader.get, view, name, time_ms=now_ms)
    if evidence is None:
        return warnings
    text = describe_retained_evidence(Language("en"), name, **evidence._asdict())
    if not action.abandon_evidence:
        raise Problem("evidence-retained", text.rstrip("."))
    return [text, *warnings]


def _list_stranded(view: LedgerView, host: str) -> list[str]:
    return [
        f"{host} hosts {name}, which will serve nothing until it has another host"
        for name, member in view.read_members().items()
        if member.host and member.host.department == host and member.status != "retired"
    ]


def _list_merger_gaps(view: LedgerView, name: str) -> Iterator[str]:
    """Yield the steps of a merger that have been skipped, or that would stop the access log."""
    portal = get_portal(view).department
    if portal == name:
        yield f"{name} is the portal, so My data will stop; move the portal first"
    if not list_serving_nodes(view, name):
        yield f"no node serves {name}, so its access log is unavailable until it has a host"
    offered = [
        dataset.offer.name
        for dataset in view.datasets(name)
        if dataset.status == "offered" and not dataset.is_access_log
    ]
    if offered:
        yield f"{name} has not withdrawn these datasets: {', '.join(offered)}"


def _list_unserved_evidence(view: LedgerView, node_id: NodeId, now_ms: int) -> list[str]:
    node = get_node(view, node_id)
    if node is None or list_serving_nodes(view, node.department) != (node_id,):
        return []
    if find_retained_evidence(view.reader.get, view, node.department, time_ms=now_ms) is None:
        return []
    return [
        f"no other node serves {node.department}, whose access log will be unavailable. Back up "
        "this node before the vote; see docs/guides/merging-departments.md"
    ]


def _check_title(view: LedgerView, action: RenameDepartment) -> list[str]:
    titles = {action.title, *dict(action.translations).values()}
    if any(title != " ".join(title.split()) for title in titles):
        raise Problem(
            "invalid-request", "a title must be one line, with single spaces between words"
        )
    for name, other in view.read_members().items():
        is_taken = not titles.isdisjoint({other.title, *dict(other.translations).values()})
        if is_taken and name != action.department and other.status == "active":
            raise Problem("invalid-request", f"{name} already has this title; choose another")
    member = get_member(view, action.department)
    dropped = dict(member.translations if member else ()).keys() - dict(action.translations)
    return [f"the title will no longer have a translation into {tag}" for tag in sorted(dropped)]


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
