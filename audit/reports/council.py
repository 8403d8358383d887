"""The content of the report for a council, which `council_files` renders.

Every table is the result of a named query, so each figure has one definition. The report reads no
clock: it depends only on the mirror and the period. Times are in UTC.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from audit.mirror import Mirror
from audit.monitor import list_findings
from audit.reports.metrics import Figure, Totals, compute_figures
from audit.reports.queries import NAMED_QUERIES
from common.i18n import N_, Language
from common.workbook import Value
from contracts.refusals import REFUSALS, escape_control_characters
from contracts.vocabularies import term_title
from ledger.timestamps import to_datetime
from ledger.translations import Translations

Record = dict[str, Any]
"""A row of a query's result, by column name."""

SERIOUS_KINDS = ("fork", "invalid-ledger")
"""Findings that qualify the verdict, and are listed first."""


@dataclass(frozen=True, slots=True)
class Section:
    """The definition of a section. Its texts are untranslated.

    Attributes:
        empty: What was checked, for a section without rows.
        printed: The space-separated columns of the printed table.
        further: The columns that only the workbook has.
        summary: Its line on the first page, which counts its rows or adds up their `attempts`.
        marks: Keys of `MARKS`.
        select: SQL that condenses or reorders the named query, which is its table `result`.
    """

    title: str
    introduction: str
    empty: str
    printed: str
    further: str = ""
    summary: str = ""
    marks: str = ""
    select: str = ""


MARKS = {
    "*": N_("As of the last verified block, not the end of the period."),
    "†": N_(
        "Not reproducible from the ledger alone: rests on details that providers disclosed to "
        "the auditor (openings), or on the auditor's own observations and acknowledgements."
    ),
}

_NO_EXCHANGES = N_("The ledger has no receipt for an exchange in this period.")

SECTIONS = {
    "volumes": Section(
        N_("Exchanges over time"),
        N_(
            "An exchange is one request for data, or one call of a service, for which the provider "
            "recorded a receipt. It can concern one person, many, or none."
        ),
        _NO_EXCHANGES,
        "start_ms exchanges",
    ),
    "flows": Section(
        N_("Who shared with whom"),
        N_("Exchanges from each provider to each consumer. Darker cells have more exchanges."),
        _NO_EXCHANGES,
        "provider consumer datasets exchanges",
    ),
    "readers": Section(
        N_("Who read what, under which law"),
        N_(
            "A grant is a provider's permission to use a dataset for one purpose. The law is as "
            "the consumer cited it. Voided exchanges were not delivered, or only in part."
        ),
        _NO_EXCHANGES,
        "consumer dataset description legal_reference exchanges voided",
        "purpose legal_basis granted_fields reported first_ms last_ms grant_id version",
    ),
    "unused": Section(
        N_("Unused grants"),
        N_("Grants that were approved but never used, and may no longer be needed."),
        N_("Every approved grant was checked, except those for My data. None is unused."),
        "consumer dataset description decided_ms valid_until_ms",
        "purpose legal_basis legal_reference expired reported grant_id",
        N_("Grants that were never used"),
        "*",
    ),
    "over-broad": Section(
        N_("Over-broad grants"),
        N_(
            "Grants that allow fields or access modes that were never requested. Fields can be "
            "checked only for exchanges whose details the provider disclosed to the auditor."
        ),
        N_("Grants in use were compared with receipts and available details. None was too broad."),
        "consumer dataset unrequested_fields unused_modes exchanges without_opening evidence",
        "description legal_reference grant_id",
        N_("Grants that allow more than was requested"),
        "*†",
    ),
    "refused": Section(
        N_("Denials"),
        N_("Requests for data that were denied or failed, and refused requests for grants."),
        N_("The ledger records no denied exchange and no refused grant in this period."),
        "consumer dataset request_type reason attempts",
        summary=N_("Requests that were denied or could not be served"),
        select="""SELECT consumer, dataset, request_type, reason, sum(attempts) AS attempts
                  FROM result GROUP BY ALL ORDER BY attempts DESC, 1, 2, 3, 4""",
    ),
    "emergencies": Section(
        N_("Emergencies and their reviews"),
        N_(
            "Grants that began as an emergency in this period. Each skips the usual approval and "
            "must be reviewed afterwards."
        ),
        N_("The ledger records no emergency that began in this period."),
        "requested_ms consumer dataset situation exchanges outcome findings",
        "legal_reference started_by confirmed_by review_due_ms reviewed_by reviewed_ms grant_id",
        N_("Emergency grants"),
        "*",
    ),
    "overdue": Section(
        N_("Overdue decisions"),
        N_("Decisions on grants and people’s requests, and reviews of emergencies, that are late."),
        N_("Every pending decision and review was checked, and none is past its deadline."),
        "next_action_by next_action consumer dataset due_ms days_overdue",
        "description grant_id",
        N_("Overdue decisions and reviews"),
        "*",
    ),
    "findings": Section(
        N_("Open findings"),
        N_("Findings that the auditor has not acknowledged. Each needs an explanation."),
        N_("Receipts were reconciled and the alert rules were evaluated. No finding is open."),
        "time_ms departments summary",
        "kind id",
        N_("Open findings"),
        "*†",
    ),
}
"""The sections in order, by the name of their query. `findings` is a command of its own."""

