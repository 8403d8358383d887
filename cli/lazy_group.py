"""Click group helpers for lazy command loading and error handling."""

import io
import re
import signal
import sys
from collections import UserDict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise, takewhile
from pkgutil import resolve_name
from typing import Any

import click

from common.click_help import SectionedGroup
from common.click_options import asks_for_json

_FORMAT_AS_OUTPUT = re.compile(
    r"(?:-o=?|--output=)(table|json|csv|yaml|wide|text|parquet|xlsx|html)", re.IGNORECASE
)


class LazyCommands(UserDict[str, Any]):
    """Maps names to commands, or to "module:attribute" strings that are imported on access."""

    def __getitem__(self, name: str) -> Any:
        command = super().__getitem__(name)
        return resolve_name(command) if isinstance(command, str) else command


class ErrorHandlingGroup(SectionedGroup):
    """A group that reports errors with a remedy and an exit code, as JSON if that was asked for."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Check the output options of the whole command line, and parse the group's own."""
        if isinstance(sys.stdout, io.TextIOWrapper):  # the locale's encoding may lack a character
            sys.stdout.reconfigure(errors="backslashreplace")
        ctx.meta["is_json"] = asks_for_json(args)
        with _reporting_errors(ctx):
            _check_output_file(args)
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the selected subcommand."""
        with _reporting_errors(ctx):
            return super().invoke(ctx)


def _check_output_file(arguments: list[str]) -> None:
    """Refuse `-o json`, which selects the format in other tools."""
    for previous, word in pairwise(takewhile("--".__ne__, arguments)):
        option = f"{previous}={word}" if previous in ("-o", "--output") else word
        if match := _FORMAT_AS_OUTPUT.fullmatch(option):
            raise click.UsageError(
                f"-o names a file. Choose a format with --json or --format, or write ./{match[1]}"
            )


@contextmanager
def _reporting_errors(ctx: click.Context) -> Iterator[None]:
    try:
        yield
    except click.exceptions.Exit, BrokenPipeError:
        raise
    except KeyboardInterrupt:
        click.echo("\nAborted!", err=True)
        sys.exit(128 + signal.SIGINT)
    except Exception as error:  # noqa: BLE001 - a bug must not exit like a finding
        from cli.errors import report_error  # too slow to import for `concordat --help`

        report_error(error, ctx)
