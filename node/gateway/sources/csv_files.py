"""Loads a CSV file as a table of strings, with its declared encoding, delimiter and layout."""

import csv
import re
from codecs import BOM_UTF8
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path

from node.gateway.sources.encodings import UNICODE_START, find_encodings
from node.gateway.sources.file_limits import (
    COLUMNS_MAX,
    ROW_BYTES_MAX,
    MemoryAllowance,
    RowTooLarge,
    TooManyColumns,
    check_names,
    check_text_file,
)
from node.gateway.sources.file_tables import FileTable, FileTraits, InvalidFile, create_database
from node.gateway.sources.layouts import Layout, Record
from node.gateway.sources.memory_tables import encode_batches, store_table

DELIMITERS = (",", ";", "\t", "|")
"""The common delimiters, which drafts and errors suggest."""

_ENCODING_REMEDY = "set encoding to the one that `concordat dataset propose` suggests"

_SUBSTITUTE = "\ud800"
"""Stands for a delimiter of several characters. Decoded text never has a lone surrogate."""

_BELOW = "the lines below the table"

_LINE_BREAK, _DIGITS = re.compile("[\r\n]+"), re.compile("[0-9]+")

csv.field_size_limit(ROW_BYTES_MAX)


def load_csv(path: Path, *, encoding: str, delimiter: str, layout: Layout) -> FileTable:
    """Load a CSV file (RFC 4180) with any line endings. A row has the number of its first line.

    Args:
        encoding: The name of a Python codec.

    Raises:
        InvalidFile: The file is malformed, or it contradicts the settings.
    """
    check_encoding(path, encoding)
    totals: list[tuple[int, Mapping[str, str]]] = []
    try:
        with open_text(path, encoding) as file:
            titles = parse_records(islice(file, layout.header_lines), delimiter)
            above = list(_keep(titles, "the lines above the table"))
            names, name_lines = layout.column_names, 0
            if names is None:
                names, name_lines = _read_names(file, delimiter)
            check_names(names)
            body = _Body(file, delimiter, layout.header_lines + name_lines + 1)
            table = _check_widths(body.read_table(layout.footer_lines), names, delimiter)
            rows = layout.select_rows(above, table, body.read_footer(), names, totals)
            batches = encode_batches(rows)
            stored = store_table(names, range(len(names)), batches, has_typed_cells=False)
    except UnicodeError:
        raise InvalidFile(
            f"it is not {encoding}; {_ENCODING_REMEDY}", InvalidFile.ENCODING
        ) from None
    traits = FileTraits(
        headings=layout.list_headings(above),
        final_line_break=None if layout.footer_lines else _ends_with_line_break(path),
    )
    return replace(
        stored if all(names) else _without_blank_columns(stored), traits=traits, totals=totals
    )


def _ends_with_line_break(path: Path) -> bool:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - 4))
        return file.read().rstrip(b"\0").endswith((b"\n", b"\r"))  # also in UTF-16 and UTF-32


def _without_blank_columns(table: FileTable) -> FileTable:
    """Remove the columns with neither a name nor a value, which spreadsheets often export."""
    with create_database(table.handle) as database:
        [counts] = database.execute(f"FROM {table.relation} SELECT count(COLUMNS(*))").fetchall()
    kept = [index for index, name in enumerate(table.names) if name or counts[index]]
    columns = ", ".join(f"c{old} AS c{new}" for new, old in enumerate(kept))
    return replace(
        table,
        names=tuple(table.names[index] for index in kept),
        types=table.types[: len(kept)],
        relation=f"(FROM {table.relation} SELECT {columns}, number)",
    )


def _keep(records: Iterable[Record], description: str) -> Iterator[Record]:
    allowance = MemoryAllowance(description)
    for record in records:
        cells = record.cells if record.label else ()
        allowance.spend(sum(map(len, cells)), items=len(cells) + 1)
        yield Record(record.number, cells)


@contextmanager
def open_text(path: Path, encoding: str) -> Iterator[Iterator[str]]:
    """Provide a file's lines with their endings, and without a byte order mark.

    Raises:
        LimitExceeded: The file is too large. A long line is cut where `parse_records` refuses it.
    """
    check_text_file(path)
    with path.open(encoding=encoding, newline="") as file:
        if file.read(1) != "\ufeff":
            file.seek(0)
        yield iter(partial(file.readline, ROW_BYTES_MAX + 1), "")


