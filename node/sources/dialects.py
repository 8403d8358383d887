"""The differences between SQL databases: connections, errors, types of columns, and conditions."""

import codecs
import os
import sqlite3
import struct
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cache
from itertools import chain
from typing import Any, Literal, NamedTuple
from urllib.parse import quote
from uuid import UUID

import sqlalchemy
from sqlalchemy import exc, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.sql import expression, operators

from contracts.catalogue import Condition, FieldType
from node.sources.base import (
    Column,
    SourceBroken,
    SourceMisbehaved,
    SourceUnavailable,
    missing,
    pages,
)
from node.sources.coercion import DAY, near, spellings
from node.sources.deadline_client import Addresses

# Connections: read-only, limited in time, with translated errors.
#
# Some values of PostgreSQL have no exact equivalent in Python (`infinity`, enum, inet, json, arrays
# …). They arrive as the texts that PostgreSQL writes itself. Sessions keep the database's own time
# zone, because a view may make days of moments.

PROGRESS_STEPS = 10_000
"""Instructions of SQLite's virtual machine between two checks of the deadline."""

SETTLED_S = 2.0
"""Time after a change of an SQLite file in which another change may leave the same time stamp, in
seconds. FAT counts in steps of two."""

STAYS_OPEN_S = 1
"""Seconds after which the next read opens an SQLite file anew. A network file system may show a
change late."""

CONNECT_S = 5
"""Limit of the wait for a connection, in seconds."""

_READ_ONLY = (
    "SELECT set_config('transaction_read_only', 'on', true),"
    " set_config('statement_timeout', %s, true)"
)
"""Settings of PostgreSQL until the end of the transaction."""

_OWN_TYPES = frozenset(
    ["bool", "bytea", "float4", "float8", "int2", "int4", "int8", "numeric", "oid", "uuid"]
)
"""Types of PostgreSQL that have the same values in Python. All others arrive as texts."""

_NOT_THERE = frozenset(["42P01", "42703", "42501", "3F000"])
_MYSQL_NOT_THERE = frozenset([1054, 1142, 1143, 1146])
"""Codes for a table or column that is not there, or that the node may not read."""

_UNAVAILABLE = frozenset(["08", "28", "3D", "40", "53", "55", "57", "58", "XX"])
"""Classes of SQLSTATE that mean that the database fails, not the statement or the data."""

_MYSQL_UNAVAILABLE = frozenset(
    [
        *(1021, 1030, 1037, 1038, 1040, 1041, 1042, 1043, 1044, 1045, 1047, 1049, 1053, 1105, 1114),
        *(1129, 1130, 1135, 1194, 1195, 1203, 1205, 1206, 1213, 1226, 1317, 1698, 1820, 1862, 1927),
        *range(1152, 1162),
        *range(2000, 3000),
    ]
)
"""Errors of MariaDB and its client that mean the same."""

_MYSQL_DATA = frozenset([1264, 1292, 1365, 1366, 1406, 1411, 1690, 1918])
_MYSQL_TOO_LONG = frozenset([1969, 3024])

_SQLITE_MISBEHAVED = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_MISMATCH)

_SQLITE_UNWRITABLE = (sqlite3.SQLITE_READONLY_DIRECTORY, sqlite3.SQLITE_READONLY_CANTINIT)
"""SQLite has to write files beside a database in WAL mode to read it, and may not."""


