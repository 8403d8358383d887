"""Translates the errors of database drivers into those of a `Source`."""

import re
import sqlite3
from typing import Any

from sqlalchemy import exc

from node.gateway.sources.base import (
    WAL_REMEDY,
    EmptySource,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)
from node.gateway.sources.coercion import UnconvertibleText
from node.gateway.sources.drivers.pool import LOGIN_REJECTED, ConnectionFailed
from node.gateway.sources.sql_emptiness import NEGATIVE_OFFSET
from node.outbound.failures import FailureCause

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
_MYSQL_LOCKED = 1205

_LIBRARY_TIMEOUT = re.compile("DPY-4024|DPI-1067|HYT00|DB-Lib error message 20003|Timeout expired")
"""Matches the timeouts of the libraries for Oracle and SQL Server."""

_CONNECTION_FAILURES: dict[FailureCause, str] = {
    "unreachable": (
        "Can't connect|Connection refused|connection timeout|failed to resolve|database time out"
        "|connection to server .* failed: "
        "(No route|No such file|Network is|Connection timed out|server closed)"
    ),
    "timeout": "timed out|stopped responding",
    "interrupted": (
        "Lost connection|gone away|closed the connection|terminating connection"
        "|closed unexpectedly|EOF detected"
    ),
}
"""Patterns of the drivers' messages, in order of precedence. libpq has no codes for these."""

_REMEDIES = {
    "[Tt]oo many (conn|clients)|connection slots|max_(user_conn|client_conn|connections)": (
        "The database has too many connections. Raise its limit or the login's, or close others."
    ),
    "certificate has expired|certificate expired": "A TLS certificate has expired. Renew it.",
    "certificate verify failed|does not match host name": (
        "The database's TLS certificate was rejected. Check its expiry date, names and issuer."
    ),
    LOGIN_REJECTED: (
        "The database rejects the user or password. Correct `url` or `password_file`."
    ),
    r"pg_hba\.conf|not permitted to log in|^\((1130|3118|4151),": (
        "The node's user may not log in from this host. Have the database's administrator allow it."
    ),
    r"permission denied for (table|view|materialized)|^\((1044|1142|1143),": (
        "Grant the node's user SELECT on the published columns."
    ),
    "failure in name resolution": "The name server (DNS) does not respond, or fails. Repair it.",
    "not known|No address associated": "The host name is unknown. Correct it in `url` or in DNS.",
    "session is (not )?read-only|in hot standby mode": (
        "No reachable host fits `target_session_attrs`. If the primary is lost, promote a standby."
    ),
    "Connection refused": "Nothing accepts connections there. Start the database or correct `url`.",
    "unable to open database file$": WAL_REMEDY,  # if it is the database itself, its path follows
    "unable to open database": "Check that the file exists, and that the node's user may read it.",
}
"""Remedies by pattern of a driver's message, in order of precedence. Other errors get none."""

_SQLITE_INVALID = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_MISMATCH)

_SQLITE_UNWRITABLE = (sqlite3.SQLITE_READONLY_DIRECTORY, sqlite3.SQLITE_READONLY_CANTINIT)
"""Errors raised when SQLite cannot create the auxiliary files of a database in WAL mode."""


def translate_error(name: str, error: Exception, *, is_reached: bool = True) -> Exception:
    """Translate a database error, and add the operator's remedy if its cause is known.

    Args:
        is_reached: Whether the failed operation reads rows.

    Returns:
        SourceDataError if the steward must fix the configuration or the data, else
        SourceUnavailable.
    """
    is_connected = not isinstance(error, ConnectionFailed)
    error = error.error if isinstance(error, ConnectionFailed) else error
    cause = getattr(error, "orig", None) or error
    text = (str(cause).splitlines() or [type(cause).__name__])[0]
    unavailable = SourceUnavailable if is_reached and is_connected else SourceNotReached
    failure = _find_statement_error(name, cause, text, unavailable) if is_connected else None
    if failure is None:
        kind = _classify_failure(text)
        detail = "the database stopped responding" if kind == "timeout" else ""
        failure = unavailable(f"{name}: {text}", cause=kind, public_detail=detail)
    matching = (remedy for pattern, remedy in _REMEDIES.items() if re.search(pattern, text))
    failure.operator_remedy = next(matching, failure.operator_remedy)
    return failure


def _find_statement_error(
    name: str, cause: Exception, text: str, unavailable: type[SourceUnavailable]
) -> SourceUnavailable | SourceDataError | None:
    sqlstate = getattr(cause, "sqlstate", None)
    code = cause.args[0] if cause.args else None
    sqlite_code = getattr(cause, "sqlite_errorcode", 0)
    if sqlstate == "55P03" or code == _MYSQL_LOCKED or sqlite_code & 0xFF == sqlite3.SQLITE_BUSY:
        detail = "the table is locked by another session of the database"
        locked = unavailable(f"{name}: {detail}", cause="timeout", public_detail=detail)
        locked.operator_remedy = (
            "Have the database's administrator end the transaction that holds the lock."
        )
        return locked
    if (
        sqlstate == "57014"
        or code in _MYSQL_TIMEOUT
        or sqlite_code == sqlite3.SQLITE_INTERRUPT
        or _LIBRARY_TIMEOUT.search(text)
    ):
        return unavailable(f"{name}: the query timed out", cause="timeout")
    if sqlstate == NEGATIVE_OFFSET:
        return EmptySource(name)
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
        isinstance(cause, exc.CompileError)
        or sqlstate in _NOT_FOUND_SQLSTATES
        or code in _MYSQL_NOT_FOUND
    ):
        return SourceDataError(f"{name}: {text}")
    if text.startswith(("no such table", "no such column")):  # SQLite uses one code for these
        return SourceDataError(f"{name}: {text}")
    if sqlite_code in _SQLITE_UNWRITABLE:
        return SourceDataError(f"{name}: the database's directory is read-only. {WAL_REMEDY}")
    if "decode" in text and "UTF-8" in text:
        return SourceDataError(f"{name}: a string is not UTF-8")
    if isinstance(code, int) and code >= 1000:  # MariaDB's SQLSTATEs are too coarse
        is_invalid = code not in _MYSQL_UNAVAILABLE
    elif sqlstate is not None:
        is_invalid = sqlstate[:2] not in _UNAVAILABLE_SQLSTATE_CLASSES
    else:
        is_invalid = sqlite_code & 0xFF in _SQLITE_INVALID
    return SourceDataError(f"{name}: {text}") if is_invalid else None


def _classify_failure(text: str) -> FailureCause:
    for cause, pattern in _CONNECTION_FAILURES.items():
        if re.search(pattern, text):
            return cause
    return "other"


def _is_row_security_error(error: Any) -> bool:
    """Check the reporting function: missing privileges share the SQLSTATE, and messages vary."""
    return bool(error.diag.source_function == "check_enable_rls")
