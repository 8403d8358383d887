"""Renders the report for a council as one self-contained HTML page and as an XLSX workbook."""

from collections import Counter
from datetime import datetime, tzinfo
from pathlib import Path

from babel.dates import format_skeleton
from jinja2 import Environment, FileSystemLoader, StrictUndefined

from audit.mirror import Mirror
from audit.report.content import SERIOUS_KINDS, fetch_content
from audit.report.formatter import Formatter
from audit.report.highlights import select_highlights
from audit.report.sections import ATTRIBUTION, MARKS, SECTIONS
from audit.report.sheets import tabulate_sections
from audit.sql.queries import NAMED_QUERIES
from common.bidi import isolate_in_html
from common.charts import Cell, render_heatmap, render_time_series
from common.i18n import LOCALES, N_, Language, load_translations
from common.statistics.metrics import compute_figures
from common.time_zones import is_day_start, to_local
from common.workbook import Sheet, Value, render_workbook
from contracts.text_formatting import escape_control_characters
from ledger.timestamps import format_rfc3339, format_zone, to_datetime

PRINTED_ROWS_MAX = 40
"""Rows of a table on the page. The workbook has all rows."""

HEATMAP_SIDE_MAX = 20
"""Providers, and consumers, in the heatmap. More would be illegible on A4."""

_NO_BREAK = "\N{NO-BREAK SPACE}"

_SKELETONS = {"minute": "Hm", "hour": "MMMd", "day": "MMMd", "month": "yMMM"}
"""CLDR date skeletons for the labels of the bar chart, by the unit of the query `volumes`."""

_CAPTIONS = {
    "minute": N_("Exchanges per minute. The highest bar is %(count)s (%(label)s)."),
    "hour": N_("Exchanges per hour. The highest bar is %(count)s (%(label)s)."),
    "day": N_("Exchanges per day. The highest bar is %(count)s (%(label)s)."),
    "month": N_("Exchanges per month. The highest bar is %(count)s (%(label)s)."),
}


