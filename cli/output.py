"""Output of answers: tables for people, one JSON value for programs."""

import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import click
from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

from contracts.refusals import escape_control_characters, format_time

JsonOption = click.option("--json", "as_json", is_flag=True, help="One JSON value instead.")

WIDTH_MAX = 1_000
"""Limit of a table's width in characters, if the output is not a screen."""

READABLE = 12
"""Characters that each column of a table needs on a screen, if its content is that long."""

ID = re.compile("[0-9a-f]{16}")

UNIX_MS_MIN = 10**12
"""From here on (2001) a number of milliseconds is a time. Less is a duration."""


class SafeConsole(Console):
    """A console that shows every text as it is: others wrote much of it."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Return a text without markup, and with escapes for characters that steer a screen."""
        return super().render_str(
            escape_control_characters(text.replace("\r\n", "\n"), preserve="\n\t"), **options
        )


console = SafeConsole(highlight=False, markup=False, emoji=False, soft_wrap=True)
_unbounded = SafeConsole(highlight=False, markup=False, emoji=False, width=WIDTH_MAX)
errors = SafeConsole(stderr=True, highlight=False, markup=False, emoji=False, soft_wrap=True)


def one_line(text: str) -> str:
    """Join the words of a text that others wrote, so that it adds no lines to an answer."""
    return " ".join(text.split())


class Failure(click.ClickException):
    """An error with what to do about it. code: of a node's problem, "" for others."""

    def __init__(self, text: str, remedy: str, *, exit_code: int = 1, code: str = "") -> None:
        super().__init__(text)
        self.remedy = remedy
        self.code = code
        self.exit_code = exit_code  # type: ignore[misc]

    def show(self, file: Any = None) -> None:
        """Print the error and the advice to standard error."""
        errors.print(f"error: {self.message}\n  what to do: {self.remedy}", markup=False)


def emit_json(value: Any) -> None:
    """Print one JSON value to standard output."""
    text = json.dumps(value, ensure_ascii=False, indent=2, default=_plain)
    steering = "[\x7f-\x9f]"  # JSON itself escapes the other control characters
    sys.stdout.write(re.sub(steering, lambda found: f"\\u{ord(found[0]):04x}", text) + "\n")


COUNTED_UP = frozenset({"rows", "rows_used", "size_bytes", "size_bytes_used", "subjects"})
"""Columns and fields whose numbers receipts have rounded up."""


ROUNDING = "Each receipt rounds up, to 10 rows or persons and 10,000 bytes at least."


def explain_counts(names: Iterable[str]) -> None:
    """Explain beneath a table why its numbers are larger than the data sent."""
    counted = [name for name in names if name in COUNTED_UP]
    if counted:
        console.print(f"{' and '.join(counted)}: as receipts count them. {ROUNDING}", markup=False)


def table(title: str, columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> None:
    """Print a table for people, as wide as needed if the output is not a screen.

    Ids and names of datasets stay whole, so that people can copy them. If a screen is too narrow,
    the last columns without ids are left out and named beneath. Cells are never read as markup,
    because others wrote them.
    """
    screen = console if console.is_terminal else _unbounded
    cells = [[escape_control_characters(_text(value)) for value in row] for row in rows]
    upright = [
        [escape_control_characters(name), *(row[at] for row in cells)]
        for at, name in enumerate(columns)
    ]
    ids = [
        max(map(cell_len if name == "dataset" else _id_length, column))
        for name, column in zip(columns, upright, strict=True)
    ]
    natural = [max(map(cell_len, column)) for column in upright]
    kept = list(range(len(columns)))
    is_narrow = any(ids) and _width(natural) > screen.width
    if is_narrow:
        least = [ids[at] or min(READABLE, natural[at]) for at in kept]
        for at in reversed(range(len(columns))):
            if not ids[at] and _width([least[each] for each in kept]) > screen.width:
                kept.remove(at)
    shown = Table(
        title=Text(escape_control_characters(title), style="table.title"), title_justify="left"
    )
    for at in kept:
        width = (ids[at] or None) if is_narrow else None
        shown.add_column(Text(upright[at][0]), overflow="fold", width=width)
    for row in cells:
        shown.add_row(*(Text(row[at]) for at in kept))
    screen.print(shown)
    if len(kept) < len(columns):
        missing = ", ".join(name[0] for at, name in enumerate(upright) if at not in kept)
        screen.print(f"no room for: {missing}. A wider window shows them, or --json.", markup=False)


def _id_length(text: str) -> int:
    """Return the length of the longest word with an id, or 0 if there is none."""
    return max((cell_len(word) for word in text.split() if ID.search(word)), default=0)


def _width(columns: Sequence[int]) -> int:
    """Return the width of a table with columns of these widths."""
    return sum(columns) + 3 * len(columns) + 1


def fields(title: str, values: Mapping[str, Any]) -> None:
    """Print one thing, field by field, in plain lines if its ids do not fit into a table."""
    values = dict(_said(*each) for each in values.items())
    longest = max((_id_length(_text(value)) for value in values.values()), default=0)
    names = max(map(cell_len, ("field", *values)))
    if longest and console.is_terminal and _width([names, longest]) > console.width:
        console.print(Text(escape_control_characters(title), style="table.title"))
        for name, value in values.items():
            console.print(
                Text(
                    f"{escape_control_characters(name)}: {escape_control_characters(_text(value))}"
                )
            )
        return
    table(title, ("field", "value"), list(values.items()))


def _text(value: Any) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(_text(part) for part in value)
    if isinstance(value, dict):
        said = (_said(*each) for each in value.items() if each[1] is not None)
        return ", ".join(f"{key}: {_text(part)}" for key, part in said)
    return "" if value is None else str(value)


def _said(name: str, value: Any) -> tuple[str, Any]:
    """Return a field as people read it: a Unix time as a date, and no limit instead of 0."""
    if name.endswith("_ms") and isinstance(value, int) and value >= UNIX_MS_MIN:
        return name.removesuffix("_ms"), format_time(value)
    return name, "no limit" if name.endswith("_max") and value == 0 else value


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    return str(value)


class MomentType(click.ParamType[int]):
    """A day or moment in UTC, or milliseconds since 1970."""

    name = "moment"

    def convert(self, value: Any, param: Any, ctx: Any) -> int:
        """Return the value in milliseconds since 1970."""
        if isinstance(value, int):
            return value
        try:
            if value.isdigit() and len(value) > 8:
                return int(value)
            at = datetime.fromisoformat(value)
        except ValueError:
            self.fail(f"{value} is no day or moment: write 2026-11-24 or 2026-11-24T09:00", param)
        at = at if at.tzinfo is not None else at.replace(tzinfo=UTC)
        return round(at.timestamp() * 1_000)