def engines(
    address: sqlalchemy.URL, password: Callable[[], str] | None = None
) -> tuple[str, sqlalchemy.Engine, sqlalchemy.Engine]:
    """Return the dialect, the engine that reads data, and the engine that reads the columns' types.

    password: reads it for each new connection. Raises ValueError, and
    ImportError if the driver is not installed.
    """
    dialect = address.get_backend_name()
    # Two for each thread that reads: a read may have to look at a whole column beside.
    room: dict[str, Any] = {"pool_size": 4, "max_overflow": 12}
    pooled = {**room, "pool_pre_ping": True}
    if dialect == "sqlite":
        if not address.database:
            raise ValueError("the URL names no file")
        engine = sqlalchemy.create_engine(
            sqlalchemy.URL.create(
                "sqlite",
                database=f"file:{quote(address.database)}",
                query={"mode": "ro", "uri": "true"},
            ),
            connect_args={"check_same_thread": False},
            paramstyle="named",
            pool_reset_on_return=None,  # a read begins no transaction
            pool_recycle=STAYS_OPEN_S,
            **room,
        )
        sqlalchemy.event.listen(engine, "connect", _let_it_read_only)
        _keep_while_unchanged(engine, address.database)
        return dialect, engine, engine
    if dialect == "postgresql":
        address = address.set(drivername="postgresql+psycopg")
        options = {"connect_timeout": CONNECT_S, "client_encoding": "utf8"}
        engine = sqlalchemy.create_engine(address, connect_args=options, **pooled)
        sqlalchemy.event.listen(engine, "connect", _let_it_give_texts)
        inspected = sqlalchemy.create_engine(
            address, connect_args=options, poolclass=sqlalchemy.NullPool
        )
        sqlalchemy.event.listen(inspected, "connect", _let_it_end_in_time)
        for each in (engine, inspected):
            _renew(password, each)
            sqlalchemy.event.listen(each, "do_connect", _connect_for_a_time)
        return dialect, engine, inspected
    if dialect in ("mysql", "mariadb"):
        engine = _mysql_engine(address, pooled)
        _renew(password, engine)
        return "mysql", engine, engine
    engine = sqlalchemy.create_engine(address, **pooled)
    _renew(password, engine)
    return dialect, engine, engine


def _renew(password: Callable[[], str] | None, engine: sqlalchemy.Engine) -> None:
    if password is None:
        return

    def renew(_: object, __: object, ___: object, options: dict[str, Any]) -> None:
        options.update(dict.fromkeys({"password", "passwd"} & options.keys(), password()))

    sqlalchemy.event.listen(engine, "do_connect", renew)


def _connect_for_a_time(_: object, __: object, arguments: Any, options: Any) -> Any:
    """Connect to PostgreSQL by a connection that ends if the database hangs.

    If the host has several addresses, none takes all the time, and the one that answered last comes
    first.
    """
    host = options.get("host", "")
    is_name = host and "hostaddr" not in options and not set(host) & set("/,")
    port = int(options.get("port", 5432)) if is_name else 0  # several hosts have several ports
    found: list[str] = []
    with suppress(OSError, UnicodeError):  # the driver raises it as an error of its own
        found = _ADDRESSES.of(host, port) if is_name else []
    if len(found) < 2:
        return _limited_connection().connect(*arguments, **options)
    options = {
        **options,
        "host": ",".join([host] * len(found)),
        "hostaddr": ",".join(found),
        "connect_timeout": max(1, int(CONNECT_S / 2)),
    }
    connection = _limited_connection().connect(*arguments, **options)
    _ADDRESSES.answered(host, port, connection.info.hostaddr)
    return connection


_ADDRESSES = Addresses()


@cache
def _limited_connection() -> Any:
    import psycopg

    class Limited(psycopg.Connection[Any]):
        """A connection that waits for each answer for at most `patience_s` seconds.

        The database's own limit does not help if its machine hangs or the network drops packets.
        """

        patience_s = CONNECT_S + 1.0

        def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
            return super().wait(self._limited(gen), *arguments, **options)

        def _limited(self, steps: Any) -> Any:
            until_s = time.monotonic() + self.patience_s
            try:
                wanted = next(steps)
                while True:
                    ready = yield wanted
                    if not ready and time.monotonic() > until_s:
                        self.pgconn.finish()
                        raise psycopg.OperationalError("the database does not answer any more")
                    wanted = steps.send(ready)
            except StopIteration as end:
                return end.value

    return Limited


def _mysql_engine(address: sqlalchemy.URL, pooled: dict[str, Any]) -> sqlalchemy.Engine:
    """Make an engine with PyMySQL that returns dates and times as the database writes them.

    `0000-00-00` has no other form.
    """
    from pymysql.constants import FIELD_TYPE
    from pymysql.converters import conversions

    written = (FIELD_TYPE.DATE, FIELD_TYPE.TIME, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP)
    engine = sqlalchemy.create_engine(
        address.set(drivername="mysql+pymysql"),
        connect_args={
            "connect_timeout": CONNECT_S,
            "read_timeout": CONNECT_S,
            "charset": "utf8mb4",
            "conv": {key: how for key, how in conversions.items() if key not in written},
        },
        paramstyle="pyformat",
        **pooled,
    )
    sqlalchemy.event.listen(engine, "connect", _let_mariadb_read_only)
    return engine


