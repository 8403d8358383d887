"""Checks a proposal for mistakes that contracts cannot find, before anybody votes on it."""

from collections.abc import Iterator, Mapping
from typing import Any

from common.i18n import Language
from common.identifiers import NumberFormat
from common.number_declaration import find_declaration_error, list_ambiguous_patterns
from common.terms.proposals import describe_retained_evidence
from contracts.consortium import get_member, get_node, list_serving_nodes
from contracts.governance import get_open_proposals, get_proposal, is_open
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
from node.errors import LocalizedText
from node.privacy.oidc.issuer_client import IssuerUnavailable, discover, get_advertised
from node.privacy.oidc.issuer_keys import fetch_keys
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem


async def check_action(department: DepartmentContext, action: Action) -> list[str]:
    """Check an action that the ledger would accept, and return warnings for its proposer.

    Raises:
        Problem: A resident number would have two spellings or a spelling two meanings, an issuer
            is unusable or unsafe, a retirement would abandon evidence without saying so, or a title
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
            _check_level(department, action.issuer)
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


async def list_voter_warnings(department: DepartmentContext, proposal_id: bytes) -> list[str]:
    """Check an open proposal's issuer from this node, which has to verify its tokens too."""
    proposal = get_proposal(department.node.view(), proposal_id)
    if proposal is None or not isinstance(proposal.action, AddIssuer):
        return []
    if not is_open(proposal, time_ms=department.node.ledger_clock.now_ms()):
        return []
    try:
        return await _check_issuer(department, proposal.action.issuer)
    except Problem as problem:
        return [problem.detail]


def _check_level(department: DepartmentContext, issuer: Issuer) -> None:
    """The contracts accept an issuer without a level, because older ones must stay valid."""
    if department.node.rules >= 2 and not issuer.states_level:
        detail = (
            "say how strongly a person must sign in. List the accepted levels, as in "
            '"acr_values": ["substantial", "high"]. If the provider itself allows only strong '
            'sign-ins for this client, set "provider_enforces_level": true'
        )
        raise Problem("refused", detail, code="invalid-issuer")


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
    if issuer.iat_is_auth_time:
        _check_no_refresh_tokens(issuer, metadata)
    warnings: list[str] = []
    if not issuer.states_level:
        warnings.append(
            LocalizedText(
                "no node will check how strongly a person has signed in; that needs `acr_values`, "
                "and rules version 2"
            )
        )
    if mirror:
        text = LocalizedText(
            "only the keys were checked, because this node uses a mirror for %(url)s",
            url=issuer.url,
        )
        return [*warnings, text]
    return [*warnings, *_list_unadvertised(issuer, metadata)]


def _check_no_refresh_tokens(issuer: Issuer, metadata: Mapping[str, Any]) -> None:
    """A refresh token yields ID tokens with a new `iat`, for which nobody has signed in."""
    scopes = [*issuer.scope.split(), *get_advertised(metadata, "scopes")]
    if not metadata:
        detail = LocalizedText(
            "this node uses a mirror, so it cannot check that %(url)s offers no refresh tokens. "
            "Have a department that reaches the provider check `iat_is_auth_time` and propose it",
            url=issuer.url,
        )
    elif "refresh_token" in get_advertised(metadata, "grant_types") or "offline_access" in scopes:
        detail = LocalizedText(
            "%(url)s offers refresh tokens, with which the portal could act without the person. "
            "Remove `iat_is_auth_time`, and have the provider put `auth_time` into its ID tokens",
            url=issuer.url,
        )
    else:
        return
    raise Problem("refused", detail, code="invalid-issuer")


def _list_unadvertised(issuer: Issuer, metadata: Mapping[str, Any]) -> Iterator[str]:
    """These are only warnings, because a provider may advertise less than it supports.

    See OpenID Connect Discovery 1.0 §3.
    """
    url = issuer.url
    scopes, claims = get_advertised(metadata, "scopes"), get_advertised(metadata, "claims")
    for scope in issuer.scope.split():
        if scopes and scope not in scopes:
            yield LocalizedText(
                "%(url)s does not advertise the scope %(name)s; check the name", url=url, name=scope
            )
    for path in (issuer.person_claim, issuer.represented_claim, issuer.represented_until_claim):
        if claims and path and path not in claims and path.partition(".")[0] not in claims:
            yield LocalizedText(
                "%(url)s does not advertise the claim %(name)s; check the name", url=url, name=path
            )
    for level in issuer.acr_values:
        if level not in get_advertised(metadata, "acr_values"):
            yield LocalizedText(
                "%(url)s does not advertise the level %(name)s; check the name", url=url, name=level
            )
    if "auth_time" not in claims and not issuer.iat_is_auth_time:
        yield LocalizedText(
            "%(url)s does not advertise the claim `auth_time`. If its ID tokens lack it, nobody "
            "can sign in. A provider without sessions needs `iat_is_auth_time`",
            url=url,
        )
