"""The content of the report for a council, which `council_files` renders.

Every table is the result of a named query, so each figure has one definition. The report reads no
clock: it depends only on the mirror, the period and the time zone.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import tzinfo
from itertools import zip_longest
from operator import itemgetter
from typing import Any

from audit.mirror import Mirror
from audit.monitor import list_findings
from audit.reports.metrics import Totals
from audit.reports.queries import NAMED_QUERIES
from audit.reports.request_counter import PROVIDER_FAULTS
from audit.reports.time_zones import to_local
from common.i18n import N_, Language
from common.workbook import Value
from contracts.refusals import REFUSALS, escape_control_characters
from contracts.vocabularies import term_title
from ledger.translations import Translations

Record = dict[str, Any]
"""A row of a query's result, by column name."""

SERIOUS_KINDS = ("fork", "invalid-ledger")
"""Findings that qualify the verdict, and are listed first."""


IRREGULAR_OUTCOMES = ("unjustified", "review-missing")
"""The outcomes of an emergency that need the council's attention."""

BULK_LOOKUP_ROWS = 100
"""A lookup with more rows or people than this can amount to a copy, so it is on the first page."""


@dataclass(frozen=True, slots=True)
class Section:
    """The definition of a section. Its texts are untranslated.

    Attributes:
        empty: What was checked, for a section without rows.
        printed: The space-separated columns of the printed table. With `a+b`, the page shows b
            below a, and the workbook beside it.
        further: The columns that only the workbook has.
        summary: Its line on the first page, which counts its rows.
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

    @property
    def workbook_columns(self) -> list[str]:
        """The printed and the further columns. The workbook has numbers in place of phrases."""
        columns = f"{self.printed.replace('+', ' ')} {self.further}".split()
        return [name for column in columns for name in _COMPUTED_COLUMNS.get(column, (column,))]


_COMPUTED_COLUMNS = {
    "amount": ("rows_at_most", "people_at_most"),
    "voided_note": ("voided",),
    "circumstance": ("emergency", "largest_at_most"),
}
"""Printed columns that put other columns into words."""

MARKS = {
    "*": N_("As of the last verified block, not the end of the period."),
    "†": N_("Also rests on the auditor's own records, so the ledger alone cannot reproduce it."),
}

_NO_EXCHANGES = N_("The ledger has no receipt for an exchange in this period.")

_WHY = "purpose+description legal_basis+legal_reference"

HIGHLIGHT_COLUMNS = (
    "mode+circumstance consumer dataset purpose+legal_basis exchanges+voided_note amount"
)
"""The printed columns of the exports, searches and emergencies on the first page."""

SECTIONS = {
    "volumes": Section(
        N_("Exchanges over time"),
        N_("Each lookup, search or export counts as one exchange, however much data it returns."),
        _NO_EXCHANGES,
        "",
        "start_ms exchanges lookups searches exports",
    ),
    "flows": Section(
        N_("Who shared with whom"),
        N_("Exchanges from each provider to each consumer. Darker cells have more exchanges."),
        _NO_EXCHANGES,
        "provider consumer lookups searches exports",
        "exchanges datasets",
    ),
    "readers": Section(
        N_("Who read what, under which law"),
        N_(
            "Purposes and laws are as the consumer stated them. Voided exchanges were not "
            "delivered, or only in part. Rows and people are rounded up, to at least 10 for each "
            "exchange."
        ),
        _NO_EXCHANGES,
        f"mode+circumstance consumer dataset {_WHY} exchanges+voided_note amount",
        "granted_fields reported first_ms last_ms grant_id version",
        marks="*",
        select="""FROM result ORDER BY mode <> 'export', NOT emergency, mode <> 'search',
                  largest_at_most DESC, exchanges DESC, grant_id, version""",
    ),
    "emergencies": Section(
        N_("Emergencies and their reviews"),
        N_(
            "An emergency grant skips the usual approval and must be reviewed afterwards. These "
            "were declared, used or reviewed in this period."
        ),
        N_("No emergency was declared, used or reviewed in this period."),
        f"requested_ms consumer dataset {_WHY} situation exchanges+used_modes outcome+findings",
        "amount voided_note started_by confirmed_by review_due_ms reviewed_by reviewed_ms grant_id",
        marks="*",
    ),
    "unused": Section(
        N_("Unused grants"),
        N_("Grants that were approved but never used, and may no longer be needed."),
        N_("Every approved grant was checked, except those for My data. None is unused."),
        f"consumer dataset {_WHY} valid_until_ms",
        "decided_ms expired reported grant_id",
        N_("Grants that were never used"),
        "*",
    ),
    "over-broad": Section(
        N_("Over-broad grants"),
        N_("Grants that allow fields or access modes that were never requested, in any period."),
        N_("Grants in use were compared with receipts and available details. None was too broad."),
        f"consumer dataset {_WHY} unrequested_fields+evidence unused_modes",
        "exchanges without_opening grant_id",
        N_("Grants that allow more than was requested"),
        "*†",
    ),
    "refused": Section(
        N_("Denials"),
        N_(
            "A request is denied if it breaks a rule or lacks a consent. Only requests that fail "
            "lower the success rate."
        ),
        N_("The ledger records no denied exchange and no refused grant in this period."),
        f"consumer dataset {_WHY} outcome+reason attempts",
        select="""SELECT consumer, dataset, outcome, reason, purpose, description, legal_basis,
                         legal_reference, sum(attempts) AS attempts
                  FROM result GROUP BY ALL ORDER BY attempts DESC, 1, 2, 3, 4, 5, 6, 7, 8""",
    ),
    "overdue": Section(
        N_("Overdue decisions"),
        N_("Decisions on grants and people’s requests, and reviews of emergencies, that are late."),
        N_("Every pending decision and review was checked, and none is past its deadline."),
        f"next_action_by+next_action consumer dataset {_WHY} due_ms days_overdue",
        "grant_id",
        N_("Overdue decisions and reviews"),
        "*",
    ),
    "findings": Section(
        N_("Open findings"),
        N_("Findings that the auditor has not acknowledged. Each needs an explanation."),
        N_("Receipts were reconciled and the alert rules were evaluated. No finding is open."),
        "time_ms departments summary+id",
        "kind",
        N_("Open findings"),
        "*†",
    ),
}
"""The sections in order, by the name of their query. `findings` is a command of its own."""

HEADINGS = {
    "amount": N_("Amount of data"),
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
    "emergency": N_("Emergency"),
    "evidence": N_("Evidence for fields"),
    "exchanges": N_("Exchanges"),
    "expired": N_("Expired"),
    "exports": N_("Exports"),
    "findings": N_("Reviewer's comment"),
    "first_ms": N_("First exchange"),
    "grant_id": N_("Grant"),
    "granted_fields": N_("Granted fields"),
    "id": N_("Identifier"),
    "kind": N_("Kind"),
    "largest_at_most": N_("Largest result, at most"),
    "last_ms": N_("Last exchange"),
    "legal_basis": N_("Legal basis"),
    "legal_reference": N_("Cited law"),
    "lookups": N_("Lookups"),
    "mode": N_("Access mode"),
    "next_action": N_("Awaited step"),
    "next_action_by": N_("Responsible"),
    "outcome": N_("Outcome"),
    "people_at_most": N_("Identified people, at most"),
    "provider": N_("Provider"),
    "purpose": N_("Purpose"),
    "reason": N_("Reason"),
    "reported": N_("Only reported"),
    "requested_ms": N_("Declared on"),
    "review_due_ms": N_("Review deadline"),
    "reviewed_by": N_("Reviewed by"),
    "reviewed_ms": N_("Reviewed on"),
    "rows_at_most": N_("Rows, at most"),
    "searches": N_("Searches"),
    "situation": N_("Situation"),
    "start_ms": N_("Interval from"),
    "started_by": N_("Declared by"),
    "summary": N_("Finding"),
    "time_ms": N_("Time"),
    "unrequested_fields": N_("Fields never requested"),
    "unused_modes": N_("Modes never used"),
    "used_modes": N_("Modes used"),
    "valid_until_ms": N_("Valid until"),
    "version": N_("Version"),
    "voided": N_("Of which voided*"),
    "without_opening": N_("Of which undisclosed"),
}
"""Column headings, by column name."""

_LABELS = {
    "lookup": N_("Lookup"),
    "search": N_("Search by conditions"),
    "export": N_("Export"),
    "emergency": N_("Emergency"),
    "denied": N_("Denied"),
    "failed": N_("Failed"),
    "refused": N_("Grant refused"),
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
_LABELLED_COLUMNS = ("mode", "used_modes", "unused_modes", "evidence", "outcome", "next_action")
_DEPARTMENT_COLUMNS = ("consumer", "provider", "next_action_by", "departments")


def fetch_sections(
    mirror: Mirror, period: Mapping[str, int], zone: tzinfo
) -> dict[str, list[Record]]:
    """Run the queries of `SECTIONS`. The period has the keys `from_ms` and `to_ms`."""
    return {
        name: _list_findings(mirror)
        if name == "findings"
        else _run_query(mirror, name, period, zone)
        for name in SECTIONS
    }


def fetch_totals(mirror: Mirror, period: Mapping[str, int]) -> Totals:
    """Return the totals behind the key figures of a period."""
    *_, (_, _, *totals) = mirror.database.query(NAMED_QUERIES["totals"].sql, period).rows
    return Totals(*totals)


def list_highlights(sections: Mapping[str, Sequence[Record]]) -> list[list[Record]]:
    """Return the exports, emergencies, searches and bulk lookups, each with the gravest first."""
    readers = _merge_grants(sections["readers"])
    readers.sort(key=lambda record: -_get_amount(record))
    emergencies = sorted(
        sections["emergencies"],
        key=lambda record: (record["outcome"] not in IRREGULAR_OUTCOMES, -record["exchanges"]),
    )
    return [
        _alternate_with_uncounted([record for record in readers if record["mode"] == "export"]),
        [record | {"mode": "emergency"} for record in emergencies],
        _alternate_with_uncounted([record for record in readers if record["mode"] == "search"]),
        [record for record in readers if _is_bulk_lookup(record)],
    ]


def _get_amount(reader: Record) -> int:
    """Return the upper bound on the rows or people that were read, or 0 if none was counted."""
    return int(reader["rows_at_most"] or reader["people_at_most"] or 0)


def _alternate_with_uncounted(readers: Sequence[Record]) -> list[Record]:
    """Reorder rows so that neither the largest amounts nor unknown ones can crowd out the other."""
    counted = [record for record in readers if _get_amount(record)]
    uncounted = [record for record in readers if not _get_amount(record)]
    return [record for pair in zip_longest(counted, uncounted) for record in pair if record]


def _merge_grants(readers: Iterable[Record]) -> list[Record]:
    """Add up the rows of grants and versions that would look the same on the first page."""
    get_key = itemgetter("mode", "emergency", "consumer", "dataset", "purpose", "legal_basis")
    groups: defaultdict[object, list[Record]] = defaultdict(list)
    for record in readers:
        groups[get_key(record)].append(record)
    merged = []
    for records in groups.values():
        total = dict(records[0])
        for column in ("exchanges", "voided", "rows_at_most", "people_at_most"):
            values = [record[column] for record in records]
            total[column] = None if None in values else sum(values)
        total["largest_at_most"] = max(record["largest_at_most"] or 0 for record in records)
        merged.append(total)
    return merged


def _is_bulk_lookup(record: Record) -> bool:
    return record["mode"] == "lookup" and (record["largest_at_most"] or 0) > BULK_LOOKUP_ROWS


def _list_findings(mirror: Mirror) -> list[Record]:
    columns = ("id", "kind", "time_ms", "summary")
    return [
        {column: getattr(finding, column) for column in columns}
        | {"departments": ",".join(finding.departments)}
        for finding in sorted(list_findings(mirror), key=lambda f: f.kind not in SERIOUS_KINDS)
    ]


def _run_query(mirror: Mirror, name: str, period: Mapping[str, int], zone: tzinfo) -> list[Record]:
    query = NAMED_QUERIES[name]
    if select := SECTIONS[name].select:
        query = replace(query, sql=f"WITH result AS ({query.sql}) {select}")
    result = mirror.database.run_named_query(query, period if query.has_period else {}, zone)
    return [dict(zip(result.columns, row, strict=True)) for row in result.rows]


class RecordFormatter:
    """Replaces names with titles, codes with translated words, and timestamps with local times."""

    def __init__(self, mirror: Mirror, language: Language, zone: tzinfo) -> None:
        self._translate = language
        self._zone = zone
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

    def format(self, record: Record, column: str) -> Value:
        """Return a column of a record, or one of `_COMPUTED_COLUMNS`, as people read it."""
        _ = self._translate
        if column == "amount":
            return self._describe_amount(record)
        if column == "circumstance":
            return self._describe_circumstance(record)
        if column == "voided_note":
            return (
                _("%(count)s voided", count=format(record["voided"], ","))
                if record["voided"]
                else None
            )
        return self._format_value(column, record[column])

    def _describe_amount(self, record: Record) -> str | None:
        _ = self._translate
        if not record["exchanges"]:
            return None
        if record["rows_at_most"] is not None:
            return _("up to %(count)s rows", count=format(record["rows_at_most"], ","))
        if record["people_at_most"] is not None:
            return _(
                "up to %(count)s identified people", count=format(record["people_at_most"], ",")
            )
        return _("Not counted")

    def _describe_circumstance(self, record: Record) -> Value:
        _ = self._translate
        if record["mode"] == "emergency":
            return self.format(record, "outcome")
        if record["emergency"]:
            return _("Emergency")
        if _is_bulk_lookup(record):
            return _("Some with over %(count)s results", count=BULK_LOOKUP_ROWS)
        return None

    def _format_value(self, column: str, value: Any) -> Value:
        _ = self._translate
        if value is None or value == "":
            return None
        if isinstance(value, bool):
            return _("Yes") if value else _("No")
        if isinstance(value, int):
            return to_local(value, self._zone) if column.endswith("_ms") else value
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
        elif column == "reason" and value in PROVIDER_FAULTS:
            value = _("A fault in the provider's systems (%(code)s).", code=value)
        elif column.endswith("_fields"):
            value = value.replace(",", ", ")
        return escape_control_characters(" ".join(value.split()))
