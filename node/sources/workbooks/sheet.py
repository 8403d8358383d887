"""The cells and the structure of a sheet, whatever its file format. Indexes start at 0."""

from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import lru_cache
from typing import NamedTuple, Protocol

from node.sources.file_tables import InvalidFile

CELLS_MAX = 20_000_000
"""Maximum size of the rectangle from A1 to the last cell with content. It is held in memory."""

COLUMNS_MAX = 16_384
"""The width of a sheet in Excel and LibreOffice."""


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


@dataclass(slots=True)
class Sheet:
    """A sheet from A1 to its last cell with content.

    Attributes:
        rows: Each ends at its last cell with content, until `pad` is called.
        hidden_rows: Includes the rows that a filter hides.
        totals: For each row that aggregates other rows, the first column that does so.
    """

    rows: list[list[Cell]] = field(default_factory=list)
    width: int = 0
    merged: list[Area] = field(default_factory=list)
    hidden_rows: set[int] = field(default_factory=set)
    hidden_columns: set[int] = field(default_factory=set)
    totals: dict[int, int] = field(default_factory=dict)

    def put(self, row: int, column: int, cell: Cell) -> None:
        """Store a cell. Raises InvalidFile if the sheet would exceed `CELLS_MAX`."""
        if cell == "":
            return
        if row >= len(self.rows) or column >= self.width:
            self.width = max(self.width, column + 1)
            if max(len(self.rows), row + 1) * self.width > CELLS_MAX:
                raise InvalidFile(f"the sheet spans more than {CELLS_MAX} cells; save it as CSV")
            self.rows.extend([] for _ in range(row + 1 - len(self.rows)))
        cells = self.rows[row]
        cells.extend([""] * (column + 1 - len(cells)))
        cells[column] = cell

    def pad(self) -> None:
        """Give all rows the sheet's width."""
        for cells in self.rows:
            cells.extend([""] * (self.width - len(cells)))


class Workbook(Protocol):
    """An open file. `names` lists its sheets."""

    names: list[str]

    def read(self, name: str) -> Sheet:
        """Read one of the sheets."""
        ...


def name_cell(row: int, column: int) -> str:
    """Return a cell's name, such as B7."""
    letters = ""
    while column >= 0:
        letters = chr(ord("A") + column % 26) + letters
        column = column // 26 - 1
    return f"{letters}{row + 1}"


@lru_cache(COLUMNS_MAX)
def parse_column(letters: str) -> int:
    """Return the index of a column such as AB."""
    number = 0
    for letter in letters.upper():
        number = number * 26 + ord(letter) - ord("A") + 1
    return number - 1
