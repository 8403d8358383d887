"""Database-specific SQL support: errors, column types and predicate pushdown."""

import io
import math
import re
import sqlite3
import struct
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal, NamedTuple
from uuid import UUID

import sqlalchemy
from sqlalchemy import exc, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.sql import expression, operators

from contracts.catalogue import Condition, FieldType, SourceField
from node.outbound.failures import FailureCause
from node.sources import charsets
from node.sources.base import (
    Column,
    SourceConfigError,
    SourceDataError,
    SourceUnavailable,
    not_found_error,
)
from node.sources.charsets import Charset
from node.sources.coercion import (
    DAY,
    CoercionError,
    UnconvertibleText,
    float_bounds,
    to_value,
    unicode_variants,
)
from node.sources.drivers.base import CONNECT_TIMEOUT_S
from node.sources.lookup_keys import KEY_NAME, build_key_expression, compute_keys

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
    "unreachable": "Can't connect|Connection refused|connection timeout|failed to resolve",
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
        return SourceConfigError(
            f"{name}: row-level security may hide rows from the node; give its role BYPASSRLS, or "
            "set allow_row_security = true to publish only the rows that the policies allow"
        )
    if (
        isinstance(error, exc.CompileError)
        or sqlstate in _NOT_FOUND_SQLSTATES
        or code in _MYSQL_NOT_FOUND
    ):
        return SourceConfigError(f"{name}: {text}")
    if text.startswith(("no such table", "no such column")):  # SQLite uses one code for these
        return SourceConfigError(f"{name}: {text}")
    if getattr(cause, "sqlite_errorcode", 0) in _SQLITE_UNWRITABLE:
        return SourceConfigError(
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


# Schema reflection: column names, types, primary key and text encodings.

ColumnKind = Literal[
    "integer", "decimal", "single", "float", "boolean", "date", "naive", "zoned", "text", "padded",
    "long", "uuid", "zerofilled", "legacy", "bit", "encoded", "other",
]  # fmt: skip
"""A database-independent classification of column types.

`single` is a 32-bit float, `naive` and `zoned` are timestamps without and with a time zone,
`padded` is char(n), and `long` is a text type that Oracle or SQL Server cannot compare.
The rest belong to MariaDB and MySQL: `zerofilled` is an integer that is shown with leading zeros,
`legacy` is text in a character set other than Unicode, `bit` is BIT(1), and `encoded` is a wider
BIT or a YEAR, which are not compared as other integers are.
"""

FIELD_TYPES: Mapping[ColumnKind, FieldType] = {
    "integer": "integer",
    "decimal": "decimal",
    "single": "decimal",
    "float": "decimal",
    "boolean": "boolean",
    "date": "date",
    "naive": "timestamp",
    "zoned": "timestamp",
    "text": "text",
    "padded": "text",
    "long": "text",
    "uuid": "text",
    "zerofilled": "text",
    "legacy": "text",
    "bit": "boolean",
    "encoded": "integer",
}
"""The field type that each kind of column maps to without conversion."""

_STRINGS = ("text", "padded", "legacy")
_INTEGERS = ("integer", "zerofilled")
_NUMBERS = (*_INTEGERS, "decimal")
_FLOATS = ("single", "float")
_TIMESTAMPS = ("naive", "zoned")


MYSQL_KINDS: Mapping[str, ColumnKind] = {
    **dict.fromkeys(["tinyint", "smallint", "mediumint", "int", "bigint"], "integer"),
    **dict.fromkeys(["char", "varchar", "tinytext", "text", "mediumtext"], "text"),
    **dict.fromkeys(["longtext", "enum", "set"], "text"),
    **dict.fromkeys(["bit", "year"], "encoded"),
    "decimal": "decimal",
    "float": "single",
    "double": "float",
    "date": "date",
    "datetime": "naive",
    "timestamp": "zoned",
    "uuid": "uuid",
}
"""The kind of each MariaDB type. Unlisted types are `other`."""


def classify_type(dialect: str, declared: Any) -> ColumnKind:
    """Classify a SQLAlchemy column type."""
    while isinstance(declared, postgresql.DOMAIN):
        declared = declared.data_type
    if dialect == "sqlite":
        is_integer = isinstance(declared, types.Integer)
        return (
            "integer" if is_integer else "text" if isinstance(declared, types.String) else "other"
        )
    match declared:
        case types.Integer() if getattr(declared, "scale", 0) == 0:  # Oracle's NUMBER has a scale
            return "integer"
        case types.FLOAT() if dialect == "firebird":
            return "single"
        case types.Float():
            is_single = isinstance(declared, types.REAL) and dialect != "postgresql"
            return "single" if is_single else "float"
        case types.Numeric():
            return "decimal"
        case types.Boolean():
            return "boolean"
        case types.DateTime():
            return "zoned" if declared.timezone else "naive"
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
    """The reflected schema of a table.

    Attributes:
        reflected_s: When it was read, by the monotonic clock.
        charsets: The character set of each column.
        is_computed: Whether it is a MariaDB view or has generated columns.
    """

    reflected_s: float
    columns: tuple[Column, ...]
    kinds: Mapping[str, ColumnKind]
    charsets: Mapping[str, Charset]
    is_computed: bool = False


def reflect_table(
    source: str,
    dialect: str,
    engine: sqlalchemy.Engine,
    name: str,
    schema: str | None,
) -> Table:
    """Read a table's schema.

    Raises:
        SourceConfigError: The table does not exist.
        SQLAlchemyError: The database reported an error.
    """
    with warnings.catch_warnings(), engine.connect() as connection:
        warnings.simplefilter("ignore", exc.SAWarning)  # a type that SQLAlchemy does not know
        if dialect == "postgresql":  # other reads wait for the schema
            connection.exec_driver_sql(f"SET LOCAL statement_timeout = {CONNECT_TIMEOUT_S * 1000}")
        inspector = sqlalchemy.inspect(connection)
        try:
            if dialect == "mysql":
                return _reflect_mysql_table(connection, name, schema)
            reflected = inspector.get_columns(name, schema=schema)
            key = inspector.get_pk_constraint(name, schema=schema)["constrained_columns"]
        except exc.NoSuchTableError:
            known = inspector.get_table_names(schema) + inspector.get_view_names(schema)
            error = not_found_error(source, "table", name, known)
            hint = f" (searched the schema {schema}; set schema to name another)" if schema else ""
            raise SourceConfigError(f"{error}{hint}") from None
        is_untyped = dialect == "sqlite" and name in inspector.get_view_names(schema)
        kinds = {column["name"]: classify_type(dialect, column["type"]) for column in reflected}
        by_column = {column["name"]: _get_charset(dialect, column["type"]) for column in reflected}
        if dialect == "postgresql":
            (encoding,) = connection.exec_driver_sql("SHOW server_encoding").one()
            by_column = dict.fromkeys(kinds, charsets.POSTGRESQL.get(encoding, charsets.UNKNOWN))
            kinds |= _reflect_domains(connection, name, schema)
    columns = tuple(
        Column(
            column["name"],
            FIELD_TYPES.get(kinds[column["name"]]),
            str(column["type"]),
            column["name"] in key,
        )
        for column in reflected
    )
    if is_untyped:  # a view's column types come from its first SELECT; the others may differ
        kinds = dict.fromkeys(kinds, "other")
    return Table(time.monotonic(), columns, kinds, by_column)


def _get_charset(dialect: str, declared: Any) -> Charset:
    is_legacy = dialect == "firebird" and getattr(declared, "charset", None) != "UTF8"
    return charsets.UNKNOWN if is_legacy else charsets.UNICODE


def _reflect_domains(
    connection: sqlalchemy.Connection, name: str, schema: str | None
) -> dict[str, ColumnKind]:
    """Classify the columns of those PostgreSQL domains that SQLAlchemy may misread.

    It ignores whatever follows a modifier, as in `timestamp(3) with time zone` or `char(2)[]`.
    """
    by_function: dict[str, ColumnKind] = {"timestamptz_out": "zoned", "array_out": "other"}
    rows = connection.exec_driver_sql(
        "SELECT attname, typoutput::text FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid"
        " WHERE typtype = 'd'"
        " AND attrelid = to_regclass(quote_ident(%s) || '.' || quote_ident(%s))",
        (schema, name),
    )
    return {column: by_function[output] for column, output in rows if output in by_function}


def _reflect_mysql_table(connection: sqlalchemy.Connection, name: str, schema: str | None) -> Table:
    """Read the schema from information_schema, which also works with column-level privileges."""
    where = "WHERE table_name = %(name)s AND table_schema = coalesce(%(schema)s, database())"
    columns = f"information_schema.columns {where} AND locate('{KEY_NAME}_', column_name) != 1"
    names = {"name": name, "schema": schema}
    rows = connection.exec_driver_sql(  # LIMIT overrides the server's sql_select_limit
        "SELECT column_name, data_type, column_type, column_key, character_set_name"  # noqa: S608
        f" FROM {columns} ORDER BY ordinal_position LIMIT 65535",
        names,
    ).all()
    if not rows:
        raise exc.NoSuchTableError(name)
    (is_computed,) = connection.exec_driver_sql(
        f"SELECT EXISTS (SELECT 1 FROM {columns}"  # noqa: S608
        " AND extra LIKE '%%VIRTUAL%%') OR NOT EXISTS (SELECT 1 FROM information_schema.tables"
        f" {where} AND table_type = 'BASE TABLE') LIMIT 1",
        names,
    ).one()
    kinds, by_column = {}, {}
    for column, data_type, declared, _, charset in rows:
        by_column[column] = charsets.MYSQL.get(charset or "utf8mb4", charsets.UNKNOWN)
        kinds[column] = _classify_mysql_type(data_type.lower(), declared.lower(), by_column[column])
    return Table(
        time.monotonic(),
        tuple(
            Column(column, FIELD_TYPES.get(kinds[column]), declared, key == "PRI")
            for column, _, declared, key, _ in rows
        ),
        kinds,
        by_column,
        is_computed=bool(is_computed),
    )


def _classify_mysql_type(data_type: str, declared: str, charset: Charset) -> ColumnKind:
    kind = MYSQL_KINDS.get(data_type, "other")
    if kind == "integer" and "zerofill" in declared:
        return "zerofilled"
    if kind == "single" and "," in declared:  # FLOAT(M,D) is sent with all its declared places
        return "float"
    if kind == "text" and not charset.is_unicode:
        return "legacy"
    return "bit" if declared == "bit(1)" else kind


def get_copy_type(field: SourceField, column: Column, kind: ColumnKind) -> str | None:
    """Return the DuckDB type as which an export reads a column from PostgreSQL's COPY.

    Returns:
        None if the export might then read the field differently from a lookup.
    """
    if kind in ("text", "padded"):
        return "VARCHAR"
    match field.type, kind:
        case "text", "uuid" | "other" if column.native not in ("BYTEA", "OID", "DOMAIN"):
            return "VARCHAR"
        case "integer" | "decimal" | "boolean" | "text", "integer":
            return "BIGINT"
        case "integer" | "decimal", "decimal":
            digits = re.fullmatch(r"NUMERIC\((\d+), (\d+)\)", column.native)
            if digits and int(digits[2]) <= int(digits[1]) <= 38:
                return f"DECIMAL({digits[1]},{digits[2]})"
            return "DECIMAL(38,18)"
    return _COPY_TYPES.get((field.type, kind))


_COPY_TYPES = {
    ("decimal", "float"): "DOUBLE",
    ("boolean", "boolean"): "BOOLEAN",
    ("date", "date"): "DATE",
    ("date", "naive"): "TIMESTAMP",
    ("timestamp", "naive"): "TIMESTAMP",
    ("timestamp", "zoned"): "TIMESTAMP WITH TIME ZONE",
}


def correct_values(
    rows: Iterable[Sequence[Any]], dialect: str, kinds: Sequence[ColumnKind]
) -> Iterable[Sequence[Any]]:
    """Correct values that the driver represents differently from the database."""
    correctors = [_get_corrector(dialect, kind) for kind in kinds]
    if not any(correctors):
        return rows
    return (
        [
            value if correct is None or value is None else correct(value)
            for value, correct in zip(row, correctors, strict=True)
        ]
        for row in rows
    )


def round_float32(number: float | None) -> float | None:
    """Round a widened 32-bit float to the shortest decimal that round-trips."""
    if number is None or not math.isfinite(number):
        return number
    for digits in range(6, 9):
        short = float(f"{number:.{digits}g}")
        if abs(short) < 3.4e38 and struct.pack("f", short) == struct.pack("f", number):
            return short
    return float(f"{number:.9g}")


def _get_corrector(dialect: str, kind: ColumnKind) -> Callable[[Any], Any] | None:
    """Return the function that corrects a column's values, or None if none is needed."""
    if kind == "padded":
        return lambda text: text.rstrip(" ")
    if kind == "legacy":
        return _check_question_marks
    if kind == "long":
        return _read_large_object
    if kind == "single":
        return round_float32
    if kind == "zoned" and dialect == "mysql":
        return _format_unix_time
    return None


def _read_large_object(value: Any) -> Any:
    if not isinstance(value, io.IOBase):
        return value
    with value:
        return value.read()


def _check_question_marks(counted: str) -> str:
    """Split what `_count_question_marks` selects, and mark the text if the server altered it."""
    count, _, text = counted.partition(":")
    is_intact = text.count("?") == int(count) and "\ufffd" not in text
    return text if is_intact else UnconvertibleText(text)


def _format_unix_time(unix_s: Decimal) -> str:
    """Format a MariaDB TIMESTAMP in UTC. Zero stands for the zero date."""
    if not unix_s:
        return "0000-00-00 00:00:00"
    return (
        datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=int(unix_s * 10**6))
    ).isoformat(" ")


