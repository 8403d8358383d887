"""Writes tables as an XLSX workbook, or one table as CSV."""

import io
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

import xlsxwriter

from common.csv_text import format_csv_row

XLSX = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"

Value = str | int | float | datetime | None
"""A cell. A workbook has no time zones, so it shows each time as it is in its own zone."""

_COLUMN_CHARS_MAX = 60


@dataclass(frozen=True, slots=True)
class Sheet:
    """A worksheet.

    Attributes:
        title: At most 31 characters, without any of `[]:*?/\\\\`.
        notes: Lines to show above the table.
    """

    title: str
    notes: Sequence[str]
    headings: Sequence[str]
    rows: Sequence[Sequence[Value]]


def render_workbook(sheets: Iterable[Sheet], *, created: datetime) -> bytes:
    """Render sheets with frozen headings. Text never becomes a formula or a link."""
    file = io.BytesIO()
    options = {"in_memory": True, "remove_timezone": True}
    with xlsxwriter.Workbook(file, options) as workbook:
        workbook.set_properties({"created": created})
        bold = workbook.add_format({"bold": True, "bottom": 1, "bg_color": "#f1f4f7"})
        count = workbook.add_format({"num_format": "#,##0"})
        time = workbook.add_format({"num_format": "yyyy-mm-dd hh:mm:ss"})
        for sheet in sheets:
            worksheet = workbook.add_worksheet(sheet.title)
            top = len(sheet.notes) + 1
            for y, row in enumerate((sheet.headings, *sheet.rows), start=top):
                for x, value in enumerate(row):
                    if isinstance(value, str):
                        worksheet.write_string(y, x, value, bold if y == top else None)
                    elif isinstance(value, datetime):
                        worksheet.write_datetime(y, x, value, time)
                    elif value is not None:
                        worksheet.write_number(y, x, value, count)
            for y, note in enumerate(sheet.notes):
                worksheet.write_string(y, 0, note)
            for x, column in enumerate(zip(sheet.headings, *sheet.rows, strict=True)):
                width = max(len(str(value).encode()) for value in column)
                worksheet.set_column(x, x, min(width + 4, _COLUMN_CHARS_MAX))
            worksheet.freeze_panes(top + 1, 0)
            worksheet.autofilter(top, 0, top + len(sheet.rows), len(sheet.headings) - 1)
    return file.getvalue()


def render_csv(sheet: Sheet) -> bytes:
    """Render a sheet (RFC 4180), with the byte order mark that Excel needs.

    Any notes come first, each in a row of its own, and an empty row ends them.
    """
    padding = [None] * (len(sheet.headings) - 1)
    notes = [(note, *padding) for note in (*sheet.notes, "")] if sheet.notes else []
    return "".join(map(format_csv_row, (*notes, sheet.headings, *sheet.rows))).encode("utf-8-sig")
