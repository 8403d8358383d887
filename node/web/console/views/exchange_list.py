"""The exchanges behind a total: those under one grant, or else the total of each grant.

The page shows only what is on the ledger, which the API gives to the same roles. Its query has a
period (`node.web.console.periods`) and the parameters in `PARAMETERS`.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any

from common.i18n import N_
from contracts.grants import Grant, get_grant
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView
from node.roles import READER_ROLES
from node.web.console.cells import CellBuilder, grant_url, total_cell
from node.web.console.dashboard import Period, get_usage_stats
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.periods import get_period_choice
from node.web.console.tables import Table
from node.web.handlers.exchange_list import (
    ALL_PERIODS,
    OUTCOMES,
    ExchangeFilter,
    ExchangeList,
    ExchangeSearch,
)
from node.web.handlers.id_resolution import check_departments, resolve_id
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_unscoped, get_visible_grant
from node.web.statistics.reader import Selection

PAGE_SIZE, LATEST_MAX = 25, 5
"""Maximum number of exchanges on this page, and on a grant's page."""

NO_GRANT = "none"
"""The value of `grant` that selects the requests which `provider` received without a grant."""

OUTCOME_LABELS = {
    "": N_("All"),
    "served": N_("Served"),
    "denied": N_("Denied"),
    "failed": N_("Reported failures"),
    "receipts": N_("All receipts"),
    "unconfirmed": N_("Not acknowledged"),
    "exports": N_("Only exports"),
}

_NAME, _INTERVAL = "[a-z0-9._-]{1,100}", "[0-9]{1,13}-[0-9]{1,13}"

PARAMETERS = {
    "grant": f"[0-9a-f]{{1,64}}|{NO_GRANT}",
    "consumer": _NAME,
    "provider": _NAME,
    "party": _NAME,
    "dataset": f"{_NAME}/{_NAME}",
    "application": f"({_NAME})?",
    "outcome": "|".join(OUTCOME_LABELS),
    "people": "[0-9]{1,13}",
    "between": f"{_INTERVAL}(,{_INTERVAL})?",  # Unix milliseconds, in place of the period
    "before": "[0-9]{1,18}",
}
"""The pattern of each query parameter. `Selection` and `ExchangeFilter` explain them."""


def list_latest_exchanges(ctx: PageContext, view: LedgerView, grant: Grant) -> ExchangeList:
    """Return the exchanges for a grant's page, which includes `grant_exchanges.html`."""
    return _search(ctx, view, ExchangeFilter(grant.request.provider, grant)).read_page(LATEST_MAX)


def _search(
    ctx: PageContext, view: LedgerView, selected: ExchangeFilter, before: int | None = None
) -> ExchangeSearch:
    certificate = ctx.department.node.certificate
    tree_size = 0 if certificate is None else certificate.tree_size
    return ExchangeSearch(view, get_usage_stats(ctx), selected, tree_size=tree_size, before=before)


def _show_exchanges(ctx: PageContext) -> PageResponse:
    filters = {name: value for name, value in ctx.query.items() if name in PARAMETERS}
    if not all(re.fullmatch(PARAMETERS[name], value) for name, value in filters.items()):
        raise _invalid_filter()
    before = int(filters.pop("before")) if "before" in filters else None
    choice = get_period_choice(ctx)
    period_query: dict[str, str] = {
        name: ctx.query[name] for name in ("period", "from", "to") if name in ctx.query
    }
    periods: Sequence[Period] = [choice] if period_query or "grant" not in filters else []
    if "between" in filters:
        period_query = {"between": filters.pop("between")}
        periods = _parse_intervals(period_query["between"])
    if "grant" in filters:
        context = _list_exchanges(ctx, filters, periods, before)
    else:
        context = _list_grants(ctx, filters, periods)
    return ctx.render(
        "exchange_list.html",
        filters=filters,
        query=filters | period_query,
        periods=periods,
        choice=choice,
        is_first_page=before is None,
        **context,
    )


def _parse_intervals(text: str) -> list[Period]:
    times_ms = [int(number) for number in re.split("[-,]", text)]
    if times_ms != sorted(set(times_ms)):
        raise _invalid_filter()
    return list(map(Period, times_ms[::2], times_ms[1::2], strict=False))


def _list_exchanges(
    ctx: PageContext, filters: Mapping[str, str], periods: Sequence[Period], before: int | None
) -> dict[str, Any]:
    """Return the template variables for the exchanges under one grant, or under none."""
    grant = None
    if filters["grant"] != NO_GRANT:
        grant_id = resolve_id(ctx.department, filters["grant"], what="grant", token=ctx.token)
        grant = get_visible_grant(ctx.department, ctx.token, grant_id)
    elif "provider" in filters:
        check_unscoped(ctx.token)
    else:
        raise _invalid_filter()
    selected = ExchangeFilter(
        provider=filters["provider"] if grant is None else grant.request.provider,
        grant=grant,
        periods=[range(period.since_ms, period.until_ms) for period in periods] or ALL_PERIODS,
        outcome=filters.get("outcome", ""),
        application=filters.get("application"),
        people_min=int(filters.get("people", 0)),
    )
    with open_snapshot(ctx.department) as view:
        check_departments(view, selected.provider)
        return {
            "grant": grant,
            "grant_url": grant and grant_url(ctx, grant.grant_id.hex()),
            "outcomes": OUTCOME_LABELS,
            "exchanges": _search(ctx, view, selected, before).read_page(PAGE_SIZE),
        }


def _list_grants(
    ctx: PageContext, filters: Mapping[str, str], periods: Sequence[Period]
) -> dict[str, Any]:
    """Return the template variables for each grant's part of a total."""
    _, outcome, period = ctx.translator, filters.get("outcome", ""), periods[0]
    if outcome not in ("", *OUTCOMES) or len(periods) > 1 or "people" in filters:
        raise _invalid_filter()
    shown = [outcome] if outcome else OUTCOMES
    selection = Selection(**{field.name: filters.get(field.name) for field in fields(Selection)})
    groups = get_usage_stats(ctx).totals(
        selection, ctx.token.datasets, period.since_ms, period.until_ms, by=["grant_id"]
    )
    counts = {key[0]: [getattr(totals, name) for name in shown] for key, totals in groups.items()}
    rows = []
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view)
        for grant_id in sorted(counts, key=counts.__getitem__, reverse=True):
            grant = get_grant(view, bytes.fromhex(grant_id))
            if grant is None or not any(counts[grant_id]):
                continue
            row = [cells.department(grant.consumer), cells.dataset(grant.request.dataset_name)]
            row += [cells.department(grant.request.provider), cells.purpose(grant)]
            row += [
                total_cell(count, name, period, grant=grant_id, application=selection.application)
                for name, count in zip(shown, counts[grant_id], strict=True)
            ]
            rows.append(row)
    columns = [_("Consumer"), _("Dataset"), _("Provider"), _("Purpose")]
    columns += [_(OUTCOME_LABELS[name]) for name in shown]
    return {
        "grant": None,
        "outcomes": {name: OUTCOME_LABELS[name] for name in ("", *OUTCOMES)},
        "table": Table("grants", _("Grants"), columns, rows),
    }


def _invalid_filter() -> Problem:
    return Problem("invalid-request", LocalizedText("a filter has an unknown value"))


PAGES = (WebPage("/console/exchanges", _show_exchanges, READER_ROLES),)
