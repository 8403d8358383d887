"""Renders the report for a council as one self-contained HTML page and as an XLSX workbook."""

from collections import Counter
from datetime import datetime
from pathlib import Path

from babel.dates import format_skeleton
from babel.units import format_unit
from jinja2 import Environment, FileSystemLoader, StrictUndefined

from audit.mirror import Mirror
from audit.reports.council import HEADINGS, MARKS, SERIOUS_KINDS, build_figures, build_tables
from audit.reports.metrics import QUALITY_LABELS, Unit
from audit.reports.queries import NAMED_QUERIES
from common.charts import Cell, render_heatmap, render_time_series
from common.i18n import LOCALES, Language, load_translations
from common.workbook import Sheet, Value, render_workbook
from contracts.calendars import DAY_MS
from contracts.refusals import escape_control_characters
from ledger.timestamps import format_rfc3339, to_datetime

PRINTED_ROWS_MAX = 40
"""Rows of a table on the page. The workbook has all rows."""

HEATMAP_SIDE_MAX = 20
"""Providers, and consumers, in the heatmap. More would be illegible on A4."""

_OPENINGS_SQL = """
SELECT (SELECT coalesce(sum(opened), 0) FROM requested_field_counts), coalesce(sum(exchanges), 0)
FROM grants"""

_UNCHECKED_SQL = """
SELECT count(*) FILTER (grant_id NOT IN (SELECT grant_id FROM requested_field_counts)), count(*)
FROM grants WHERE exchanges > 0 AND status IN ('approved', 'suspended')
  AND valid_until_ms > getvariable('now_ms') AND dataset NOT LIKE '%/access-log'"""
"""Of the grants that the query `over-broad` considers: those without any opening, and all."""

_NO_BREAK = "\N{NO-BREAK SPACE}"

_SKELETONS = {"minute": "Hm", "hour": "MMMd", "day": "MMMd", "month": "yMMM"}
"""CLDR date skeletons for the labels of the bar chart, by the unit of the query `volumes`."""