# Predicate pushdown and statement generation.
#
# Each condition becomes a `Predicate` that accepts at least the rows that match under the rules of
# `coercion`: all Unicode variants of a string, nearly equal floats, and times within a day if the
# zone is unknown. If a column's type is too vague, the condition is evaluated only in Python. Every
# collation treats identical strings as equal, so `=` and `in` use the column's own collation and
# index. Strings are ordered by their bytes.
#
# A value of the wrong type might be the requested one, such as the number 37 in a text column.
# SQLite can store such values, so its predicates accept all of them.


_SUPPORTED_DIALECTS = ("sqlite", "postgresql", "mysql")
"""The databases whose rules of comparison are known."""

OPERANDS_MAX = 1_000
"""The most operands in a predicate for another database. Oracle accepts no longer list."""

MYSQL_DIGITS_MAX = 65
"""Number of digits beyond which MariaDB and MySQL may truncate an operand."""

FIREBIRD_CHARACTERS_MAX = 255
"""Length of the type that strings are cast to when they are sent to Firebird."""


class Predicate(NamedTuple):
    """A condition that is pushed down to the database.

    Attributes:
        operator: A comparison, `in`, or `between` for pairs of values. The suffix `+` also accepts
            all non-ASCII strings. The prefix `text` compares the column as a string.
            The prefix `null or` also accepts nulls.
        is_exact: Whether it accepts only rows that match the original condition.
        key: The SQL for the column's lookup key, if `in` compares that instead of the column.
    """

    column: str
    operator: str
    values: tuple[Any, ...]
    is_exact: bool = False
    key: str = ""


