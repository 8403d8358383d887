"""Lists the commands of `concordat`, for tests that must cover every one of a kind."""

from collections.abc import Iterator

import click

from cli.main import main


def walk_commands(
    group: click.Group = main, prefix: str = ""
) -> Iterator[tuple[str, click.Command]]:
    """Yield each command that is not a group, with its name, such as `audit graph draw`."""
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from walk_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


def get_options(command: click.Command) -> set[str]:
    """Return the names of a command's options, such as `--url`."""
    return {name for parameter in command.params for name in parameter.opts}
