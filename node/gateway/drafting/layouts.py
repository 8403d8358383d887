"""Finds the table in a file that also has titles above it, and notes or totals below it.

Only lines that cannot be rows are skipped without a declaration.
"""

import glob
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from statistics import median_high
from typing import Any

from node.gateway.drafting.field_types import PLACEHOLDERS, infer_value_type
from node.gateway.drafting.questions import DeclarationRequired
from node.gateway.sources.csv_files import DELIMITERS, parse_records
from node.gateway.sources.file_limits import COLUMNS_MAX, TooManyColumns
from node.gateway.sources.layouts import Record

EXCERPT_CHARACTERS = 60

_PROSE = re.compile(r"[:：。©*\x1a]|\S \S|^_{3}")
_YEAR = re.compile("(19|20)[0-9]{2}")


@dataclass(frozen=True, slots=True)
class FileEnds:
    """The first and the last records of a file that are not blank. They may overlap.

    Attributes:
        last_line: The number of the last line with content.
    """

    head: Sequence[Record]
    tail: Sequence[Record]
    last_line: int

    def count_lines_from(self, record: Record) -> int:
        """Return the `footer_lines` that skip a record and everything after it."""
        return self.last_line - record.number + 1


@dataclass(frozen=True, slots=True)
class TableOutline:
    """Where the settings locate a table.

    Attributes:
        skipped: The header and footer lines.
        first_rows: The first rows of the table. They may overlap with `last_rows`.
    """

    ends: FileEnds
    names: Sequence[str]
    skipped: Sequence[Record]
    first_rows: Sequence[Record]
    last_rows: Sequence[Record]


def suggest_delimiter(lines: Sequence[str]) -> str:
    """Return the delimiter that gives the most lines the same number of cells, at least two."""

    def rate(delimiter: str) -> tuple[int, int, int]:
        records = list(parse_records(lines, delimiter))
        width = _table_width(records)
        matching = sum(len(each.cells) == width for each in records) if width > 1 else 0
        # Commas also occur in sentences and numbers, so another delimiter wins a tie.
        return matching, matching and delimiter != ",", width

    return max(DELIMITERS, key=rate)


def suggest_layout(settings: dict[str, Any], ends: FileEnds) -> TableOutline:
    """Complete the settings of a `Layout`. Raises DeclarationRequired or TooManyColumns."""
    if ends.head and median_high(each.filled for each in ends.head) > COLUMNS_MAX:
        raise TooManyColumns
    if "header_lines" not in settings:
        settings["header_lines"] = 0 if settings.get("column_names") else _count_titles(ends.head)
    above = [each for each in ends.head if each.number <= settings["header_lines"]]
    table = ends.head[len(above) :]
    if not table:  # the source reports it
        return TableOutline(ends, (), above, (), ())
    if not settings.get("column_names"):
        _check_single_heading(table)
    if "column_names" not in settings:
        settings["column_names"] = _suggest_names(table, has_titles=bool(above))
    names = settings["column_names"] or table[0].cells
    rows = table if settings["column_names"] else table[1:]
    tail = [each for each in ends.tail if rows and each.number >= rows[0].number]
    if "footer_lines" not in settings:
        settings["footer_lines"] = _count_notes(ends, tail, len(names))
    below = [each for each in tail if ends.count_lines_from(each) <= settings["footer_lines"]]
    checked = [*above, *below] if settings["column_names"] else below
    rows, tail = ([each for each in part if each not in below] for part in (rows, tail))
    labels = [
        _choose_label(each, [*rows, *tail]) for each in checked if each.may_be_row(len(names))
    ]
    settings.setdefault("skipped_labels", list(dict.fromkeys(labels)))
    return TableOutline(ends, names, [*above, *below], rows, tail)


def _choose_label(skipped: Record, rows: Sequence[Record]) -> str:
    """Return the shortest label that tells a line from the rows, such as `2024, Average`."""
    taken = {label for row in rows if row.label == skipped.label for label in row.labels}
    unique = [label for label in skipped.labels if label not in taken]
    worded = [label for label in unique if any(map(str.isalpha, label))]
    return glob.escape((worded or unique or skipped.labels[-1:])[0])


def describe_record(record: Record) -> str:
    """Return a record's line number and the start of its text, for the steward."""
    text = " ".join(", ".join(filter(str.strip, record.cells)).split())
    if len(text) > EXCERPT_CHARACTERS:
        text = f"{text[: EXCERPT_CHARACTERS - 1]}…"
    return f"line {record.number} ({text})"


def start_table_at(row: Record, names: Sequence[str]) -> Mapping[str, Any]:
    """Return the settings that skip all lines above a row, and give the columns unique names."""
    unique: list[str] = []
    for position, cell in enumerate(names, 1):
        name = " ".join(cell.split())
        unique.append(name if name and name not in unique else f"{name or 'column'}_{position}")
    return {"header_lines": row.number - 1, "column_names": unique}


def _count_titles(head: Sequence[Record]) -> int:
    """Return the number of lines above the first record that is about as full as the rows."""
    width = _table_width(head)
    fills = [each.filled for each in head if len(each.cells) == width and each.filled > 1]
    typical = median_high(fills or [1])

    def is_title(record: Record) -> bool:
        has_blank_corner = record.filled > 1 and not record.cells[0].strip()
        is_sparse = record.filled + has_blank_corner < 0.75 * typical
        return is_sparse or (len(record.cells) != width and record.filled < typical)

    titles = list(takewhile(lambda each: is_title(each) or any(each.cells[width:]), head))
    if len(titles) == len(head):
        return 0
    header, *rows = head[len(titles) :]
    has_sparse_rows = sum(each.filled == 1 for each in rows) >= len(rows) / 2
    may_be_one_value = all(cell.startswith(" ") for cell in header.cells[1:])  # as in `Acme, Inc`
    for title in titles:
        if title.filled > 1 or may_be_one_value or (has_sparse_rows and title.may_be_row(width)):
            raise DeclarationRequired(
                "the first lines may be titles, or part of the table",
                {
                    f"starts it at {describe_record(each)}": {"header_lines": each.number - 1}
                    for each in (header, title)
                },
            )
    return header.number - 1


