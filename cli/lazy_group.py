"""Click group helpers for lazy command loading and error handling."""

from collections import UserDict
from pkgutil import resolve_name
from typing import Any

import click


class LazyCommands(UserDict[str, Any]):
    """Maps names to commands, or to "module:attribute" strings that are imported on access."""

    def __getitem__(self, name: str) -> Any:
        command = super().__getitem__(name)
        return resolve_name(command) if isinstance(command, str) else command


class ErrorHandlingGroup(click.Group):
    """A group that converts known exceptions to a `CommandError` with a remedy."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the selected subcommand."""
        try:
            return super().invoke(ctx)
        except (click.ClickException, click.Abort, click.exceptions.Exit):
            raise
        except Exception as error:
            from cli.errors import to_command_error

            failure = to_command_error(error)
            if failure is None:
                raise
            raise failure from None