HEADINGS = {
    "attempts": N_("Requests"),
    "confirmed_by": N_("Confirmed by"),
    "consumer": N_("Consumer"),
    "dataset": N_("Dataset"),
    "datasets": N_("Datasets"),
    "days_overdue": N_("Days overdue"),
    "decided_ms": N_("Last decision"),
    "departments": N_("Departments"),
    "description": N_("Stated purpose"),
    "due_ms": N_("Deadline"),
    "evidence": N_("Evidence for fields"),
    "exchanges": N_("Exchanges"),
    "expired": N_("Expired"),
    "findings": N_("Reviewer's comment"),
    "first_ms": N_("First exchange"),
    "grant_id": N_("Grant"),
    "granted_fields": N_("Granted fields"),
    "id": N_("Identifier"),
    "kind": N_("Kind"),
    "last_ms": N_("Last exchange"),
    "legal_basis": N_("Legal basis"),
    "legal_reference": N_("Cited law"),
    "next_action": N_("Awaited step"),
    "next_action_by": N_("Responsible"),
    "outcome": N_("Outcome"),
    "provider": N_("Provider"),
    "purpose": N_("Purpose"),
    "reason": N_("Reason"),
    "reported": N_("Only reported"),
    "request_type": N_("Request for"),
    "requested_ms": N_("Declared on"),
    "review_due_ms": N_("Review deadline"),
    "reviewed_by": N_("Reviewed by"),
    "reviewed_ms": N_("Reviewed on"),
    "situation": N_("Situation"),
    "start_ms": N_("Interval from"),
    "started_by": N_("Declared by"),
    "summary": N_("Finding"),
    "time_ms": N_("Time"),
    "unrequested_fields": N_("Fields never requested"),
    "unused_modes": N_("Modes never used"),
    "valid_until_ms": N_("Valid until"),
    "version": N_("Version"),
    "voided": N_("Of which voided*"),
    "without_opening": N_("Of which undisclosed"),
}
"""Column headings, by column name."""

_LABELS = {
    "exchange": N_("Data"),
    "grant": N_("Grant"),
    "lookup": N_("look up by identifier"),
    "search": N_("search by conditions"),
    "export": N_("download in full"),
    "no openings": N_("None disclosed"),
    "receipts": N_("Proven by receipts"),
    "provider's statement": N_("Provider's statement"),
    "declared": N_("Not confirmed"),
    "awaiting-review": N_("Awaiting review"),
    "review-missing": N_("Review overdue"),
    "justified": N_("Justified"),
    "unjustified": N_("Not justified"),
    "decide": N_("Decide on the request"),
    "decide-subject-request": N_("Decide on a data subject’s request"),
    "answer": N_("Answer a question"),
    "confirm": N_("Confirm the emergency"),
    "review": N_("Review the emergency"),
}
_LABELLED_COLUMNS = ("request_type", "unused_modes", "evidence", "outcome", "next_action")
_DEPARTMENT_COLUMNS = ("consumer", "provider", "next_action_by", "departments")


@dataclass(frozen=True, slots=True)
class Table:
    """A section's result.

    Attributes:
        records: The rows as the query returned them.
        rows: The same for people, with titles and translations: first the printed columns, then
            the further ones.
    """

    section: Section
    records: Sequence[Record]
    rows: Sequence[Sequence[Value]]