class CouncilReport:
    """The report on the period [from_ms, to_ms), in a language of `common.i18n.LOCALES`.

    Attributes:
        tables: The result of each section, by the name of its query.
        warnings: Translated sentences on what the figures may lack.
    """

    def __init__(self, mirror: Mirror, *, from_ms: int, to_ms: int, language: str) -> None:
        self._language = language
        self._translations = load_translations(language)
        self._status = mirror.status
        self._genesis = mirror.genesis
        self._from_ms, self._to_ms = from_ms, to_ms
        self._options = f"--from {_format_option(from_ms)} --to {_format_option(to_ms)}"
        self.tables = build_tables(mirror, from_ms=from_ms, to_ms=to_ms, language=language)
        self._key_figures = build_figures(mirror, from_ms=from_ms, to_ms=to_ms)
        self.warnings = self._list_warnings(mirror)
        [(self._unchecked, self._in_use)] = mirror.database.query(_UNCHECKED_SQL).rows

    def render_html(self) -> str:
        """Render the page, which has no scripts and loads nothing."""
        environment = Environment(
            loader=FileSystemLoader(Path(__file__).parent),
            autoescape=True,
            undefined=StrictUndefined,
            extensions=["jinja2.ext.i18n"],
        )
        environment.install_gettext_translations(self._translations, newstyle=True)  # type: ignore[attr-defined]
        environment.policies["ext.i18n.trimmed"] = True
        environment.filters["cell"] = self._format_cell
        return environment.get_template("council.html").render(
            language=self._language,
            consortium=escape_control_characters(
                Language(self._language).localize(self._genesis.genesis)
            ),
            period=self._format_period(),
            status=self._status,
            verified_time=to_datetime(self._status.time_ms),
            warnings=self.warnings,
            figures=self._list_figures(),
            key_figures=self._list_key_figures(),
            attention=self._list_attention(),
            identity=self._list_identity(),
            tables=self.tables,
            gaps=self._describe_gaps(),
            commands={name: self._format_command(name) for name in (*self.tables, "totals")},
            options=self._options,
            charts={"volumes": self._draw_volumes(), "flows": self._draw_flows()},
            headings=HEADINGS,
            marks=MARKS,
            rows_max=PRINTED_ROWS_MAX,
            side_max=HEATMAP_SIDE_MAX,
        )

    def render_workbook(self) -> bytes:
        """Render the summary and every table in full."""
        _ = self._translations.gettext
        attention = [(label, count) for _name, label, count in self._list_attention()]
        legend = {mark: f"{mark} {_(text)}" for mark, text in MARKS.items()}
        notes = (self._format_period(), *self.warnings, *legend.values())
        key_figures = [(title, value) for title, value, _text in self._list_key_figures()]
        rows: list[tuple[str, Value]] = [*self._list_figures(), *key_figures, *attention]
        rows += self._list_identity()
        sheets = [Sheet(_("Summary"), notes, (_("Item"), _("Value")), rows)]
        gaps = self._describe_gaps()
        for name, table in self.tables.items():
            section = table.section
            notes = (
                _(section.introduction if table.rows or name in gaps else section.empty),
                *([gaps[name]] if name in gaps else []),
                *(legend[mark] for mark in section.marks),
                self._format_command(name),
            )
            columns = f"{section.printed} {section.further}".split()
            headings = [_(HEADINGS[column]) for column in columns]
            sheets.append(Sheet(_(section.title), notes, headings, table.rows))
        return render_workbook(sheets, created=to_datetime(self._status.time_ms))

    def _list_warnings(self, mirror: Mirror) -> list[str]:
        _, status = self._translations.gettext, self._status
        created_ms = self._genesis.genesis.created_ms
        [(opened, total)] = mirror.database.query(_OPENINGS_SQL).rows
        kinds = {finding["kind"] for finding in self.tables["findings"].records}
        conditions = {
            _(
                "Serious: a node showed a conflicting or invalid ledger. See the open findings. "
                "This report describes only the auditor's copy."
            ): not kinds.isdisjoint(SERIOUS_KINDS),
            _("The period is incomplete: this report covers nothing after %(last)s."): (
                self._to_ms > status.time_ms
            ),
            _("The ledger was created on %(first)s, after the start of the period."): (
                self._from_ms < created_ms
            ),
            _(
                "This copy of the ledger lacks the details of some records, so denials, voided "
                "exchanges and findings may be missing."
            ): status.missing_attachments > 0,
            _(
                "Some exchanges took place outside this system and were only reported to it. "
                "The ledger cannot show whether all of them were reported."
            ): any(record["reported"] for record in self.tables["readers"].records),
            _(
                "The auditor has obtained the requested fields for %(opened)s of the ledger's "
                "%(total)s exchanges. More grants may be over-broad than this report shows. †"
            ): opened < total,
        }
        values = {
            "first": self._format_cell(to_datetime(created_ms)),
            "last": self._format_cell(to_datetime(status.time_ms)),
            "opened": self._format_cell(opened),
            "total": self._format_cell(total),
        }
        return [text % values for text, applies in conditions.items() if applies]

    def _describe_gaps(self) -> dict[str, str]:
        """Say what was not checked, by section. Such a section must not claim that all is well."""
        _ = self._translations.gettext
        text = _(
            "Not checked: the fields of %(unchecked)s of the %(total)s grants in use, because the "
            "auditor has not obtained the providers' details. Access modes were checked for all."
        )
        counts = {"unchecked": f"{self._unchecked:,}", "total": f"{self._in_use:,}"}
        return {"over-broad": text % counts} if self._unchecked else {}

    def _list_figures(self) -> list[tuple[str, int]]:
        _ = self._translations.gettext
        flows, readers = self.tables["flows"].records, self.tables["readers"].records
        departments = {flow[side] for flow in flows for side in ("provider", "consumer")}
        return [
            (_("Data exchanges"), sum(flow["exchanges"] for flow in flows)),
            (_("Departments involved"), len(departments)),
            (_("Datasets used"), len({reader["dataset"] for reader in readers})),
            (_("Grants used"), len({reader["grant_id"] for reader in readers})),
        ]

    def _list_key_figures(self) -> list[tuple[str, str, str]]:
        """Return the title, value and definition of each metric."""
        _ = self._translations.gettext
        rows = []
        for figure in self._key_figures.values():
            metric, text = figure.metric, _(QUALITY_LABELS[figure.quality])
            if figure.value is not None:
                text = f"{self._format_value(figure.value, metric.unit)} ({text})"
            rows.append((_(metric.title), text, f"{_(metric.definition)} {_(metric.caveat)}"))
        return rows

    def _format_value(self, value: float, unit: Unit) -> str:
        if unit == "ratio":  # rounded down, so that 100% means no exception
            return f"{int(round(value * 1_000, 6)) / 10}%"
        if unit == "ms":
            return format_unit(round(value), "millisecond", "short", locale=LOCALES[self._language])
        return f"{round(value, 1):,}"

    def _list_attention(self) -> list[tuple[str, str, Value]]:
        """Return the section, label and count of each matter for attention."""
        _ = self._translations.gettext
        lines: list[tuple[str, str, Value]] = []
        is_unchecked = 0 < self._in_use == self._unchecked
        for name, table in self.tables.items():
            section = table.section
            if section.summary:
                count = sum(record.get("attempts", 1) for record in table.records)
                is_unknown = name == "over-broad" and not count and is_unchecked
                value = _("Not checked") if is_unknown else count
                lines.append((name, f"{_(section.summary)} {section.marks}", value))
            if name == "over-broad" and self._unchecked:
                label = _("Grants in use whose fields were not checked")
                lines.append((name, f"{label} {section.marks}", self._unchecked))
            if name == "emergencies":
                outcomes = Counter(record["outcome"] for record in table.records)
                label = _("Emergency grants found unjustified, or not reviewed in time")
                count = outcomes["unjustified"] + outcomes["review-missing"]
                lines.append((name, f"{label} {section.marks}", count))
        return lines

    def _list_identity(self) -> list[tuple[str, Value]]:
        _ = self._translations.gettext
        return [
            (_("Ledger fingerprint"), self._genesis.fingerprint),
            (_("Last verified block"), self._status.height),
            (_("Time of that block (UTC)"), to_datetime(self._status.time_ms)),
            (_("Merkle root of that block"), self._status.root.hex()),
        ]

    def _draw_volumes(self) -> str:
        records = self.tables["volumes"].records
        if not records:
            return ""
        locale, labels = LOCALES[self._language], []
        for record in records:
            skeleton, start = _SKELETONS[record["unit"]], to_datetime(record["start_ms"])
            label = format_skeleton(skeleton, start, locale=locale)
            hour = f" {start:%H:%M}" if record["unit"] == "hour" else ""
            labels.append(label + hour)
        counts = [record["exchanges"] for record in records]
        title = self._translations.gettext("Exchanges")
        return render_time_series(labels, [counts], title=title, size_px=(720, 230))

    def _draw_flows(self) -> str:
        _ = self._translations.gettext
        counts: Counter[tuple[str, str]] = Counter()
        table = self.tables["flows"]
        for record, (provider, consumer, *_others) in zip(table.records, table.rows, strict=True):
            counts[str(provider), str(consumer)] += record["exchanges"]
        return render_heatmap(
            {pair: Cell(count) for pair, count in counts.items()},
            corner=f"{_('Provider')} ↓ {_('Consumer')} →",
            total=_("Total"),
            side_max=HEATMAP_SIDE_MAX,
        )

    def _format_command(self, name: str) -> str:
        if name not in NAMED_QUERIES:
            return f"concordat audit {name}"
        query = NAMED_QUERIES[name]
        options = [f"--{parameter} {parameter.upper()}" for parameter in query.parameters]
        period = [self._options] if query.has_period else []
        return " ".join(("concordat audit query", name, *options, *period))

    def _format_period(self) -> str:
        _ = self._translations.gettext
        start, end = to_datetime(self._from_ms), to_datetime(self._to_ms)
        if self._from_ms % DAY_MS or self._to_ms % DAY_MS:
            first, last = self._format_cell(start), self._format_cell(end)
        else:
            first, last = (
                format_skeleton("yMMMd", day, locale=LOCALES[self._language])
                for day in (start, to_datetime(self._to_ms - 1))
            )
        return _("%(first)s to %(last)s. All times are in UTC.") % {"first": first, "last": last}

    def _format_cell(self, value: Value) -> str:
        if isinstance(value, datetime):
            day = format_skeleton("yMMMd", value, locale=LOCALES[self._language])
            return f"{day.replace(' ', _NO_BREAK)} {value:%H:%M}".removesuffix(" 00:00")
        return f"{value:,}" if isinstance(value, int | float) else value or "–"


def _format_option(time_ms: int) -> str:
    return format_rfc3339(time_ms, timespec="auto").removesuffix("Z").removesuffix("T00:00:00")
