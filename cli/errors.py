"""Converts the exception that ends a command to a message, a remedy and an exit code."""

import sys
import traceback
from typing import NoReturn, TypeGuard

import click

from cli.output import CommandError, ExitCode, Output

_FILE_REMEDY = "Check the path, its permissions and the free disk space."

_EXIT_CODES = {"unconfirmed": ExitCode.UNCONFIRMED, "newer-version": ExitCode.NEWER_VERSION}
"""The exit codes of the error codes that are verdicts."""


def report_error(error: Exception, context: click.Context) -> NoReturn:
    """End a command with an error, which is printed as JSON if the command line asks for that."""
    failure = to_command_error(error)
    if (
        isinstance(error, click.UsageError)
        and failure.code == "usage"
        and not context.meta["is_json"]
    ):
        raise error  # click also prints the usage line
    output = context.meta.get("output")
    # Standard output holds at most one JSON value.
    if not context.meta["is_json"] or (output is not None and output.has_result):
        raise failure from None
    details = {"code": failure.code, "message": failure.message, "remedy": failure.remedy}
    Output().json({"error": details})
    raise SystemExit(failure.exit_code)


def to_command_error(error: Exception) -> CommandError:
    """Convert any exception. Python's and click's exit code 1 would be mistaken for a finding."""
    if isinstance(error, CommandError):
        return error
    if _is_unusable_file(error):
        return CommandError(error.format_message(), "Check the path.", code="file-error")
    if isinstance(error, click.UsageError):
        command = "concordat" if error.ctx is None else error.ctx.command_path
        return CommandError(
            error.format_message(), f"See `{command} --help`.", exit_code=ExitCode.USAGE
        )
    if isinstance(error, click.Abort | EOFError):
        return CommandError("aborted", "Run the command again.", code="aborted")
    if isinstance(error, click.ClickException):
        return CommandError(error.format_message(), _FILE_REMEDY)
    if isinstance(remedy := getattr(error, "remedy", None), str):
        code = getattr(error, "code", "")
        exit_code = _EXIT_CODES.get(code, ExitCode.COULD_NOT_RUN)
        return CommandError(str(error), remedy, code=code, exit_code=exit_code)
    if isinstance(error, OSError):
        prefix = "" if error.filename is None else f"{error.filename}: "
        return CommandError(
            prefix + (error.strerror or str(error)), _FILE_REMEDY, code="file-error"
        )
    from common import leveldb

    # Only a command that has loaded DuckDB can raise its errors. The verifier must not load it.
    duckdb = sys.modules.get("duckdb")
    if isinstance(error, leveldb.Error) or (duckdb and isinstance(error, duckdb.Error)):
        return CommandError(f"local store error: {error}", _FILE_REMEDY, code="file-error")
    traceback.print_exception(error)
    return CommandError(
        f"unexpected {type(error).__name__}: {error}",
        "This is a bug. Report it with the traceback.",
        code="internal-error",
    )


def _is_unusable_file(error: Exception) -> TypeGuard[click.BadParameter]:
    """Return whether an argument names an input file that is missing or unreadable."""
    if not isinstance(error, click.BadParameter) or isinstance(error, click.MissingParameter):
        return False
    kind = None if error.param is None else error.param.type
    return isinstance(kind, click.File) or (isinstance(kind, click.Path) and kind.exists)