def _let_mariadb_read_only(driver: Any, _: object) -> None:
    """Set up a new connection to MariaDB."""
    with driver.cursor() as cursor:
        cursor.execute("SET SESSION TRANSACTION READ ONLY")


def _keep_while_unchanged(engine: sqlalchemy.Engine, file: str) -> None:
    """Keep connections to an SQLite file only while it stays as it is. If SQLite cannot open it,
    the error names it.

    An open connection would keep rows of a file that was replaced or overwritten since. It would
    also keep a write-ahead log beside the file, which other programs expect to be merged. Opening a
    file takes ten times as long as a small query.
    """

    def state() -> tuple[int, ...] | None:
        """Return a value that differs after each later change, or None if there is none."""
        try:
            status = os.stat(file)
        except OSError:
            return None
        if time.time() - status.st_ctime < SETTLED_S:
            return None
        return status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns

    def connect(dialect: Any, record: Any, arguments: Any, options: Any) -> Any:
        record.info.update(file=state(), log=f"{os.path.realpath(file)}-wal", is_new=True)
        try:
            return dialect.connect(*arguments, **options)
        except sqlite3.OperationalError as error:
            raise sqlite3.OperationalError(f"{error}: {file}") from None

    def check_out(_: object, record: Any, __: object) -> None:
        if not record.info.pop("is_new", False) and record.info["file"] != state():
            raise exc.DisconnectionError("the file has changed")

    def check_in(_: object, record: Any) -> None:
        if record.info.get("file") is None or os.path.exists(record.info["log"]):
            record.invalidate()

    sqlalchemy.event.listen(engine, "do_connect", connect)
    sqlalchemy.event.listen(engine, "checkout", check_out)
    sqlalchemy.event.listen(engine, "checkin", check_in)


def _let_it_read_only(driver: Any, _: object) -> None:
    """Set up a new connection to SQLite."""
    driver.execute("PRAGMA query_only = ON")


def _let_it_give_texts(driver: Any, _: object) -> None:
    """Set up a new connection to PostgreSQL."""
    from psycopg.types.string import TextLoader

    driver.execute("SET datestyle TO ISO")
    driver.execute("SET extra_float_digits TO 3")
    driver.commit()
    for number in _text_types():
        driver.adapters.register_loader(number, TextLoader)


def _let_it_end_in_time(driver: Any, _: object) -> None:
    """Set up a connection to PostgreSQL that reads columns' types. Other reads wait for it."""
    driver.execute(f"SET statement_timeout TO {CONNECT_S * 1000}")
    driver.commit()


@cache
def _text_types() -> tuple[int, ...]:
    import psycopg

    return tuple(
        number
        for info in psycopg.adapters.types
        for number in (info.oid, info.array_oid)
        if number and (number == info.array_oid or info.name not in _OWN_TYPES)
    )


@contextmanager
def executed(
    dialect: str, connection: Any, text: str, values: Any, timeout_s: float
) -> Iterator[Any]:
    """Run a statement. Yields its rows, which arrive as they are read."""
    driver = connection.driver_connection
    if dialect == "postgresql":
        driver.patience_s = timeout_s + 1.0
        driver.execute(_READ_ONLY, [str(int(timeout_s * 1000))])
        cursor = driver.cursor("rows")
    elif dialect == "mysql":
        cursor = _mysql_cursor(driver, timeout_s)
    else:
        if dialect == "sqlite":
            deadline_s = time.monotonic() + timeout_s
            driver.set_progress_handler(lambda: time.monotonic() > deadline_s, PROGRESS_STEPS)
        cursor = driver.cursor()
    try:
        with closing(cursor):
            cursor.execute(text, values)
            try:
                # The drivers of MariaDB and SQLite fetch row by row.
                is_paged = dialect == "postgresql"
                yield chain.from_iterable(pages(cursor.fetchmany)) if is_paged else cursor
            finally:
                if dialect == "mysql" and cursor.fetchone() is not None:
                    _left_unread(cursor, connection)
    finally:
        if dialect == "sqlite":
            driver.set_progress_handler(None, 0)


