"""Groups of commands, which load a command's module on demand and explain its errors."""

from collections import UserDict
from pkgutil import resolve_name
from typing import Any

import click


class LazyCommands(UserDict[str, Any]):
    """A group's commands by name. Each is a command, or the "module:attribute" that holds it."""

    def __getitem__(self, name: str) -> Any:
        found = super().__getitem__(name)
        return resolve_name(found) if isinstance(found, str) else found


class ErrorHandlingGroup(click.Group):
    """A group that turns unexpected errors of its commands into advice on what to do."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the named command. Raises Failure."""
        try:
            return super().invoke(ctx)
        except (click.ClickException, click.Abort, click.exceptions.Exit):
            raise
        except Exception as error:
            from cli.errors import explained

            failure = explained(error)
            if failure is None:
                raise
            raise failure from None