def build_tables(mirror: Mirror, *, from_ms: int, to_ms: int, language: str) -> dict[str, Table]:
    """Run the queries of `SECTIONS` for the period [from_ms, to_ms).

    Args:
        language: A key of `common.i18n.LOCALES`.
    """
    formatter = _Formatter(mirror, Language(language))
    tables = {}
    for name, section in SECTIONS.items():
        records = _fetch_records(mirror, name, {"from_ms": from_ms, "to_ms": to_ms})
        columns = f"{section.printed} {section.further}".split()
        rows = [[formatter.format(each, record[each]) for each in columns] for record in records]
        tables[name] = Table(section, records, rows)
    return tables


def build_figures(mirror: Mirror, *, from_ms: int, to_ms: int) -> dict[str, Figure]:
    """Compute the key figures of the period [from_ms, to_ms), by metric name."""
    period = {"from_ms": from_ms, "to_ms": to_ms}
    *_, (_, _, *totals) = mirror.database.query(NAMED_QUERIES["totals"].sql, period).rows
    return compute_figures(Totals(*totals))


def _fetch_records(mirror: Mirror, name: str, period: Mapping[str, int]) -> list[Record]:
    if name == "findings":
        columns = ("id", "kind", "time_ms", "summary")
        return [
            {column: getattr(finding, column) for column in columns}
            | {"departments": ",".join(finding.departments)}
            for finding in sorted(list_findings(mirror), key=lambda f: f.kind not in SERIOUS_KINDS)
        ]
    if name != "readers":
        return _run_query(mirror, name, period if NAMED_QUERIES[name].has_period else {})
    used = mirror.database.query("SELECT DISTINCT dataset FROM grants WHERE exchanges > 0")
    records = [
        record | {"dataset": dataset}
        for (dataset,) in sorted(used.rows)
        for record in _run_query(mirror, name, {**period, "dataset": dataset})
    ]
    return sorted(records, key=lambda record: -record["exchanges"])


def _run_query(mirror: Mirror, name: str, parameters: Mapping[str, str | int]) -> list[Record]:
    sql, select = NAMED_QUERIES[name].sql, SECTIONS[name].select
    result = mirror.database.query(
        f"WITH result AS ({sql}) {select}" if select else sql, parameters
    )
    return [dict(zip(result.columns, row, strict=True)) for row in result.rows]


class _Formatter:
    """Replaces names with titles, and codes with translated words."""

    def __init__(self, mirror: Mirror, language: Language) -> None:
        self._translate = language
        query = mirror.database.query
        translations: defaultdict[str, Translations] = defaultdict(tuple)
        for name, tag, title in query("SELECT name, language, title FROM translations").rows:
            translations[name] += ((tag, title),)

        def localize(titles: Iterable[Sequence[Any]]) -> dict[str, str]:
            return {name: language.select(translations[name], title) for name, title in titles}

        self._departments = localize(query("SELECT department, title FROM departments").rows)
        self._datasets = localize(query("SELECT dataset, title FROM datasets").rows)
        # Queries return terms in words.
        self._terms = {
            term_title(name): language.select(translations[name], "")
            for (name,) in query("SELECT name FROM translations WHERE kind = 'term'").rows
        }

    def format(self, column: str, value: Any) -> Value:
        _ = self._translate
        if value is None or value == "":
            return None
        if isinstance(value, bool):
            return _("Yes") if value else _("No")
        if isinstance(value, int):
            return to_datetime(value) if column.endswith("_ms") else value
        if column in _DEPARTMENT_COLUMNS:
            value = _(", ").join(self._departments.get(name, name) for name in value.split(","))
        elif column in _LABELLED_COLUMNS:
            value = _(", ").join(_(_LABELS.get(code, code)) for code in value.split(","))
        elif column == "dataset" and value in self._datasets:
            value = f"{self._datasets[value]} ({self._departments[value.partition('/')[0]]})"
        elif column in ("purpose", "legal_basis"):
            value = self._terms.get(value) or _(value)
        elif column == "reason" and value in REFUSALS:
            value = _(REFUSALS[value].meaning)
        elif column.endswith("_fields"):
            value = value.replace(",", ", ")
        return escape_control_characters(" ".join(value.split()))
