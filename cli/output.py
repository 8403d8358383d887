"""Command output: the --format and --output options, tables, errors and exit codes."""

import csv
import io
import json
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, redirect_stdout
from datetime import UTC, datetime, tzinfo
from enum import IntEnum
from functools import wraps
from pathlib import Path
from typing import Any, BinaryIO

import click
from rich.cells import cell_len
from rich.console import Console
from rich.progress import Progress
from rich.table import Table
from rich.text import Text

from cli.cells import flatten, format_csv_cell, format_times, is_timestamp, to_json
from cli.files import open_output_file
from contracts.refusals import escape_control_characters
from ledger.timestamps import format_time

WIDTH_MAX = 1_000
"""Maximum table width in characters when the output is not a terminal."""

COLUMN_WIDTH_MIN = 12
"""Minimum column width in characters on a terminal, unless the content is shorter."""

ID_PATTERN = re.compile("[0-9a-f]{16}")

PROGRESS_INTERVAL_S = 10
"""Time between progress lines when standard error is not a terminal."""


class SafeConsole(Console):
    """A console for untrusted strings, which prevents terminal escape injection."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Render a string with its terminal control characters escaped."""
        return super().render_str(
            escape_control_characters(text.replace("\r\n", "\n"), preserve="\n\t"), **options
        )


console = SafeConsole(highlight=False, markup=False, emoji=False, soft_wrap=True)
_wide_console = SafeConsole(
    highlight=False, markup=False, emoji=False, width=WIDTH_MAX, color_system=None
)
error_console = SafeConsole(stderr=True, highlight=False, markup=False, emoji=False, soft_wrap=True)


def collapse_whitespace(text: str) -> str:
    """Collapse whitespace, so that an untrusted string cannot add lines to the output."""
    return " ".join(text.split())


class ExitCode(IntEnum):
    """The exit codes of every command, which `concordat --help` explains."""

    VALID = 0
    FINDING = 1
    USAGE = 2
    COULD_NOT_RUN = 3
    UNCONFIRMED = 4


class CommandError(click.ClickException):
    """An error that ends a command.

    Attributes:
        remedy: What the user should do.
        code: The error code. It defaults to the name of the exit code, as in "could-not-run".
    """

    def __init__(
        self,
        text: str,
        remedy: str,
        *,
        exit_code: int = ExitCode.COULD_NOT_RUN,
        code: str = "",
    ) -> None:
        super().__init__(text)
        self.remedy = remedy
        self.code = code or ExitCode(exit_code).name.lower().replace("_", "-")
        self.exit_code = int(exit_code)  # type: ignore[misc]

    def show(self, file: Any = None) -> None:
        """Print the error and its remedy to standard error."""
        error_console.print(f"error: {self.message}\n  what to do: {self.remedy}", markup=False)