def parse_records(
    lines: Iterable[str], delimiter: str, *, start: int = 1, strict: bool = False
) -> Iterator[Record]:
    """Split lines into records.

    Args:
        start: The number of the first line.

    Yields:
        Records of at most `COLUMNS_MAX` cells. Unless `strict`, one that has content beyond that
        gets one more cell.

    Raises:
        InvalidFile: A record is too long or, if `strict`, too wide or wrongly quoted.
    """
    number, characters = start, 0

    def measure(lines: Iterable[str]) -> Iterator[str]:
        nonlocal characters
        for line in lines:
            characters += len(line)
            if characters > ROW_BYTES_MAX:
                if characters > len(line):
                    raise RowTooLarge(f"the row in line {number}", "close its quotation marks")
                raise RowTooLarge("a line")
            yield line

    lines = measure(lines)
    is_long = len(delimiter) > 1
    if is_long:
        lines = (line.replace(delimiter, _SUBSTITUTE) for line in lines)
    reader = csv.reader(lines, delimiter=_SUBSTITUTE if is_long else delimiter, strict=strict)
    try:
        for cells in reader:
            characters = 0
            if len(cells) > COLUMNS_MAX:  # Spreadsheets export thousands of empty cells.
                cells[COLUMNS_MAX:] = islice(filter(None, islice(cells, COLUMNS_MAX, None)), 1)
                if strict and len(cells) > COLUMNS_MAX:
                    raise TooManyColumns(f"line {number}")
            if is_long:
                cells[:] = [cell.replace(_SUBSTITUTE, delimiter) for cell in cells]
            if strict and start + reader.line_num > number + 1 and _has_rows(cells, delimiter):
                raise InvalidFile(
                    f"line {number}: quotation marks enclose whole rows; remove the stray marks, "
                    'or write each as """", or save the table as XLSX',
                    InvalidFile.QUOTES,
                )
            yield Record(number, cells)
            number = start + reader.line_num
    except csv.Error:
        raise InvalidFile(
            f"line {number}: a quoted cell is too long, not closed, or followed by other text; "
            "double the quotation marks inside cells, and check delimiter and footer_lines",
            InvalidFile.QUOTES,
        ) from None


def _has_rows(cells: Sequence[str], delimiter: str) -> bool:
    """Return whether a record of several lines is really rows between two stray quotation marks."""
    spanning = [cell for cell in cells if _LINE_BREAK.search(cell)]
    text = delimiter.join(
        each if each in spanning else each.replace(delimiter, " ") for each in cells
    )
    lines = [line.split(delimiter) for line in _LINE_BREAK.split(text) if line.strip()]
    if len(lines) < 2 or len(lines[0]) < 2 or len(set(map(len, lines))) > 1:
        return False
    # An address or a note can have as many delimiters as a row. But it has no tabs, does not start
    # or end with a delimiter, and has no number or date where the row has one.
    edges = (delimiter, "\r", "\n")
    if delimiter == "\t" or any(
        each.startswith(edges) or each.endswith(delimiter) for each in spanning
    ):
        return True
    return any(
        _DIGITS.search(one)
        and _DIGITS.sub("9", one) == _DIGITS.sub("9", other)
        and abs(len(one) - len(other)) < 2
        for one, other in zip(lines[0], lines[-1], strict=True)
    )


class _Body:
    """The lines below the column names. The footer is known once the table has been read."""

    def __init__(self, file: Iterator[str], delimiter: str, start: int) -> None:
        self._file = file
        self._delimiter = delimiter
        self._buffered: deque[str] = deque()
        self._buffer_start = start

    def read_table(self, footer_lines: int) -> Iterator[Record]:
        lines = self._read_until_footer(footer_lines) if footer_lines else self._file
        return parse_records(lines, self._delimiter, start=self._buffer_start, strict=True)

    def read_footer(self) -> Iterator[Record]:
        records = parse_records(self._buffered, self._delimiter, start=self._buffer_start)
        yield from _keep(records, _BELOW)

    def _read_until_footer(self, footer_lines: int) -> Iterator[str]:
        allowance = MemoryAllowance(_BELOW)
        for line in self._file:
            self._buffered.append(line)
            allowance.spend(len(line))
            is_filled = has_content(line, self._delimiter)
            while is_filled and len(self._buffered) > footer_lines:
                self._buffer_start += 1
                allowance.refund(len(self._buffered[0]))
                yield self._buffered.popleft()