def push_down(
    dialect: str, condition: Condition, column: str, kind: ColumnKind, charset: Charset
) -> Predicate | None:
    """Translate a condition into a predicate, or return None if it cannot be pushed down."""
    operator = condition.operator
    values = condition.value if operator == "in" else (condition.value,)
    if dialect == "postgresql" and any("\0" in str(value) for value in values):
        # PostgreSQL can neither store nor receive a NUL.
        if operator not in ("=", "in"):
            return None
        values = tuple(value for value in values if "\0" not in value)
    match condition.field.type:
        case "boolean" if kind == "bit":
            return Predicate(column, operator, values, is_exact=True)
        case "integer" if kind == "encoded":
            return Predicate(column, operator, values, is_exact=True)
        case _ if kind in ("bit", "encoded"):
            return None
        case "text" if kind in _INTEGERS and operator in ("=", "in"):
            return _integer_code_predicate(dialect, column, values)
        case "text" if kind == "uuid" and operator in ("=", "in"):
            return _uuid_predicate(dialect, column, values)
        case "integer" if kind == "integer":
            return Predicate(column, operator, values, is_exact=dialect != "sqlite")
        case "integer" | "decimal" if dialect not in _SUPPORTED_DIALECTS:
            return _whole_number_predicate(operator, column, kind, values)
        case "integer" | "decimal" if kind in _FLOATS or (dialect, kind) == ("sqlite", "other"):
            return _range_predicate(
                operator, column, [float_bounds(Decimal(value)) for value in values]
            )
        case "text" if kind not in (*_NUMBERS, *_FLOATS, *_TIMESTAMPS, "date", "boolean"):
            is_untyped = (dialect, kind) == ("sqlite", "other")  # an ordinary index is of no use
            is_lookup = condition.field.is_subject and operator in ("=", "in")
            if condition.field.normalization or (is_untyped and is_lookup):
                return _identifier_predicate(dialect, operator, column, kind, values)
            return _text_predicate(dialect, operator, column, kind, values, charset)
        case _ if dialect == "sqlite":  # other values are stored in whatever form was inserted
            return None
        case "integer" | "decimal" if kind in _NUMBERS:
            if dialect == "mysql" and any(len(str(each)) > MYSQL_DIGITS_MAX for each in values):
                return None
            return Predicate(column, operator, tuple(map(Decimal, values)), is_exact=True)
        case "boolean" if kind == "boolean":
            return Predicate(column, operator, values, is_exact=True)
        case "date" if kind == "date":
            days = tuple(datetime.fromisoformat(value).date() for value in values)
            return Predicate(column, operator, days, is_exact=True)
        case "date" | "timestamp" if kind in _TIMESTAMPS:
            return _timestamp_predicate(dialect, condition, column, kind, values)
    return None


