"""Command output (tables, JSON and errors), and the timestamp parameter type."""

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

JsonOption = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")

WIDTH_MAX = 1_000
"""Maximum table width in characters when the output is not a terminal."""

COLUMN_WIDTH_MIN = 12
"""Minimum column width in characters on a terminal, unless the content is shorter."""

ID_PATTERN = re.compile("[0-9a-f]{16}")

UNIX_MS_MIN = 10**12
"""Millisecond values from this one (September 2001) up are timestamps; smaller ones durations."""


class SafeConsole(Console):
    """A console for untrusted strings, which prevents terminal escape injection."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Render a string with its terminal control characters escaped."""
        return super().render_str(
            escape_control_characters(text.replace("\r\n", "\n"), preserve="\n\t"), **options
        )


console = SafeConsole(highlight=False, markup=False, emoji=False, soft_wrap=True)
_wide_console = SafeConsole(highlight=False, markup=False, emoji=False, width=WIDTH_MAX)
error_console = SafeConsole(stderr=True, highlight=False, markup=False, emoji=False, soft_wrap=True)


def collapse_whitespace(text: str) -> str:
    """Collapse whitespace, so that an untrusted string cannot add lines to the output."""
    return " ".join(text.split())


EXIT_UNCONFIRMED = 4
"""The exit code for input that is correctly signed, but that no trust anchor confirms."""


class CommandError(click.ClickException):
    """An error that ends a command.

    Attributes:
        remedy: What the user should do.
        code: The error code, or "" if there is none.
    """

    def __init__(self, text: str, remedy: str, *, exit_code: int = 1, code: str = "") -> None:
        super().__init__(text)
        self.remedy = remedy
        self.code = code
        self.exit_code = exit_code  # type: ignore[misc]

    def show(self, file: Any = None) -> None:
        """Print the error and its remedy to standard error."""
        error_console.print(f"error: {self.message}\n  what to do: {self.remedy}", markup=False)


def emit_json(value: Any) -> None:
    """Print one JSON value to standard output."""
    text = json.dumps(value, ensure_ascii=False, indent=2, default=_json_default)
    control_characters = "[\x7f-\x9f]"  # JSON already escapes the other control characters
    sys.stdout.write(
        re.sub(control_characters, lambda match: f"\\u{ord(match[0]):04x}", text) + "\n"
    )


ROUNDED_FIELDS = frozenset({"rows", "rows_at_most", "people_at_most", "size_bytes", "subjects"})
"""Columns and fields whose values are rounded up in receipts."""


ROUNDING_NOTE = "Each receipt rounds up, to at least 10 rows or data subjects and 10,000 bytes."


def print_rounding_note(names: Iterable[str]) -> None:
    """Print a note on rounding if any of these columns can exceed the amount actually sent."""
    rounded = [name for name in names if name in ROUNDED_FIELDS]
    if rounded:
        console.print(f"{' and '.join(rounded)}: upper bounds. {ROUNDING_NOTE}", markup=False)


def print_table(
    title: str, columns: Sequence[str], rows: Sequence[Sequence[Any]], *, has_ids: bool = True
) -> None:
    """Print a table, at its natural width if the output is not a terminal.

    Ids and dataset names are never wrapped, so that they can be copied. If the terminal is too
    narrow, the last columns without ids are dropped and listed below the table. Cells are untrusted
    and never parsed as markup.

    Args:
        has_ids: False for a source's data, in which a long number only resembles an id.
    """
    output = console if console.is_terminal else _wide_console
    cells = [[escape_control_characters(format_value(value)) for value in row] for row in rows]
    by_column = [
        [escape_control_characters(name), *(row[index] for row in cells)]
        for index, name in enumerate(columns)
    ]
    id_widths = [
        max(map(cell_len if name == "dataset" else _id_width, column))
        for name, column in zip(columns, by_column, strict=True)
    ]
    natural_widths = [max(map(cell_len, column)) for column in by_column]
    visible = list(range(len(columns)))
    is_narrow = has_ids and any(id_widths) and _table_width(natural_widths) > output.width
    if is_narrow:
        minimum_widths = [
            id_widths[index] or min(COLUMN_WIDTH_MIN, natural_widths[index]) for index in visible
        ]
        for index in reversed(range(len(columns))):
            if (
                not id_widths[index]
                and _table_width([minimum_widths[other] for other in visible]) > output.width
            ):
                visible.remove(index)
    rich_table = Table(
        title=Text(escape_control_characters(title), style="table.title"), title_justify="left"
    )
    for index in visible:
        width = (id_widths[index] or None) if is_narrow else None
        rich_table.add_column(Text(by_column[index][0]), overflow="fold", width=width)
    for row in cells:
        rich_table.add_row(*(Text(row[index]) for index in visible))
    output.print(rich_table)
    if len(visible) < len(columns):
        missing = ", ".join(
            name for index, (name, *_) in enumerate(by_column) if index not in visible
        )
        output.print(f"hidden columns: {missing}. Widen the window or use --json.", markup=False)


