"""The tables of the workbook. They have more columns than the page, and unformatted numbers."""

from collections.abc import Sequence

from audit.monitor import MonitorFinding
from audit.report.content import (
    Access,
    Content,
    Emergency,
    Flow,
    GrantRow,
    OverBroadGrant,
    OverdueAction,
    Refusal,
    UnusedGrant,
    Volume,
)
from audit.report.formatter import Formatter
from common.i18n import N_
from common.workbook import Value

Table = dict[str, list[Value]]
"""The cells of each column from left to right, by its untranslated heading."""


def tabulate_sections(content: Content, show: Formatter) -> dict[str, Table]:
    """Return the table of each section, by its key in `SECTIONS`."""
    return {
        "volumes": _tabulate_volumes(content.volumes, show),
        "flows": _tabulate_flows(content.flows, show),
        "readers": _tabulate_accesses(content.accesses, show),
        "emergencies": _tabulate_emergencies(content.emergencies, show),
        "unused": _tabulate_unused(content.unused, show),
        "over-broad": _tabulate_over_broad(content.over_broad, show),
        "refused": _tabulate_refusals(content.refusals, show),
        "overdue": _tabulate_overdue(content.overdue, show),
        "findings": _tabulate_findings(content.findings, show),
    }


def _tabulate_grants(rows: Sequence[GrantRow], show: Formatter) -> Table:
    return {
        N_("Consumer"): [show.departments(row.consumer) for row in rows],
        N_("Dataset"): [show.dataset(row.dataset) for row in rows],
        N_("Purpose"): [show.term(row.purpose) for row in rows],
        N_("Stated purpose"): [show.text(row.description) for row in rows],
        N_("Legal basis"): [show.term(row.legal_basis) for row in rows],
        N_("Cited law"): [show.text(row.legal_reference) for row in rows],
    }


def _tabulate_volumes(rows: Sequence[Volume], show: Formatter) -> Table:
    return {
        N_("Interval from"): [show.time(row.start_ms) for row in rows],
        N_("Exchanges"): [row.exchanges for row in rows],
        N_("Lookups"): [row.lookups for row in rows],
        N_("Searches"): [row.searches for row in rows],
        N_("Exports"): [row.exports for row in rows],
        N_("Service calls"): [row.calls for row in rows],
    }


def _tabulate_flows(rows: Sequence[Flow], show: Formatter) -> Table:
    return {
        N_("Provider"): [show.departments(row.provider) for row in rows],
        N_("Consumer"): [show.departments(row.consumer) for row in rows],
        N_("Lookups"): [row.lookups for row in rows],
        N_("Searches"): [row.searches for row in rows],
        N_("Exports"): [row.exports for row in rows],
        N_("Service calls"): [row.calls for row in rows],
        N_("Exchanges"): [row.exchanges for row in rows],
        N_("Datasets"): [row.datasets for row in rows],
    }


def _tabulate_accesses(rows: Sequence[Access], show: Formatter) -> Table:
    return {
        N_("Access mode"): [show.labels(row.mode) for row in rows],
        N_("Emergency"): [show.yes_no(row.emergency) for row in rows],
        N_("Largest result, at most"): [row.largest_at_most for row in rows],
        **_tabulate_grants(rows, show),
        N_("Exchanges"): [row.exchanges for row in rows],
        N_("Of which voided*"): [row.voided for row in rows],
        N_("Rows, at most"): [row.rows_at_most for row in rows],
        N_("Identified people, at most"): [row.people_at_most for row in rows],
        N_("Granted fields"): [show.fields(row.granted_fields) for row in rows],
        N_("Only reported"): [show.yes_no(row.reported) for row in rows],
        N_("First exchange"): [show.time(row.first_ms) for row in rows],
        N_("Last exchange"): [show.time(row.last_ms) for row in rows],
        N_("Grant"): [row.grant_id for row in rows],
        N_("Version"): [row.version for row in rows],
    }


def _tabulate_emergencies(rows: Sequence[Emergency], show: Formatter) -> Table:
    return {
        N_("Declared on"): [show.time(row.requested_ms) for row in rows],
        **_tabulate_grants(rows, show),
        N_("Situation"): [show.text(row.situation) for row in rows],
        N_("Exchanges"): [row.exchanges for row in rows],
        N_("Modes used"): [show.labels(row.used_modes) for row in rows],
        N_("Outcome"): [show.labels(row.outcome) for row in rows],
        N_("Reviewer's comment"): [show.text(row.findings) for row in rows],
        N_("Rows, at most"): [row.rows_at_most for row in rows],
        N_("Identified people, at most"): [row.people_at_most for row in rows],
        N_("Of which voided*"): [row.voided for row in rows],
        N_("Declared by"): [show.text(row.started_by) for row in rows],
        N_("Confirmed by"): [show.text(row.confirmed_by) for row in rows],
        N_("Review deadline"): [show.end(row.review_due_ms) for row in rows],
        N_("Reviewed by"): [show.text(row.reviewed_by) for row in rows],
        N_("Reviewed on"): [show.time(row.reviewed_ms) for row in rows],
        N_("Grant"): [row.grant_id for row in rows],
    }


def _tabulate_unused(rows: Sequence[UnusedGrant], show: Formatter) -> Table:
    return {
        **_tabulate_grants(rows, show),
        N_("Valid until"): [show.end(row.valid_until_ms) for row in rows],
        N_("Last decision"): [show.time(row.decided_ms) for row in rows],
        N_("Expired"): [show.yes_no(row.expired) for row in rows],
        N_("Only reported"): [show.yes_no(row.reported) for row in rows],
        N_("Grant"): [row.grant_id for row in rows],
    }


def _tabulate_over_broad(rows: Sequence[OverBroadGrant], show: Formatter) -> Table:
    return {
        **_tabulate_grants(rows, show),
        N_("Fields never requested"): [show.fields(row.unrequested_fields) for row in rows],
        N_("Evidence for fields"): [show.labels(row.evidence) for row in rows],
        N_("Modes never used"): [show.labels(row.unused_modes) for row in rows],
        N_("Exchanges"): [row.exchanges for row in rows],
        N_("Of which undisclosed"): [row.without_opening for row in rows],
        N_("Grant"): [row.grant_id for row in rows],
    }


def _tabulate_refusals(rows: Sequence[Refusal], show: Formatter) -> Table:
    return {
        **_tabulate_grants(rows, show),
        N_("Outcome"): [show.labels(row.outcome) for row in rows],
        N_("Reason"): [show.reason(row.reason) for row in rows],
        N_("Requests"): [row.attempts for row in rows],
    }


def _tabulate_overdue(rows: Sequence[OverdueAction], show: Formatter) -> Table:
    return {
        N_("Responsible"): [show.departments(row.next_action_by) for row in rows],
        N_("Awaited step"): [show.labels(row.next_action) for row in rows],
        **_tabulate_grants(rows, show),
        N_("Deadline"): [show.end(row.due_ms) for row in rows],
        N_("Days overdue"): [row.days_overdue for row in rows],
        N_("Grant"): [row.grant_id for row in rows],
    }


def _tabulate_findings(rows: Sequence[MonitorFinding], show: Formatter) -> Table:
    return {
        N_("Time"): [show.time(row.time_ms) for row in rows],
        N_("Departments"): [show.departments(",".join(row.departments)) for row in rows],
        N_("Finding"): [show.text(row.summary) for row in rows],
        N_("Identifier"): [row.id for row in rows],
        N_("Kind"): [row.kind for row in rows],
    }