def _mysql_cursor(driver: Any, timeout_s: float) -> Any:
    from pymysql.cursors import SSCursor

    limit = f"max_execution_time = {int(timeout_s * 1000)}"
    if "MariaDB" in driver.get_server_info():
        limit = f"max_statement_time = {timeout_s}"
    driver._read_timeout = timeout_s + 1.0  # the server ends the statement before, unless it hangs
    with driver.cursor() as cursor:
        cursor.execute(f"SET SESSION {limit}")
    return driver.cursor(SSCursor)


def _left_unread(cursor: Any, connection: Any) -> None:
    """Close the connection: the cursor would otherwise read all remaining rows before it closes."""
    cursor._result.unbuffered_active = False
    cursor.connection = None
    connection.invalidate()


def translated(name: str, error: Exception) -> Exception:
    """Convert a database's error: SourceMisbehaved if the steward has to fix statement or data,
    else SourceUnavailable."""
    cause = getattr(error, "orig", None) or error
    text = (str(cause).splitlines() or [type(cause).__name__])[0]
    state = getattr(cause, "sqlstate", None)
    code = cause.args[0] if cause.args else None
    is_interrupted = getattr(cause, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT
    if state == "57014" or code in _MYSQL_TOO_LONG or is_interrupted:
        return SourceUnavailable(f"{name}: it took too long; a narrower query may be quicker")
    is_of_data = any(each.__name__ == "DataError" for each in type(cause).__mro__)  # PEP 249
    if is_of_data or (state or "")[:2] == "22" or code in _MYSQL_DATA:  # its text repeats data
        return SourceMisbehaved(f"{name}: the database fails at its data: {type(cause).__name__}")
    if isinstance(error, exc.CompileError) or state in _NOT_THERE or code in _MYSQL_NOT_THERE:
        return SourceBroken(f"{name}: {text}")
    if text.startswith(("no such table", "no such column")):  # SQLite has one code for all errors
        return SourceBroken(f"{name}: {text}")
    if getattr(cause, "sqlite_errorcode", 0) in _SQLITE_UNWRITABLE:
        return SourceBroken(
            f"{name}: the database is in WAL mode, and the node may not write to its folder; run "
            "PRAGMA journal_mode=DELETE in the database, or let the node write to the folder"
        )
    if "decode" in text and "UTF-8" in text:
        return SourceMisbehaved(f"{name}: a text is not UTF-8")
    is_misbehaved = (
        (state is not None and state[:2] not in _UNAVAILABLE)
        or (isinstance(code, int) and code >= 1000 and code not in _MYSQL_UNAVAILABLE)
        or getattr(cause, "sqlite_errorcode", 0) & 0xFF in _SQLITE_MISBEHAVED
    )
    return (SourceMisbehaved if is_misbehaved else SourceUnavailable)(f"{name}: {text}")


# The columns of a table: names, types, primary key, and encodings of their texts.

Kind = Literal[
    "integer", "decimal", "single", "float", "boolean", "date", "moment", "zoned", "text", "padded",
    "long", "uuid", "other",
]  # fmt: skip
"""single: a 32-bit float. moment: date and time, zoned: with a time zone. padded: char(n). long: a
text that Oracle or SQL Server neither compares nor sorts."""

FIELD_TYPES: Mapping[Kind, FieldType] = {
    "integer": "integer",
    "decimal": "decimal",
    "single": "decimal",
    "float": "decimal",
    "boolean": "boolean",
    "date": "date",
    "moment": "timestamp",
    "zoned": "timestamp",
    "text": "text",
    "padded": "text",
    "long": "text",
    "uuid": "text",
}
"""The field type that a column of each kind can feed unchanged."""

_NUMBERS = ("integer", "decimal")
_FLOATS = ("single", "float")
_MOMENTS = ("moment", "zoned")


MYSQL_KINDS: Mapping[str, Kind] = {
    **dict.fromkeys(["tinyint", "smallint", "mediumint", "int", "bigint"], "integer"),
    **dict.fromkeys(["char", "varchar", "tinytext", "text", "mediumtext"], "text"),
    **dict.fromkeys(["longtext", "enum", "set"], "text"),
    "decimal": "decimal",
    "float": "single",
    "double": "float",
    "date": "date",
    "datetime": "moment",
    "timestamp": "zoned",
}
"""Kinds of MariaDB's types. All others are `other`."""


def kind_of(dialect: str, declared: Any) -> Kind:
    """Return the kind of a column by its type in SQLAlchemy."""
    if isinstance(declared, postgresql.DOMAIN):
        declared = declared.data_type
    if dialect == "sqlite":
        is_integer = isinstance(declared, types.Integer)
        return (
            "integer" if is_integer else "text" if isinstance(declared, types.String) else "other"
        )
    match declared:
        case types.Integer() if getattr(declared, "scale", 0) == 0:  # Oracle's NUMBER has one
            return "integer"
        case types.Float():
            is_single = isinstance(declared, types.REAL) and dialect != "postgresql"
            return "single" if is_single else "float"
        case types.Numeric():
            return "decimal"
        case types.Boolean():
            return "boolean"
        case types.DateTime():
            return "zoned" if declared.timezone else "moment"
        case types.Date():
            return "date"
        case types.Uuid():
            return "uuid"
        case types.Enum():
            return "other"
        case types.CHAR() | types.NCHAR():
            return "padded"
        case types.Text() if dialect != "postgresql":
            return "long"
        case types.String():
            return "text"
    return "other"


@dataclass(frozen=True, slots=True)
class Table:
    """A table as it was at `seen_s`. codecs: Python's name for the encoding of a column's texts, if
    it is not UTF-8; empty if Python does not know it."""

    seen_s: float
    columns: tuple[Column, ...]
    kinds: Mapping[str, Kind]
    codecs: Mapping[str, str]

    def codec(self, column: str) -> str:
        """Return a column's encoding. Some databases fail at a text that the column cannot hold."""
        return self.codecs.get(column, "utf-8")


def inspected(
    source: str,
    dialect: str,
    engine: sqlalchemy.Engine,
    name: str,
    schema: str | None,
) -> Table:
    """Read a table's columns.

    Raises SourceMisbehaved if there is no such table, and SQLAlchemy's errors.
    """
    with warnings.catch_warnings(), engine.connect() as connection:
        warnings.simplefilter("ignore", exc.SAWarning)  # a type that SQLAlchemy does not know
        inspector = sqlalchemy.inspect(connection)
        try:
            if dialect == "mysql":
                return _mysql_table(connection, name, schema)
            found = inspector.get_columns(name, schema=schema)
            key = inspector.get_pk_constraint(name, schema=schema)["constrained_columns"]
        except exc.NoSuchTableError:
            known = inspector.get_table_names(schema) + inspector.get_view_names(schema)
            raise missing(source, "table", name, known) from None
        is_loose = dialect == "sqlite" and name in inspector.get_view_names(schema)
        codec = "utf-8"
        if dialect == "postgresql":
            (encoding,) = connection.exec_driver_sql("SHOW server_encoding").one()
            codec = _codec(encoding.replace("SQL_ASCII", "utf-8").replace("WIN", "cp"))
    kinds = {each["name"]: kind_of(dialect, each["type"]) for each in found}
    columns = tuple(
        Column(
            each["name"],
            FIELD_TYPES.get(kinds[each["name"]]),
            str(each["type"]),
            each["name"] in key,
        )
        for each in found
    )
    if is_loose:  # a view's column has the type of its first SELECT, and any values of the others
        kinds = dict.fromkeys(kinds, "other")
    return Table(time.monotonic(), columns, kinds, dict.fromkeys(kinds, codec))


def _mysql_table(connection: sqlalchemy.Connection, name: str, schema: str | None) -> Table:
    """Read the columns from the one place that also shows them to a user who may read only some."""
    found = connection.exec_driver_sql(
        "SELECT column_name, data_type, column_type, column_key, character_set_name"
        " FROM information_schema.columns WHERE table_name = %(name)s"
        " AND table_schema = coalesce(%(schema)s, database()) ORDER BY ordinal_position",
        {"name": name, "schema": schema},
    ).all()
    if not found:
        raise exc.NoSuchTableError(name)
    kinds = {row[0]: MYSQL_KINDS.get(row[1].lower(), "other") for row in found}
    return Table(
        time.monotonic(),
        tuple(
            Column(column, FIELD_TYPES.get(kinds[column]), declared, key == "PRI")
            for column, _, declared, key, _ in found
        ),
        kinds,
        {
            column: _codec(charset.replace("latin1", "cp1252"))
            for column, _, _, _, charset in found
            if charset is not None and not charset.startswith("utf")
        },
    )


def _codec(charset: str) -> str:
    try:
        return codecs.lookup(charset).name
    except LookupError:
        return ""


def changed(
    rows: Iterable[Sequence[Any]], dialect: str, kinds: Sequence[Kind]
) -> Iterable[Sequence[Any]]:
    """Correct the values that a driver returns in another form than the database means."""
    changes = [_change(dialect, kind) for kind in kinds]
    if not any(changes):
        return rows
    return (
        [
            value if change is None or value is None else change(value)
            for value, change in zip(row, changes, strict=True)
        ]
        for row in rows
    )


def single(number: float | None) -> float | None:
    """Round a 32-bit float that a driver widened to the shortest decimal that identifies it."""
    if number is None or number - number != 0:
        return number
    for digits in range(6, 9):
        short = float(f"{number:.{digits}g}")
        if abs(short) < 3.4e38 and struct.pack("f", short) == struct.pack("f", number):
            return short
    return float(f"{number:.9g}")


def _change(dialect: str, kind: Kind) -> Callable[[Any], Any] | None:
    """Return the function that corrects the values of a column, or None if they are right."""
    if kind == "padded":
        return lambda text: text.rstrip(" ")
    if kind == "single":
        return single
    if kind == "zoned" and dialect == "mysql":
        return _moment_of
    if kind == "zoned" and dialect == "postgresql":
        return lambda moment: f"{moment}+00:00"
    return None


def _moment_of(unix_s: Decimal) -> str:
    """Write a TIMESTAMP of MariaDB in UTC. It has 0 for `0000-00-00`, which no field can hold."""
    if not unix_s:
        return "0000-00-00 00:00:00"
    return (
        datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=int(unix_s * 10**6))
    ).isoformat()


