"""Loads a sheet of an XLSX, XLS or ODS workbook into an in-memory table.

The package `workbooks` reads and checks the sheet. Each cell becomes the string of its value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import date, timedelta
from hashlib import sha256
from pathlib import Path
from weakref import WeakValueDictionary

from node.gateway.sources.file_limits import (
    COLUMNS_MAX,
    ROW_BYTES_MAX,
    RowTooLarge,
    TooManyColumns,
    check_names,
)
from node.gateway.sources.file_tables import FileTable, FileTraits, InvalidFile
from node.gateway.sources.layouts import Layout, Record
from node.gateway.sources.memory_tables import TextRow, encode_batches, store_table
from node.gateway.sources.workbooks.archives import Archive, read_workbook_file
from node.gateway.sources.workbooks.grid import Grid
from node.gateway.sources.workbooks.ods import read_ods
from node.gateway.sources.workbooks.sheet import (
    Cell,
    MemoryBudget,
    Sheet,
    check_sheet_count,
    name_cell,
)
from node.gateway.sources.workbooks.xlsx import XlsxWorkbook

_SHEETS: WeakValueDictionary[tuple[bytes, str | None], Sheet] = WeakValueDictionary()
"""The sheets that a caller still holds, by the file's hash and their name."""


def load_sheet(path: Path, name: str | None, layout: Layout) -> FileTable:
    """Load a sheet, by default the only one. Rows are numbered as in the sheet.

    Raises:
        InvalidFile: The file is not a workbook, it does not have the sheet or a header, or the
            table is not a plain grid of values.
    """
    sheet = read_sheet(path, name)
    totals: list[tuple[int, Mapping[str, str]]] = []
    names, rows = _find_table(sheet, layout, totals)
    has_header = layout.column_names is None
    grid = Grid(sheet, layout.header_lines if has_header else None, rows)
    columns = grid.columns if has_header else range(len(names))
    if len(columns) > COLUMNS_MAX:
        raise TooManyColumns
    try:
        grid.check()
    except InvalidFile as error:
        raise InvalidFile(str(error), InvalidFile.GRID) from None
    batches = encode_batches(_to_row(row, sheet.rows[row]) for row in rows)
    table = store_table([names[each] for each in columns], columns, batches, has_typed_cells=True)
    check_names(table.names)
    traits = FileTraits(
        headings=layout.list_headings(_to_records(sheet, range(layout.header_lines))),
        other_sheets=None if name is None else sheet.other_names,
    )
    return replace(
        table, faults=dict(enumerate(map(grid.find_faults, columns))), traits=traits, totals=totals
    )


def _find_table(
    sheet: Sheet, layout: Layout, skipped: list[tuple[int, Mapping[str, str]]]
) -> tuple[Sequence[str], list[int]]:
    """Return a name for each column of the sheet, and the indexes of the rows to serve."""
    first, end = layout.header_lines, len(sheet.rows) - layout.footer_lines
    names = layout.column_names
    if names is None:
        names = tuple(_to_text(cell).strip() for cell in sheet.rows[first]) if first < end else ()
        first += 1
    if not any(names) or first > end:
        raise InvalidFile(
            f"row {layout.header_lines + 1} has no column names; check header_lines and "
            "footer_lines",
            InvalidFile.LAYOUT,
        )
    if sheet.rows and len(names) != sheet.width:
        problem = f"it has {sheet.width} columns, but column_names has {len(names)}"
        raise InvalidFile(problem, InvalidFile.LAYOUT)
    formula_totals = sheet.totals if layout.totals != "keep" else {}
    if layout.totals is None and (totals := [row for row in formula_totals if first <= row < end]):
        cell = name_cell(min(totals), sheet.totals[min(totals)])
        raise InvalidFile(
            f'cell {cell} is a total of other rows; skip it with footer_lines or totals = "skip", '
            'or set totals = "keep"',
            InvalidFile.LAYOUT,
        )
    rows = layout.select_rows(
        _to_records(sheet, range(layout.header_lines)),
        _to_records(sheet, (row for row in range(first, end) if row not in formula_totals)),
        _to_records(sheet, (row for row in range(end, len(sheet.rows)) if row not in sheet.totals)),
        names,
        skipped,
    )
    return names, [row.number - 1 for row in rows]


def _to_records(sheet: Sheet, rows: Iterable[int]) -> Iterator[Record]:
    return (Record(row + 1, _to_texts(sheet.rows[row])) for row in rows)


def iter_records(sheet: Sheet) -> Iterator[Record]:
    """Return the text of all cells from A1 on, without checking them."""
    return _to_records(sheet, range(len(sheet.rows)))


