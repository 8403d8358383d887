"""The options that `dataset propose` and `dataset add` have for a file and its settings."""

import csv
import io
import os
import re
import shlex
from collections.abc import Callable, Mapping
from functools import wraps
from pathlib import Path
from typing import Any
from urllib.parse import unquote, unquote_plus

import click

from cli.output import CommandError
from common.click_options import add_options
from common.click_types import ExistingFile

SETTINGS: dict[str, tuple[Any, str]] = {
    "kind": (click.Choice(["csv", "parquet", "json", "xlsx", "xls", "ods"]), "The file's format."),
    "encoding": (click.STRING, "The encoding of a CSV file, such as gb18030."),
    "delimiter": (click.STRING, r"The delimiter of a CSV file; \t for a tab."),
    "sheet": (click.STRING, "The sheet of a workbook."),
    "rows": (click.STRING, "The path to the rows of a JSON file, such as '$.features'."),
    "header_lines": (click.IntRange(min=0), "Number of lines above the column names."),
    "footer_lines": (click.IntRange(min=0), "Number of lines below the rows."),
    "column_names": (click.STRING, "Comma-separated names if the file has none, or '' if it has."),
    "totals": (click.Choice(["skip", "keep"]), "What to do with rows labelled as totals."),
    "decimal_sign": (click.Choice([".", ","]), "The decimal sign."),
    "dates": (click.Choice(["year-first", "day-first", "month-first"]), "The order in dates."),
    "may_be_empty": (
        click.BOOL,
        "Serve it also while it has no rows, like a list of today's orders.",
    ),
    "spelling": (click.STRING, "How resident numbers are written, such as '###.###.###-##'."),
    "null_values": (
        click.STRING,
        "Placeholders for null, as in 'weight=-,age=NA'; 'NA' in all fields; '' for none.",
    ),
}
"""The type and the help text of each setting's option."""

config_option = click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The node's configuration file. The default is that of `concordat-node`.",
)


def check_no_password(source: str) -> None:
    """Raise UsageError, without quoting the argument, if it is a URL or DSN with a password."""
    in_login = re.search(r"(?is)(:|%3a)(?!//).*@|//.*:.*@", source)
    in_parameter = re.search(r"(?i)(pass(word|wd)?|pwd)\d*\s*=", unquote_plus(source))
    if (in_login or in_parameter) and not os.path.exists(source):
        raise click.UsageError(
            "remove the password from the URL, and from your shell's history. `dataset add` asks "
            "for it, or reads --password-file. Write an @ after the host as %40."
        )


def parse_location(source: str) -> Path | str:
    """Return an existing file, or a database server's URL. Raises UsageError."""
    check_no_password(source)
    if source.startswith("sqlite:///"):
        source = unquote(source.removeprefix("sqlite:///"))
    return source if "://" in source else Path(ExistingFile.convert(source, None, None))


def get_field(fields: dict[str, dict[str, Any]], name: str) -> dict[str, Any]:
    """Return the field that an option names. Raises CommandError if there is none."""
    if name not in fields:
        raise CommandError(f"there is no field {name!r}", f"Use one of: {' '.join(fields)}")
    return fields[name]


def to_option(setting: str) -> str:
    """Return the name of a setting's option."""
    return f"--{setting.replace('_', '-')}"


def parse_setting(setting: str, text: object) -> Any:
    """Convert an option's value or an answer to a value for node.toml. Raises BadParameter."""
    value = SETTINGS[setting][0].convert(text, None, None)
    if setting in ("column_names", "null_values"):
        entries = next(csv.reader([value], skipinitialspace=True))
        return _group_by_field(entries) if setting == "null_values" else entries
    if value == "":
        raise click.BadParameter(f"{setting} must not be empty")
    return value.replace(r"\t", "\t") if setting == "delimiter" else value


def _group_by_field(entries: list[str]) -> list[str] | dict[str, list[str]]:
    matches = [re.fullmatch(r"([a-zA-Z]\w*)=(.*)", entry) for entry in entries]
    if not any(matches):
        return entries
    by_field: dict[str, list[str]] = {}
    for match in matches:
        if match is None:
            raise click.BadParameter("name a field for each of the null values, as in 'a=-,a=NA'")
        by_field.setdefault(match[1], []).append(match[2])
    return by_field


def format_options(settings: Mapping[str, Any]) -> str:
    """Return the options that give these settings, quoted for a shell."""
    return " ".join(
        f"{to_option(setting)} {shlex.quote(_format_value(value))}"
        for setting, value in settings.items()
    )


def _format_value(value: Any) -> str:
    if isinstance(value, dict):
        value = [f"{field}={entry}" for field, entries in value.items() for entry in entries]
    if not isinstance(value, list):
        return str(value)
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(value)
    return line.getvalue()


def file_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options, and pass `config_path`, `name`, `yes` and the given `settings`."""

    @wraps(command)
    def run(*arguments: Any, **options: Any) -> Any:
        given = {setting: options.pop(setting) for setting in SETTINGS}
        settings = {
            key: parse_setting(key, text) for key, text in given.items() if text is not None
        }
        return command(*arguments, settings=settings, **options)

    options = (
        click.option(to_option(key), type=kind, is_flag=kind is click.BOOL, default=None, help=text)
        for key, (kind, text) in SETTINGS.items()
    )
    return source_options(add_options(run, *options))


def source_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of every command that writes a source: `config_path`, `name` and `yes`."""
    return add_options(
        command,
        config_option,
        click.option("--name", help="The dataset's short name. By default, the file's or table's."),
        click.option("--yes", "-y", is_flag=True, help="Accept all suggestions, and ask nothing."),
    )
