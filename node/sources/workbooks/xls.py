"""Reads XLS workbooks with xlrd, which reports the saved value of a formula but not its text."""

import io

import xlrd

from node.sources.workbooks import number_formats
from node.sources.workbooks.sheet import Area, Cell, Sheet, to_error


class XlsWorkbook:
    """An XLS file. `names` lists its sheets."""

    def __init__(self, content: bytes) -> None:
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
        sheet = Sheet(
            merged=[Area(range(*each[:2]), range(*each[2:])) for each in source.merged_cells],
            hidden_rows={row for row, info in source.rowinfo_map.items() if info.hidden},
            hidden_columns={column for column, info in source.colinfo_map.items() if info.hidden},
        )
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
