"""The cells and the structure of a sheet, whatever its file format. Indexes start at 0."""

import re
import sys
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import lru_cache
from typing import NamedTuple

from common.bounded_files import format_size
from node.gateway.sources import file_limits
from node.gateway.sources.file_limits import SHEET_COLUMNS_MAX, LimitExceeded

ITEM_BYTES, SLOT_BYTES = 128, 16
"""The estimated memory of a row or similar object, and of a position in a row."""

_CONTROL = re.compile(r"[\x00-\x08\x0b\x0e-\x1f]")


class TooLargeUnpacked(LimitExceeded):
    """A workbook exceeds what a file of its size may take of a `resource`, such as `memory`."""

    def __init__(self, allowed_bytes: int, resource: str) -> None:
        limit = format_size(allowed_bytes - allowed_bytes % file_limits.MIB)
        super().__init__(
            f"it is too large when unpacked (over {limit} of {resource}); delete stray cells far "
            f"from the table, or {file_limits.USE_CSV}"
        )


class MemoryBudget:
    """Limits the estimated memory of what is read from a workbook, in proportion to its file."""

    def __init__(self, file_bytes: int) -> None:
        allowed = file_limits.WORKBOOK_MEMORY_BASE_BYTES
        allowed += file_limits.WORKBOOK_MEMORY_PER_FILE_BYTE * file_bytes
        self._allowed_bytes = min(allowed, file_limits.WORKBOOK_MEMORY_BYTES_MAX)
        self._remaining_bytes = self._allowed_bytes

    def spend(self, size_bytes: int) -> None:
        """Deduct an amount. Raises InvalidFile if it exceeds what remains."""
        self._remaining_bytes -= size_bytes
        if self._remaining_bytes < 0:
            raise TooLargeUnpacked(self._allowed_bytes, "memory")


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A cell whose value cannot be delivered.

    Attributes:
        problem: Completes a sentence that starts with the cell's name, and gives the remedy.
        placeholder: The entry of `null_values` that accepts the cell as null, if any does.
    """

    problem: str
    placeholder: str | None = None

    def __str__(self) -> str:
        return self.placeholder or "#"


Cell = str | float | bool | date | timedelta | Unreadable
"""The value of a cell. An empty cell is an empty string, and a time of day is a `timedelta`."""

UNSAVED = Unreadable(
    "has a formula without a saved value; recalculate the file in a spreadsheet program (in "
    "LibreOffice: Recalculate Hard) and save it"
)
ROUNDED = Unreadable(
    "has a number that a spreadsheet rounded to 15 digits; enter it again as text, or give a "
    "measurement a scientific format"
)
INVALID_DATE = Unreadable("has a date outside the spreadsheet's calendar; enter it as text")


def to_error(name: str) -> Unreadable:
    """Return the cell for an error such as `#N/A`."""
    return Unreadable("has an error; correct it, or add the error's name to null_values", name)


class Area(NamedTuple):
    """A rectangle of cells."""

    rows: range
    columns: range


@dataclass(slots=True, weakref_slot=True)
class Sheet:
    """A sheet from A1 to its last cell with content.

    The methods that add to it raise InvalidFile if the budget is exhausted.

    Attributes:
        rows: Each ends at its last cell with content, until `pad` is called.
        hidden_rows: Includes the rows that a filter hides.
        totals: For each row that aggregates other rows, the first column that does so.
        other_names: The names of the workbook's other sheets.
    """

    budget: MemoryBudget
    rows: list[list[Cell]] = field(default_factory=list)
    width: int = 0
    merged: list[Area] = field(default_factory=list)
    hidden_rows: set[int] = field(default_factory=set)
    hidden_columns: set[int] = field(default_factory=set)
    totals: dict[int, int] = field(default_factory=dict)
    other_names: tuple[str, ...] = ()

    def put(self, row: int, column: int, cell: Cell) -> None:
        """Store a cell. Shared or repeated text is charged each time, as the table will copy it."""
        if cell == "":
            return
        self.budget.spend(_estimate_bytes(cell))
        if row >= len(self.rows) or column >= self.width:
            self._grow(max(len(self.rows), row + 1), max(self.width, column + 1))
        cells = self.rows[row]
        if column == len(cells):
            cells.append(cell)
        else:
            cells.extend([""] * (column + 1 - len(cells)))
            cells[column] = cell

    def _grow(self, height: int, width: int) -> None:
        if width > SHEET_COLUMNS_MAX:
            raise LimitExceeded(f"the sheet has more than {SHEET_COLUMNS_MAX} columns; delete some")
        new_rows, new_slots = height - len(self.rows), height * width - len(self.rows) * self.width
        self.budget.spend(new_rows * ITEM_BYTES + new_slots * SLOT_BYTES)
        self.rows += [[] for _ in range(new_rows)]
        self.width = width

    def merge(self, area: Area) -> None:
        """Record merged cells."""
        self.budget.spend(sum(map(sys.getsizeof, (area, *area, area.rows.stop, area.columns.stop))))
        self.merged.append(area)

    def add_total(self, row: int, column: int) -> None:
        """Record that a cell aggregates other rows."""
        if row not in self.totals:
            self.budget.spend(ITEM_BYTES + sys.getsizeof(row))
            self.totals[row] = column

    def hide_columns(self, start: int, stop: int) -> None:
        """Record that the columns with start <= index < stop are hidden."""
        columns = range(SHEET_COLUMNS_MAX)[start:stop]
        self.budget.spend(len(columns) * ITEM_BYTES)
        self.hidden_columns.update(columns)

    def pad(self) -> None:
        """Give all rows the sheet's width."""
        for cells in self.rows:
            cells.extend([""] * (self.width - len(cells)))


def _estimate_bytes(cell: Cell) -> int:
    if isinstance(cell, Unreadable):
        cell = str(cell)
    # On its way into the table, a control character is escaped as six characters.
    is_escaped = type(cell) is str and not cell.isprintable() and _CONTROL.search(cell)
    return cell.__sizeof__() * (6 if is_escaped else 1)


def check_sheet_count(count: int) -> None:
    """Raise LimitExceeded if a workbook has too many sheets."""
    file_limits.check_count(count, file_limits.SHEETS_MAX, "sheets", "delete some")


def name_cell(row: int, column: int) -> str:
    """Return a cell's name, such as B7."""
    letters = ""
    while column >= 0:
        letters = chr(ord("A") + column % 26) + letters
        column = column // 26 - 1
    return f"{letters}{row + 1}"


@lru_cache(SHEET_COLUMNS_MAX)
def parse_column(letters: str) -> int:
    """Return the index of a column such as AB. Raises ValueError for more than three letters."""
    if len(letters) > 3:
        raise ValueError("not a column")
    number = 0
    for letter in letters.upper():
        number = number * 26 + ord(letter) - ord("A") + 1
    return number - 1
