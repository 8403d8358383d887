"""Separates the rows of a CSV file or a sheet from titles, notes and totals.

A layout is checked whenever the file changes, because a new edition may have more or fewer notes:

1. A skipped line is evidently not a row, or its label is declared.
2. The table neither starts nor ends with a line that should have been skipped.
3. No row repeats the column names.
"""

import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import accumulate, islice, repeat, takewhile
from typing import Literal

from msgspec import Struct

from node.gateway.sources.file_limits import MemoryAllowance
from node.gateway.sources.file_tables import InvalidFile

CHECKED_ROWS = 3
"""Number of rows at each end of a table that must not say "Total"."""

TOTALS_MAX = 10_000
"""Number of skipped totals that are kept, to be checked for identifiers."""

LABEL_CHARACTERS_MAX = 65_536
"""Longer text is no label. Extending it would take much memory, and matching it much time."""

_TOTAL_WORDS = (
    "(grand |sub[- ]?|sous-)?total(s|e|es|t| g[eé]n[eé]ral| geral)?|totaux|totaal"
    "|(gesamt|zwischen)?summe|(ins)?gesamt|zusammen|kokku|yhteensä|i alt|razem|ogółem"
    "|celkem|összesen|ukupno|toplam|σύνολο|итого|всего|합계|총계|소계"
)
_OTHER_WORDS = "sum|summa|ensemble"  # too common as a part of names
_TOTAL_IDEOGRAPHS = "[合总總総小共][ \u3000]*[计計]"

TOTAL_PATTERN = f"(?i)[ \u3000]*({_TOTAL_WORDS}|{_OTHER_WORDS}|{_TOTAL_IDEOGRAPHS})[ \u3000:：]*"
"""A pattern for a cell that says only "Total", valid in both Python and DuckDB."""

_TOTAL = re.compile(TOTAL_PATTERN)
_QUALIFIED_TOTAL = re.compile(
    rf"(?i)^\W*({_TOTAL_WORDS})\b|\b({_TOTAL_WORDS})\W*$|{_TOTAL_IDEOGRAPHS}(\W|$)"
)
_NOTE = re.compile(
    r"(?i)©|((data )?sources?|not[ae]s?|quelle|hinweis|fuente|fonte|bron|allikas|источник"
    r"|[备備]?[注註]|说明|(数据|资料)?来源|出典|資料) ?[:：]"
)


class Record(Struct, frozen=True):
    """A row of a sheet, or one or more lines of a CSV file.

    Attributes:
        number: The number of its first line, from 1.
    """

    number: int
    cells: Sequence[str]

    @property
    def filled(self) -> int:
        """The number of cells that are not blank."""
        return sum(bool(cell.strip()) for cell in self.cells)

    @property
    def label(self) -> str:
        """The first cell that is not blank, without surrounding whitespace."""
        return next(filter(None, map(str.strip, self.cells)), "")

    @property
    def labels(self) -> list[str]:
        """`label`, and its extensions by each further cell, as in `2024` and `2024, Average`."""
        labels = accumulate(filter(None, map(str.strip, self.cells)), "{}, {}".format)
        first = list(islice(labels, 1))
        return [*first, *takewhile(lambda each: len(each) <= LABEL_CHARACTERS_MAX, labels)]

    @property
    def is_note(self) -> bool:
        """Whether its only text starts with a word such as `Source:`."""
        return self.filled == 1 and _NOTE.match(self.label) is not None

    @property
    def is_total(self) -> bool:
        """Whether it has figures, and a label such as `Total`, `Total cases` or `North total`."""
        words = next((cell for cell in self.cells if any(map(str.isalpha, cell))), "")
        words = words if len(words) <= LABEL_CHARACTERS_MAX else ""
        has_figures = any(re.search("[0-9]", cell) for cell in self.cells)
        return has_figures and (self.has_total_cell or bool(_QUALIFIED_TOTAL.search(words)))

    @property
    def has_total_cell(self) -> bool:
        """Whether one of its cells matches `TOTAL_PATTERN`."""
        return any(map(_TOTAL.fullmatch, map(str.strip, self.cells, repeat(" \u3000"))))

    def may_be_row(self, width: int) -> bool:
        """Return whether it could be data of a table with this number of columns."""
        lacks_delimiter = len(self.cells) == 1 < width
        return self.filled > 0 and not (lacks_delimiter or self.has_total_cell or self.is_note)