def _text_predicate(
    dialect: str,
    operator: str,
    column: str,
    kind: ColumnKind,
    values: Sequence[str],
    charset: Charset,
) -> Predicate | None:
    is_supported = dialect in _SUPPORTED_DIALECTS
    can_cast = dialect == "postgresql" or (dialect == "sqlite" and kind == "other")
    if kind in ("long", "uuid", "other") and not can_cast:
        return None
    if not is_supported and "" in values:  # Oracle treats "" as NULL
        return None
    prefix = "text " if kind in ("uuid", "other") else ""
    if dialect == "mysql" and "" in values:  # an ENUM's index omits invalid values, which are ""
        prefix = "text "
    if operator not in ("=", "in"):
        if dialect == "sqlite" and not values[0].isascii():  # a UTF-16 database sorts differently
            return None
        if not is_supported or not charset.can_store(values[0]):
            return None
        return Predicate(column, f"text {operator}+", tuple(values))
    variants, is_complete = unicode_variants(values)
    if not is_supported and len(variants) > OPERANDS_MAX:
        return None
    if dialect == "firebird" and any(len(each) > FIREBIRD_CHARACTERS_MAX for each in variants):
        return None
    storable = tuple(filter(charset.can_store, variants))
    if is_complete and None not in map(charset.can_store, variants):
        return Predicate(column, f"{prefix}in", storable)
    return Predicate(column, f"{prefix}in+", storable) if is_supported else None


