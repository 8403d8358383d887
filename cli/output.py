"""Command output: the --format and --output options, tables, errors and exit codes."""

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
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO

import click
from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from cli.cells import flatten, format_times, is_timestamp, show_last_valid_times, to_csv, to_json
from cli.context_option import ContextOption
from cli.files import open_output_file
from common import terminal
from common.bidi import escape_for_terminal
from common.click_options import JsonOption
from common.csv_text import format_csv_row
from contracts.vocabularies import term_title
from ledger.codec import DECEPTIVE_CHARACTER
from ledger.timestamps import END_NAMES, format_end, format_time

PROGRESS_INTERVAL_S = 10
"""Time between progress lines when standard error is not a terminal."""


class SafeConsole(Console):
    """A console for untrusted strings, which prevents terminal escape injection."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Render a string with its terminal control characters escaped."""
        return super().render_str(
            escape_for_terminal(text.replace("\r\n", "\n"), preserve="\n\t"), **options
        )


console = SafeConsole(highlight=False, markup=False, emoji=False, soft_wrap=True)
error_console = SafeConsole(stderr=True, highlight=False, markup=False, emoji=False, soft_wrap=True)


def collapse_whitespace(text: str) -> str:
    """Collapse whitespace, so that an untrusted string cannot add lines to the output."""
    return " ".join(text.split())


def spell_out_terms(text: str, *, code: str) -> str:
    """Replace the vocabulary terms in the text of a node's error with their words."""
    if code not in ("purpose-mismatch", "legal-basis-mismatch", "consent-not-applicable"):
        return text
    return re.sub(
        r"\b[a-z][a-z0-9-]*:[A-Za-z][\w-]*", lambda term: f'"{term_title(term[0])}"', text
    )


class ExitCode(IntEnum):
    """The exit codes of every command, which `concordat --help` explains."""

    VALID = 0
    FINDING = 1
    USAGE = 2
    COULD_NOT_RUN = 3
    UNCONFIRMED = 4
    NEWER_VERSION = 5


class CommandError(click.ClickException):
    """An error that ends a command.

    Attributes:
        remedy: What the user should do. Empty if the cause is unknown.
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
        text = f"error: {self.message}"
        if self.remedy:
            text += f"\n  what to do: {self.remedy}"
        error_console.print(spell_out_terms(text, code=self.code))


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
        # The control characters that JSON does not escape, and those that reorder or hide text.
        unsafe = f"[\x7f-\x9f]|{DECEPTIVE_CHARACTER.pattern}"
        text = re.sub(unsafe, lambda match: json.dumps(match[0])[1:-1], text)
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
        also abbreviates ids, and shows the last second of a deadline.
        JSON keeps names and values as they are, like the HTTP API.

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
            columns, rows = format_times(
                columns, show_last_valid_times(columns, rows), timespec="seconds", zone=zone
            )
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
                print_wrapped(text)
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
            is_terminal = stream.isatty()
            for row in chain([columns] if columns else [], rows):
                line = format_csv_row(map(to_csv, row))
                if is_terminal:
                    line = escape_for_terminal(line.removesuffix("\r\n")) + "\r\n"
                stream.write(line)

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
            meta = click.get_current_context().meta
            meta["has_result_file"] = path is not None
            output = meta["output"] = Output("json" if meta.get("is_json") else output_format, file)
            try:
                command(*arguments, output=output, **options)
            except SystemExit as error:
                is_verdict = error.code in set(ExitCode) - {ExitCode.USAGE, ExitCode.COULD_NOT_RUN}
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
    )(JsonOption(ContextOption(run)))


def output_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --format, --json, --output and --context to a command, and pass it an `Output`.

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
    from rich.progress import Progress  # slow to import, and most commands have no progress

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
        print_wrapped(f"{' and '.join(rounded)}: upper bounds. {ROUNDING_NOTE}")


def print_wrapped(text: str) -> None:
    """Print text that belongs to a table, within the same width."""
    width = terminal.get_width()
    for line in escape_for_terminal(text, preserve="\n").split("\n"):
        console.print("\n".join(terminal.wrap(line, width)))


def print_labelled(label: str, text: str) -> None:
    """Print text to the right of a padded label, within the terminal's width."""
    label, text = escape_for_terminal(label), escape_for_terminal(text)
    console.print(terminal.format_labelled(label, text, terminal.get_width()))


def print_table(title: str, columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> None:
    """Print a table of JSON values, within the terminal's width."""
    terminal.print_table(title, columns, [list(map(format_value, row)) for row in rows])


def print_fields(title: str, values: Mapping[str, Any], zone: tzinfo = UTC) -> None:
    """Print one JSON object as labelled lines."""
    fields = (_format_field(*item, zone) for item in values.items())
    print_summary(title, {name: format_value(value) or "none" for name, value in fields})


def print_summary(title: str, values: Mapping[str, str | Sequence[str] | None]) -> None:
    """Print labelled lines, omitting empty values. A list gets one line per item."""
    lines = {
        label: [value] if isinstance(value, str) else value
        for label, value in values.items()
        if value
    }
    width = max(map(cell_len, lines), default=0) + 1
    print_wrapped(collapse_whitespace(title))
    for label, items in lines.items():
        for index, item in enumerate(items):
            prefix = terminal.pad("" if index else f"{label}:", width)
            print_labelled(f"  {prefix} ", collapse_whitespace(item))


def format_value(value: Any) -> str:
    """Format a JSON value on one line."""
    if isinstance(value, list | tuple):
        return ", ".join(format_value(part) for part in value)
    if isinstance(value, dict):
        pairs = (_format_field(key, part) for key, part in value.items() if part is not None)
        return ", ".join(f"{key}: {format_value(part)}" for key, part in pairs)
    return "" if value is None else str(value)


def _format_field(name: str, value: Any, zone: tzinfo = UTC) -> tuple[str, Any]:
    """Format a field for display: a timestamp as a date, and a limit of 0 as "no limit"."""
    if is_timestamp(name, value):
        format_timestamp = format_end if name.endswith(END_NAMES) else format_time
        return name.removesuffix("_ms"), format_timestamp(value, zone)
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