class CouncilReport:
    """The report on the period [from_ms, to_ms), in a language of `common.i18n.LOCALES`.

    Attributes:
        warnings: Translated sentences on what the figures may lack.
    """

    def __init__(
        self, mirror: Mirror, *, from_ms: int, to_ms: int, zone: tzinfo, language: str
    ) -> None:
        self._language = language
        self._translations = load_translations(language)
        self._status = mirror.status
        self._genesis = mirror.genesis
        self._from_ms, self._to_ms, self._zone = from_ms, to_ms, zone
        self._content = fetch_content(mirror, {"from_ms": from_ms, "to_ms": to_ms}, zone)
        self._formatter = Formatter(mirror, Language(language), zone)
        self.warnings = self._list_warnings()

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
        highlights, highlight_count = select_highlights(self._content)
        page = environment.get_template("report.html").render(
            language=self._language,
            consortium=escape_control_characters(
                Language(self._language).localize(self._genesis.genesis)
            ),
            period=self._format_period(),
            verified_time=to_local(self._status.time_ms, self._zone),
            warnings=self.warnings,
            figures=self._list_figures(),
            highlights=highlights,
            highlight_count=highlight_count,
            key_figures=self._list_key_figures(),
            attention=self._list_attention(),
            identity=self._list_identity(),
            sections=SECTIONS,
            content=self._content,
            show=self._formatter,
            gaps=self._describe_gaps(),
            difference=self._explain_requests_served(),
            commands={name: self._format_command(name) for name in (*SECTIONS, "totals")},
            options=self._format_options(has_period=True),
            charts={"volumes": self._draw_volumes(), "flows": self._draw_flows()},
            attribution=ATTRIBUTION,
            marks=MARKS,
            rows_max=PRINTED_ROWS_MAX,
        )
        return isolate_in_html(page)

    def render_workbook(self) -> bytes:
        """Render the summary and every table in full."""
        _ = self._translations.gettext
        attention = [(label, count) for _name, label, count in self._list_attention()]
        legend = {mark: f"{mark} {_(text)}" for mark, text in MARKS.items()}
        period = self._format_period()
        notes = [period, *self.warnings, self._explain_requests_served(), *legend.values()]
        notes.append(_(ATTRIBUTION))
        key_figures = [(title, value) for title, value, _text in self._list_key_figures()]
        rows: list[tuple[str, Value]] = [*self._list_figures(), *key_figures, *attention]
        rows += self._list_identity()
        sheets = [Sheet(_("Summary"), notes, (_("Item"), _("Value")), rows)]
        gaps = self._describe_gaps()
        for name, table in tabulate_sections(self._content, self._formatter).items():
            section = SECTIONS[name]
            cells = list(zip(*table.values(), strict=True))
            notes = [
                period,
                _(section.introduction if cells or name in gaps else section.empty),
                *([gaps[name]] if name in gaps else []),
                *(legend[mark] for mark in section.marks),
                _(ATTRIBUTION),
                self._format_command(name),
            ]
            headings = [_(heading) for heading in table]
            sheets.append(Sheet(_(section.title), notes, headings, cells))
        return render_workbook(sheets, created=to_datetime(self._status.time_ms))

    def _list_warnings(self) -> list[str]:
        _, status = self._translations.gettext, self._status
        created_ms = self._genesis.genesis.created_ms
        kinds = {finding.kind for finding in self._content.findings}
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
                "This copy of the ledger lacks the details of some records, so requests served, "
                "denials, voided exchanges and findings may be missing."
            ): status.missing_attachments > 0,
            _(
                "Some exchanges took place outside this system and were only reported to it. "
                "The ledger cannot show whether all of them were reported."
            ): any(access.reported for access in self._content.accesses),
        }
        values = {
            "first": self._format_cell(to_local(created_ms, self._zone)),
            "last": self._format_cell(to_local(status.time_ms, self._zone)),
        }
        return [text % values for text, applies in conditions.items() if applies]

    def _describe_gaps(self) -> dict[str, str]:
        """Say what a section lacks, by its name. Such a section must not claim that all is well."""
        _ = Language(self._language)
        content, coverage = self._content, self._content.coverage
        gaps = {}
        if coverage.unchecked_grants:
            gaps["over-broad"] = _(
                "Not checked: the fields of %(unchecked)s of the %(total)s grants in use, because "
                "the auditor has not obtained the providers' details. Access modes were checked "
                "for all.",
                unchecked=format(coverage.unchecked_grants, ","),
                total=format(coverage.grants, ","),
            )
        elif coverage.grants and coverage.opened_exchanges < coverage.exchanges:
            gaps["over-broad"] = _(
                "The auditor has obtained the requested fields for only %(opened)s of the "
                "%(total)s exchanges of all periods. A field that is listed here may have been "
                "requested in the others.",
                opened=format(coverage.opened_exchanges, ","),
                total=format(coverage.exchanges, ","),
            )
        listed = (content.count_refusals("denied"), content.count_refusals("failed"))
        if listed != (content.totals.denied, content.totals.failed):
            gaps["refused"] = _(
                "The counts on the first page differ from this list. They include interrupted "
                "deliveries and writes that did not complete, and only those denials that a "
                "grant's provider recorded."
            )
        return gaps

    def _explain_requests_served(self) -> str:
        """Say how the requests served relate to the exchanges."""
        _ = Language(self._language)
        served = self._content.totals.served
        exchanges = sum(flow.exchanges for flow in self._content.flows)
        voided = sum(access.voided for access in self._content.accesses)
        if exchanges == served:
            return _("Every exchange in this report counts as a request served.")
        if exchanges == served + voided:
            text = N_(
                "Of the %(exchanges)s exchanges, %(served)s count as requests served. The others "
                "were voided, for example because a consent was missing."
            )
        else:
            text = N_(
                "Of the %(exchanges)s exchanges, %(served)s count as requests served. The others "
                "are voided exchanges, calls that got a server error, incomplete writes, or "
                "exchanges whose details this copy lacks."
            )
        return _(text, exchanges=format(exchanges, ","), served=format(served, ","))

    def _list_figures(self) -> list[tuple[str, int]]:
        _ = self._translations.gettext
        return [
            (_("Requests served"), self._content.totals.served),
            (_("Searches"), sum(flow.searches for flow in self._content.flows)),
            (_("Exports"), sum(flow.exports for flow in self._content.flows)),
            (_("Emergency grants"), len(self._content.emergencies)),
        ]

    def _list_key_figures(self) -> list[tuple[str, str, str]]:
        """Return the title, value and definition of each metric."""
        _ = self._translations.gettext
        rows = []
        for figure in compute_figures(self._content.totals).values():
            metric = figure.metric
            text = f"{figure.value:,}"
            rows.append((_(metric.title), text, f"{_(metric.definition)} {_(metric.caveat)}"))
        return rows

    def _list_attention(self) -> list[tuple[str, str, Value]]:
        """Return the section, label and count of each matter for attention."""
        _ = self._translations.gettext
        content, coverage = self._content, self._content.coverage
        lines: list[tuple[str, str, Value]] = []

        def add(section: str, label: str, count: Value, *, marks: str = "*") -> None:
            lines.append((section, f"{label} {marks}", count))

        label = _("Emergency grants found unjustified, or not reviewed in time")
        add("emergencies", label, sum(row.is_irregular for row in content.emergencies))
        add("unused", _("Grants that were never used"), len(content.unused))

        over_broad: Value = len(content.over_broad)
        if not over_broad and 0 < coverage.grants == coverage.unchecked_grants:
            over_broad = _("Not checked")  # zero would claim that all is well
        add("over-broad", _("Grants that allow more than was requested"), over_broad, marks="*†")
        if coverage.unchecked_grants:
            label = _("Grants in use whose fields were not checked")
            add("over-broad", label, coverage.unchecked_grants, marks="*†")

        add("refused", _("Requests denied, or lacking consent"), content.totals.denied)
        add("refused", _("Failures reported by providers"), content.totals.failed)
        refused_grants = content.count_refusals("refused")
        add("refused", _("Requests for grants that were refused"), refused_grants)
        add("overdue", _("Overdue decisions and reviews"), len(content.overdue))
        add("findings", _("Open findings"), len(content.findings), marks="*†")
        return lines

    def _list_identity(self) -> list[tuple[str, Value]]:
        _ = self._translations.gettext
        return [
            (_("Ledger fingerprint"), self._genesis.fingerprint),
            (_("Last verified block"), self._status.height),
            (_("Time of that block"), to_local(self._status.time_ms, self._zone)),
            (_("Merkle root of that block"), self._status.root.hex()),
        ]

    def _draw_volumes(self) -> tuple[str, str]:
        """Return the bar chart and its caption."""
        _ = Language(self._language)
        volumes = self._content.volumes
        if not volumes:
            return "", ""
        unit, labels = volumes[0].unit, []
        for volume in volumes:
            start = to_local(volume.start_ms, self._zone)
            label = format_skeleton(_SKELETONS[unit], start, locale=LOCALES[self._language])
            labels.append(f"{label} {start:%H:%M}" if unit == "hour" else label)
        counts = [volume.exchanges for volume in volumes]
        highest = max(counts)
        if not highest:
            return "", ""
        caption = _(
            _CAPTIONS[unit], count=format(highest, ","), label=labels[counts.index(highest)]
        )
        return render_time_series(labels, [counts], title=caption, size_px=(720, 230)), caption

    def _draw_flows(self) -> tuple[str, str]:
        """Return the heatmap, and a caption if it may omit departments."""
        _ = Language(self._language)
        counts: Counter[tuple[str, str]] = Counter()
        for flow in self._content.flows:
            provider = self._formatter.departments(flow.provider)
            consumer = self._formatter.departments(flow.consumer)
            counts[str(provider), str(consumer)] += flow.exchanges
        if not counts:
            return "", ""
        heatmap = render_heatmap(
            {pair: Cell(count) for pair, count in counts.items()},
            corner=f"{_('Provider')} ↓ {_('Consumer')} →",
            total=_("Total"),
            side_max=HEATMAP_SIDE_MAX,
        )
        caption = _(
            "The picture shows at most the %(count)s busiest providers and consumers.",
            count=HEATMAP_SIDE_MAX,
        )
        return heatmap, caption if len(counts) > HEATMAP_SIDE_MAX else ""

    def _format_command(self, name: str) -> str:
        if name not in NAMED_QUERIES:
            return f"concordat audit {name}"
        options = self._format_options(has_period=NAMED_QUERIES[name].has_period)
        return f"concordat audit query {name} {options}"

    def _format_options(self, *, has_period: bool) -> str:
        start, end = self._format_bound(self._from_ms), self._format_bound(self._to_ms)
        period = f"--from {start} --to {end} " if has_period else ""
        return f"{period}--time-zone {self._zone}"

    def _format_bound(self, time_ms: int) -> str:
        if is_day_start(time_ms, self._zone):
            return to_local(time_ms, self._zone).date().isoformat()
        return format_rfc3339(time_ms, timespec="auto", zone=self._zone)

    def _format_period(self) -> str:
        _, zone = Language(self._language), self._zone
        if is_day_start(self._from_ms, zone) and is_day_start(self._to_ms, zone):
            first, last = (
                format_skeleton("yMMMd", to_local(time_ms, zone), locale=LOCALES[self._language])
                for time_ms in (self._from_ms, self._to_ms - 1)
            )
        else:
            first, last = (
                self._format_cell(to_local(time_ms, zone))
                for time_ms in (self._from_ms, self._to_ms)
            )
        return _("%(first)s to %(last)s (time zone: %(zone)s)", first=first, last=last, zone=zone)

    def _format_cell(self, value: Value) -> str:
        if isinstance(value, datetime):
            day = format_skeleton("yMMMd", value, locale=LOCALES[self._language])
            return f"{day.replace(' ', _NO_BREAK)} {value:%H:%M:%S}{_NO_BREAK}{format_zone(value)}"
        return f"{value:,}" if isinstance(value, int | float) else value or "–"