def _whole_number_predicate(
    operator: str, column: str, kind: ColumnKind, values: Sequence[Any]
) -> Predicate | None:
    """Widen numbers to 64-bit integers, because a driver may round them to the column's scale."""
    if kind not in (*_NUMBERS, *_FLOATS):
        return None
    ranges = []
    for number in map(Decimal, values):
        low, high = float_bounds(number) if kind in _FLOATS else (number, number)
        if abs(number) >= 10**18:
            return None
        ranges.append((math.floor(low), math.ceil(high)))
    return _range_predicate(operator, column, ranges)


def _identifier_predicate(
    dialect: str, operator: str, column: str, kind: ColumnKind, values: Sequence[str]
) -> Predicate | None:
    """Build a predicate that accepts every spelling of normalized identifiers."""
    is_text = kind in _STRINGS or dialect == "postgresql"
    is_supported = dialect == "sqlite" or (dialect in ("postgresql", "mysql") and is_text)
    if operator not in ("=", "in") or not is_supported:
        return None
    key = build_key_expression(dialect, column, is_string=kind in _STRINGS)
    return Predicate(column, "in", compute_keys(dialect, values), key=key)


def _integer_code_predicate(dialect: str, column: str, values: Sequence[str]) -> Predicate:
    """Build an `in` predicate for a text field whose column has integers."""
    numbers = [int(value) for value in values if re.fullmatch("-?[0-9]{1,255}", value)]
    # These take only 64 bits. Without an operand, SQLite's strings would not be read either.
    if dialect in ("sqlite", "firebird"):
        numbers = [number for number in numbers if -(2**63) <= number < 2**63] or [0]
    return Predicate(column, "in", tuple(numbers))


