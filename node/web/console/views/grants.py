"""The list of all grants, including those that have ended."""

import re
from collections.abc import Iterator, Mapping
from functools import cache
from urllib.parse import urlencode

from common.i18n import N_
from common.terms.grant_changes import CHANGE_LABELS, Change, classify_change
from contracts.consortium import get_active_departments
from contracts.grants import (
    Grant,
    find_closure_refusal,
    find_grant_usability_refusal,
    get_grant,
    get_next_action,
    has_ended,
    serves_my_data,
)
from contracts.issuers import get_portal
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView
from node.roles import READER_ROLES
from node.web.console import dashboard
from node.web.console.cells import CellBuilder, total_cell
from node.web.console.grant_search import GrantSearch
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.tables import Cell, Table, is_download, last_day_cell, time_cell
from node.web.handlers.grant_dates import DateFilter, find_last_use_ms
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import PAGE_ROWS_MAX
from node.web.handlers.problems import Problem
from node.web.handlers.renewals import is_ready_for_approval, is_ready_for_request
from node.web.statistics.reader import Selection

PAGE_SIZE = 50

SEARCHED_MAX = 10_000
"""Grants that one page searches. It then links to the older ones."""

_FIRST_BATCH_SIZE = 200
"""Grants that are read one by one. They fill a page, unless few of them match."""

SCOPES = {
    "own": N_("My department’s"),
    "all": N_("All departments"),
    "my-data": N_("Internal (My data)"),
}
"""Which grants are listed. The nodes create those for My data themselves, so they stay apart."""

DATE_FILTERS = {"ends_before": 0, "ends_after": 1, "used_since": 0, "unused_since": 0}
"""The filters that take a day. The bound is the midnight before it (0) or after it (1)."""

BULK_FILTERS = ("consumer", "provider", "dataset", "application", "q", *DATE_FILTERS)
"""The filters that the links to the pages for many grants pass on."""

FILTERS = ("scope", "status", "change", *BULK_FILTERS)

STATUSES = {
    "requested": N_("Awaiting a decision"),
    "active": N_("In force"),
    "suspended": N_("Suspended"),
    "blocked": N_("Approved, but not usable now"),
    "ended": N_("Ended"),
    "expired": N_("Expired"),
    "revoked": N_("Revoked"),
    "refused": N_("Refused"),
    "withdrawn": N_("Withdrawn"),
}
"""Labels for `get_grant_status`. As a filter, `ended` includes those that follow it."""

VERDICTS = {"justified": N_("Ruled justified"), "unjustified": N_("Ruled unjustified")}
"""Labels for the verdict of an emergency's review."""


def get_grant_status(view: LedgerView, grant: Grant, now_ms: int) -> str:
    """Return a key of `STATUSES`. Unlike the status on the ledger, it depends on the time."""
    if grant.status in ("revoked", "refused", "withdrawn"):
        return grant.status
    if has_ended(view, grant, time_ms=now_ms):
        has_expired = now_ms >= grant.request.valid_until_ms
        return "expired" if has_expired and find_closure_refusal(view, grant) is None else "ended"
    if grant.status != "approved":
        return grant.status
    return (
        "active" if find_grant_usability_refusal(view, grant, time_ms=now_ms) is None else "blocked"
    )


def _get_pending_change(view: LedgerView, grant: Grant, now_ms: int) -> Change | None:
    if get_next_action(view, grant, time_ms=now_ms) is None:
        return None
    return classify_change(grant, get_grant_dataset(view, grant))


def is_lagging(ctx: PageContext) -> bool:
    """Return True if the usage statistics may lack recent events."""
    return dashboard.get_status(ctx, Selection()).unknown is not None