# The part of a query that the database judges, and the statement for it.
#
# Each condition becomes a `Predicate`. It passes every row that matches by the rules of `values`:
# texts in each of their spellings, floats that are nearly equal, times of unknown zones that are a
# day apart. If a column's type says too little, the gateway judges its condition alone. Every
# collation treats equal texts as equal, so `=` and `in` use the column's own collation, and its
# index. Texts are ordered by their bytes.
#
# A value that does not fit its field may mean the requested one, as the number 37 in a column of
# texts. So SQLite, which keeps such values, passes them all.


class Predicate(NamedTuple):
    """A test for a column. is_exact: whether every row that passes also matches.

    form: an operator, or `between` for pairs of values. With `+`, texts beyond ASCII pass as well.
    A form that begins with `text` compares the column's value as a text.
    """

    column: str
    form: str
    values: tuple[Any, ...]
    is_exact: bool = False


def pushed(
    dialect: str, condition: Condition, column: str, kind: Kind, codec: str
) -> Predicate | None:
    """Make the database's part of a condition, or None. codec: encoding of the database's texts."""
    operator = condition.operator
    values = condition.value if operator == "in" else (condition.value,)
    match condition.field.type:
        case "integer" if kind == "integer":
            return Predicate(column, operator, values, is_exact=dialect != "sqlite")
        case "integer" | "decimal" if kind in _FLOATS or (dialect, kind) == ("sqlite", "other"):
            return _between(operator, column, [near(Decimal(value)) for value in values])
        case "text" if kind not in (*_NUMBERS, *_FLOATS, *_MOMENTS, "date", "boolean"):
            return _text(dialect, operator, column, kind, values, codec)
        case _ if dialect == "sqlite":  # it keeps other values as whatever they were inserted as
            return None
        case "integer" | "decimal" if kind in _NUMBERS:
            return Predicate(column, operator, tuple(map(Decimal, values)), is_exact=True)
        case "boolean" if kind == "boolean":
            return Predicate(column, operator, values, is_exact=True)
        case "date" if kind == "date":
            days = tuple(datetime.fromisoformat(value).date() for value in values)
            return Predicate(column, operator, days, is_exact=True)
        case "date" | "timestamp" if kind in _MOMENTS:
            return _moments(dialect, condition, column, kind, values)
    return None