def has_content(line: str, delimiter: str) -> bool:
    """Return whether a line has more than blank cells."""
    return bool(line.replace(delimiter, "").replace('""', "").strip())


def _check_widths(
    records: Iterable[Record], names: tuple[str, ...], delimiter: str
) -> Iterator[Record]:
    """Require a cell for each column. Empty cells after the last column are dropped."""
    width = len(names)
    for index, record in enumerate(records):
        number, cells = record.number, record.cells
        if len(cells) == width:
            yield record
        elif len(cells) > width and not any(cells[width:]):
            yield Record(number, cells[:width])
        elif record.label == "\x1a":
            raise InvalidFile(
                f"line {number}: it has a DOS end-of-file marker; set footer_lines to skip it"
            )
        elif record.filled:
            remedy = (
                "if the file is truncated, copy it again. For notes below the table, increase "
                "footer_lines. Otherwise, put cells with a "
                "delimiter into quotation marks, and a column without empty cells last, because "
                "Excel leaves out empty ones at the end of a row"
            )
            if len(cells) > width:
                remedy = "put a cell that contains the delimiter into quotation marks"
            if index == 0:
                remedy = "if there are lines above the header, set header_lines"
                remedy += advise_delimiter(names, delimiter)
            problem = f"line {number}: {len(cells)} cells under {width} columns"
            raise InvalidFile(f"{problem}; {remedy}", InvalidFile.CELLS)


def advise_delimiter(names: Iterable[str], delimiter: str) -> str:
    """Return a clause for an error if the column names contain other delimiters, or else ""."""
    others = set(DELIMITERS) & set("".join(names)) - {delimiter}
    choices = " or ".join(f'"{each}"'.replace("\t", r"\t") for each in sorted(others))
    return f"; if other characters separate the cells, set delimiter = {choices}" if others else ""


def check_encoding(path: Path, encoding: str) -> None:
    """Refuse a file that the declared encoding would decode without an error, but wrongly."""
    with path.open("rb") as file:
        start = file.read(4096)
    if start.startswith((b"PK\3\4", b"\x1f\x8b", b"\xd0\xcf\x11\xe0")):
        raise InvalidFile('it is an archive or a workbook; unpack it, or set kind, such as "xlsx"')
    if encoding.startswith("utf-8") and not UNICODE_START.match(start.removeprefix(BOM_UTF8)):
        return  # other encodings fail to decode
    plausible = find_encodings(path, encoding)
    if encoding in plausible:
        return
    remedy = "save it as UTF-8 with a byte order mark, and declare that"
    if len(plausible) > 1:
        remedy = _ENCODING_REMEDY
    elif found := next(iter(plausible), None):
        remedy = f'if its text is right in {found}, set encoding = "{found}". Otherwise, {remedy}'
    raise InvalidFile(f"it does not seem to be {encoding}; {remedy}", InvalidFile.ENCODING)


def _read_names(file: Iterator[str], delimiter: str) -> tuple[tuple[str, ...], int]:
    """Return the column names and the number of their lines, and leave the file after them."""
    lines: list[str] = []

    def read_line() -> str:
        lines.append(next(file, ""))
        return lines[-1]

    header = next(parse_records(iter(read_line, ""), delimiter), None)
    if header is None or not header.filled:
        raise InvalidFile("it has no header; if there are lines above it, set header_lines")
    if header.label.startswith("sep="):
        raise InvalidFile("the first line is not a header: set header_lines = 1")
    if len(lines) > 1 and "".join(lines).count('"') % 2:
        raise InvalidFile("a quotation mark in the header is not closed")
    return tuple(name.strip() for name in header.cells), len(lines)
