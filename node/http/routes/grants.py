"""Routes of grants: request, decide, look up."""

from collections.abc import Sequence
from difflib import get_close_matches
from functools import partial
from typing import Annotated, Literal

import msgspec
from fastapi import APIRouter, Query

from contracts import grants as contract
from contracts.grants import grant, parse_grant
from contracts.limits import Hours, Limits, Rate
from contracts.state import acts_list, receipts_list
from contracts.vocabularies import terms_in_force
from ledger import store_keys
from ledger.store_keys import find_record, place_of, read_leaf
from node.http.authorization import GrantPath, Reader, ServiceDep, Steward
from node.http.pagination import (
    Consistent,
    CursorQuery,
    LimitQuery,
    grant_view,
    page,
    record_view,
    snapshot_of,
)
from node.http.parameters import check_departments
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
    Decision,
    DryRunResult,
    GrantLimits,
    GrantPage,
    GrantPart,
    GrantRequestBody,
    GrantView,
    Name,
    NewDeferral,
    RecordPage,
    WriteResult,
)
from node.http.submit import Options, write

router = APIRouter(prefix="/grants", tags=["grants"], route_class=StrictRoute)

VersionQuery = Annotated[
    int | None,
    Query(ge=1, lt=2**63, description="the version meant; by default the one that waits"),
]

YEAR_MS = 365 * 86_400_000
"""Validity of a grant if the request does not name one."""

CLOCKS_APART_MS = 60_000
"""How far a clock may have gone back between two tries of a request, in milliseconds."""

_PREFIX = store_keys.STATE_VALUE + b"grant/"


