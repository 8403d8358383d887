"""`concordat audit report`: write the report for a council."""

from datetime import tzinfo
from pathlib import Path

import click

from audit.report.render import CouncilReport
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.files import open_output_file
from cli.output import Output, console, format_option
from cli.time_options import Bound, BoundType, resolve_bound, time_zone_option
from common.i18n import LOCALES
from ledger.timestamps import LATEST_MS


@click.command()
@click.option(
    "--from",
    "start",
    type=BoundType(),
    required=True,
    help="Start of the period: 2026-11-01 or 2026-11-01T09:00.",
)
@click.option("--to", "end", type=BoundType(), required=True, help="End of the period, exclusive.")
@time_zone_option
@click.option(
    "--language",
    type=click.Choice(tuple(LOCALES), case_sensitive=False),
    default="en",
    show_default=True,
    help="Language of the report. Titles appear in it if the ledger has their translations.",
)
@click.option(
    "-o",
    "--output",
    "path",
    type=click.Path(path_type=Path, dir_okay=False),
    default="report.html",
    show_default=True,
    help="HTML file to write. The workbook gets the same name with .xlsx. Both are replaced.",
)
@mirror_option
@format_option
def report(
    start: Bound,
    end: Bound,
    zone: tzinfo | None,
    language: str,
    path: Path,
    mirror_path: Path,
    output: Output,
) -> None:
    """Write a report for a council, as a printable page and a workbook.

    The first page has the verification verdict, and the exports, searches and emergencies. The
    rest shows who read what under which law, unused and over-broad grants, denials, overdue
    decisions and open findings. Each table names the query that reproduces it.

    Run `audit sync` first, and `audit openings` to have grants checked for unneeded fields. The
    exit code is 0 whatever the report shows. For a PDF, print the page from a browser.

    \b
    concordat audit report --from 2026-11-01 --to 2026-12-01 --output november.html
    """
    if path.suffix.lower() not in (".html", ".htm"):
        raise click.UsageError(f"{path}: give --output a name that ends in .html")
    with open_mirror(mirror_path) as mirror:
        status = mirror.status
        zone = zone or mirror.database.get_calendar_zone()
        # East of Greenwich, the year 1970 begins before the epoch.
        from_ms, to_ms = max(0, resolve_bound(start, zone)), resolve_bound(end, zone)
        if not from_ms < to_ms <= LATEST_MS:
            raise click.UsageError("--to must be later than --from, and between 1970 and 9998")
        content = CouncilReport(mirror, from_ms=from_ms, to_ms=to_ms, zone=zone, language=language)
    workbook_path = path.with_suffix(".xlsx")
    with (
        open_output_file(path, is_public=True) as page,
        open_output_file(workbook_path, is_public=True) as workbook,
    ):
        page.write(content.render_html().encode())
        workbook.write(content.render_workbook())
    files = {"html": str(path), "workbook": str(workbook_path)}
    output.result(
        files | {"warnings": content.warnings, "verified": status_json(status)},
        lambda: console.print("\n".join((f"Wrote {path} and {workbook_path}.", *content.warnings))),
    )
    if not output.is_json:
        output.note(describe_status(status))