def _uuid_predicate(dialect: str, column: str, values: Sequence[str]) -> Predicate | None:
    """Build an `in` predicate for a column of UUIDs, which have one spelling."""
    if dialect not in ("postgresql", "mysql"):
        return None
    uuids = tuple(filter(_is_uuid, map(str.lower, values)))
    if dialect == "mysql" and any(text[14] >= "8" and text[19:21] <= "80" for text in uuids):
        return None  # MariaDB rejects some of these versions and variants with a warning
    return Predicate(column, "in", uuids)


def _is_uuid(text: str) -> bool:
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


def push_down_null(
    dialect: str, field: SourceField, column: str, kind: ColumnKind, null_values: Iterable[str]
) -> Predicate | None:
    """Build a predicate that accepts every value of a change column that is read as null.

    It can use the same index as a comparison, and is None if no comparison can be pushed down.
    """
    valid = []
    invalid = [""] if dialect == "sqlite" else []  # any column of SQLite can hold a blank string
    for placeholder in filter(None, null_values):
        try:
            valid.append(to_value(field, placeholder))
        except CoercionError:
            if _is_special_value(dialect, kind, placeholder):
                invalid.append(placeholder)
    predicate = push_down(
        dialect, Condition(field, "in", tuple(valid)), column, kind, charsets.UNICODE
    )
    if predicate is None:
        return None
    values = predicate.values
    for text in invalid:
        values += (text, text) if predicate.operator == "between" else (text,)
    return Predicate(column, f"null or {predicate.operator}", values, is_exact=not values)


def _is_special_value(dialect: str, kind: ColumnKind, text: str) -> bool:
    """Return whether a typed column can hold a value that is invalid for its field."""
    if kind in ("date", *_TIMESTAMPS):
        pattern = r"\d{4}-\d\d-\d\d.*" if dialect == "mysql" else "-?infinity"  # as 0000-00-00
    else:
        pattern = r"-?\d+\.\d+|nan|-?inf(inity)?"
    return kind not in _INTEGERS and re.fullmatch(pattern, text.lower()) is not None


def _range_predicate(operator: str, column: str, ranges: Sequence[tuple[Any, Any]]) -> Predicate:
    """Build a predicate in which each value is widened to a (low, high) range."""
    if operator in ("<", "<="):
        return Predicate(column, "<=", tuple(high for _, high in ranges))
    if operator in (">", ">="):
        return Predicate(column, ">=", tuple(low for low, _ in ranges))
    return Predicate(column, "between", tuple(bound for pair in ranges for bound in pair))


def _timestamp_predicate(
    dialect: str, condition: Condition, column: str, kind: ColumnKind, values: Sequence[str]
) -> Predicate | None:
    timestamps = [datetime.fromisoformat(value) for value in values]
    zone = UTC if kind == "zoned" else None
    # MariaDB compares a TIMESTAMP in the session's time zone. Other databases may round the
    # operand.
    is_supported = dialect == "postgresql" or (dialect == "mysql" and kind == "naive")
    is_exact = (is_supported and condition.field.type == "timestamp") and all(
        (timestamp.tzinfo is None) == (zone is None) for timestamp in timestamps
    )
    if dialect == "mysql":
        zone = None
    timestamps = [timestamp.replace(tzinfo=zone) for timestamp in timestamps]
    if is_exact:
        return Predicate(column, condition.operator, tuple(timestamps), is_exact=True)
    try:
        ranges = [(timestamp - DAY, timestamp + DAY) for timestamp in timestamps]
    except OverflowError:
        return None
    if (dialect, kind) == ("mysql", "zoned"):
        # MySQL warns of an operand that is out of range, or in the hour that clocks skip in spring.
        if not all(1970 < timestamp.year < 2038 for timestamp in timestamps):
            return None
        ranges = [
            ((low - DAY / 2).replace(hour=11), (high + DAY / 2).replace(hour=12))
            for low, high in ranges
        ]
    return _range_predicate(condition.operator, column, ranges)