def _show_grants(ctx: PageContext) -> PageResponse:
    """List the matching grants, newest first. A page searches at most `SEARCHED_MAX` grants."""
    filters, after = read_filters(ctx), ctx.query.get("after", "")
    if not filters["scope"]:
        is_unfiltered = not any(filters.values())
        filters["scope"] = "own" if ctx.token.role == "steward" and is_unfiltered else "all"
    if not re.fullmatch("([0-9a-f]{64})?", after):
        raise _unknown_filter_value()
    rows: list[list[Cell]] = []
    rows_max = PAGE_ROWS_MAX if is_download(ctx) else PAGE_SIZE
    cursor = last_searched = ""
    with open_snapshot(ctx.department) as view:
        grant_filter = GrantFilter(ctx, view, filters)
        for searched, grant_id in enumerate(_iter_newest(ctx, after)):
            if searched == _FIRST_BATCH_SIZE:
                view.prefetch(view.datasets())
                view.prefetch(view.grants())
            grant = get_grant(view, bytes.fromhex(grant_id))
            is_match = grant is not None and grant_filter.matches(grant)
            if searched == SEARCHED_MAX or (is_match and len(rows) == rows_max):
                cursor = last_searched
                break
            if grant is not None and is_match:
                rows.append(_build_row(ctx, view, grant_filter.cells, grant, grant_filter.now_ms))
            last_searched = grant_id
        members = grant_filter.list_departments()
        bulk_filters = {name: filters[name] for name in BULK_FILTERS if filters[name]}
        may_renew, may_approve = _find_bulk_actions(ctx, view, bulk_filters)
    _ = ctx.translator
    headings = [_("Purpose"), _("Consumer"), _("Dataset"), _("Provider"), _("Fields")]
    headings += [_("Status"), _("Last day"), _("Last use"), _("Receipts")]
    if is_download(ctx):  # the page has no room for it
        headings.append(_("Requested on"))
    is_incomplete = is_download(ctx) and bool(cursor)
    return ctx.render(
        "grants.html",
        table=Table("grants", _("Grants"), headings, rows, is_incomplete=is_incomplete),
        is_lagging=is_lagging(ctx),
        filters=filters,
        scopes=SCOPES,
        statuses=STATUSES,
        members=members,
        bulk_filters=bulk_filters,
        may_renew=may_renew,
        may_approve=may_approve,
        first_url=after and f"?{urlencode(filters)}",
        next_url=cursor and f"?{urlencode(filters | {'after': cursor})}",
    )


def _find_bulk_actions(
    ctx: PageContext, view: LedgerView, filters: Mapping[str, str]
) -> tuple[bool, bool]:
    """Return whether any matching grant can be renewed in bulk, and any renewal approved."""
    if ctx.token.role != "steward":
        return False, False
    grant_filter = GrantFilter(ctx, view, {**dict.fromkeys(FILTERS, ""), **filters, "scope": "all"})
    name, now_ms = ctx.department.name, grant_filter.now_ms
    held = ctx.open_grants.ending(view, name, now_ms=now_ms, until_ms=2**63)
    awaiting = ctx.open_grants.for_department(view, name, now_ms=now_ms, until_ms=0)
    return (
        any(
            now_ms < grant.end_ms
            and is_ready_for_request(view, grant, name, now_ms=now_ms)
            and grant_filter.matches(grant)
            for grant in held
        ),
        any(
            is_ready_for_approval(view, grant, name, now_ms=now_ms) and grant_filter.matches(grant)
            for grant in awaiting
        ),
    )


def _iter_newest(ctx: PageContext, after: str) -> Iterator[str]:
    stats = dashboard.get_usage_stats(ctx)
    first = stats.newest_grants(after, limit=_FIRST_BATCH_SIZE)
    yield from first
    if len(first) == _FIRST_BATCH_SIZE:
        yield from stats.newest_grants(first[-1], limit=SEARCHED_MAX)


def _is_in_scope(view: LedgerView, grant: Grant, scope: str, department: str) -> bool:
    is_deferred = grant.request.disclosure == "deferred"  # a reviewer has to notice such a grant
    is_portal = grant.consumer == get_portal(view).department
    if is_portal and not is_deferred and serves_my_data(view, grant):
        return scope == "my-data"
    if scope == "own":
        co_approvers = get_grant_dataset(view, grant).offer.co_approvers
        return department in (grant.consumer, grant.request.provider, *co_approvers)
    return scope == "all"


def read_filters(ctx: PageContext) -> dict[str, str]:
    """Return the value of each of the `FILTERS` in the URL, or "" for one that is not set."""
    return {name: ctx.query.get(name, "").strip()[:200] for name in FILTERS}


def _unknown_filter_value() -> Problem:
    return Problem("invalid-request", LocalizedText("a filter has an unknown value"))


