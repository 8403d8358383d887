"""Finds the table in a file that also has titles above it and notes below it."""

import csv
import re
from collections import Counter
from collections.abc import Sequence
from statistics import median_high
from typing import NamedTuple

from node.drafting.field_types import infer_value_type
from node.sources.files import DELIMITERS

_PROSE = re.compile(r"[:：。©*]|\S \S|^_{3}")
_YEAR = re.compile("(19|20)[0-9]{2}")


class Record(NamedTuple):
    """A row of a sheet or text file, with the number of lines that it spans."""

    cells: Sequence[str]
    lines: int = 1

    @property
    def filled(self) -> int:
        """The number of cells that are not blank."""
        return sum(bool(cell.strip()) for cell in self.cells)


def parse_records(lines: Sequence[str], delimiter: str) -> list[Record]:
    """Split the lines of a CSV file into records, up to the first one that cannot be parsed."""
    reader = csv.reader((line.replace(delimiter, "\x1f") for line in lines), delimiter="\x1f")
    records, start = [], 0
    try:
        for cells in reader:
            restored = [cell.replace("\x1f", delimiter) for cell in cells]
            records.append(Record(restored, reader.line_num - start))
            start = reader.line_num
    except csv.Error:
        pass  # the source reports it, with the line number
    return records


def suggest_delimiter(lines: Sequence[str]) -> str:
    """Return the delimiter that gives the most lines the same number of cells, at least two."""

    def rate(delimiter: str) -> tuple[int, int, int]:
        records = parse_records(lines, delimiter)
        width = _table_width(records)
        matching = sum(len(each.cells) == width for each in records) if width > 1 else 0
        # Commas also occur in sentences and numbers, so another delimiter wins a tie.
        return matching, matching and delimiter != ",", width

    return max(DELIMITERS, key=rate)


def count_header_lines(head: Sequence[Record]) -> int:
    """Return the number of lines above the first record that is about as full as the rows."""
    width, typical, lines = _table_width(head), _typical_fill(head), 0
    for record in head:
        has_blank_corner = record.filled > 1 and not record.cells[0].strip()
        if len(record.cells) == width and record.filled + has_blank_corner >= 0.75 * typical:
            return lines
        lines += record.lines
    return 0


def count_footer_lines(head: Sequence[Record], tail: Sequence[Record]) -> int:
    """Return the number of lines from the first note below the rows to the last one.

    A sparse or truncated row is not a note, because skipping it would lose data.
    """
    width, typical = _table_width(head), _typical_fill(head)
    lines = footer_lines = 0
    for record in reversed(tail if typical > 1 else ()):
        lines += record.lines
        if record.filled:
            is_sparse = record.filled == 1 or len(record.cells) != width
            if not (is_sparse and _PROSE.search(record.cells[0])):
                break
            footer_lines = lines
    return footer_lines


def looks_like_data(first: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Return whether a table's first row resembles the rows below it more than column names."""
    for index, cell in enumerate(first):
        below = [row[index] for row in rows if index < len(row) and row[index].strip()]
        if not cell.strip() or not below or (_YEAR.match(cell) and len(cell) < 8):
            continue
        shapes = Counter(map(_shape, below))
        is_code = not re.search("a|[^\0-\x7f]", _shape(cell)) and len(cell) > 2 and len(below) > 9
        if infer_value_type([cell]) != "text" or (
            is_code and shapes[_shape(cell)] > 0.9 * len(below)
        ):
            return True
    return False


def _shape(cell: str) -> str:
    return re.sub("[0-9]", "9", re.sub("[A-Z]", "A", re.sub("[a-z]", "a", cell)))


def _table_width(records: Sequence[Record]) -> int:
    """Return the most frequent number of cells above 1, or 1 if few records have it."""
    filled = [record for record in records if record.filled]
    widths = Counter(len(record.cells) for record in filled if len(record.cells) > 1)
    width = max(widths, key=lambda each: (widths[each], each), default=1)
    return width if widths[width] >= max(min(2, len(filled)), len(filled) / 5) else 1


def _typical_fill(records: Sequence[Record]) -> int:
    width = _table_width(records)
    counts = [each.filled for each in records if len(each.cells) == width and each.filled > 1]
    return median_high(counts) if counts else 1