def bind_values(predicates: Iterable[Predicate]) -> dict[str, Any]:
    """Return the bind parameters for a statement with these predicates."""
    return {
        f"value_{index}_{number}": value
        for index, predicate in enumerate(predicates)
        for number, value in enumerate(predicate.values)
    }


def build_select(
    dialect: str,
    table: sqlalchemy.TableClause,
    selected: Sequence[str],
    kinds: Mapping[str, ColumnKind],
    predicates: Sequence[Predicate],
    *,
    is_limited: bool,
) -> sqlalchemy.Select[Any]:
    """Build the SELECT statement for the given columns and predicates.

    Args:
        is_limited: Whether to add a parameter for LIMIT.
    """
    select = sqlalchemy.select(
        *(_select_expression(dialect, table.c[name], kinds[name]) for name in selected)
    )
    for index, predicate in enumerate(predicates):
        names = [f"value_{index}_{number}" for number in range(len(predicate.values))]
        binds: list[Any] = [sqlalchemy.bindparam(name) for name in names]
        if predicate.key:
            select = select.where(sqlalchemy.literal_column(f"({predicate.key})").in_(binds))
            continue
        column = table.c[predicate.column]
        select = select.where(
            _where_clause(dialect, column, kinds[predicate.column], predicate.operator, binds)
        )
    if is_limited and dialect == "mssql":  # its LIMIT requires an ORDER BY
        select = select.order_by(sqlalchemy.literal_column("(SELECT NULL)"))
    if is_limited:
        select = select.limit(sqlalchemy.bindparam("row_limit", type_=types.BigInteger()))
    return select


def _select_expression(dialect: str, column: Any, kind: ColumnKind) -> Any:
    """Return an expression that selects a column without loss.

    MariaDB would round a 32-bit float to six digits. MariaDB and PostgreSQL would return a
    timestamp in the session's time zone, where an hour can repeat and the end of 9999 can fall in
    the year 10000.
    """
    if kind == "zerofilled":  # the driver would drop the zeros
        return sqlalchemy.func.concat(column).label(None)
    if kind == "legacy":
        return _count_question_marks(column).label(None)
    if kind in ("bit", "encoded"):
        return _as_number(column).label(None)
    if dialect == "mysql" and kind == "single":
        return (column + sqlalchemy.literal_column("0e0")).label(None)
    if dialect == "mysql" and kind == "zoned":
        return sqlalchemy.func.unix_timestamp(column).label(None)
    if dialect == "postgresql" and kind == "zoned":
        utc = sqlalchemy.func.timezone(sqlalchemy.literal_column("'UTC'"), column)
        finite = sqlalchemy.func.concat(utc, sqlalchemy.literal_column("'+00:00'"))
        as_text = sqlalchemy.cast(column, types.Text)
        return sqlalchemy.case((sqlalchemy.func.isfinite(column), finite), else_=as_text).label(
            None
        )
    if dialect == "postgresql" and kind == "padded":  # the cast removes the padding
        return sqlalchemy.cast(column, types.Text).label(None)
    return column


def _count_question_marks(column: Any) -> Any:
    """Prefix a string with the number of question marks in it and a colon.

    MariaDB and MySQL send `?` for a character that they cannot convert, and give no warning.
    """
    func = sqlalchemy.func
    doubled = func.replace(column, "?", "??")
    # In MariaDB's ORACLE mode, `replace` turns "" into NULL, and `concat` skips NULL.
    count = func.coalesce(func.char_length(doubled) - func.char_length(column), 0)
    return sqlalchemy.case((column.is_not(None), func.concat(count, ":", column)))


def _as_number(column: Any) -> Any:
    return column + sqlalchemy.literal_column("0")


def _cast_firebird_operand(bind: Any, kind: ColumnKind) -> Any:
    """Give an operand a wide type. Otherwise it gets the column's, and fails unless it fits."""
    if kind in _STRINGS:
        return sqlalchemy.cast(bind, types.VARCHAR(FIREBIRD_CHARACTERS_MAX))
    if kind in ("decimal", *_FLOATS):
        return sqlalchemy.cast(bind, types.DOUBLE_PRECISION)
    return sqlalchemy.cast(bind, types.BIGINT) if kind == "integer" else bind


