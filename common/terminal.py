"""Lays out text and tables within the terminal's width, for both command-line programs.

Widths are in terminal cells, of which a Chinese character takes two. Nothing is truncated or
hidden. Ids, paths and URLs are never split, so that they can be copied; one that is wider than the
whole terminal is the only thing that can exceed the width.

Tables can have many thousands of rows, so no loop here runs once per character or word.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from rich.box import HEAVY_HEAD
from rich.cells import cell_len, chop_cells
from rich.console import Console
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
_WORD = re.compile(
    rf"[{_CJK}][，。、；：）]? *|(?=.)[^ ,{_CJK}]*(?:,\d[^ ,{_CJK}]*)*,? *", re.DOTALL
)
"""Text up to the next possible line break: a space, a CJK character, or a comma in a list."""

_LAST_WORD = re.compile(f"({_WORD.pattern})+", re.DOTALL)

_WIDE_RUN = re.compile(
    "[\u3001-\u3029\u3041-\u3096\u30a1-\u30ff\u4e00-\u9fff\uac00-\ud7a3\uff01-\uff60]+"
)
"""The common CJK characters. Each takes two cells."""

_COPYABLE = re.compile(r"\b[0-9a-f]{16,128}\b|/|pkcs11:")


def get_width() -> int:
    """Return COLUMNS if it is set, or else the width of the terminal, or else `WIDTH_MAX`."""
    columns = os.environ.get("COLUMNS", "")
    if columns.isdecimal() and int(columns) > 0:
        return int(columns)
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else WIDTH_MAX


def _measure(text: str) -> int:
    """Return the width of printable text. `cell_len` alone would look up each character."""
    if text.isascii():
        return len(text)
    rest = _WIDE_RUN.sub("", text)
    return 2 * (len(text) - len(rest)) + cell_len(rest)


def wrap(text: str, width: int) -> list[str]:
    """Break a line of text into lines of at most `width` cells."""
    if _measure(text) <= width:
        return [text]
    return [line.rstrip() for line in _split_lines(text, max(width, 2))]


def _split_lines(text: str, width: int) -> Iterator[str]:
    start = 0
    while start < len(text):
        end = min(start + width, len(text))
        while (excess := _measure(text[start:end]) - width) > 0:
            end -= (excess + 1) // 2
        if last := end < len(text) and _LAST_WORD.match(text, start, end + 1):
            word = _WORD.match(text, last.start(1))
            assert word is not None, "every character is part of a word"
            is_too_wide = _measure(word[0].rstrip()) > width
            before = text[start : word.start()]
            is_chopped = is_too_wide and not _COPYABLE.search(word[0])
            if text[end] != " " and (before.strip() if is_too_wide else before):
                end = word.start()
            elif is_chopped and (lines := chop_cells(before + word[0].rstrip(), width)[:-1]):
                yield from lines
                start += sum(map(len, lines))  # further words can join the last piece
                continue
            else:
                end = word.end()
        yield text[start:end]
        start = end


def _measure_longest_word(text: str) -> int:
    """Return the width of the longest word, other than a single CJK character."""
    words = set(_WORD.findall(_WIDE_RUN.sub(" ", text)))
    return max(map(_measure, map(str.rstrip, words)), default=0)


def pad(text: str, width: int) -> str:
    """Append spaces up to `width` cells."""
    return text + " " * (width - _measure(text))


def format_labelled(label: str, text: str, width: int) -> str:
    """Wrap text to the right of a padded label or, if there is too little space, below it."""
    indent = _measure(label)
    if indent + _measure(text) <= width:
        return (label + text).rstrip()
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
    if not widths:
        console.file.writelines(_format_blocks(columns, rows, width))
    else:
        _print_grid(console, [columns, *rows], widths)
    console.file.flush()


def _print_grid(console: Console, rows: Sequence[Sequence[str]], widths: Sequence[int]) -> None:
    """Print a heading and rows with borders. Rich's `Table` takes thirty times as long."""
    box = HEAVY_HEAD.substitute(console.options)
    columns = map(_wrap_column, zip(*rows, strict=True), widths, strict=True)
    heading, *body = zip(*columns, strict=True)
    blanks = [" " * width for width in widths]
    outer_widths = [width + 2 for width in widths]

    def iter_lines(cells: Sequence[Sequence[str]]) -> Iterator[list[str]]:
        for parts in zip_longest(*cells):
            yield [part or blank for part, blank in zip(parts, blanks, strict=True)]

    console.file.write(f"{box.get_top(outer_widths)}\n")
    for parts in iter_lines(heading):
        titles = Text(box.head_vertical).join(Text(f" {each} ", "table.header") for each in parts)
        console.print(box.head_left, titles, box.head_right, sep="", soft_wrap=True)
    lines = [box.get_row(outer_widths, "head")]
    join = f" {box.mid_vertical} ".join
    for row in body:
        lines += (f"{box.mid_left} {join(parts)} {box.mid_right}" for parts in iter_lines(row))
    lines.append(box.get_bottom(outer_widths))
    console.file.write("\n".join(lines) + "\n")


def _wrap_column(cells: Sequence[str], width: int) -> list[list[str]]:
    """Return the padded lines of each cell."""
    wrapped = {
        cell: [escape_for_terminal(pad(line, width)) for line in wrap(cell, width)]
        for cell in set(cells)
    }
    return [wrapped[cell] for cell in cells]


def _fit_columns(rows: Sequence[Sequence[str]], width: int) -> list[int] | None:
    """Return the width of each column, or None if a readable table does not fit into `width`."""
    columns = [set(column) for column in zip(*rows, strict=True)]
    available = width - (3 * len(columns) + 1)  # borders and padding
    natural = [max(map(_measure, column)) for column in columns]
    if sum(natural) <= available:
        return natural
    widths = [max(min(full, COLUMN_WIDTH_MIN), full // CELL_LINES_MAX) for full in natural]
    if sum(widths) <= available:
        longest_words = (_measure_longest_word(" ".join(column)) for column in columns)
        widths = list(map(max, widths, longest_words, strict=True))
    if sum(widths) > available:
        return None
    for _ in range(available - sum(widths)):
        wrapped = [index for index, full in enumerate(natural) if widths[index] < full]
        widths[min(wrapped, key=widths.__getitem__)] += 1
    return widths


def _format_blocks(
    columns: Sequence[str], rows: Sequence[Sequence[str]], width: int
) -> Iterator[str]:
    """Yield each row as labelled lines, without its empty cells."""
    label_width = max(map(_measure, columns), default=0)
    labels = [f"{pad(name, label_width)}  " for name in columns]
    for number, row in enumerate(rows, start=1):
        lines = [f"-[ {number} of {len(rows)} ]".ljust(min(width, 40), "-")]
        lines += [
            format_labelled(label, cell, width)
            for label, cell in zip(labels, row, strict=True)
            if cell
        ]
        yield escape_for_terminal("\n".join(lines), preserve="\n") + "\n"
    yield "\n" if rows else "(no rows)\n"