@router.post("", status_code=201)
async def request_grant(
    service: ServiceDep,
    token: Steward,
    wanted: GrantRequestBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Request a grant from a provider. The record id in the answer is the grant's id."""
    body = partial(requested, service, wanted)
    return await write(service, token, options, kind="grant.request", body=body)


@router.get("", dependencies=[Consistent])
def list_grants(
    service: ServiceDep,
    _: Reader,
    consumer: Annotated[Name | None, Query()] = None,
    provider: Annotated[Name | None, Query()] = None,
    status: Annotated[
        Literal["requested", "approved", "suspended", "refused", "revoked", "withdrawn"] | None,
        Query(),
    ] = None,
    overdue: Annotated[
        bool | None, Query(description="only those whose deciders are late, or are not")
    ] = None,
    waits_for: Annotated[
        Name | None, Query(description="only those with which it is this department's turn, or me")
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> GrantPage:
    """List grants, filtered by the queries."""
    now_ms = service.node.ledger_clock.now_ms()
    if waits_for == "me":
        waits_for = service.author.department
    with snapshot_of(service) as view:
        check_departments(view, consumer, provider, waits_for)

        def parse(_: bytes, value: bytes) -> GrantView | None:
            known = parse_grant(value)
            fits = (
                consumer in (None, known.consumer)
                and provider in (None, known.request.provider)
                and status in (None, known.status)
            )
            if waits_for is not None:
                found = contract.turn(view, known, time_ms=now_ms)
                fits = fits and found is not None and waits_for in found.departments
            if not fits:
                return None
            shown = grant_view(view, known, time_ms=now_ms)
            return shown if overdue in (None, shown.overdue) else None

        items, following = page(service, view, _PREFIX, cursor, limit, parse)
    return GrantPage(items=items, next=following)


@router.get("/{grant_id}", dependencies=[Consistent])
def show_grant(service: ServiceDep, _: Reader, grant_id: GrantPath) -> GrantView:
    """Get one grant. `lets_through` tells whether it allows an exchange now."""
    view = service.node.view()
    known = grant(view, bytes.fromhex(grant_id))
    if known is None:
        raise Problem("not-found", f"there is no grant {grant_id}")
    return grant_view(view, known, time_ms=service.node.ledger_clock.now_ms())


@router.get("/{grant_id}/receipts", dependencies=[Consistent])
def list_receipts(
    service: ServiceDep,
    _: Reader,
    grant_id: GrantPath,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> RecordPage:
    """List the receipt records under a grant, in the order of the ledger."""
    return _records(service, grant_id, receipts_list(bytes.fromhex(grant_id)), cursor, limit)


@router.get("/{grant_id}/history", dependencies=[Consistent])
def list_acts(
    service: ServiceDep,
    _: Reader,
    grant_id: GrantPath,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> RecordPage:
    """List everything done about a grant, and by whom, in the order of the ledger."""
    return _records(service, grant_id, acts_list(bytes.fromhex(grant_id)), cursor, limit)


def _records(
    service: ServiceDep, grant_id: str, list_key: bytes, cursor: str | None, limit: int
) -> RecordPage:
    """Return a page of records from one of the grant's lists."""
    with snapshot_of(service) as view:
        if grant(view, bytes.fromhex(grant_id)) is None:
            raise Problem("not-found", f"there is no grant {grant_id}")
        reader = view.reader

        def parse(_: bytes, item: bytes) -> object:
            place = find_record(reader.get, item[:32])
            assert place is not None, "a record of a list is on the ledger"
            leaf = read_leaf(reader.get, place.leaf_index)
            return record_view(leaf, **place._asdict(), raw=None)

        prefix = store_keys.LIST_ITEM + place_of(list_key)
        items, following = page(service, view, prefix, cursor, limit, parse)
    return RecordPage(items=items, next=following)


@router.post("/{grant_id}/amend")
async def amend_grant(
    service: ServiceDep,
    token: Steward,
    grant_id: GrantPath,
    wanted: GrantRequestBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Request another version of a grant as its consumer, to change or renew it.

    It begins when it is approved, so `valid_from_ms` may not be later than now.
    """

    def body(first: contract.GrantAmend | None) -> contract.GrantAmend:
        request = requested(service, wanted, None if first is None else first.request)
        known = grant(service.node.view(), bytes.fromhex(grant_id))
        shown = (wanted.disclosure, wanted.deferred_until_ms)
        if known is not None and shown in (
            (None, 0),
            (known.request.disclosure, known.disclosed_from_ms),  # as `GET` shows it
        ):
            kept = {name: getattr(known.request, name) for name in contract.DISCLOSURE_FIELDS}
            request = msgspec.structs.replace(request, **kept)
        return contract.GrantAmend(bytes.fromhex(grant_id), request)

    return await write(service, token, options, kind="grant.amend", body=body)


@router.post("/{grant_id}/accept")
async def accept_grant(
    service: ServiceDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
    version: VersionQuery = None,
) -> WriteResult | DryRunResult:
    """Take a waiting version into review, as the provider."""

    def body(first: contract.GrantAccept | None) -> contract.GrantAccept:
        named = version or _waiting(service, grant_id, first)
        return contract.GrantAccept(bytes.fromhex(grant_id), named)

    return await write(service, token, options, kind="grant.accept", body=body)


@router.post("/{grant_id}/approve")
async def approve_grant(
    service: ServiceDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
    part: GrantPart | None = None,
    version: VersionQuery = None,
) -> WriteResult | DryRunResult:
    """Approve a waiting version, as the provider or a co-approver. With a body: a part of it.

    The grant then allows what every decider has approved. `GET /v1/grants/{grant_id}` shows in
    `wanted` what its consumer had requested.
    """

    def body(first: contract.GrantApprove | None) -> contract.GrantApprove:
        named = version or _waiting(service, grant_id, first)
        known = None if part is None else grant(service.node.view(), bytes.fromhex(grant_id))
        if part is None or known is None:
            return contract.GrantApprove(bytes.fromhex(grant_id), named)
        request = known.asked if known.pending is not None else known.wanted or known.request
        return contract.GrantApprove(bytes.fromhex(grant_id), named, part_of(request, part))

    return await write(service, token, options, kind="grant.approve", body=body)


@router.post("/{grant_id}/defer")
async def defer_grant(
    service: ServiceDep, token: Steward, grant_id: GrantPath, wanted: NewDeferral, options: Options
) -> WriteResult | DryRunResult:
    """Move the end of a grant's deferral, as the provider or a co-approver."""
    body = contract.GrantDefer(bytes.fromhex(grant_id), wanted.until_ms, wanted.reason)
    return await write(service, token, options, kind="grant.defer", body=body)


def _reply(word: str, words: str) -> None:
    """Add a route that comments on a waiting version."""

    async def reply(
        service: ServiceDep,
        token: Steward,
        grant_id: GrantPath,
        decision: Decision,
        options: Options,
        version: VersionQuery = None,
    ) -> WriteResult | DryRunResult:
        def body(first: contract.GrantReply | None) -> contract.GrantReply:
            named = version or _waiting(service, grant_id, first)
            return contract.GrantReply(bytes.fromhex(grant_id), decision.reason, named)

        return await write(service, token, options, kind=f"grant.{word}", body=body)

    router.post(f"/{{grant_id}}/{word}", name=f"{word}_grant", description=words)(reply)


def _decide(word: str, words: str) -> None:
    """Add a route that suspends, resumes or ends a whole grant."""

    async def decide(
        service: ServiceDep,
        token: Steward,
        grant_id: GrantPath,
        decision: Decision,
        options: Options,
    ) -> WriteResult | DryRunResult:
        body = contract.GrantDecision(bytes.fromhex(grant_id), decision.reason)
        return await write(service, token, options, kind=f"grant.{word}", body=body)

    router.post(f"/{{grant_id}}/{word}", name=f"{word}_grant", description=words)(decide)


_reply("ask", "Ask the consumer for more information, as the provider or a co-approver.")
_reply("answer", "Answer that question, as the consumer.")
_reply("refuse", "Refuse a waiting version with a reason, as the provider or a co-approver.")
_reply(
    "retract", "Take back a waiting version, as the consumer. A version in force stays in force."
)
_decide("suspend", "Suspend a grant, as the provider or a co-approver.")
_decide("resume", "End this department's suspension of a grant. Those of others stay.")
_decide("revoke", "End a grant at once, as the provider or a co-approver.")
_decide("withdraw", "Give a grant back, as the consumer.")


def requested(
    service: ServiceDep, wanted: GrantRequestBody, first: contract.GrantRequest | None
) -> contract.GrantRequest:
    """Convert a request to the contract's form. Raises Problem if a term is not in the vocabulary.

    first: the first try of a repeated request, whose start time is kept. If that time is still to
    come, the request is another one.
    """
    terms = terms_in_force(service.node.view())
    check_term("unknown-purpose", wanted.purpose, terms.purposes)
    check_term("unknown-legal-basis", wanted.legal_basis, terms.legal_bases)
    from_ms = wanted.valid_from_ms
    if from_ms is None:
        from_ms = service.node.ledger_clock.now_ms()
        if first is not None and first.valid_from_ms < from_ms + CLOCKS_APART_MS:
            from_ms = first.valid_from_ms
    until_ms = wanted.valid_until_ms
    if until_ms is None:
        until_ms = min(from_ms + (wanted.valid_for_ms or YEAR_MS), 2**63 - 1)
    return contract.GrantRequest(
        provider=wanted.provider,
        dataset=wanted.dataset,
        fields=tuple(sorted(wanted.fields)),
        purpose=wanted.purpose,
        description=wanted.description,
        legal_basis=wanted.legal_basis,
        legal_reference=wanted.legal_reference,
        valid_from_ms=from_ms,
        valid_until_ms=until_ms,
        limits=_limits(wanted.limits),
        onward=wanted.onward,
        disclosure=wanted.disclosure or "open",
        deferred_until_ms=wanted.deferred_until_ms,
    )


def _limits(given: GrantLimits) -> Limits:
    """Convert limits to the contract's form."""
    rate = None if given.rate is None else Rate(given.rate.exchanges, given.rate.window_ms)
    hours = None
    if given.hours is not None:
        hours = Hours(given.hours.from_minute, given.hours.until_minute, given.hours.utc_offset)
    return Limits(
        exchanges_max=given.exchanges_max,
        rows_max=given.rows_max,
        size_bytes_max=given.size_bytes_max,
        rate=rate,
        hours=hours,
        subjects_max=given.subjects_max,
        subjects_named=given.subjects_named,
    )


def part_of(request: contract.GrantRequest, given: GrantPart) -> contract.PartialApproval:
    """Convert a part to the contract's form. Everything that is left out stays as requested."""
    limits = request.limits
    if given.limits is not None:
        wanted = _limits(given.limits)
        chosen = {name: getattr(wanted, name) for name in given.limits.model_fields_set}
        limits = msgspec.structs.replace(limits, **chosen)
    until_ms = request.valid_until_ms if given.valid_until_ms is None else given.valid_until_ms
    return contract.PartialApproval(
        fields=request.fields if given.fields is None else tuple(sorted(given.fields)),
        valid_until_ms=until_ms,
        limits=limits,
        onward=request.onward if given.onward is None else given.onward,
    )


def check_term(code: str, given: str, known: Sequence[str]) -> None:
    """Raise Problem unless the term is known. The error suggests similar terms."""
    if given in known:
        return
    plain = {name.partition(":")[2].lower(): name for name in known}
    near = get_close_matches(given.rpartition(":")[2].lower(), plain, n=3)
    hint = (
        f"did you mean {' or '.join(plain[each] for each in near)}?"
        if near
        else (f"the vocabulary has {', '.join(known)}")
    )
    raise Problem("refused", f"{given}: {hint}", code=code)


def _waiting(
    service: ServiceDep,
    grant_id: str,
    first: contract.GrantAccept | contract.GrantApprove | contract.GrantReply | None,
) -> int:
    """Return the version that waits by this node's ledger, else the one that the first try named.

    So a key that was used for one version is refused for the next one.
    """
    known = grant(service.node.view(), bytes.fromhex(grant_id))
    if known is not None and known.pending is not None:
        return known.pending.version
    return 1 if first is None else first.version
