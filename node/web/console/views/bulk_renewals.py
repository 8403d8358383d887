"""The pages on which a steward renews many grants, or approves many renewals.

Both have three steps: a selection, a summary from a dry run, and the results.
`node.web.handlers.renewals` decides which grants qualify.
"""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlencode

from anyio.to_thread import run_sync
from starlette.datastructures import FormData

from common.i18n import N_
from common.terms.grant_warnings import list_warnings
from contracts.grants import Grant, get_next_action, has_ended
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView
from node.web.console.confirmation import require_confirmation
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    parse_end_date,
)
from node.web.console.views.grants import GrantFilter, read_filters
from node.web.handlers import renewals
from node.web.handlers.grant_dates import find_last_use_ms
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.renewals import REASONS, RenewalResult
from node.web.handlers.schemas.sharing import RENEWALS_MAX
from node.web.handlers.submit import refusal_problem

STATUSES = {"": N_("Not ended"), "expired": N_("Expired")}
"""The grants that a consumer can choose from. Expired ones are never selected by default."""

LEFT_OUT_SHOWN_MAX = 100
"""Grants that the selection lists as not qualifying. It states how many more there are."""

_Candidate = tuple[Grant, int, str | None]
"""A grant, the version to act on, and the key of `REASONS` that rules it out, if any."""


class Renewal(NamedTuple):
    """A row of the selection or of the summary.

    Attributes:
        key: The grant's ID and the version that the row shows, as the form carries them.
        valid_until_ms: The new end, or None while the consumer has not chosen it.
    """

    key: str
    grant: Grant
    last_use_ms: int | None
    valid_until_ms: int | None
    warnings: list[str]


async def _handle_renewals(ctx: PageContext, *, is_approval: bool) -> PageResponse:
    filters = read_filters(ctx) | {"scope": "all"}
    chosen = {name: value for name, value in filters.items() if value and name != "scope"}
    common: dict[str, Any] = {
        "is_approval": is_approval,
        "reasons": REASONS,
        "query": f"?{urlencode(chosen)}" if chosen else "",
    }
    problem = None
    if ctx.submitted:
        try:
            results = await _submit(ctx, is_approval=is_approval)
        except Problem as error:
            problem = error
        else:
            left_out = [each for each in results if each.outcome != "done"]
            done_count = len(results) - len(left_out)
            return ctx.render(
                "renewal_results.html", done_count=done_count, left_out=left_out, **common
            )
    selection = await run_sync(partial(_select, ctx, filters, is_approval=is_approval))
    status = 200 if problem is None else 422
    return ctx.render("renewals.html", status=status, problem=problem, **selection, **common)


async def _submit(ctx: PageContext, *, is_approval: bool) -> list[RenewalResult]:
    """Show the summary, or act on the grants that a confirmed summary had as ready."""
    is_confirmed = "confirmed" in ctx.form
    versions = _parse_versions(ctx, "ready" if is_confirmed else "grant")
    errors = {} if versions else {"grant": ctx._("Tick at least one grant.")}
    if is_approval:
        act = partial(renewals.approve_renewals, ctx.department, ctx.token, versions)
    else:
        until_ms = parse_end_date(ctx, errors)
        act = partial(
            renewals.request_renewals, ctx.department, ctx.token, versions, until_ms=until_ms
        )
    if errors:
        raise invalid_form(errors)
    results = await act(dry_run=not is_confirmed)
    if any(each.outcome == "ready" for each in results):
        await run_sync(partial(_confirm, ctx, results, is_approval=is_approval))
    return results


def _parse_versions(ctx: PageContext, name: str) -> dict[str, int]:
    keys = ctx.form.getlist(name)
    matches = [re.fullmatch("([0-9a-f]{64})-([0-9]{1,18})", str(key)) for key in keys]
    if len(keys) > RENEWALS_MAX or not all(matches):
        raise Problem("invalid-request", LocalizedText("the selection is invalid; select again"))
    return {match[1]: int(match[2]) for match in matches if match}


