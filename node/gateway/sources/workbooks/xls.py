"""Reads XLS workbooks with xlrd, which reports the saved value of a formula but not its text."""

import io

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


class XlsWorkbook:
    """An XLS file. `names` lists its sheets."""

    def __init__(self, content: bytes, budget: MemoryBudget) -> None:
        _check_sector_chains(content)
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


def _check_sector_chains(content: bytes) -> None:
    """Raise ValueError for a cycle of mini sectors (MS-CFB §2.4), which xlrd would read forever."""
    if not content.startswith(compdoc.SIGNATURE):
        return
    document = compdoc.CompDoc(content, logfile=io.StringIO())
    remaining = len(document.SSAT)
    for entry in document.dirlist:
        is_small = entry.tot_size < document.min_size_std_stream
        sector = entry.first_SID if is_small and entry.name.lower() in ("workbook", "book") else -1
        while sector >= 0:
            sector, remaining = document.SSAT[sector], remaining - 1
            if remaining < 0:
                raise ValueError("a sector is used twice")