def _text(
    dialect: str, operator: str, column: str, kind: Kind, values: Sequence[str], codec: str
) -> Predicate | None:
    is_known = dialect in ("sqlite", "postgresql", "mysql")
    is_shown = dialect == "postgresql" or (dialect == "sqlite" and kind == "other")
    if not codec or (kind in ("long", "uuid", "other") and not is_shown):
        return None
    if not is_known and "" in values:  # Oracle takes it for NULL
        return None
    form = "text " if kind in ("uuid", "other") else ""
    if operator not in ("=", "in"):
        if dialect == "sqlite" and not values[0].isascii():  # a file in UTF-16 has another order
            return None
        written = [value for value in values if _is_written(value, codec)]
        return (
            Predicate(column, f"text {operator}+", tuple(written)) if is_known and written else None
        )
    if kind == "uuid" and all(_is_uuid(value) for value in values):
        return Predicate(column, "in", tuple(values))
    spelled, is_complete = spellings(values)
    written = [value for value in spelled if _is_written(value, codec)]
    if is_complete:
        return Predicate(column, f"{form}in", tuple(written))
    return Predicate(column, f"{form}in+", tuple(written)) if is_known else None


def _is_written(text: str, codec: str) -> bool:
    """Return True if a database with this encoding can hold the text."""
    try:
        text.encode(codec)
    except UnicodeEncodeError:
        return False
    return True


