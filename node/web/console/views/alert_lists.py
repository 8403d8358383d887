"""The emergencies and the exports of personal data that the alerts page lists."""

from typing import NamedTuple

from contracts.catalogue import get_dataset
from contracts.grants import Grant, get_grant
from contracts.state import emergencies_list
from node.replication.storage.ledger_view import LedgerView
from node.web.console.cells import CellBuilder, grant_url, total_cell
from node.web.console.dashboard import GrantRequests, count_grant_requests, get_usage_stats
from node.web.console.page_context import PageContext
from node.web.console.periods import PeriodChoice
from node.web.console.tables import Cell, Table, Value, end_cell, time_cell
from node.web.console.views.grants import STATUSES, VERDICTS, get_grant_status


class AlertFilter(NamedTuple):
    """What the user has selected. An empty `kind` or `department` selects all."""

    kind: str
    department: str
    period: PeriodChoice

    def overlaps(self, first_ms: int, last_ms: int) -> bool:
        """Return True if the period contains any time from `first_ms` to `last_ms`."""
        return first_ms < self.period.until_ms and last_ms >= self.period.since_ms

    def includes(self, ctx: PageContext, dataset: str, *parties: str) -> bool:
        """Return True if the user may see a dataset, and selected one of the parties."""
        return ctx.token.covers(dataset) and self.department in ("", *parties)


class EmergencyRow(NamedTuple):
    """An emergency.

    Attributes:
        status: A key of `STATUSES`.
        end_ms: Unix time at which access ended or will end.
        verdict: A key of `VERDICTS`, or "" before the review.
    """

    grant: Grant
    title: str
    fields: str
    url: str
    status: str
    end_ms: int
    verdict: str
    requests: GrantRequests


def list_emergencies(
    ctx: PageContext, view: LedgerView, selected: AlertFilter, now_ms: int
) -> tuple[list[EmergencyRow], Table]:
    """Return the selected emergencies, also as a table: in force, unjustified, the others."""
    grant_ids = view.list_items(emergencies_list())
    rows: list[EmergencyRow] = []
    cells = CellBuilder(ctx, view)
    grants = list(filter(None, (get_grant(view, grant_id) for grant_id in grant_ids)))
    counts = count_grant_requests(ctx, grants)
    for grant in grants:
        assert grant.emergency is not None, "only emergencies are listed"
        request, review, end_ms = grant.request, grant.emergency.review, _find_end_ms(view, grant)
        is_reviewed = review is not None and selected.overlaps(*[review.event.time_ms] * 2)
        is_current = selected.kind != "verdicts" and selected.overlaps(
            grant.requested.time_ms, end_ms
        )
        if (is_reviewed or is_current) and selected.includes(
            ctx, request.dataset_name, grant.consumer, request.provider
        ):
            title = str(cells.dataset(request.dataset_name).value)
            fields = cells.fields(request.dataset_name, request.fields).text
            url = grant_url(ctx, grant.grant_id.hex())
            verdict = "" if review is None else review.verdict
            status = get_grant_status(view, grant, now_ms)
            requests = counts[grant.grant_id]
            rows.append(EmergencyRow(grant, title, fields, url, status, end_ms, verdict, requests))
    rows.sort(key=lambda row: (-row.grant.requested.time_ms, row.grant.grant_id))
    # Anybody can declare an emergency, so those that no provider has confirmed come last.
    rows.sort(key=lambda row: row.grant.emergency is None or row.grant.emergency.confirmed is None)
    rows.sort(key=lambda row: (row.status != "active", row.verdict != "unjustified"))
    _ = ctx.translator
    headings = [_("Consumer"), _("Dataset"), _("Provider"), _("Situation"), _("Status")]
    headings += [_("Declared on"), _("End"), _("Requests served"), _("Verdict"), _("Findings")]
    values = [_build_emergency_cells(ctx, cells, row) for row in rows]
    table = Table("emergencies", _("Emergencies"), headings, values)
    return rows, table


def _find_end_ms(view: LedgerView, grant: Grant) -> int:
    """Return when a grant ends, or when its dataset's withdrawal ended it before that."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    if dataset is None or dataset.status != "withdrawn":
        return grant.end_ms
    return min(grant.end_ms, view.find_block_time(dataset.changed_height) or grant.end_ms)


def _build_emergency_cells(
    ctx: PageContext, cells: CellBuilder, row: EmergencyRow
) -> list[Cell | Value]:
    grant, emergency = row.grant, row.grant.emergency
    assert emergency is not None, "only emergencies are listed"
    return [
        cells.department(grant.consumer),
        row.title,
        cells.department(grant.request.provider),
        emergency.situation,
        ctx._(STATUSES[row.status]),
        time_cell(ctx, grant.requested.time_ms),
        end_cell(ctx, row.end_ms) if emergency.confirmed else None,
        row.requests.served,
        row.verdict and ctx._(VERDICTS[row.verdict]),
        None if emergency.review is None else emergency.review.findings,
    ]


def list_exports(ctx: PageContext, view: LedgerView, selected: AlertFilter) -> Table:
    """Return the selected exports of personal data per grant. Raises StatsNotReady."""
    period = selected.period
    exports = get_usage_stats(ctx).exports(period.since_ms, period.until_ms)
    rows: list[list[Cell | Value]] = []
    _, cells = ctx.translator, CellBuilder(ctx, view)
    for export in exports:
        grant = get_grant(view, bytes.fromhex(export.grant_id))
        if grant is None:
            continue
        request = grant.request
        dataset = get_dataset(view, request.provider, request.dataset)
        if (dataset is None or dataset.is_about_people) and selected.includes(
            ctx, request.dataset_name, grant.consumer, request.provider
        ):
            rows.append(
                [
                    cells.department(grant.consumer),
                    cells.dataset(request.dataset_name),
                    cells.department(request.provider),
                    cells.grant(grant, grant.lifetime_terms.description),
                    time_cell(ctx, export.last_ms),
                    total_cell(export.exports, "exports", period, grant=export.grant_id),
                    export.rows,
                ]
            )
    headings = [_("Consumer"), _("Dataset"), _("Provider"), _("Purpose")]
    headings += [_("Latest export"), _("Exports"), _("Rows, at most")]
    caption = _("Exports of personal data")
    return Table("exports", caption, headings, rows)
