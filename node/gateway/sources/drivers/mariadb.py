"""Reads MariaDB and MySQL databases with PyMySQL.

These servers report a truncated value or an incomplete result as a warning after the last row, so
a warning fails the read unless it is known not to concern the data.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any

import sqlalchemy
from pymysql.constants import CR, FIELD_TYPE
from pymysql.converters import conversions
from pymysql.cursors import SSCursor
from pymysql.err import MySQLError, OperationalError

from node.gateway.sources.base import SourceDataError
from node.gateway.sources.drivers.base import (
    LOCK_TIMEOUT_RATIO,
    RESPONSE_TIMEOUT_S,
    Driver,
    Password,
    RawRows,
    Select,
    get_connect_timeout_s,
    get_native,
)
from node.gateway.sources.drivers.limiter import CANCEL_POLL_S

UNREAD_ROWS_MAX = 100
"""Number of unwanted rows that are skipped to keep a connection, since reconnecting is slow."""

LOCK_WAIT_S_MAX = 365 * 24 * 3600
"""The largest `lock_wait_timeout` that the servers accept."""

_SETTINGS = (
    f"sql_select_limit = {2**64 - 1}",
    f"group_concat_max_len = {64 * 1024 * 1024}",
    "sql_auto_is_null = 0",
    "sql_mode = 'ERROR_FOR_DIVISION_BY_ZERO'",
)
"""Overrides for the variables that change a result. The time zone stays: views may depend on it."""

_NO_PUSHDOWN = "optimizer_switch = 'condition_pushdown_for_derived=off'"
_COLLATION_ERRORS = frozenset([1267, 1270, 1271])

_DEPRECATION_WARNINGS = frozenset([1287, 1681, 3090, 3135, 3719, 3720, 3778])
"""MySQL's warnings about features that it will change, such as `utf8mb3` in a view.

Our `sql_mode` causes 3135. The strict modes that would avoid it alter zero dates in views.
"""

_STRING_TYPES = (FIELD_TYPE.DATE, FIELD_TYPE.TIME, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP)
"""Types that are read as strings, because Python's types cannot represent `0000-00-00`."""


class MariadbDriver(Driver):
    """A MariaDB or MySQL database."""

    def __init__(self, url: sqlalchemy.URL, password: Password = None) -> None:
        """Create the engine."""
        connect_timeout_s = get_connect_timeout_s(url)
        super().__init__(
            url.set(drivername="mysql+pymysql"),
            password,
            connect_timeout_s=connect_timeout_s,
            connect_args={
                "connect_timeout": connect_timeout_s,
                "read_timeout": connect_timeout_s,  # for the login
                "write_timeout": RESPONSE_TIMEOUT_S,
                "charset": "utf8mb4",
                "autocommit": None,  # leaves the session's setting as it is
                "conv": {k: v for k, v in conversions.items() if k not in _STRING_TYPES},
            },
            paramstyle="pyformat",
        )
        sqlalchemy.event.listen(self.engine, "do_connect", _connect)

    @contextmanager
    def execute(self, select: Select) -> Iterator[RawRows]:
        """See `Driver.execute`. Raises SourceDataError if the server warns about the result."""
        with self._connect(select) as connection:
            native = get_native(connection)
            self._set_response_timeout(native, select.timeout_s + 1.0)  # if the server hangs
            cursor = native.cursor(SSCursor)
            try:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
                cursor.execute("START TRANSACTION")
                _run(select, cursor)
                yield cursor
                # Warnings follow the last row, but only computed values cause them.
                self._skip_rows(cursor, to_end=select.is_computed)
            except BaseException:
                if select.cancelled is None:  # an export has no short timeout
                    with suppress(MySQLError):
                        self._skip_rows(cursor, to_end=False)
                raise
            finally:
                self._set_response_timeout(native, RESPONSE_TIMEOUT_S)
                if _has_unread_rows(cursor):
                    _abandon(cursor, connection)
            if not connection.invalidated and cursor.warning_count:
                self._check_warnings(select.source, cursor)

    def _skip_rows(self, cursor: Any, *, to_end: bool) -> None:
        """Read a few unwanted rows to keep the connection, or all if it could not be replaced."""
        for _ in count() if to_end or self.pool.failure else range(UNREAD_ROWS_MAX):
            if not cursor.connection.open or not _has_unread_rows(cursor):
                return
            cursor.fetchone()

    def _check_warnings(self, source: str, cursor: Any) -> None:
        """Raise an error unless all warnings are harmless. It omits their text, which has data."""
        total = cursor.warning_count
        cursor.execute(f"SHOW WARNINGS LIMIT {total}")
        listed = cursor.fetchall()
        codes = [
            code
            for level, code, _ in listed
            if level != "Note" and code not in _DEPRECATION_WARNINGS
        ]
        if not codes and len(listed) == total:  # `max_error_count` cuts the list
            return
        code = f" {codes[0]}" if codes else "s"
        raise SourceDataError(
            f"{source}: the database gave warning{code}, so the result may be incomplete or "
            "altered; select from the table as the node's user, run SHOW WARNINGS and fix the cause"
        )

    def _set_response_timeout(self, native: Any, timeout_s: float) -> None:
        native._read_timeout = timeout_s  # PyMySQL has no public way to change it

    def _interrupt(self, native: Any) -> None:
        with self.connect(CANCEL_POLL_S) as other:
            get_native(other).query(f"KILL QUERY {int(native.thread_id())}")