def _check_single_heading(table: Sequence[Record]) -> None:
    """Stop if the line below the column names may have codes, units or translations of them."""
    if len(table) < 4:
        return
    names, second, *rows = table
    if any(_get_kind(cell) != "text" for cell in second.cells) or second.is_total:
        return
    for index, (name, cell) in enumerate(zip(names.cells, second.cells, strict=False)):
        if cell.strip() in ("", *PLACEHOLDERS):
            continue
        below = _get_column(rows, index)
        kinds = [_get_kind(each) for each in below if each not in PLACEHOLDERS]
        is_above_values = len(kinds) > 1 and kinds.count("text") <= len(kinds) / 10
        if is_above_values or (cell == name and cell not in below):
            raise DeclarationRequired(
                f"{describe_record(second)} may be a second line of headings",
                {
                    "skips it": start_table_at(rows[0], names.cells),
                    "takes the names from it": {"header_lines": second.number - 1},
                    "serves it as a row": start_table_at(second, names.cells),
                },
            )


def _get_column(rows: Sequence[Record], index: int) -> list[str]:
    return [cell for row in rows for cell in row.cells[index : index + 1] if cell.strip()]


def _suggest_names(table: Sequence[Record], *, has_titles: bool) -> list[str]:
    """Return generated column names if the first record is evidently a row, or else none."""
    first, *rows = table
    columns = [_get_column(rows, index) for index in range(len(first.cells))]
    is_value = list(map(_resembles, first.cells, columns, strict=True))
    generated = [f"column_{index + 1}" for index in range(len(columns))]
    is_repeated = any(row.cells == first.cells for row in rows)
    is_evident = "9" in _shape(first.cells[0]) or first.cells[0] in columns[0]  # unlike `ISO`
    has_name = any(
        cell.strip() and not resembles and infer_value_type(below) != "text"
        for cell, below, resembles in zip(first.cells, columns, is_value, strict=True)
    )
    if is_value[0] and is_evident and not (has_name or has_titles or is_repeated):
        return generated
    if any(is_value):
        raise DeclarationRequired(
            f"{describe_record(first)} may have the column names, or be a row",
            {
                "reads it as names": {"column_names": []},
                "reads it as a row": start_table_at(first, generated),
            },
        )
    names = [cell.strip() for cell in first.cells]
    if any(names.count(name) > 1 and cells for name, cells in zip(names, columns, strict=True)):
        raise DeclarationRequired(
            f"{describe_record(first)} does not give each column a name of its own",
            {
                f"names them, and starts with {describe_record(rows[0])}": start_table_at(
                    rows[0], names
                ),
                "leaves these columns out": {"column_names": []},
            },
        )
    return []


def _resembles(cell: str, below: Sequence[str]) -> bool:
    """Return whether a cell looks like one of the values below it rather than their name."""
    if not cell.strip() or not below:
        return False
    if _YEAR.fullmatch(cell):  # statistics often have a column for each year
        return all(map(_YEAR.fullmatch, below))
    kind = _get_kind(cell)
    if kind != "text":
        return kind in map(_get_kind, below)
    shape = _shape(cell)
    is_code = "9" in shape or (len(cell) > 2 and len(below) > 9 and not shape.strip("A"))
    return cell in below or (is_code and shape in map(_shape, below[:3]))


def _get_kind(cell: str) -> str:
    kind = infer_value_type([cell.strip()])
    return "number" if kind in ("integer", "decimal") or cell.isdigit() else kind


def _shape(cell: str) -> str:
    return re.sub("[0-9]+", "9", re.sub("[A-Z]", "A", re.sub("[a-z]", "a", cell)))


def _count_notes(ends: FileEnds, tail: Sequence[Record], width: int) -> int:
    """Return the number of lines from the first note below the rows to the last one."""

    def may_be_note(record: Record) -> bool:
        is_sparse = record.filled == 1 or len(record.cells) < width or any(record.cells[width:])
        return is_sparse or record.label.endswith((":", "："))

    notes = list(takewhile(may_be_note, reversed(tail if width > 1 else ())))[::-1]
    while notes and not _PROSE.search(notes[0].label):  # a sparse or truncated row
        notes.pop(0)
    if not notes or len(notes) == len(tail):
        return 0
    certain = list(takewhile(lambda each: not each.may_be_row(width), reversed(notes)))
    certain_lines = ends.count_lines_from(certain[-1]) if certain else 0
    if len(certain) < len(notes):
        raise DeclarationRequired(
            f"{describe_record(notes[0])} may be a note, or a row",
            {
                "ends the table above it": {"footer_lines": ends.count_lines_from(notes[0])},
                "serves it as a row": {"footer_lines": certain_lines},
            },
        )
    return certain_lines


def _table_width(records: Sequence[Record]) -> int:
    """Return the most frequent number of cells above 1, or 1 if few records have it."""
    filled = [record for record in records if record.filled]
    widths = Counter(len(record.cells) for record in filled if len(record.cells) > 1)
    width = max(widths, key=lambda each: (widths[each], each), default=1)
    return width if widths[width] >= max(min(2, len(filled)), len(filled) / 5) else 1
