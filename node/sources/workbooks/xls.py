"""Reads XLS workbooks with xlrd. It skips formulas, so their records are read here ([MS-XLS])."""

import io
import re
import struct
from collections.abc import Iterator

import xlrd

from node.sources.workbooks import number_formats
from node.sources.workbooks.sheet import UNSAVED, Area, Cell, Sheet, to_error

_FORMULA, _EOF, _SHARED_FORMULA = 0x0006, 0x000A, 0x04BC
_BIFF8 = 80

_AGGREGATE = re.compile(
    rb"""
    (?:\x1e..)?                     # PtgInt, the first argument of SUBTOTAL
    (?:[\x25\x45\x65] | (?P<relative>[\x2d\x4d\x6d]))  # PtgArea or PtgAreaN
    .{4} (?P<left>.) (?P<flags>.) (?P=left) .          # rows of one column
    (?:\x19\x10.. | [\x22\x42\x62].(?:\x04\x00|\x05\x00|\x58\x01))  # SUM, AVERAGE or SUBTOTAL
    """,
    re.VERBOSE | re.DOTALL,
)
"""The tokens of a formula that aggregates one range (§2.5.198)."""

_ADDITION = re.compile(
    rb"""
    (?:[\x24\x44] | (?P<relative>[\x2c\x4c])) .. (?P<left>.) (?P<flags>.)  # PtgRef or PtgRefN
    (?:[\x24\x44\x2c\x4c] .. (?P=left) . \x03)+                            # another, and PtgAdd
    """,
    re.VERBOSE | re.DOTALL,
)
"""The tokens of a formula that adds cells of one column."""

_COLUMN_IS_RELATIVE = 0x40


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
        formulas = list(self._iter_formulas(source.number))
        # Libraries that cannot calculate save an empty string for every formula.
        is_calculated = any(source.cell_value(row, column) != "" for row, column, _ in formulas)
        for row, column, tokens in formulas:
            if not is_calculated:
                sheet.put(row, column, UNSAVED)
            if _is_total(tokens, column):
                sheet.totals.setdefault(row, column)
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

    def _iter_formulas(self, index: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield the row, column and tokens of each formula, in files of Excel 97 and later."""
        if self._book.biff_version < _BIFF8:
            return
        stream, offset = self._book.mem, self._book._sh_abs_posn[index]
        kind = row = column = 0
        tokens = b""
        shared: dict[bytes, bytes] = {}  # by the token that refers to it
        while kind != _EOF:
            kind, size = struct.unpack_from("<HH", stream, offset)
            record = stream[offset + 4 : offset + 4 + size]
            offset += 4 + size
            if kind == _FORMULA:  # §2.4.127
                row, column = struct.unpack_from("<HH", record)
                tokens = record[22:]
                yield row, column, shared.get(tokens, tokens)
            elif kind == _SHARED_FORMULA:  # §2.4.260: it follows the first cell that uses it
                shared[tokens] = record[10:]
                yield row, column, shared[tokens]


def _is_total(tokens: bytes, column: int) -> bool:
    match = _AGGREGATE.fullmatch(tokens) or _ADDITION.fullmatch(tokens)
    if match is None:
        return False
    is_offset = match["relative"] and ord(match["flags"]) & _COLUMN_IS_RELATIVE
    return ord(match["left"]) == (0 if is_offset else column)
