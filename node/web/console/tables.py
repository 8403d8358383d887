"""Data tables, which a page shows and offers as CSV.

A view passes each `Table` to `ctx.render`, directly or in a list, and its template calls the macro
`data_table` or `download_link`. The page's URL with `download=NAME` runs the same view and responds
with that table, so a download always has the authorization, scope and filters of its page.

A dashboard shows only links to its tables. Its URL with `table=NAME` shows one (`select_table`).
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from common.i18n import N_
from common.workbook import Sheet, render_csv
from ledger.timestamps import LATEST_MS, format_rfc3339, get_last_valid_ms
from node.errors import LocalizedText
from node.web.console.page_context import PageContext, PageResponse, file_response
from node.web.handlers.problems import Problem

QUERY_PARAMETER = "download"

INCOMPLETE = N_("This table is incomplete: there are more rows than can be listed at once.")

Value = str | int | float | None
"""A value as it appears in CSV. None is an empty cell."""


@dataclass(frozen=True, slots=True)
class Cell:
    """A value with its presentation on the page.

    Attributes:
        text: What the page shows instead of the value, such as "98%" for 0.98.
        url: Target of a link.
        is_warning: Whether the page highlights the cell.
    """

    value: Value
    text: str = ""
    url: str = ""
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class Table:
    """A data table. The first column identifies the row.

    Attributes:
        name: Unique on the page, in lowercase ASCII. Also the name of the file.
        caption: Translated, like the headings in `columns`.
        shown_max: Number of rows on the page. The download has all of them.
        is_incomplete: Whether a limit left out rows. The page and the file both say so.
    """

    name: str
    caption: str
    columns: Sequence[str]
    rows: Sequence[Sequence[Cell | Value]]
    shown_max: int = 100
    is_incomplete: bool = False

    def iter_cells(self, count: int | None = None) -> Iterator[list[Cell]]:
        """Yield the first `count` rows, or all, with every value as a `Cell`."""
        for row in self.rows[:count]:
            yield [cell if isinstance(cell, Cell) else Cell(cell) for cell in row]

    def without_empty_column(self, heading: str) -> Table:
        """Return the table without a column, if that has no values."""
        index = self.columns.index(heading)
        if any(row[index].value is not None for row in self.iter_cells()):
            return self
        columns = [*self.columns[:index], *self.columns[index + 1 :]]
        rows = [[*row[:index], *row[index + 1 :]] for row in self.rows]
        return replace(self, columns=columns, rows=rows)

    def find_numeric_columns(self) -> set[int]:
        """Return the indexes of the columns that contain numbers on the page."""
        return {
            index
            for row in self.iter_cells(self.shown_max)
            for index, cell in enumerate(row)
            if isinstance(cell.value, int | float)
        }


def time_cell(ctx: PageContext, time_ms: int | None) -> Cell:
    """Return a cell with a Unix time: local on the page, and ISO 8601 in UTC in the file."""
    if not time_ms:
        return Cell(None)
    return Cell(format_rfc3339(min(time_ms, LATEST_MS)), ctx.translator.format_datetime(time_ms))


def end_cell(ctx: PageContext, end_ms: int) -> Cell:
    """Like `time_cell`, for the last second of a period with this exclusive end."""
    return time_cell(ctx, get_last_valid_ms(end_ms))


def last_day_cell(ctx: PageContext, end_ms: int) -> Cell:
    """Return a cell with the last day of a period, given its exclusive end in Unix time."""
    return Cell(end_cell(ctx, end_ms).value, ctx.translator.format_last_day(end_ms))


def select_table(ctx: PageContext, tables: Sequence[Table]) -> Table | None:
    """Return the table that a request asks for in place of its dashboard, or None.

    Raises:
        Problem: The page has no table of that name.
    """
    if "table" not in ctx.query:
        return None
    for table in tables:
        if table.name == ctx.query["table"]:
            return table
    raise Problem("not-found", LocalizedText("this page has no such table"))


def is_download(ctx: PageContext) -> bool:
    """Return whether a download is requested, for which a paginated view lists all its pages."""
    return QUERY_PARAMETER in ctx.query and ctx.request.method == "GET"


def apply_download(ctx: PageContext, page: PageResponse) -> PageResponse:
    """Replace a page by one of its tables as CSV (RFC 4180), if the request asks for that.

    Raises:
        Problem: The page has no table of that name.
    """
    if not is_download(ctx) or not page.template or page.status != 200:
        return page
    name = ctx.query[QUERY_PARAMETER]
    for value in page.context.values():
        for table in value if isinstance(value, list | tuple) else [value]:
            if isinstance(table, Table) and table.name == name:
                rows = [[cell.value for cell in row] for row in table.iter_cells()]
                if table.is_incomplete:
                    rows.append([ctx._(INCOMPLETE), *[None] * (len(table.columns) - 1)])
                content = render_csv(Sheet(name, (), table.columns, rows))
                return file_response(content, "text/csv", f"{name}.csv")
    raise Problem("not-found", LocalizedText("this page has no such table to download"))
