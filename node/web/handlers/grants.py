"""Requests, amends and approves grants.

The other decisions, such as refusing or revoking, need no preparation. Routes and pages pass their
records straight to `node.web.handlers.submit.write`. `contracts.grant_lifecycle` has the rules for
all.
"""

from collections.abc import Sequence
from difflib import get_close_matches
from functools import partial

import msgspec

from common.conditions import check_dates
from contracts import grants as contract
from contracts.access_modes import default_modes
from contracts.catalogue import FIELDS_MAX, Dataset, get_dataset
from contracts.consortium import get_setting
from contracts.limits import Hours, Limits, Rate
from contracts.row_filters import InvalidRowFilter, RowCondition, RowFilter, normalize_row_filter
from contracts.vocabularies import get_current_terms
from node.web.handlers.catch_up import catch_up, read_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import (
    DryRunResult,
    GrantLimits,
    GrantRequestBody,
    PartialApprovalBody,
    RowFilterCondition,
    WriteResult,
)
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token

YEAR_MS = 365 * 86_400_000
"""Default validity period of a grant."""

CLOCK_SKEW_MS = 60_000
"""How far a clock may have moved backwards between two attempts of a request."""


async def request_grant(
    department: DepartmentContext, token: Token, payload: GrantRequestBody, options: WriteOptions
) -> WriteResult | DryRunResult:
    """Request a grant from a provider."""
    await catch_up_with_dataset(department, payload)
    body = partial(build_grant_request, department, payload)
    return await write(department, token, options, kind="grant.request", body=body)


async def amend_grant(
    department: DepartmentContext,
    token: Token,
    grant_id: str,
    payload: GrantRequestBody,
    options: WriteOptions,
) -> WriteResult | DryRunResult:
    """Request a new version of a grant as its consumer, to change or renew it."""
    await catch_up(department)  # the omitted terms are those of the current version

    def body(first_attempt: contract.GrantAmend | None) -> contract.GrantAmend:
        first_request = None if first_attempt is None else first_attempt.request
        grant_state = contract.get_grant(department.node.view(), bytes.fromhex(grant_id))
        request = build_grant_request(department, payload, first_request, amended=grant_state)
        if grant_state is not None:
            request = _keep_omitted_terms(request, payload, grant_state)
        return contract.GrantAmend(bytes.fromhex(grant_id), request)

    return await write(department, token, options, kind="grant.amend", body=body)


async def approve_grant(
    department: DepartmentContext,
    token: Token,
    grant_id: str,
    options: WriteOptions,
    version: int,
    part: PartialApprovalBody | None = None,
) -> WriteResult | DryRunResult:
    """Approve a pending version, as the provider or a co-approver.

    Args:
        grant_id: The full ID, in hexadecimal.
        version: The pending version that the approver has read.
        part: The terms to approve. None approves the whole request.

    Raises:
        Problem: The version is unknown, the ledger refuses the approval, or the wait timed out.
    """

    def read_grant() -> contract.Grant:
        grant = contract.get_grant(department.node.view(), bytes.fromhex(grant_id))
        if grant is None or grant.versions < version:
            raise Problem("not-found", f"there is no version {version} of grant {grant_id}")
        return grant

    approved_part = None
    if part is not None:
        grant_state = await read_with_catch_up(department, read_grant)
        request = get_requested_terms(grant_state)
        approved_part = build_partial_approval(department, request, part)
        if contract.is_whole_request(request, approved_part):
            approved_part = None  # or the ledger would say that only a part was approved
    body = contract.GrantApprove(bytes.fromhex(grant_id), version, approved_part)
    return await write(department, token, options, kind="grant.approve", body=body)


async def catch_up_with_dataset(department: DepartmentContext, payload: GrantRequestBody) -> None:
    """Wait for a read barrier if this node does not know the requested dataset.

    A request's defaults come from this node's state, which may lag behind a write that another node
    has already confirmed. If no leader answers, the state stays as it is.
    """
    if get_dataset(department.node.view(), payload.provider, payload.dataset) is None:
        await catch_up(department)


def get_requested_terms(grant: contract.Grant) -> contract.GrantRequest:
    """Return the terms that the consumer last requested, before any approver narrowed them."""
    if grant.pending is not None:
        return grant.latest_request
    return grant.original_request or grant.request


def get_amendment_start_ms(
    department: DepartmentContext, grant: contract.Grant, until_ms: int
) -> int:
    """Return the start of an amendment that ends at `until_ms`: the grant's, unless it renews it.

    A renewal starts now, because the longest validity, the longest deferral and a policy's `days`
    count from the start. The contracts let no amendment start in the future.
    """
    now_ms = department.node.ledger_clock.now_ms()
    from_ms = grant.request.valid_from_ms
    latest_ms = from_ms + get_setting(department.node.view(), "grant-validity-max-ms")
    is_renewal = until_ms > min(grant.request.valid_until_ms, latest_ms)
    return now_ms if is_renewal else min(from_ms, now_ms)


def _keep_omitted_terms(
    request: contract.GrantRequest, payload: GrantRequestBody, grant: contract.Grant
) -> contract.GrantRequest:
    """Fill in the grant's current terms where an amendment omits them."""
    current = grant.request
    omitted = [
        name for name in ("modes", "row_filter", "applications") if getattr(payload, name) is None
    ]
    omitted.extend(
        {"description", "legal_reference", "limits", "onward"} - payload.model_fields_set
    )
    disclosure = (payload.disclosure, payload.deferred_until_ms)
    current_disclosure = (current.disclosure, grant.deferred_until_ms)  # as `GET` returns it
    if disclosure in ((None, 0), current_disclosure):
        omitted.extend(contract.DISCLOSURE_FIELDS)
    unchanged = {name: getattr(current, name) for name in omitted}
    return msgspec.structs.replace(request, **unchanged)