def _is_uuid(text: str) -> bool:
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


def _between(operator: str, column: str, around: Sequence[tuple[Any, Any]]) -> Predicate:
    """Make a test in which each value stands for all that lie around it."""
    low, high = around[0]
    if operator in ("<", "<="):
        return Predicate(column, "<=", (high,))
    if operator in (">", ">="):
        return Predicate(column, ">=", (low,))
    return Predicate(column, "between", tuple(bound for pair in around for bound in pair))


def _moments(
    dialect: str, condition: Condition, column: str, kind: Kind, values: Sequence[str]
) -> Predicate | None:
    moments = [datetime.fromisoformat(value) for value in values]
    zone = UTC if kind == "zoned" else None
    # MariaDB compares a TIMESTAMP in the session's time zone. Others may round the requested time.
    is_known = dialect == "postgresql" or (dialect == "mysql" and kind == "moment")
    is_exact = (is_known and condition.field.type == "timestamp") and all(
        (moment.tzinfo is None) == (zone is None) for moment in moments
    )
    if dialect == "mysql":
        zone = None
    moments = [moment.replace(tzinfo=zone) for moment in moments]
    if is_exact:
        return Predicate(column, condition.operator, tuple(moments), is_exact=True)
    try:
        around = [(moment - DAY, moment + DAY) for moment in moments]
    except OverflowError:
        return None
    return _between(condition.operator, column, around)


def values_of(tests: Iterable[Predicate]) -> dict[str, Any]:
    """Return the values for the parameters of a statement with these tests."""
    return {
        f"value_{place}_{number}": value
        for place, test in enumerate(tests)
        for number, value in enumerate(test.values)
    }


def statement(
    dialect: str,
    table: sqlalchemy.TableClause,
    chosen: Sequence[str],
    kinds: Mapping[str, Kind],
    tests: Sequence[Predicate],
    *,
    order: Sequence[str] | None,
    is_cut: bool,
) -> sqlalchemy.Select[Any]:
    """Make the SELECT for the chosen columns of the rows that pass.

    order: the key's columns to sort by, empty for all columns, None for any order. is_cut: whether
    parameters limit and skip rows.
    """
    asked = sqlalchemy.select(*(_shown(dialect, table.c[name], kinds[name]) for name in chosen))
    for place, test in enumerate(tests):
        names = [f"value_{place}_{number}" for number in range(len(test.values))]
        binds: list[Any] = [sqlalchemy.bindparam(name) for name in names]
        column = table.c[test.column]
        asked = asked.where(_clause(dialect, column, kinds[test.column], test.form, binds))
    by: list[Any] = []
    if order is not None:
        names = [name for name in order or chosen if kinds[name] != "long"]
        by = [table.c[n] if order else _sorted(dialect, table.c[n], kinds[n]) for n in names]
        if dialect == "sqlite" and tests:  # it would else read all rows, in the order of an index
            by = [_without_index(column) for column in by]
        asked = asked.order_by(*by)
    if is_cut and dialect == "mssql" and not by:  # it cuts only what is sorted
        asked = asked.order_by(sqlalchemy.literal_column("(SELECT NULL)"))
    if is_cut:
        asked = asked.limit(sqlalchemy.bindparam("rows_wanted", type_=types.BigInteger()))
        if order is not None:
            skipped = sqlalchemy.bindparam("rows_skipped", type_=types.BigInteger())
            asked = asked.offset(skipped)
    return asked


