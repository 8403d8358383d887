"""Reads XLS workbooks with xlrd, which reports the saved value of a formula but not its text."""

import io
import struct

import xlrd
from xlrd import compdoc

from node.gateway.sources.workbooks import number_formats
from node.gateway.sources.workbooks.sheet import (
    ITEM_BYTES,
    Area,
    Cell,
    MemoryBudget,
    Sheet,
    to_error,
)

_HYPERLINK_CLASS = bytes.fromhex("d0c9ea79f9bace118c8200aa004ba90b")
"""Follows the range of cells in a hyperlink's record (MS-XLS §2.4.140)."""


class XlsWorkbook:
    """An XLS file. `names` lists its sheets."""

    def __init__(self, content: bytes, budget: MemoryBudget) -> None:
        budget.spend(ITEM_BYTES * _count_linked_cells(_read_stream(content)))
        self._budget = budget
        self._book = xlrd.open_workbook(
            file_contents=content,
            formatting_info=True,
            on_demand=True,
            ragged_rows=True,
            logfile=io.StringIO(),  # its warnings may quote the file
        )
        self.names: list[str] = self._book.sheet_names()
        codes = {key: each.format_str for key, each in self._book.format_map.items()}
        self._formats = {
            style: codes.get(each.format_key) or number_formats.BUILT_IN.get(each.format_key, "")
            for style, each in enumerate(self._book.xf_list)
        }

    def read(self, name: str) -> Sheet:
        """Read one of the sheets."""
        source = self._book.sheet_by_name(name)
        self._book.unload_sheet(name)
        sheet = Sheet(self._budget)
        sheet.hidden_rows = {row for row, info in source.rowinfo_map.items() if info.hidden}
        self._budget.spend(len(sheet.hidden_rows) * ITEM_BYTES)
        for top, bottom, left, right in source.merged_cells:
            sheet.merge(Area(range(top, bottom), range(left, right)))
        for column, info in source.colinfo_map.items():
            if info.hidden:
                sheet.hide_columns(column, column + 1)
        for row, cells in enumerate(source.get_rows()):
            for column, cell in enumerate(cells):
                sheet.put(row, column, self._read_cell(cell))
        return sheet

    def _read_cell(self, cell: xlrd.sheet.Cell) -> Cell:
        match cell.ctype:
            case xlrd.XL_CELL_NUMBER | xlrd.XL_CELL_DATE:
                code, is_1904 = self._formats.get(cell.xf_index, ""), bool(self._book.datemode)
                return number_formats.interpret(float(cell.value), code, is_1904=is_1904)
            case xlrd.XL_CELL_BOOLEAN:
                return bool(cell.value)
            case xlrd.XL_CELL_ERROR:
                return to_error(xlrd.error_text_from_code.get(cell.value, "#N/A"))
        return str(cell.value)


def _read_stream(content: bytes) -> bytes:
    """Return bytes that contain the workbook's records in one piece."""
    if not content.startswith(compdoc.SIGNATURE):
        return content
    document = compdoc.CompDoc(content, logfile=io.StringIO())
    _check_sector_chains(document)
    streams = (document.locate_named_stream(name)[0] for name in ("Workbook", "Book"))
    return next(filter(None, streams), b"")


def _count_linked_cells(stream: bytes) -> int:
    """Return the total area of the hyperlinks, since xlrd stores an entry for each cell."""
    cells, offset = 0, 7
    while (offset := stream.find(_HYPERLINK_CLASS, offset + 1)) >= 0:
        top, bottom, left, right = struct.unpack_from("<4H", stream, offset - 8)
        if stream[offset - 12 : offset - 10] == b"\xb8\x01":
            cells += max(1, bottom + 1 - top) * max(1, right + 1 - left)
    return cells


def _check_sector_chains(document: compdoc.CompDoc) -> None:
    """Raise ValueError for a cycle of mini sectors (MS-CFB §2.4), which xlrd would read forever."""
    remaining = len(document.SSAT)
    for entry in document.dirlist:
        is_small = entry.tot_size < document.min_size_std_stream
        sector = entry.first_SID if is_small and entry.name.lower() in ("workbook", "book") else -1
        while sector >= 0:
            sector, remaining = document.SSAT[sector], remaining - 1
            if remaining < 0:
                raise ValueError("a sector is used twice")
