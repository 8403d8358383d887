"""Click group helpers for lazy command loading and error handling."""

import io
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


class LazyCommands(UserDict[str, Any]):
    """Maps names to commands, or to "module:attribute" strings that are imported on access."""

    def __getitem__(self, name: str) -> Any:
        command = super().__getitem__(name)
        return resolve_name(command) if isinstance(command, str) else command


class ErrorHandlingGroup(SectionedGroup):
    """A group that reports errors with a remedy and an exit code, as JSON if that was asked for."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Detect the format before parsing, because a usage error can come before --format."""
        if isinstance(sys.stdout, io.TextIOWrapper):  # the locale's encoding may lack a character
            sys.stdout.reconfigure(errors="backslashreplace")
        options = [option.lower() for option in takewhile("--".__ne__, args)]
        ctx.meta["is_json"] = "--format=json" in options or ("--format", "json") in pairwise(
            options
        )
        with _reporting_errors(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the selected subcommand."""
        with _reporting_errors(ctx):
            return super().invoke(ctx)


@contextmanager
def _reporting_errors(ctx: click.Context) -> Iterator[None]:
    try:
        yield
    except (click.exceptions.Exit, BrokenPipeError):
        raise
    except KeyboardInterrupt:
        click.echo("\nAborted!", err=True)
        sys.exit(128 + signal.SIGINT)
    except Exception as error:  # noqa: BLE001 - a bug must not exit like a finding
        from cli.errors import report_error

        report_error(error, ctx)
