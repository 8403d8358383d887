"""Converts operating system, ledger and temporary store errors to `CommandError`."""

import errno

import duckdb

from audit.sources import leveldb
from audit.verify.verifier import SourceUnreadable
from audit.verify.workers import WorkersUnavailable
from cli.audit.target import unreadable_error
from cli.output import CommandError
from ledger.errors import LedgerError

_FILE_REMEDY = "Check the path, its permissions and the free disk space."


def to_command_error(error: Exception) -> CommandError | None:
    """Convert an exception to a `CommandError`, or return None for a bug or a broken pipe."""
    if isinstance(error, SourceUnreadable):
        return unreadable_error(error)
    if isinstance(error, LedgerError | WorkersUnavailable):
        return CommandError(str(error), error.remedy)
    if isinstance(error, duckdb.Error | leveldb.Error):
        return CommandError(f"temporary store error: {error}", _FILE_REMEDY)
    if isinstance(error, OSError) and error.errno != errno.EPIPE:
        prefix = "" if error.filename is None else f"{error.filename}: "
        return CommandError(prefix + (error.strerror or str(error)), _FILE_REMEDY)
    return None