def _confirm(ctx: PageContext, results: list[RenewalResult], *, is_approval: bool) -> None:
    view = ctx.department.node.view()
    rows = [
        _build_row(ctx, view, each.grant, each.version, each.valid_until_ms)
        for each in results
        if each.outcome == "ready" and each.grant is not None
    ]
    # A grant that the summary leaves out must stay out, even if it qualifies a moment later.
    entries = [item for item in ctx.form.multi_items() if item[0] != "ready"]
    ctx.form = FormData([*entries, *(("ready", row.key) for row in rows)])
    require_confirmation(
        ctx,
        "confirm_renewals.html",
        is_approval=is_approval,
        rows=rows,
        left_out=[each for each in results if each.outcome != "ready"],
        reasons=REASONS,
    )


def _build_row(
    ctx: PageContext, view: LedgerView, grant: Grant, version: int, until_ms: int | None
) -> Renewal:
    nested_fields = get_grant_dataset(view, grant).nested_fields
    return Renewal(
        key=f"{grant.grant_id.hex()}-{version}",
        grant=grant,
        last_use_ms=find_last_use_ms(view, grant),
        valid_until_ms=until_ms,
        warnings=[row.text for row in list_warnings(ctx.translator, grant.request, nested_fields)],
    )


def _select(ctx: PageContext, filters: dict[str, str], *, is_approval: bool) -> dict[str, Any]:
    """Return the context of the selection: the matching grants, the first to end first."""
    ticked = set(ctx.form.getlist("grant"))
    with open_snapshot(ctx.department) as view:
        grant_filter = GrantFilter(ctx, view, filters)
        find = _iter_approvals if is_approval else _iter_requests
        found = sorted(find(ctx, view, grant_filter), key=lambda each: each[0].end_ms)
        qualified, left_out = [], []
        for grant, version, reason in found:
            if reason is not None:
                refusal = None
            elif is_approval:
                now_ms = grant_filter.now_ms
                refusal = renewals.find_approval_refusal(view, grant, version, now_ms=now_ms)
            else:
                refusal = renewals.find_renewal_refusal(view, grant)
            if reason is None and refusal is None:
                qualified.append((grant, version))
                continue
            left_out.append(
                RenewalResult(
                    grant_id=grant.grant_id.hex(),
                    version=version,
                    outcome="skipped",
                    grant=grant,
                    reason=reason,
                    problem=None if refusal is None else refusal_problem(refusal),
                )
            )
        rows = [
            _build_row(
                ctx,
                view,
                grant,
                version,
                grant.allowed_terms.valid_until_ms if is_approval else None,
            )
            for grant, version in qualified[:RENEWALS_MAX]
        ]
        members = grant_filter.list_departments()
    return {
        "rows": rows,
        "unlisted_count": len(qualified) - len(rows),
        "is_ticked": lambda key: not ctx.form or key in ticked,
        "left_out": left_out[:LEFT_OUT_SHOWN_MAX],
        "left_out_count": len(left_out),
        "filters": filters,
        "statuses": STATUSES,
        "members": members,
    }


def _iter_requests(
    ctx: PageContext, view: LedgerView, grant_filter: GrantFilter
) -> Iterator[_Candidate]:
    name, now_ms = ctx.department.name, grant_filter.now_ms
    for grant in view.grants():
        if (
            grant.consumer == name
            and grant.status in ("approved", "suspended")
            and (grant_filter.values["status"] or not has_ended(view, grant, time_ms=now_ms))
            and grant_filter.matches(grant)
        ):
            reason = renewals.find_request_obstacle(view, grant, name, now_ms=now_ms)
            yield grant, grant.version, reason


def _iter_approvals(
    ctx: PageContext, view: LedgerView, grant_filter: GrantFilter
) -> Iterator[_Candidate]:
    name, now_ms = ctx.department.name, grant_filter.now_ms
    for grant in view.grants():
        if grant.pending is None:
            continue
        upcoming, version = get_next_action(view, grant, time_ms=now_ms), grant.pending.version
        is_awaited = upcoming and upcoming.action == "decide" and name in upcoming.departments
        if is_awaited and grant_filter.matches(grant):
            reason = renewals.find_approval_obstacle(view, grant, name, version, now_ms=now_ms)
            yield grant, version, reason


async def _handle_requests(ctx: PageContext) -> PageResponse:
    return await _handle_renewals(ctx, is_approval=False)


async def _handle_approvals(ctx: PageContext) -> PageResponse:
    return await _handle_renewals(ctx, is_approval=True)


PAGES = (
    WebPage("/console/grants/renew", _handle_requests, roles=("steward",)),
    WebPage("/console/grants/approve-renewals", _handle_approvals, roles=("steward",)),
)