def _binary_collated(dialect: str, column: Any, kind: ColumnKind) -> Any:
    """Return the column as a string with binary collation."""
    if dialect == "postgresql":
        as_text = sqlalchemy.func.concat(column)
        return (sqlalchemy.func.rtrim(as_text) if kind == "padded" else as_text).collate("C")
    if dialect == "sqlite":
        return column.collate("BINARY")
    text = column if kind == "other" else _utf8(column)
    return sqlalchemy.func.convert(text, sqlalchemy.literal_column("BINARY"))


def _where_clause(
    dialect: str, column: Any, kind: ColumnKind, predicate_operator: str, binds: Sequence[Any]
) -> Any:
    if predicate_operator.startswith("null or "):
        rest = predicate_operator.removeprefix("null or ")
        return sqlalchemy.or_(column.is_(None), _where_clause(dialect, column, kind, rest, binds))
    if not binds and predicate_operator.endswith("+"):
        return _has_non_ascii(dialect, column)
    if not binds:
        return sqlalchemy.literal_column("0 = 1")  # not every database has FALSE
    if dialect == "firebird":
        binds = [_cast_firebird_operand(bind, kind) for bind in binds]
    left = column
    if dialect == "sqlite" and kind == "other":
        left = _without_index(column)
    elif kind in ("bit", "encoded"):  # the year 24 would equal 2024
        left = _as_number(column)
    elif kind == "padded" and dialect not in ("postgresql", "firebird"):
        left = sqlalchemy.func.rtrim(column)  # Oracle would compare the padding
    operator = predicate_operator.removeprefix("text ").removesuffix("+")
    if predicate_operator.startswith("text "):
        left = _binary_collated(dialect, left, kind)
    if operator == "between":
        pairs = zip(binds[::2], binds[1::2], strict=True)
        clause = sqlalchemy.or_(*(left.between(low, high) for low, high in pairs))
    elif operator == "in":
        clause = left.in_(binds)
    else:
        clause = left.op(operator, is_comparison=True)(binds[0])
    if predicate_operator[-1] == "+":
        clause = sqlalchemy.or_(clause, _has_non_ascii(dialect, column))
    if dialect == "sqlite":
        is_text = kind == "text" or predicate_operator.startswith("text ")
        clause = sqlalchemy.or_(clause, _has_wrong_type(column, kind, is_text=is_text))
    return clause


def _without_index(column: Any) -> Any:
    """Apply SQLite's unary plus, which disables the column's indexes and type affinity."""
    return expression.UnaryExpression(column, operator=operators.custom_op("+"))


def _has_wrong_type(column: Any, kind: ColumnKind, *, is_text: bool) -> Any:
    """Build a clause for SQLite values that are not stored as the expected string or number.

    SQLite sorts numbers before strings and strings before BLOBs. In a table, whose text columns
    cannot contain numbers, an index can therefore find such values.
    """
    if kind == "other":
        wrong_types = "('integer', 'real', 'blob')" if is_text else "('text', 'blob')"
        return sqlalchemy.func.typeof(column).op("IN")(sqlalchemy.literal_column(wrong_types))
    return column >= sqlalchemy.literal_column("x''" if is_text else "''")


def _has_non_ascii(dialect: str, column: Any) -> Any:
    """Build a clause for values that contain non-ASCII characters."""
    if dialect == "postgresql":
        pattern: Any = sqlalchemy.literal_column(r"'[^\x01-\x7f]'")
        return _binary_collated(dialect, column, "text").op("~")(pattern)
    if dialect == "sqlite":
        nul_offset = sqlalchemy.func.instr(column, sqlalchemy.literal_column("char(0)"))
        matches = column.op("GLOB")(sqlalchemy.literal_column("'*[^\x01-\x7f]*'"))
        return sqlalchemy.or_(matches, nul_offset)  # GLOB stops at a NUL
    return sqlalchemy.func.octet_length(_utf8(column)) != sqlalchemy.func.char_length(column)


def _utf8(column: Any) -> Any:
    """Convert a MariaDB string to the encoding of the operands, UTF-8."""
    return sqlalchemy.func.convert(column.op("USING")(sqlalchemy.literal_column("utf8mb4")))
