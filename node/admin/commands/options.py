"""The options and the error handling that several commands share."""

import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import wraps
from pathlib import Path
from typing import Any, NoReturn

import click

from common.bidi import escape_for_terminal
from common.click_help import SectionedGroup
from common.click_options import JsonOption, asks_for_json
from ledger.errors import LedgerError
from node.admin.output import collecting_json, report
from node.config import INSTALLED_CONFIG, default_config_path
from node.errors import NodeError
from node.system.files import unavailable

config_option = click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    default=default_config_path,
    show_default=f"node.toml in the working directory, otherwise {INSTALLED_CONFIG}",
    help="The node's configuration file.",
)

_format_option = click.option(
    "--format",
    expose_value=False,
    type=click.Choice(("table", "json"), case_sensitive=False),
    default="table",
    show_default=True,
    help="Format of the result.",
)


class JsonGroup(SectionedGroup):
    """The root group, which gives --json to all commands below it. See `node.admin.output`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        _add_format_options(self)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Detect the format, and parse the group's own options."""
        ctx.meta["is_json"] = asks_for_json(args) and not set(args) & set(ctx.help_option_names)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the selected subcommand."""
        with collecting_json() if ctx.meta["is_json"] else nullcontext():
            return super().invoke(ctx)


def _add_format_options(command: click.Command) -> None:
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            _add_format_options(subcommand)
    else:
        JsonOption(_format_option(command))


def pkcs11_option(default: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return the option `--pkcs11`, for `select_token`. `default` is shown in its help."""
    return click.option(
        "--pkcs11",
        metavar="URI",
        help=(
            "Generate record and checkpoint keys in this PKCS#11 token: "
            "`pkcs11:token=LABEL?module-path=LIBRARY&pin-source=FILE`, or `none` for key files. "
            f"Default: {default}."
        ),
    )


def ledger_copy_option(
    help_text: str, *, envvar: str | None = None
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return the option `--ledger-copy`, which sets the parameter `copy_directory`."""
    directory = click.Path(path_type=Path, file_okay=False, readable=False)
    return click.option(
        "--ledger-copy",
        "copy_directory",
        type=directory,
        envvar=envvar,
        show_envvar=True,
        help=help_text,
    )


def handle_errors(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command so that it prints expected errors with their remedy and exits with 1."""

    @wraps(command)
    def run(*arguments: Any, **options: Any) -> Any:
        try:
            return command(*arguments, **options)
        except (NodeError, LedgerError) as error:
            _fail(error, error.remedy)
        except BrokenPipeError:
            raise
        except OSError as error:
            node_error = unavailable(error)
            _fail(node_error, node_error.remedy)

    return run


def _fail(error: Exception, remedy: str) -> NoReturn:
    report(error={"code": "failed", "message": str(error), "remedy": remedy})
    print_error(error, remedy)
    sys.exit(1)


def print_error(error: Exception, remedy: str) -> None:
    """Print an error and its remedy to standard error."""
    text = f"error: {error}\n  what to do: {remedy}"
    click.echo(escape_for_terminal(text, preserve="\n\t"), err=True)