@dataclass(frozen=True, slots=True)
class Layout:
    """Where the table is in a CSV file or a sheet.

    Attributes:
        header_lines: The number of lines before the column names.
        footer_lines: The number of lines after the table, up to the last one with content.
        column_names: The column names if the file has none, else None.
        skipped_labels: The labels of the header and footer lines that could be rows. They are
            patterns for `fnmatch`, so `*` stands for any text.
        totals: What to do with rows that have a cell such as `Total`, if that is declared.
    """

    header_lines: int = 0
    footer_lines: int = 0
    column_names: tuple[str, ...] | None = None
    skipped_labels: tuple[str, ...] = ()
    totals: Literal["keep", "skip"] | None = None

    def list_headings(self, above: Iterable[Record]) -> tuple[tuple[str, ...], ...] | None:
        """Return `FileTraits.headings`, given the header lines."""
        if self.column_names is None:
            return None
        lines = [
            [" ".join(cell.split()) for cell in each.cells] for each in above if each.filled > 1
        ]
        return tuple(map(tuple, lines)) or None

    def select_rows(
        self,
        above: Iterable[Record],
        table: Iterable[Record],
        below: Iterable[Record],
        names: Sequence[str],
        totals: list[tuple[int, Mapping[str, str]]],
    ) -> Iterator[Record]:
        """Yield the rows that are not empty, and then check the lines around them.

        Args:
            above: The header lines. Like the footer lines `below`, they are read after `table`.
            names: Those of the columns.
            totals: Receives `FileTable.totals`.

        Raises:
            InvalidFile: The file contradicts this layout.
        """
        first: list[Record] = []
        last: deque[Record] = deque(maxlen=CHECKED_ROWS)
        width, header = len(names), list(names)
        allowance = MemoryAllowance("the totals")
        for row in table:
            if row.cells == header and width > 1:
                raise InvalidFile(
                    f"line {row.number} repeats the column names; delete it", InvalidFile.LAYOUT
                )
            is_skipped = self.totals == "skip" and row.has_total_cell
            if is_skipped and len(totals) < TOTALS_MAX:
                allowance.spend(sum(map(len, row.cells)), items=len(row.cells))
                totals.append((row.number, dict(zip(names, row.cells, strict=False))))
            if any(row.cells) and not is_skipped:
                if len(first) < CHECKED_ROWS:
                    first.append(row)
                last.appendleft(row)
                yield row
        if self.column_names is not None:  # otherwise, finding the names confirms header_lines
            self._check_boundary("header_lines", list(above), first, width)
        self._check_boundary("footer_lines", list(below), last, width)
        for row in (*first, *last) if self.totals != "keep" else ():
            if row.is_total and (row.has_total_cell or row is last[0]):
                remedy = 'set totals = "skip"' if row.has_total_cell else "increase footer_lines"
                raise InvalidFile(
                    f'line {row.number} is labelled as a total; {remedy}, or set totals = "keep" '
                    "if it is a row",
                    InvalidFile.LAYOUT,
                )

    def _check_boundary(
        self, setting: str, skipped: Sequence[Record], rows: Sequence[Record], width: int
    ) -> None:
        for record in skipped:
            if record.may_be_row(width) and not self._is_declared(record):
                check = "check the order of the columns, and " * (setting == "header_lines")
                raise InvalidFile(
                    f"line {record.number} may be a row, but {setting} skips it; reduce {setting}, "
                    f"or {check}add the line's first cells to skipped_labels",
                    InvalidFile.LAYOUT,
                )
        if not rows or width == 1:
            return
        adjacent = rows[0]
        if adjacent.is_note or (skipped and self._is_declared(adjacent)):
            raise InvalidFile(
                f"line {adjacent.number} does not look like a row; increase {setting}",
                InvalidFile.LAYOUT,
            )

    def _is_declared(self, record: Record) -> bool:
        labels = record.labels
        return any(fnmatchcase(label, each) for each in self.skipped_labels for label in labels)
