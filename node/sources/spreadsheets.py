"""Loads a sheet of an XLSX, XLS or ODS workbook into an in-memory table, using calamine.

Each cell becomes the string of its value, whatever its display format. A formula has the value that
was saved with it, and an error has its name, such as `#N/A`. Hidden rows are included.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from datetime import date, time, timedelta
from pathlib import Path
from typing import IO
from xml.etree import ElementTree
from zipfile import BadZipFile, ZipFile

import duckdb
from python_calamine import CalamineError, CalamineWorkbook

from node.sources.file_tables import FileTable, InvalidFile, Layout

CELLS_MAX = 20_000_000
"""Maximum size of the rectangle from A1 to the last cell with content. It is held in memory."""

LOAD_ROWS = 10_000
"""Number of rows passed to DuckDB per statement."""

_Cell = tuple[int, int, str | None]
"""The row and column of a cell with content, from 0, and the name of its error if it has one."""

_TABLE = "{urn:oasis:names:tc:opendocument:xmlns:table:1.0}"
_ODS_VALUE_TYPE = "{urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0}value-type"
_RELATIONSHIP_ID = "{http://schemas.openxmlformats.org/officeDocument/2006/relationships}id"


def load_sheet(
    connection: duckdb.DuckDBPyConnection, path: Path, sheet: str | None, layout: Layout
) -> FileTable:
    """Load a sheet, by default the only one. Rows are numbered as in the sheet.

    Raises:
        InvalidFile: The file is not a workbook, or it does not have the sheet or a header.
    """
    rows = read_sheet(path, sheet)
    while rows and all(cell == "" for cell in rows[-1]):
        rows.pop()
    first, end = layout.header_lines, len(rows) - layout.footer_lines
    names = layout.column_names
    if names is None:
        names = tuple((_to_text(cell) or "").strip() for cell in rows[first]) if first < end else ()
        first += 1
    if not any(names) or first > end:
        raise InvalidFile(
            f"row {layout.header_lines + 1} has no column names; check header_lines and "
            "footer_lines"
        )
    if rows and len(names) != len(rows[0]):
        raise InvalidFile(f"it has {len(rows[0])} columns, but column_names has {len(names)}")
    columns = ", ".join(
        f"cells[{i + 1}] AS c{i}, types[{i + 1}] = 'n' AS n{i}" for i in range(len(names))
    )
    select = (
        f"""FROM (SELECT unnest(from_json(?, '[{{"number": "BIGINT", "cells": ["VARCHAR"], """
        f""""types": "VARCHAR"}}]'), max_depth := 2)) SELECT {columns}, number"""
    )
    connection.execute(f"CREATE TABLE sheet AS {select}", ["[]"])
    for start in range(first, end, LOAD_ROWS):
        batch = rows[start : min(start + LOAD_ROWS, end)]
        connection.execute(f"INSERT INTO sheet {select}", [_encode(batch, start + 1)])
    return FileTable(names, ("VARCHAR",) * len(names), "sheet", path, has_typed_cells=True)


def read_sheet(path: Path, sheet: str | None) -> list[list[object]]:
    """Return the cells of a sheet from A1 on, with "" for empty ones. Raises InvalidFile."""
    try:
        with CalamineWorkbook.from_path(path) as workbook:
            sheet = _choose_sheet(workbook.sheet_names, sheet)
            errors = _find_errors(path, sheet)
            cells = workbook.get_sheet_by_name(sheet).to_python(skip_empty_area=False)
    except (CalamineError, BadZipFile, ElementTree.ParseError, KeyError, ValueError):
        raise InvalidFile(
            "it cannot be opened as a workbook; save it again, without a password"
        ) from None
    rows: list[list[object]] = [list(row) for row in cells]
    for row, column, name in errors:
        if row >= len(rows) or column >= len(rows[row]):
            raise InvalidFile(f"row {row + 1} has an error in column {column + 1}; correct it")
        rows[row][column] = name
    return rows


def _choose_sheet(names: Sequence[str], sheet: str | None) -> str:
    if sheet is None and len(names) == 1:
        return names[0]
    if sheet is None or sheet not in names:
        choices = " or ".join(f'"{name}"' for name in names)
        problem = "it has several sheets" if sheet is None else f"it has no sheet {sheet}"
        raise InvalidFile(f"{problem}; set sheet = {choices}")
    return sheet


def _encode(rows: Sequence[Sequence[object]], first_number: int) -> str:
    return json.dumps(
        [
            {
                "number": number,
                "cells": [_to_text(cell) for cell in row],
                "types": "".join("n" if isinstance(cell, int | float) else "s" for cell in row),
            }
            for number, row in enumerate(rows, first_number)
            if any(cell != "" for cell in row)
        ]
    )


def _to_text(cell: object) -> str | None:
    if isinstance(cell, bool):
        return str(cell).lower()
    if isinstance(cell, int | float):
        # Spreadsheets keep 15 digits. Longer numbers get an exponent, which marks them as rounded.
        return f"{cell:.15G}"
    if isinstance(cell, date | time):
        return cell.isoformat()
    if isinstance(cell, timedelta):
        minutes, seconds = divmod(round(abs(cell).total_seconds()), 60)
        return f"{'-' * (cell.days < 0)}{minutes // 60:02}:{minutes % 60:02}:{seconds:02}"
    return str(cell) or None


def _find_errors(path: Path, sheet: str) -> list[_Cell]:
    """Return the cells with errors, which calamine reports as empty, and check the sheet's size.

    An XLS file is not examined. Its format limits its size.
    """
    with path.open("rb") as file:
        if file.read(2) != b"PK":
            return []
    errors: list[_Cell] = []
    height = width = 0
    with ZipFile(path) as archive:
        is_ods = "content.xml" in archive.namelist()
        with archive.open("content.xml" if is_ods else _find_part(archive, sheet)) as part:
            for row, column, error in _scan_ods(part, sheet) if is_ods else _scan_xlsx(part):
                height, width = max(height, row + 1), max(width, column + 1)
                if height * width > CELLS_MAX:
                    raise InvalidFile(
                        f"the sheet spans more than {CELLS_MAX} cells; save it as CSV"
                    )
                if error is not None:
                    errors.append((row, column, error))
    return errors


def _iter_elements(part: IO[bytes]) -> Iterator[ElementTree.Element]:
    return (element for _, element in ElementTree.iterparse(part))  # noqa: S314 - expat limits entity expansion


def _find_part(archive: ZipFile, sheet: str) -> str:
    """Return the name of a sheet's part in an XLSX file (ECMA-376 part 1, §18.2.19)."""
    with archive.open("xl/workbook.xml") as part:
        ids = {
            element.get("name"): element.get(_RELATIONSHIP_ID)
            for element in _iter_elements(part)
            if element.tag.endswith("}sheet")
        }
    with archive.open("xl/_rels/workbook.xml.rels") as part:
        targets = {element.get("Id"): element.get("Target", "") for element in _iter_elements(part)}
    target = targets[ids[sheet]]
    return target[1:] if target.startswith("/") else f"xl/{target}"


def _scan_xlsx(part: IO[bytes]) -> Iterator[_Cell]:
    """Yield the cells that have a value (ECMA-376 part 1, §18.3.1.4)."""
    row = -1
    for element in _iter_elements(part):
        if not element.tag.endswith("}row"):
            continue
        namespace = element.tag.removesuffix("row")
        row, column = int(element.get("r", row + 2)) - 1, -1
        for cell in element.findall(f"{namespace}c"):
            letters = re.sub("[^A-Z]", "", cell.get("r", ""))
            number = sum((ord(c) - 64) * 26**power for power, c in enumerate(reversed(letters)))
            column = number - 1 if letters else column + 1
            value, kind = cell.findtext(f"{namespace}v"), cell.get("t")
            if not value and kind != "str" and cell.find(f"{namespace}f") is not None:
                raise InvalidFile(
                    f"a formula in row {row + 1} has no saved value; open the file in a "
                    "spreadsheet program and save it"
                )
            if len(cell):
                yield row, column, value if kind == "e" else None
        element.clear()


def _scan_ods(part: IO[bytes], sheet: str) -> Iterator[_Cell]:
    """Yield the cells that have a value (OpenDocument 1.3 part 3, §9.1)."""
    row, is_selected = 0, False
    for event, element in ElementTree.iterparse(part, ("start", "end")):  # noqa: S314 - as above
        if element.tag == f"{_TABLE}table" and event == "start":
            row, is_selected = 0, element.get(f"{_TABLE}name") == sheet
        if element.tag != f"{_TABLE}table-row" or event == "start":
            continue
        height, column = int(element.get(f"{_TABLE}number-rows-repeated", 1)), 0
        for cell in element if is_selected else ():
            width = int(cell.get(f"{_TABLE}number-columns-repeated", 1))
            if any(name.endswith("}value-type") for name in cell.attrib):
                is_error = cell.get(_ODS_VALUE_TYPE) == "error"
                error = "".join(cell.itertext()).strip() if is_error else None
                for down in range(height):
                    yield from ((row + down, column + right, error) for right in range(width))
            column += width
        row += height
        element.clear()