def _shown(dialect: str, column: Any, kind: Kind) -> Any:
    """Select a column in a form that loses nothing.

    MariaDB would round a 32-bit float to six digits. Both would show a moment in the session's time
    zone, where an hour may come twice, and the end of 9999 may be in the year 10000.
    """
    if dialect == "mysql" and kind == "single":
        return (column + sqlalchemy.literal_column("0e0")).label(None)
    if dialect == "mysql" and kind == "zoned":
        return sqlalchemy.func.unix_timestamp(column).label(None)
    if dialect == "postgresql" and kind == "zoned":
        return sqlalchemy.func.timezone(sqlalchemy.literal_column("'UTC'"), column).label(None)
    return column


def _sorted(dialect: str, column: Any, kind: Kind) -> Any:
    """Return the expression to sort a column by. It differs for any two different texts."""
    if kind not in ("text", "padded", "other"):
        return column
    return _bytes(dialect, column, kind) if dialect in ("sqlite", "postgresql", "mysql") else column


def _bytes(dialect: str, column: Any, kind: Kind) -> Any:
    """Convert the column's value to a text that is compared byte by byte."""
    if dialect == "postgresql":
        shown = sqlalchemy.func.concat(column)
        return (sqlalchemy.func.rtrim(shown) if kind == "padded" else shown).collate("C")
    if dialect == "sqlite":
        return column.collate("BINARY")
    text = column if kind == "other" else _utf8(column)
    return sqlalchemy.func.convert(text, sqlalchemy.literal_column("BINARY"))


def _clause(dialect: str, column: Any, kind: Kind, form: str, binds: Sequence[Any]) -> Any:
    if not binds:
        return sqlalchemy.false()
    left = column
    if dialect == "sqlite" and kind == "other":
        left = _without_index(column)
    elif kind == "padded" and dialect != "postgresql":  # Oracle compares the blanks, too
        left = sqlalchemy.func.rtrim(column)
    if form.startswith("text "):
        left = _bytes(dialect, left, kind)
    operator = form.removeprefix("text ").removesuffix("+")
    if operator == "between":
        pairs = zip(binds[::2], binds[1::2], strict=True)
        clause = sqlalchemy.or_(*(left.between(low, high) for low, high in pairs))
    elif operator == "in":
        clause = left.in_(binds)
    else:
        clause = left.op(operator, is_comparison=True)(binds[0])
    if form[-1] == "+":
        clause = sqlalchemy.or_(clause, _is_beyond_ascii(dialect, column))
    if dialect == "sqlite":
        is_text = kind == "text" or form.startswith("text ")
        clause = sqlalchemy.or_(clause, _is_unfit(column, kind, is_text=is_text))
    return clause


def _without_index(column: Any) -> Any:
    """Name a column of SQLite so that no index and no declared type influence its use."""
    return expression.UnaryExpression(column, operator=operators.custom_op("+"))


def _is_unfit(column: Any, kind: Kind, *, is_text: bool) -> Any:
    """Make a condition that SQLite keeps a value as something else than a text, or than a number.

    It orders numbers before texts, and texts before BLOBs. So an index finds such values in a
    table, where a column of texts has no numbers.
    """
    if kind == "other":
        unfit = "('integer', 'real', 'blob')" if is_text else "('text', 'blob')"
        return sqlalchemy.func.typeof(column).op("IN")(sqlalchemy.literal_column(unfit))
    return column >= sqlalchemy.literal_column("x''" if is_text else "''")


def _is_beyond_ascii(dialect: str, column: Any) -> Any:
    """Make a condition that the column's value has characters beyond ASCII."""
    if dialect == "postgresql":
        beyond: Any = sqlalchemy.literal_column(r"'[^\x01-\x7f]'")
        return _bytes(dialect, column, "text").op("~")(beyond)
    if dialect == "sqlite":
        return column.op("GLOB")(sqlalchemy.literal_column("'*[^\x01-\x7f]*'"))
    return sqlalchemy.func.length(_utf8(column)) != sqlalchemy.func.char_length(column)


def _utf8(column: Any) -> Any:
    """Convert a text of MariaDB to the encoding of the values that it is compared with."""
    return sqlalchemy.func.convert(column.op("USING")(sqlalchemy.literal_column("utf8mb4")))
