"""The `--config` option and the error handling that all commands share."""

import os
import sys
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, NoReturn

import click

from contracts.refusals import visible
from ledger.errors import LedgerError
from node.replica.errors import NodeError
from node.system.files import unavailable

INSTALLED = Path("/var/lib/concordat/node.toml")
"""The configuration of the node that this machine runs as a service."""


def _config_here() -> Path:
    """Return the configuration in this folder, or else that of the machine's node."""
    here = Path("node.toml")
    is_here = os.path.exists(here)  # False also in a folder that this user may not enter
    return INSTALLED if INSTALLED.parent.is_dir() and not is_here else here


ConfigOption = click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    default=_config_here,
    show_default=f"node.toml in this folder, or else {INSTALLED}",
    help="The node's configuration file.",
)


def explained(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command: on an error, print a line for a person and exit with code 1."""

    @wraps(command)
    def run(*arguments: Any, **options: Any) -> Any:
        try:
            return command(*arguments, **options)
        except (NodeError, LedgerError) as error:
            _fail(error, error.remedy)
        except BrokenPipeError:
            raise
        except OSError as error:
            known = unavailable(error)
            _fail(known, known.remedy)

    return run


def _fail(error: Exception, remedy: str) -> NoReturn:
    print_error(error, remedy)
    sys.exit(1)


def print_error(error: Exception, remedy: str) -> None:
    """Print an error and its remedy to standard error."""
    text = f"error: {error}\n  what to do: {remedy}"
    click.echo(visible(text, kept="\n\t"), err=True)