def measure_sheet(sheet: Sheet) -> tuple[int, int]:
    """Return the number of rows and of columns with content."""
    rows = [row for row in sheet.rows if row.count("") < len(row)]
    columns = {index for row in rows for index, cell in enumerate(row) if cell != ""}
    return len(rows), len(columns)


def read_sheet(path: Path, name: str | None) -> Sheet:
    """Read a sheet, by default the only one. Raises InvalidFile.

    While the caller holds the result, `load_sheet` does not parse the same file again.
    """
    content = read_workbook_file(path)
    sheet = _SHEETS.get((sha256(content).digest(), name))
    if sheet is None:
        sheets = _read(content, lambda index, each: index == 0 if name is None else each == name)
        sheet = sheets[_choose_sheet(list(sheets), name)]
    assert sheet is not None, "the chosen sheet was wanted"
    return sheet


def read_sheets(path: Path) -> dict[str, Sheet]:
    """Read all sheets by name, like `read_sheet`. They share the limits of one workbook."""
    sheets = _read(read_workbook_file(path), lambda _index, _name: True)
    return {name: sheet for name, sheet in sheets.items() if sheet is not None}


def _read(content: bytes, is_wanted: Callable[[int, str], bool]) -> dict[str, Sheet | None]:
    """Parse a workbook, translate its errors, and register the sheets that were read."""
    try:
        sheets = _parse_workbook(content, is_wanted)
    except InvalidFile, ImportError:
        raise
    except Exception:  # noqa: BLE001 - damaged files raise almost any type, and it may quote a cell
        raise InvalidFile(
            "it cannot be opened as a workbook; save it again, without a password"
        ) from None
    if not sheets:
        raise InvalidFile("it has no sheet with cells; save the table as XLSX or CSV")
    digest = sha256(content).digest()
    for name, sheet in sheets.items():
        if sheet is not None:
            sheet.pad()
            sheet.other_names = tuple(other for other in sheets if other != name)
            _SHEETS[digest, name] = sheet
            if len(sheets) == 1:
                _SHEETS[digest, None] = sheet
    return sheets


def _parse_workbook(
    content: bytes, is_wanted: Callable[[int, str], bool]
) -> dict[str, Sheet | None]:
    budget = MemoryBudget(len(content))
    workbook: XlsxWorkbook | XlsWorkbook
    if content.startswith(b"PK"):
        archive = Archive(content, budget)
        if "content.xml" in archive.names:
            return read_ods(archive, budget, is_wanted)
        workbook = XlsxWorkbook(archive, budget)
    else:
        from node.gateway.sources.workbooks.xls import XlsWorkbook  # few nodes need to load xlrd

        workbook = XlsWorkbook(content, budget)
    check_sheet_count(len(workbook.names))
    return {
        name: workbook.read(name) if is_wanted(index, name) else None
        for index, name in enumerate(workbook.names)
    }


def _choose_sheet(names: Sequence[str], sheet: str | None) -> str:
    if sheet is None and len(names) == 1:
        return names[0]
    if sheet is None or sheet not in names:
        choices = " or ".join(f'"{name}"' for name in names)
        problem = "it has several sheets" if sheet is None else f"it has no sheet {sheet}"
        raise InvalidFile(
            f"{problem}; set sheet = {choices}, and list the others in other_sheets",
            InvalidFile.SHEETS,
        )
    return sheet


def _to_row(index: int, cells: Sequence[Cell]) -> TextRow:
    texts = _to_texts(cells)
    if sum(map(len, texts)) > ROW_BYTES_MAX:  # before JSON's escapes multiply it
        raise RowTooLarge(f"row {index + 1}")
    is_typed = [type(cell) is float for cell in cells]
    return TextRow(index + 1, [text or None for text in texts], is_typed)


def _to_texts(cells: Sequence[Cell]) -> list[str]:
    return [cell if type(cell) is str else _to_text(cell) for cell in cells]


def _to_text(cell: Cell) -> str:
    if isinstance(cell, float):
        return f"{cell:.15G}"  # further digits are noise of binary arithmetic, and never shown
    if isinstance(cell, bool):
        return str(cell).lower()
    if isinstance(cell, date):
        return cell.isoformat()
    if isinstance(cell, timedelta):
        minutes, rest = divmod(abs(cell), timedelta(minutes=1))
        sign = "-" if cell.days < 0 else ""
        fraction = f".{rest.microseconds:06}" if rest.microseconds else ""
        return f"{sign}{minutes // 60:02}:{minutes % 60:02}:{rest.seconds:02}{fraction}"
    return str(cell)