class GrantFilter:
    """Selects the grants that the user may see, and that match the values of the `FILTERS`."""

    def __init__(self, ctx: PageContext, view: LedgerView, values: Mapping[str, str]) -> None:
        """Parse the values. Raises Problem if one is invalid."""
        self._ctx = ctx
        self._view = view
        self.values = values
        self.cells = CellBuilder(ctx, view)
        self.now_ms = ctx.department.node.ledger_clock.now_ms()
        choices = {"scope": SCOPES, "status": ("", *STATUSES), "change": ("", *CHANGE_LABELS)}
        if any(values[name] not in allowed for name, allowed in choices.items()):
            raise _unknown_filter_value()
        try:
            bounds = {
                f"{name}_ms": ctx.translator.midnight_ms(values[name], after=after)
                for name, after in DATE_FILTERS.items()
                if values[name]
            }
        except ValueError, OverflowError, OSError:
            raise _unknown_filter_value() from None
        self._dates = DateFilter(**bounds)
        self._search = GrantSearch(ctx, view, self.cells, values["q"])
        self._has_application = cache(self._match_applications)
        self._is_dataset = cache(self._match_dataset)

    def list_departments(self) -> list[str]:
        """Return the choices for the provider and the consumer."""
        chosen = {self.values["consumer"], self.values["provider"]} - {""}
        return sorted({*get_active_departments(self._view), *chosen})

    def matches(self, grant: Grant) -> bool:
        """Return True if a grant passes all filters. Blocks."""
        ctx, view, filters = self._ctx, self._view, self.values
        request, status, now_ms = grant.request, filters["status"], self.now_ms
        return (
            ctx.token.covers(request.dataset_name)
            and filters["consumer"] in ("", grant.consumer)
            and filters["provider"] in ("", request.provider)
            and (
                not filters["application"]
                or self._has_application(grant.consumer, request.applications)
            )
            and (not filters["dataset"] or self._is_dataset(request.provider, request.dataset))
            and (not filters["q"] or self._search.matches(grant))
            and _is_in_scope(view, grant, filters["scope"], ctx.department.name)
            and (
                has_ended(view, grant, time_ms=now_ms)
                if status == "ended"
                else not status or status == get_grant_status(view, grant, now_ms)
            )
            and (
                not filters["change"]
                or filters["change"] == _get_pending_change(view, grant, now_ms)
            )
            and self._dates.matches(view, grant)
        )

    def _match_applications(self, consumer: str, names: tuple[str, ...]) -> bool:
        wanted = self.values["application"]
        titles = (self.cells.applications(consumer, [name]) for name in names)
        return wanted in names or wanted in titles

    def _match_dataset(self, provider: str, name: str) -> bool:
        wanted, dataset_id = self.values["dataset"], f"{provider}/{name}"
        return (
            wanted in (dataset_id, name)
            or wanted.casefold() in str(self.cells.dataset(dataset_id).value).casefold()
        )


def _build_row(
    ctx: PageContext, view: LedgerView, cells: CellBuilder, grant: Grant, now_ms: int
) -> list[Cell]:
    status = get_grant_status(view, grant, now_ms)
    label, is_warning = ctx._(STATUSES[status]), status in ("suspended", "revoked")
    if grant.emergency is not None and grant.emergency.review is not None:
        verdict = grant.emergency.review.verdict
        label += ctx._("; ") + ctx._(VERDICTS[verdict])
        is_warning = is_warning or verdict == "unjustified"
    if change := _get_pending_change(view, grant, now_ms):
        mark = ctx._(CHANGE_LABELS[change])
        label += ctx._("; ") + (mark if change == "new" else ctx._("Pending: %(mark)s", mark=mark))
        is_warning = is_warning or change == "wider"
    last_use_ms = find_last_use_ms(view, grant)
    last_use = ctx._("Never") if last_use_ms is None else ctx.translator.format_date(last_use_ms)
    return [
        *cells.identify_grant(grant),
        Cell(label, is_warning=is_warning),
        last_day_cell(ctx, grant.end_ms),
        Cell(time_cell(ctx, last_use_ms).value, last_use),
        total_cell(grant.exchanges, "receipts", grant=grant.grant_id.hex()),
        *([time_cell(ctx, grant.requested.time_ms)] if is_download(ctx) else []),
    ]


PAGES = (WebPage("/console/grants", _show_grants, roles=READER_ROLES),)