class Output:
    """Prints a command's result in the chosen format, to standard output or to a file.

    Attributes:
        format: "table", "json" or "csv".
        has_result: Whether anything has been printed.
    """

    def __init__(self, output_format: str = "table", file: BinaryIO | None = None) -> None:
        self.format = output_format
        self.has_result = False
        self._file = file

    @property
    def is_json(self) -> bool:
        """Whether the format is JSON."""
        return self.format == "json"

    @property
    def is_table(self) -> bool:
        """Whether the format is the one for people, which may be mixed with prompts and hints."""
        return self.format == "table"

    def json(self, value: Any) -> None:
        """Print one JSON value, whatever the format."""
        text = json.dumps(to_json(value), ensure_ascii=False, indent=2)
        # The control characters that JSON does not escape, and those that reverse adjacent text.
        unsafe = "[\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
        text = re.sub(unsafe, lambda match: f"\\u{ord(match[0]):04x}", text)
        with self._open() as stream:
            stream.write(f"{text}\n")

    def rows(
        self,
        title: str,
        columns: Sequence[str],
        rows: Iterable[Sequence[Any]],
        *,
        notes: Iterable[str] = (),
        extra: Mapping[str, Any] | None = None,
        zone: tzinfo = UTC,
    ) -> None:
        """Print rows as a table, as CSV, or as a JSON object with `title`, `notes` and `rows`.

        In a table and in CSV, a column of timestamps `NAME_ms` becomes `NAME` in ISO 8601. A table
        also abbreviates ids. JSON keeps names and values as they are, like the HTTP API.

        Args:
            notes: Lines below the table. With CSV, they go to standard error.
            extra: Further members of the JSON object.
            zone: The time zone of timestamps in a table and in CSV.
        """
        if self.is_json:
            items = [dict(zip(columns, row, strict=True)) for row in rows]
            self.json({"title": title, "notes": list(notes), **(extra or {}), "rows": items})
            return
        if self.is_table:
            columns, rows = format_times(columns, rows, timespec="seconds", zone=zone)
            with self._redirect():
                print_table(title, columns, [list(map(_abbreviate, row)) for row in rows])
                print_rounding_note(columns)
        else:
            self._write_csv(columns, rows, zone)
        for note in notes:
            self.note(note)

    def result(self, value: Any, print_text: Callable[[], object]) -> None:
        """Print a JSON object, or a list of them.

        CSV has a row for each object, and a column such as `terms.purpose` for each nested member.

        Args:
            print_text: Prints the result for people, with `console` or the `print_*` functions.
        """
        if self.is_json:
            self.json(value)
        elif self.is_table:
            with self._redirect():
                print_text()
        else:
            items = [flatten(item) for item in (value if isinstance(value, list) else [value])]
            columns = list(dict.fromkeys(name for item in items for name in item))
            self._write_csv(columns, [[item.get(name) for name in columns] for item in items])

    def note(self, text: str) -> None:
        """Print a line below the result, or to standard error if the result is JSON or CSV."""
        if self.is_table:
            with self._redirect():
                console.print(text)
        else:
            error_console.print(text)

    def previewing(self) -> AbstractContextManager[object]:
        """Return a context in which `console` prints to standard error if the result is data."""
        return nullcontext() if self.is_table else redirect_stdout(sys.stderr)

    def _write_csv(
        self, columns: Sequence[str], rows: Iterable[Sequence[Any]], zone: tzinfo = UTC
    ) -> None:
        self.csv(*format_times(columns, rows, timespec="milliseconds", zone=zone))

    def csv(self, columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
        """Print RFC 4180 CSV, whatever the format. No column is taken for timestamps."""
        with self._open() as stream:
            # Without a byte order mark, Excel assumes a legacy encoding.
            stream.write("\N{BYTE ORDER MARK}")
            writer = csv.writer(stream)
            if columns:
                writer.writerow(map(format_csv_cell, columns))
            is_terminal = stream.isatty()
            for row in rows:
                cells = map(format_csv_cell, row)
                writer.writerow(map(escape_control_characters, cells) if is_terminal else cells)

    @contextmanager
    def _open(self) -> Iterator[io.TextIOWrapper]:
        """Yield the destination as UTF-8 text, whatever the locale's encoding."""
        self.has_result = True
        sys.stdout.flush()
        file = self._file or sys.stdout.buffer
        stream = io.TextIOWrapper(file, "utf-8", "backslashreplace", newline="")
        try:
            yield stream
        finally:
            stream.detach()

    @contextmanager
    def _redirect(self) -> Iterator[None]:
        self.has_result = True
        if self._file is None:
            yield
        else:
            with self._open() as stream, redirect_stdout(stream):
                yield


def format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like `output_options`, for a command whose own --output names a file that it creates."""

    @wraps(command)
    def run(
        *arguments: Any, output_format: str, result_path: Path | None = None, **options: Any
    ) -> None:
        path = None if result_path == Path("-") else result_path
        verdict: SystemExit | None = None
        # Opened first, so that an unwritable path stops the command before it changes anything.
        with nullcontext() if path is None else open_output_file(path) as file:
            output = click.get_current_context().meta["output"] = Output(output_format, file)
            try:
                command(*arguments, output=output, **options)
            except SystemExit as error:
                is_verdict = error.code in (ExitCode.VALID, ExitCode.FINDING, ExitCode.UNCONFIRMED)
                if not (is_verdict and output.has_result):
                    raise
                verdict = error
        if verdict is not None:
            raise verdict

    return click.option(
        "--format",
        "output_format",
        type=click.Choice(("table", "json", "csv"), case_sensitive=False),
        default="table",
        show_default=True,
        help="Format of the result. With json, errors are JSON too.",
    )(run)


def output_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --format and --output to a command, and pass it `output`, an `Output`.

    The file is replaced when the command returns, or when it has printed a result and raises
    `SystemExit` with a verdict. An error leaves the file as it was.
    """
    return click.option(
        "-o",
        "--output",
        "result_path",
        type=click.Path(path_type=Path, dir_okay=False, allow_dash=True, readable=False),
        help="Write the result to this file instead of standard output.",
    )(format_option(command))


@contextmanager
def progress_bar(description: str, total: int | None = None) -> Iterator[Callable[..., None]]:
    """Show a step's progress on standard error: a bar on a terminal, otherwise occasional lines.

    If the total is known, both estimate the time left. A new description starts a new estimate.

    Yields:
        A function `update(completed, total=None, description=None)`. None keeps the last value.
    """
    is_terminal = error_console.is_terminal
    printed_s = started_s = time.monotonic()
    first: int | None = None  # a resumed step does not start at 0
    bar = Progress(console=error_console, transient=True, redirect_stdout=False)
    task_id = bar.add_task(description, total=total)

    def update(completed: int, total: int | None = None, description: str | None = None) -> None:
        nonlocal printed_s, started_s, first
        now_s, task = time.monotonic(), bar.tasks[0]
        if first is None or description not in (None, task.description):
            started_s, first = now_s, completed
            bar.reset(task_id, completed=completed)
        bar.update(task_id, completed=completed, total=total, description=description)
        if is_terminal or now_s - printed_s < PROGRESS_INTERVAL_S:
            return
        printed_s = now_s
        line = f"{task.description}: {completed:,}"
        if task.total:
            line += f" of {task.total:,}"
            if first < completed < task.total:
                left_s = (now_s - started_s) * (task.total - completed) / (completed - first)
                line += f", about {_format_duration(left_s)} left"
        error_console.print(line)

    with bar if is_terminal else nullcontext():
        yield update


def _format_duration(duration_s: float) -> str:
    if duration_s < 60:
        return f"{max(1, round(duration_s))} s"
    hours, minutes = divmod(round(duration_s / 60), 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"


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
        output.print(
            f"hidden columns: {missing}. Widen the window or use --format csv.", markup=False
        )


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
    if is_timestamp(name, value):
        return name.removesuffix("_ms"), format_time(value)
    return name, "no limit" if name.endswith("_max") and value == 0 else value


def _abbreviate(value: Any) -> Any:
    is_id = isinstance(value, str) and re.fullmatch("[0-9a-f]{64}", value)
    return f"{value[:16]}…" if is_id else value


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
