"""Explanations for errors of the machine, a ledger or a temporary store."""

import errno

import duckdb

from audit.sources import leveldb
from audit.verify.verifier import SourceUnreadable
from audit.verify.workers import WorkersUnavailable
from cli.audit.open_ledger import unreadable
from cli.output import Failure
from ledger.errors import LedgerError

_ABOUT_FILES = "Check the path, who may read and write there, and the space that is left."


def explained(error: Exception) -> Failure | None:
    """Explain an error and what to do, or return None for a defect or a closed output."""
    if isinstance(error, SourceUnreadable):
        return unreadable(error)
    if isinstance(error, LedgerError | WorkersUnavailable):
        return Failure(str(error), error.remedy)
    if isinstance(error, duckdb.Error | leveldb.Error):
        return Failure(f"a temporary store fails: {error}", _ABOUT_FILES)
    if isinstance(error, OSError) and error.errno != errno.EPIPE:
        where = "" if error.filename is None else f"{error.filename}: "
        return Failure(where + (error.strerror or str(error)), _ABOUT_FILES)
    return None