def _id_width(text: str) -> int:
    """Return the width of the longest word that contains an id, or 0 if there is none."""
    return max((cell_len(word) for word in text.split() if ID_PATTERN.search(word)), default=0)


def _table_width(columns: Sequence[int]) -> int:
    """Return the width of a table with these column widths, including borders."""
    return sum(columns) + 3 * len(columns) + 1


def print_fields(title: str, values: Mapping[str, Any]) -> None:
    """Print one object as a two-column table, or as plain lines if its ids would not fit."""
    values = dict(_format_field(*item) for item in values.items())
    id_width = max((_id_width(format_value(value)) for value in values.values()), default=0)
    name_width = max(map(cell_len, ("field", *values)))
    if id_width and console.is_terminal and _table_width([name_width, id_width]) > console.width:
        console.print(Text(escape_control_characters(title), style="table.title"))
        for name, value in values.items():
            text = escape_control_characters(format_value(value))
            console.print(Text(f"{escape_control_characters(name)}: {text}"))
        return
    print_table(title, ("field", "value"), list(values.items()))


def print_summary(title: str, values: Mapping[str, str | Sequence[str] | None]) -> None:
    """Print labelled lines, omitting empty values. A list gets one line per item."""
    lines = {
        label: [value] if isinstance(value, str) else value
        for label, value in values.items()
        if value
    }
    width = max(map(len, lines), default=0) + 1
    console.print(collapse_whitespace(title))
    for label, items in lines.items():
        for index, item in enumerate(items):
            prefix = "" if index else f"{label}:"
            console.print(f"  {prefix:{width}} {collapse_whitespace(item)}")


def format_value(value: Any) -> str:
    """Format a JSON value on one line."""
    if isinstance(value, list | tuple):
        return ", ".join(format_value(part) for part in value)
    if isinstance(value, dict):
        pairs = (_format_field(key, part) for key, part in value.items() if part is not None)
        return ", ".join(f"{key}: {format_value(part)}" for key, part in pairs)
    return "" if value is None else str(value)


def _format_field(name: str, value: Any) -> tuple[str, Any]:
    """Format a field for display: a timestamp as a date, and a limit of 0 as "no limit"."""
    if name.endswith("_ms") and isinstance(value, int) and value >= UNIX_MS_MIN:
        return name.removesuffix("_ms"), format_time(value)
    return name, "no limit" if name.endswith("_max") and value == 0 else value


def _json_default(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    return str(value)


class TimestampType(click.ParamType[int]):
    """An ISO 8601 date or time (UTC by default), or Unix milliseconds."""

    name = "timestamp"

    def convert(self, value: Any, param: Any, ctx: Any) -> int:
        """Return the value in Unix milliseconds."""
        if isinstance(value, int):
            return value
        try:
            if value.isdigit() and len(value) > 8:
                return int(value)
            parsed = datetime.fromisoformat(value)
        except ValueError:
            self.fail(
                f"{value} is not a valid date or time: use 2026-11-24 or 2026-11-24T09:00", param
            )
        parsed = parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)
        return round(parsed.timestamp() * 1_000)
