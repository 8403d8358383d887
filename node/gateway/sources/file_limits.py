"""The limits on a register's file, in every format.

A file is parsed inside a voter, so none may exhaust its memory. Each reader checks a limit before
it allocates what the limit bounds. `dataset add` and the node use the same readers.
"""

from collections.abc import Sequence
from pathlib import Path

from common.bounded_files import format_size
from node.gateway.sources.file_tables import InvalidFile

MIB, GIB = 2**20, 2**30

CSV_BYTES_MAX = 16 * GIB
"""Maximum size of a CSV file."""

JSON_BYTES_MAX = 2 * GIB
"""Maximum size of a JSON or JSON Lines file."""

WORKBOOK_BYTES_MAX = 256 * MIB
"""Maximum size of an XLSX, XLS or ODS file, which is held in memory while it is parsed."""

TABLE_BYTES_MAX = GIB
"""Maximum size of a parsed table in memory, after compression. Parquet needs no parsing."""

COLUMNS_MAX = 1_024
"""Maximum width of a table. DuckDB needs about 100 kB to store each column."""

NAME_CHARACTERS_MAX = 4_096
"""Maximum length of a column's name. In JSON, that is its whole path."""

ROW_BYTES_MAX = 16 * MIB
"""Maximum size of a row, and so of a cell or a line."""

ROWS_MAX = 100_000_000
"""Maximum number of lines in a CSV file, or of rows in a JSON file."""

SKIPPED_BYTES_MAX = 256 * MIB
"""Maximum memory for the lines above a table, for those below it, and for its skipped totals."""

DEPTH_MAX = 100
"""Maximum nesting of objects and arrays in a JSON row, and of a workbook's XML."""

JSON_CELLS_MAX = 500_000_000
"""Maximum product of rows and distinct keys. A missing key takes no space in the file."""

JSON_MEMBERS_MAX = 1_000_000
"""Maximum number of members in an object around the rows."""

SHEETS_MAX = 2_000
"""Maximum number of sheets in a workbook."""

SHEET_COLUMNS_MAX = 16_384
"""The width of a sheet in Excel and LibreOffice, including what is beside its table."""

PARTS_MAX = 65_535
"""Maximum number of parts in an XLSX or ODS file."""

UNPACKED_BASE_BYTES, UNPACKED_PER_FILE_BYTE = 16 * MIB, 200
"""The XML that any workbook may have, and what each byte of its file adds to that."""

UNPACKED_BYTES_MAX = GIB
"""Upper limit on the XML of any workbook. A part counts each time that it is read."""

ELEMENT_BYTES_MAX = 2 * MIB
"""Maximum size of the XML that is held at once, such as a row or a shared string."""

WORKBOOK_MEMORY_BASE_BYTES, WORKBOOK_MEMORY_PER_FILE_BYTE = 64 * MIB, 100
"""The memory that any workbook may take, and what each byte of its file adds to that."""

WORKBOOK_MEMORY_BYTES_MAX = GIB
"""Upper limit on the memory for a workbook's cells, strings, styles, merged ranges and links."""

FOOTER_BYTES_MAX = 64 * MIB
"""Maximum size of a Parquet file's footer, which describes each column of each row group."""

FOOTER_MEMORY_BYTES_MAX = 512 * MIB
"""Maximum memory of a process that parses that footer."""

PARQUET_ROWS_MAX = 2_000_000_000
"""Maximum number of rows in a Parquet file."""

USE_PARQUET = "convert it to Parquet"
USE_CSV = "save the table as CSV"


class LimitExceeded(InvalidFile):
    """A file is too large in some respect. The message names the limit, and gives a remedy."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "the file exceeds one of the node's limits")


class RowTooLarge(LimitExceeded):
    """A row exceeds `ROW_BYTES_MAX`. `row` says which, such as `line 7`."""

    def __init__(self, row: str, remedy: str = "shorten it") -> None:
        super().__init__(f"{row} has more than {format_size(ROW_BYTES_MAX)}; {remedy}")


class TooManyColumns(LimitExceeded):
    """A table or one of its lines exceeds `COLUMNS_MAX`."""

    def __init__(self, where: str = "the table") -> None:
        super().__init__(f"{where} has more than {COLUMNS_MAX} columns; delete some")


class TooDeep(LimitExceeded):
    """JSON exceeds `DEPTH_MAX`. `value` says where, such as `row 7`."""

    def __init__(self, value: str) -> None:
        super().__init__(f"{value} is nested more than {DEPTH_MAX} levels deep; simplify it")


class MemoryAllowance:
    """Counts the memory of the lines that are kept although they are not rows.

    Args:
        lines: Says which, such as `the lines below the table`.
    """

    _ITEM_BYTES = 64

    def __init__(self, lines: str) -> None:
        self._lines, self._used_bytes = lines, 0

    def refund(self, characters: int) -> None:
        """Undo `spend` for one item."""
        self._used_bytes -= characters + self._ITEM_BYTES

    def spend(self, characters: int, *, items: int = 1) -> None:
        """Add lines or cells with this many characters in all. Raises LimitExceeded."""
        self._used_bytes += characters + items * self._ITEM_BYTES
        if self._used_bytes > SKIPPED_BYTES_MAX:
            limit = format_size(SKIPPED_BYTES_MAX)
            raise LimitExceeded(f"{self._lines} take more than {limit}; delete them")


def check_size(path: Path, bytes_max: int, remedy: str) -> None:
    """Raise LimitExceeded if a file is too large, without reading it."""
    if path.stat().st_size > bytes_max:
        raise LimitExceeded(f"it is larger than {format_size(bytes_max)}; {remedy}")


def check_text_file(path: Path) -> None:
    """Raise LimitExceeded if a CSV file has too many bytes or lines. This decodes nothing."""
    check_size(path, CSV_BYTES_MAX, USE_PARQUET)
    if path.stat().st_size <= ROWS_MAX:
        return
    lines = unbroken_bytes = 0
    with path.open("rb") as file:
        while block := file.read(MIB):
            breaks = block.count(b"\n") or block.count(b"\r")
            lines += breaks
            unbroken_bytes = 0 if breaks else unbroken_bytes + len(block)
            check_count(lines, ROWS_MAX, "lines", USE_PARQUET)
            if unbroken_bytes > 4 * ROW_BYTES_MAX:  # also in UTF-32
                raise RowTooLarge("a line")


def check_count(count: int, count_max: int, items: str, remedy: str) -> None:
    """Raise LimitExceeded if a file has too many `items`, such as `rows`."""
    if count > count_max:
        raise LimitExceeded(f"it has more than {count_max:,} {items}; {remedy}")


def check_table_size(size_bytes: int) -> None:
    """Raise LimitExceeded if a compressed table is too large to keep in memory."""
    if size_bytes > TABLE_BYTES_MAX:
        limit = format_size(TABLE_BYTES_MAX)
        raise LimitExceeded(f"it takes more than {limit} after compression; {USE_PARQUET}")


def check_name(name: str) -> None:
    """Raise LimitExceeded if a column's name is too long."""
    check_count(len(name), NAME_CHARACTERS_MAX, "characters in a column's name", "shorten that")


def check_names(names: Sequence[str]) -> None:
    """Raise LimitExceeded if a table has too many columns, or one with too long a name."""
    if len(names) > COLUMNS_MAX:
        raise TooManyColumns
    check_name(max(names, key=len, default=""))
