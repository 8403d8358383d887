"""Lays out text and tables within the terminal's width, for both command-line programs.

Widths are in terminal cells, of which a Chinese character takes two. Nothing is truncated or
hidden. Ids, paths and URLs are never split, so that they can be copied; one that is wider than the
whole terminal is the only thing that can exceed the width.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence

from rich.cells import cell_len, chop_cells
from rich.console import Console
from rich.table import Table
from rich.text import Text

from common.bidi import escape_for_terminal
from contracts.text_formatting import escape_control_characters

WIDTH_MAX = 1_000
"""The width of output that goes to a pipe or a file, unless COLUMNS is set."""

COLUMN_WIDTH_MIN = 12
"""Text is not wrapped into a narrower column than this."""

CELL_LINES_MAX = 4
"""A column is wide enough to wrap its longest cell into about this many lines."""

_CJK = "\u2e80-\u9fff\uac00-\ud7af\uff00-\uff60"
_WORD = re.compile(rf"[{_CJK}][，。、；：）]? *|[^ ,{_CJK}]*(?:,\d[^ ,{_CJK}]*)*,? *")
"""Text up to the next possible line break: a space, a CJK character, or a comma in a list."""

_COPYABLE = re.compile(r"\b[0-9a-f]{16,128}\b|/|pkcs11:")


def get_width() -> int:
    """Return COLUMNS if it is set, or else the width of the terminal, or else `WIDTH_MAX`."""
    columns = os.environ.get("COLUMNS", "")
    if columns.isdecimal() and int(columns) > 0:
        return int(columns)
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else WIDTH_MAX


def wrap(text: str, width: int) -> list[str]:
    """Break a line of text into lines of at most `width` cells."""
    if cell_len(text) <= width:
        return [text]
    lines = [""]
    for word in _split_words(text, width):
        if lines[-1].strip() and cell_len(lines[-1] + word.rstrip()) > width:
            lines.append("")
        lines[-1] += word
    return [line.rstrip() for line in lines]


def _split_words(text: str, width: int) -> Iterator[str]:
    for word in filter(None, _WORD.findall(text)):
        if cell_len(word.rstrip()) > width and not _COPYABLE.search(word):
            yield from chop_cells(word, max(width, 2))
        else:
            yield word


def _measure_longest_word(text: str) -> int:
    return max(cell_len(word.rstrip()) for word in _WORD.findall(text))


def pad(text: str, width: int) -> str:
    """Append spaces up to `width` cells."""
    return text + " " * (width - cell_len(text))


def format_labelled(label: str, text: str, width: int) -> str:
    """Wrap text to the right of a padded label or, if there is too little space, below it."""
    if cell_len(label + text) <= width:
        return (label + text).rstrip()
    indent = cell_len(label)
    longest_word = _measure_longest_word(text)
    if indent + max(longest_word, COLUMN_WIDTH_MIN) <= width:
        return label + f"\n{' ' * indent}".join(wrap(text, width - indent))
    indent = 4 if 4 + longest_word <= width else 0
    lines = [" " * indent + line for line in wrap(text, width - indent)]
    heading = wrap(label.rstrip(), width) if label.strip() else []
    return "\n".join([*heading, *lines])


def print_table(title: str, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table or, if it is too wide, a block for each row, like psql's expanded mode.

    All strings are untrusted: control characters are escaped, and markup is not parsed.
    """
    width = get_width()
    columns, *rows = [list(map(escape_control_characters, row)) for row in (columns, *rows)]
    console = Console(
        width=width, height=1
    )  # without a height, rich ignores the width on TERM=dumb
    for line in wrap(escape_control_characters(title), width):
        console.print(Text(escape_for_terminal(line), style="table.title"), soft_wrap=True)
    widths = _fit_columns([columns, *rows], width)
    if widths is None:
        blocks = escape_for_terminal(_format_blocks(columns, rows, width), preserve="\n")
        console.print(Text(blocks), soft_wrap=True)
        return

    def wrap_row(row: Sequence[str]) -> list[Text]:
        cells = [wrap(*cell) for cell in zip(row, widths, strict=True)]
        return [Text("\n".join(map(escape_for_terminal, lines))) for lines in cells]

    table = Table()
    for heading in wrap_row(columns):
        table.add_column(heading, overflow="fold")
    for row in rows:
        table.add_row(*wrap_row(row))
    console.print(table)


def _fit_columns(rows: Sequence[Sequence[str]], width: int) -> list[int] | None:
    """Return the width of each column, or None if a readable table does not fit into `width`."""
    columns = list(zip(*rows, strict=True))
    available = width - (3 * len(columns) + 1)  # borders and padding
    natural = [max(map(cell_len, column)) for column in columns]
    if sum(natural) <= available:
        return natural
    widths = [
        max(
            min(full, COLUMN_WIDTH_MIN), full // CELL_LINES_MAX, *map(_measure_longest_word, column)
        )
        for full, column in zip(natural, columns, strict=True)
    ]
    if sum(widths) > available:
        return None
    for _ in range(available - sum(widths)):
        wrapped = [index for index, full in enumerate(natural) if widths[index] < full]
        widths[min(wrapped, key=widths.__getitem__)] += 1
    return widths


def _format_blocks(columns: Sequence[str], rows: Sequence[Sequence[str]], width: int) -> str:
    """Format each row as labelled lines, without its empty cells."""
    if not rows:
        return "(no rows)"
    label_width = max(map(cell_len, columns))
    lines = []
    for number, row in enumerate(rows, start=1):
        lines.append(f"-[ {number} of {len(rows)} ]".ljust(min(width, 40), "-"))
        lines += [
            format_labelled(f"{pad(name, label_width)}  ", cell, width)
            for name, cell in zip(columns, row, strict=True)
            if cell
        ]
    return "\n".join([*lines, ""])
