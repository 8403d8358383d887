"""Translates the errors of database drivers into those of a `Source`."""

import re
import sqlite3
from typing import Any

from sqlalchemy import exc

from node.outbound.failures import FailureCause
from node.sources.base import (
    SourceDataError,
    SourceUnavailable,
)
from node.sources.coercion import (
    UnconvertibleText,
)

_NOT_FOUND_SQLSTATES = frozenset(["42P01", "42703", "42501", "3F000"])
_MYSQL_NOT_FOUND = frozenset([1054, 1142, 1143, 1146])
"""Error codes for a table or column that is missing, or that the node may not read."""

_UNAVAILABLE_SQLSTATE_CLASSES = frozenset(["08", "28", "3D", "40", "53", "55", "57", "58", "XX"])
"""SQLSTATE classes that indicate a failure of the database, not of the statement or the data."""

_MYSQL_UNAVAILABLE = frozenset(
    [
        *(1021, 1030, 1037, 1038, 1040, 1041, 1042, 1043, 1044, 1045, 1047, 1049, 1053, 1105, 1114),
        *(1129, 1130, 1135, 1194, 1195, 1203, 1205, 1206, 1213, 1226, 1317, 1698, 1820, 1862, 1927),
        *(1251, 1412, 3118, 3159, 3955, 4031, 4151),
        *range(1152, 1162),
        *range(2000, 3000),
    ]
)
"""The corresponding error codes of MariaDB, MySQL and their client library."""

_MYSQL_DATA = frozenset([1264, 1292, 1365, 1366, 1406, 1411, 1525, 1690, 1918, 3854])
_MYSQL_TIMEOUT = frozenset([1969, 3024])

_CONNECTION_FAILURES: dict[FailureCause, str] = {
    "unreachable": (
        "Can't connect|Connection refused|connection timeout|failed to resolve"
        "|connection to server .* failed: "
        "(No route|No such file|Network is|Connection timed out|server closed)"
    ),
    "timeout": "timed out|stopped responding",
    "interrupted": "Lost connection|gone away|closed the connection|terminating connection",
}
"""Patterns of the drivers' messages, in order of precedence. libpq has no codes for these."""

_SQLITE_INVALID = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_MISMATCH)

_SQLITE_UNWRITABLE = (sqlite3.SQLITE_READONLY_DIRECTORY, sqlite3.SQLITE_READONLY_CANTINIT)
"""Errors raised when SQLite cannot create the auxiliary files of a database in WAL mode."""


def translate_error(name: str, error: Exception) -> Exception:
    """Translate a database error.

    Returns:
        SourceDataError if the steward must fix the configuration or the data, else
        SourceUnavailable.
    """
    cause = getattr(error, "orig", None) or error
    text = (str(cause).splitlines() or [type(cause).__name__])[0]
    sqlstate = getattr(cause, "sqlstate", None)
    code = cause.args[0] if cause.args else None
    is_interrupted = getattr(cause, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT
    if sqlstate == "57014" or code in _MYSQL_TIMEOUT or is_interrupted:
        return SourceUnavailable(
            f"{name}: the query timed out; a narrower one may be faster", cause="timeout"
        )
    if sqlstate in ("22021", "22P05"):
        return SourceDataError(f"{name}: a value {UnconvertibleText.PROBLEM}")
    is_data_error = any(each.__name__ == "DataError" for each in type(cause).__mro__)  # PEP 249
    if is_data_error or (sqlstate or "")[:2] == "22" or code in _MYSQL_DATA:
        # The database's message is omitted, because it quotes data.
        return SourceDataError(f"{name}: the database reports a data error: {type(cause).__name__}")
    if sqlstate == "42501" and _is_row_security_error(cause):
        return SourceDataError(
            f"{name}: row-level security may hide rows from the node; give its role BYPASSRLS, or "
            "set allow_row_security = true to publish only the rows that the policies allow"
        )
    if (
        isinstance(error, exc.CompileError)
        or sqlstate in _NOT_FOUND_SQLSTATES
        or code in _MYSQL_NOT_FOUND
    ):
        return SourceDataError(f"{name}: {text}")
    if text.startswith(("no such table", "no such column")):  # SQLite uses one code for these
        return SourceDataError(f"{name}: {text}")
    if getattr(cause, "sqlite_errorcode", 0) in _SQLITE_UNWRITABLE:
        return SourceDataError(
            f"{name}: the database is in WAL mode, and the node cannot write to its directory; "
            "run PRAGMA journal_mode=DELETE in the database, or give the node write access"
        )
    if "decode" in text and "UTF-8" in text:
        return SourceDataError(f"{name}: a string is not UTF-8")
    if isinstance(code, int) and code >= 1000:  # MariaDB's SQLSTATEs are too coarse
        is_invalid = code not in _MYSQL_UNAVAILABLE
    elif sqlstate is not None:
        is_invalid = sqlstate[:2] not in _UNAVAILABLE_SQLSTATE_CLASSES
    else:
        is_invalid = getattr(cause, "sqlite_errorcode", 0) & 0xFF in _SQLITE_INVALID
    if is_invalid:
        return SourceDataError(f"{name}: {text}")
    return SourceUnavailable(f"{name}: {text}", cause=_classify_failure(text))


def _classify_failure(text: str) -> FailureCause:
    for cause, pattern in _CONNECTION_FAILURES.items():
        if re.search(pattern, text):
            return cause
    return "other"


def _is_row_security_error(error: Any) -> bool:
    """Check the reporting function: missing privileges share the SQLSTATE, and messages vary."""
    return bool(error.diag.source_function == "check_enable_rls")
