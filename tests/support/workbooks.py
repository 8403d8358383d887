"""Writes the same sheet as XLSX (with XlsxWriter), XLS (with xlwt) or ODS."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any, NamedTuple
from xml.sax.saxutils import escape
from zipfile import ZipFile

import xlsxwriter
import xlwt

from node.gateway.sources.base import Source
from node.gateway.sources.config import load_sources

KINDS = ("xlsx", "xls", "ods")
ERROR = "#N/A"


class Formatted(NamedTuple):
    """A number, its format, and what a spreadsheet program shows for it."""

    value: float
    code: str
    shown: str = ""


class Formula(NamedTuple):
    """A formula and its saved value."""

    text: str
    value: float | None = None


class OdsCell(NamedTuple):
    """The XML of a cell's attributes and of its content."""

    attributes: str
    content: str = ""


@dataclass
class SheetContent:
    """Cells and structure, with indexes from 0. `merged` has top, left, bottom and right."""

    rows: Sequence[Sequence[Any]]
    merged: Sequence[tuple[int, int, int, int]] = ()
    hidden_row: int | None = None
    hidden_column: int | None = None
    is_1904: bool = False


def open_workbook(
    folder: Path,
    content: SheetContent | Sequence[Sequence[Any]] | None,
    kind: str = "xlsx",
    **settings: Any,
) -> Source:
    """Return a source for the file `t.<kind>`, which is first written if there is content."""
    if content is not None:
        write = {"xlsx": write_xlsx, "xls": write_xls, "ods": write_ods}[kind]
        sheet = content if isinstance(content, SheetContent) else SheetContent(content)
        write(folder / f"t.{kind}", sheet)
    table = {"kind": kind, "dataset": "d", "path": f"t.{kind}", **settings}
    [(_, source)] = load_sources({"t": table}, folder)
    return source


def write_xlsx(path: Path, content: SheetContent) -> None:
    options = {"default_date_format": "dd.mm.yyyy", "date_1904": content.is_1904}
    with xlsxwriter.Workbook(path, options) as workbook:
        sheet = workbook.add_worksheet("Data")
        for area in content.merged:
            sheet.merge_range(*area, "")
        if content.hidden_row is not None:
            sheet.set_row(content.hidden_row, options={"hidden": True})
        if content.hidden_column is not None:
            sheet.set_column(content.hidden_column, content.hidden_column, options={"hidden": True})
        for row, cells in enumerate(content.rows):
            for column, cell in enumerate(cells):
                if cell == ERROR:
                    sheet.write_formula(row, column, "=NA()", None, cell)
                elif isinstance(cell, Formula):
                    sheet.write_formula(row, column, cell.text, None, cell.value or 0)
                elif isinstance(cell, Formatted):
                    style = workbook.add_format({"num_format": cell.code})
                    sheet.write(row, column, cell.value, style)
                elif isinstance(cell, str):
                    sheet.write_string(row, column, cell)
                else:
                    sheet.write(row, column, cell)


def write_xls(path: Path, content: SheetContent) -> None:
    workbook = xlwt.Workbook()
    workbook.dates_1904 = content.is_1904
    sheet = workbook.add_sheet("Data", cell_overwrite_ok=True)
    for top, left, bottom, right in content.merged:
        sheet.merge(top, bottom, left, right)
    if content.hidden_row is not None:
        sheet.row(content.hidden_row).hidden = True
    if content.hidden_column is not None:
        sheet.col(content.hidden_column).hidden = True
    for row, cells in enumerate(content.rows):
        for column, cell in enumerate(cells):
            if cell == ERROR:
                sheet.row(row).set_cell_error(column, "#N/A!")
            elif isinstance(cell, Formatted):
                sheet.write(row, column, cell.value, xlwt.easyxf(num_format_str=cell.code))
            elif isinstance(cell, date):
                sheet.write(row, column, cell, xlwt.easyxf(num_format_str="dd.mm.yyyy"))
            else:
                sheet.write(row, column, cell)
    workbook.save(str(path))


def write_ods(path: Path, content: SheetContent) -> None:
    spans = {
        (top, left): f'table:number-rows-spanned="{bottom - top + 1}" '
        f'table:number-columns-spanned="{right - left + 1}"'
        for top, left, bottom, right in content.merged
    }
    body = ""
    if content.hidden_column is not None:
        body += "<table:table-column/>" * content.hidden_column
        body += '<table:table-column table:visibility="collapse"/>'
    for row, cells in enumerate(content.rows):
        visibility = "filter" if row == content.hidden_row else "visible"
        body += f'<table:table-row table:visibility="{visibility}">'
        for column, cell in enumerate(map(_to_ods_cell, cells)):
            attributes = f"{cell.attributes} {spans.get((row, column), '')}"
            body += f"<table:table-cell {attributes}>{cell.content}</table:table-cell>"
        body += "</table:table-row>"
    namespaces = " ".join(
        f'xmlns:{name}="urn:oasis:names:tc:opendocument:xmlns:{name}:1.0"'
        for name in ("office", "table", "text")
    )
    calcext = "urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0"
    with ZipFile(path, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest/>")
        archive.writestr(
            "content.xml",
            f'<office:document-content {namespaces} xmlns:calcext="{calcext}"><office:body>'
            f'<office:spreadsheet><table:table table:name="Data">{body}</table:table>'
            "</office:spreadsheet></office:body></office:document-content>",
        )


def _to_ods_cell(cell: Any) -> OdsCell:
    if cell is None or isinstance(cell, OdsCell):
        return cell or OdsCell("")
    if isinstance(cell, Formula):
        text = re.sub("[A-Z][0-9]+", r"[.\g<0>]", cell.text).replace("]:[", ":")
        saved = _to_ods_cell(cell.value)
        return OdsCell(f'table:formula="of:={text}" {saved.attributes}', saved.content)
    value, shown = (cell.value, cell.shown) if isinstance(cell, Formatted) else (cell, str(cell))
    if value == ERROR:
        kind = '"string" office:string-value="" calcext:value-type="error"'
    elif isinstance(value, bool):
        kind = f'"boolean" office:boolean-value="{str(value).lower()}"'
    elif isinstance(value, date):
        kind = f'"date" office:date-value="{value.isoformat()}"'
    else:
        kind = '"string"' if isinstance(value, str) else f'"float" office:value="{value}"'
    text = escape(shown, {" ": "<text:s/>", "\n": "</text:p><text:p>", "\r": "&#13;"})
    return OdsCell(f"office:value-type={kind}", f"<text:p>{text}</text:p>")