def _connect(dialect: Any, _: object, arguments: Any, options: dict[str, Any]) -> Any:
    """Connect, and report a login that gets no response as a failure to connect."""
    if isinstance(options.get("password"), str):
        # The servers' own clients send UTF-8. PyMySQL would use Latin-1.
        options["password"] = options["password"].encode()
    try:
        return dialect.connect(*arguments, **options)
    except OperationalError as error:
        if error.args[0] not in (CR.CR_SERVER_LOST, CR.CR_SERVER_GONE_ERROR):
            raise
        detail = "Can't connect: the server did not complete the login"
        raise OperationalError(CR.CR_CONN_HOST_ERROR, detail) from None


def _run(select: Select, cursor: Any) -> None:
    """Start a statement, also on a view that unites columns of different character sets.

    MariaDB copies conditions into each branch of a UNION, and fails if a branch cannot store an
    operand. No catalogue shows the branches, and without the copies no index is used.
    """
    try:
        cursor.execute(_render(select, cursor))
    except MySQLError as error:
        if error.args[0] not in _COLLATION_ERRORS or not _is_mariadb(cursor):
            raise
        cursor.execute(_render(select, cursor, _NO_PUSHDOWN))


def _is_mariadb(cursor: Any) -> bool:
    return "MariaDB" in cursor.connection.get_server_info()


def _render(select: Select, cursor: Any, *more_settings: str) -> str:
    """Return the statement with its parameters and with settings that apply only to it.

    The session's `sql_mode` still governs parsing, and may change the meaning of backslashes and
    empty strings. Strings are therefore written in hexadecimal.
    """
    text = select.text % {
        name: (
            f"_utf8mb4 X'{value.encode().hex()}'"
            if isinstance(value, str)
            else cursor.mogrify("%s", [value])
        )
        for name, value in select.parameters.items()
    }
    lock_wait_s = min(max(1, int(LOCK_TIMEOUT_RATIO * select.timeout_s)), LOCK_WAIT_S_MAX)
    settings = (*_SETTINGS, *more_settings, f"lock_wait_timeout = {lock_wait_s}")
    if _is_mariadb(cursor):
        limit = f"max_statement_time = {max(select.timeout_s, 0.001):.3f}"
        return f"SET STATEMENT {', '.join(settings)}, sql_notes = 0, {limit} FOR {text}"
    hints = " ".join(f"SET_VAR({setting})" for setting in settings)
    limit = f"MAX_EXECUTION_TIME({max(1, int(select.timeout_s * 1000))})"
    return text.replace("SELECT", f"SELECT /*+ {hints} {limit} */", 1)


def _has_unread_rows(cursor: Any) -> bool:
    return bool(cursor._result and cursor._result.unbuffered_active)


def _abandon(cursor: Any, connection: Any) -> None:
    """Discard the connection, because closing the cursor would read all remaining rows."""
    cursor._result.unbuffered_active = False  # PyMySQL has no public way to abandon a result
    cursor.connection = None
    connection.invalidate()
