"""Checks that the table in a sheet is a plain grid of values, so that it is served as it is seen.

1. No value is merged across several of its rows or columns.
2. No row is hidden.
3. Each column with values has a name in one row, except for a first column of row labels.
4. No second table is beside or below it.

A hidden column and an unreadable cell block only their column. Titles and notes are not checked.
Errors name a cell, but never its content.
"""

import re
from bisect import bisect_left
from collections.abc import Sequence
from functools import cached_property
from itertools import pairwise, product

from node.gateway.sources.file_tables import ColumnFault, InvalidFile
from node.gateway.sources.workbooks.sheet import Sheet, Unreadable, name_cell

_WORD = re.compile(r"[^\W\d_]{3}|[^\W\0-\u2e7f]{2}")
"""Three letters or two ideographs, which placeholders such as `x` and `n/a` do not have."""


class Grid:
    """The table in a sheet.

    Args:
        header: The index of the row with the column names, or None if they are configured.
        rows: The indexes of the rows to serve, in ascending order. None of them is empty.

    Attributes:
        columns: The indexes of the columns that have a name in the sheet or a value.
    """

    def __init__(self, sheet: Sheet, header: int | None, rows: Sequence[int]) -> None:
        self._sheet, self._header, self._rows = sheet, header, rows
        self._all_rows = rows if header is None else [header, *rows]
        self.columns = [
            column
            for column in range(sheet.width)
            if any(self._is_filled(row, column) for row in self._all_rows)
        ]

    def check(self) -> None:
        """Raise InvalidFile if one of the rules is broken."""
        self._check_merged_cells()
        if hidden := self._sheet.hidden_rows.intersection(self._rows):
            raise InvalidFile(
                f"the row of cell {name_cell(min(hidden), 0)} is hidden; clear the filter and "
                "show all rows, or delete those that must not be shared"
            )
        if self._header is not None:
            self._check_names(self._header)
            self._check_second_heading()
            self._check_beside(self._header)
            self._check_below(self._header)

    def find_faults(self, column: int) -> list[ColumnFault]:
        """Return what prevents reading a column: the first cell for each placeholder."""
        if column in self._sheet.hidden_columns:
            name = name_cell(min(self._all_rows, default=0), column)
            return [ColumnFault(f"the column of cell {name} is hidden; show it or delete it")]
        faults: dict[str | None, ColumnFault] = {}
        for row in self._faulty_rows:
            cell = self._sheet.rows[row][column]
            if isinstance(cell, Unreadable) and cell.placeholder not in faults:
                message = f"cell {name_cell(row, column)} {cell.problem}"
                faults[cell.placeholder] = ColumnFault(message, cell.placeholder, str(cell))
        return list(faults.values())

    @cached_property
    def _faulty_rows(self) -> list[int]:
        return [row for row in self._rows if Unreadable in map(type, self._sheet.rows[row])]

    def _is_filled(self, row: int, column: int) -> bool:
        is_inside = row < len(self._sheet.rows) and column < self._sheet.width
        return is_inside and bool(str(self._sheet.rows[row][column]).strip())

    def _check_merged_cells(self) -> None:
        """Accept cells that are merged only with empty rows or columns, as in printed reports."""
        unmerged = len(self._all_rows) * len(self.columns)
        for area in self._sheet.merged:
            top, left = area.rows.start, area.columns.start
            columns = _within(self.columns, area.columns)
            rows = _within(self._all_rows, area.rows) if columns else ()
            covered = len(rows) * len(columns)
            unmerged -= covered
            if unmerged < 0:  # otherwise each of many areas could cost a pass over the table
                raise InvalidFile("merged cells overlap; unmerge them")
            if covered == 0 or (covered == 1 and (rows[0], columns[0]) == (top, left)):
                continue
            cells = product(rows, columns)
            if not self._is_filled(top, left) and not any(self._is_filled(*each) for each in cells):
                continue
            remedy = (
                "unmerge them and give each its value. Delete headings between the rows, and skip "
                "notes below them with footer_lines"
            )
            if rows[0] == self._header:
                remedy = (
                    "give each column one name in one row, or skip all headings with header_lines "
                    "and set column_names"
                )
            last = name_cell(area.rows[-1], area.columns[-1])
            raise InvalidFile(f"cells {name_cell(top, left)}:{last} are merged; {remedy}")

    def _check_names(self, header: int) -> None:
        for column in self.columns:
            name = self._sheet.rows[header][column]
            if isinstance(name, Unreadable):
                raise InvalidFile(f"cell {name_cell(header, column)} has no name; enter it as text")
            is_exempt = column == self.columns[0] or column in self._sheet.hidden_columns
            if not is_exempt and not self._is_filled(header, column):
                row = next(row for row in self._rows if self._is_filled(row, column))
                raise InvalidFile(
                    f"cell {name_cell(row, column)} is in a column without a name; enter one in "
                    f"{name_cell(header, column)}, or skip all headings with header_lines and set "
                    "column_names"
                )

    def _check_second_heading(self) -> None:
        """Refuse a first row of text, such as units, above columns that have only figures."""
        rows = [self._sheet.rows[row] for row in self._rows]
        if len(rows) < 2 or not all(isinstance(cell, str) for cell in rows[0]):
            return
        first, *others = rows
        headings = {}
        for column in self.columns:
            if self._is_filled(self._rows[0], column):
                types = {type(cells[column]) for cells in others if cells[column] != ""}
                if types and str not in types:
                    headings[column] = str(first[column])
        words = set(filter(_WORD.search, headings.values()))  # a single one may be a placeholder
        if len(words) > 1 or (headings and first[self.columns[0]] == ""):
            raise InvalidFile(
                f"cell {name_cell(self._rows[0], min(headings))} seems to be in a second row of "
                "headings; skip all headings with header_lines and set column_names"
            )

    def _check_beside(self, header: int) -> None:
        """Accept an empty column as a spacer, unless its sides end apart or start with one name."""
        names = self._sheet.rows[header]
        last_row = [each for each in self.columns if self._is_filled(self._all_rows[-1], each)]
        for left, right in pairwise(self.columns):
            if right == left + 1 or right == self.columns[-1] or not last_row:
                continue
            if not last_row[0] <= left < last_row[-1] or names[right] == names[self.columns[0]]:
                raise InvalidFile(
                    f"cell {name_cell(header, right)} seems to start a second table; move that to "
                    "another sheet, or delete the empty column before it"
                )

    def _check_below(self, header: int) -> None:
        """Refuse repeated names, and a row of text that follows an empty row and figures."""
        sheet = self._sheet
        figures: set[int] = set()
        words: set[int] = set()
        follows_gap = False
        names = sheet.rows[header]
        pairs = pairwise(self._all_rows)
        if all(row == previous + 1 and sheet.rows[row] != names for previous, row in pairs):
            return
        for previous, row in pairwise(self._all_rows):
            cells = sheet.rows[row]
            follows_gap |= row > previous + 1
            filled = {column for column in self.columns if cells[column] != ""}
            if len(filled) < 2:  # possibly the second table's title
                continue
            typed = {column for column in filled if not isinstance(cells[column], str)}
            new_words = {each for each in filled - typed - words if _WORD.search(str(cells[each]))}
            has_new_names = follows_gap and not typed and new_words & figures
            if has_new_names or cells == names:
                raise InvalidFile(
                    f"cell {name_cell(row, min(filled))} seems to start a second table; move that "
                    "to another sheet, or delete the empty rows and repeated names in the table"
                )
            figures |= typed
            words |= new_words
            follows_gap = False


def _within(indexes: Sequence[int], bounds: range) -> Sequence[int]:
    return indexes[bisect_left(indexes, bounds.start) : bisect_left(indexes, bounds.stop)]