def build_grant_request(
    department: DepartmentContext,
    payload: GrantRequestBody,
    first_attempt: contract.GrantRequest | None,
    *,
    amended: contract.Grant | None = None,
) -> contract.GrantRequest:
    """Convert a request body to the contract's type, filling in defaults.

    Args:
        first_attempt: The first attempt of a retried request. Its start time is reused, unless that
            is in the future, which means that this is a different request.
        amended: The grant to amend. Its purpose and legal basis may have left the vocabulary.

    Raises:
        Problem: The purpose or legal basis is not in the vocabulary.
    """
    terms = get_current_terms(department.node.view())
    if amended is None or payload.purpose != amended.request.purpose:
        check_term("unknown-purpose", payload.purpose, terms.purposes)
    if amended is None or payload.legal_basis != amended.request.legal_basis:
        check_term("unknown-legal-basis", payload.legal_basis, terms.legal_bases)
    from_ms = payload.valid_from_ms
    if from_ms is None:
        from_ms = department.node.ledger_clock.now_ms()
        if first_attempt is not None and first_attempt.valid_from_ms < from_ms + CLOCK_SKEW_MS:
            from_ms = first_attempt.valid_from_ms
        elif amended is not None and payload.valid_until_ms is not None:
            from_ms = get_amendment_start_ms(department, amended, payload.valid_until_ms)
    until_ms = payload.valid_until_ms
    if until_ms is None:
        until_ms = min(from_ms + (payload.valid_for_ms or YEAR_MS), 2**63 - 1)
    dataset = get_dataset(department.node.view(), payload.provider, payload.dataset)
    if len(payload.fields) > FIELDS_MAX:
        detail = f"a grant has at most {FIELDS_MAX} fields; divide them among several grants"
        raise Problem("invalid-request", detail)
    modes = payload.modes or default_modes(dataset, limits_subjects=payload.limits.subjects_max > 0)
    return contract.GrantRequest(
        provider=payload.provider,
        dataset=payload.dataset,
        fields=tuple(sorted(payload.fields)),
        purpose=payload.purpose,
        description=payload.description,
        legal_basis=payload.legal_basis,
        legal_reference=payload.legal_reference,
        valid_from_ms=from_ms,
        valid_until_ms=until_ms,
        limits=_convert_limits(payload.limits),
        onward=payload.onward,
        applications=tuple(sorted(set(payload.applications or ()))),
        disclosure=payload.disclosure or "open",
        deferred_until_ms=payload.deferred_until_ms,
        modes=tuple(sorted(set(modes))),
        row_filter=_convert_row_filter(payload.row_filter, dataset),
    )


def _convert_row_filter(
    conditions: Sequence[RowFilterCondition] | None, dataset: Dataset | None
) -> RowFilter:
    """Return the canonical filter. An invalid one is left as it is, for the contract to refuse.

    Raises:
        Problem: A date stands where a time is needed, which the canonical form would conceal.
    """
    row_filter = tuple(
        RowCondition(each.field, each.operator, tuple(each.values)) for each in conditions or ()
    )
    if dataset is None:
        return row_filter
    try:
        check_dates(row_filter, dataset)
    except InvalidRowFilter as error:
        raise Problem("refused", str(error), code="invalid-row-filter") from None
    try:
        return normalize_row_filter(row_filter, dataset)
    except InvalidRowFilter:
        return row_filter


def _convert_limits(limits: GrantLimits) -> Limits:
    rate = None if limits.rate is None else Rate(limits.rate.exchanges, limits.rate.window_ms)
    hours = None
    if limits.hours is not None:
        hours = Hours(limits.hours.from_minute, limits.hours.until_minute, limits.hours.utc_offset)
    return Limits(
        exchanges_max=limits.exchanges_max,
        rows_max=limits.rows_max,
        size_bytes_max=limits.size_bytes_max,
        rate=rate,
        hours=hours,
        subjects_max=limits.subjects_max,
    )


def build_partial_approval(
    department: DepartmentContext, request: contract.GrantRequest, part: PartialApprovalBody
) -> contract.PartialApproval:
    """Convert a partial approval to the contract's type. Omitted values stay as requested."""
    limits = request.limits
    if part.limits is not None:
        converted = _convert_limits(part.limits)
        overrides = {name: getattr(converted, name) for name in part.limits.model_fields_set}
        limits = msgspec.structs.replace(limits, **overrides)
    until_ms = request.valid_until_ms if part.valid_until_ms is None else part.valid_until_ms
    dataset = get_dataset(department.node.view(), request.provider, request.dataset)
    fields = request.fields if part.fields is None else tuple(sorted(part.fields))
    return contract.PartialApproval(
        fields=fields,
        valid_until_ms=until_ms,
        limits=limits,
        onward=request.onward if part.onward is None else part.onward,
        modes=tuple(sorted(set(part.modes or request.modes))),
        row_filter=_convert_row_filter(part.row_filter, dataset),
    )


def check_term(code: str, term: str, vocabulary: Sequence[str]) -> None:
    """Raise Problem unless the term is known. The error suggests similar terms."""
    if term in vocabulary:
        return
    by_local_name = {name.partition(":")[2].lower(): name for name in vocabulary}
    similar = get_close_matches(term.rpartition(":")[2].lower(), by_local_name, n=3)
    if similar:
        suggestions = " or ".join(by_local_name[name] for name in similar)
        hint = f"did you mean {suggestions}?"
    else:
        hint = f"the vocabulary has {', '.join(vocabulary)}"
    raise Problem("refused", f"{term}: {hint}", code=code)
