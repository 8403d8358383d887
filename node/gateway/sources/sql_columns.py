"""Reflects a table's columns and character sets, and corrects the values that drivers return."""

import io
import math
import re
import struct
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any, Literal

import sqlalchemy
from sqlalchemy import exc, types

from contracts.catalogue import FieldType, SourceField
from node.gateway.sources import charsets
from node.gateway.sources.base import Column, TableNotFound, not_found_error
from node.gateway.sources.charsets import Charset
from node.gateway.sources.coercion import UnconvertibleText
from node.gateway.sources.subject_fields import ZeroFilled

# SQLAlchemy warns when it reflects a type that it does not know.
warnings.filterwarnings("ignore", category=exc.SAWarning, module=__name__)

ColumnKind = Literal[
    "integer", "decimal", "single", "float", "boolean", "date", "naive", "zoned", "text", "padded",
    "long", "uuid", "zerofilled", "non_unicode", "bit", "bits_or_year", "other",
]  # fmt: skip
"""A database-independent classification of column types.

`single` is a 32-bit float, `naive` and `zoned` are timestamps without and with a time zone,
`padded` is char(n), and `long` is a text type that Oracle or SQL Server cannot compare.
The rest belong to MariaDB and MySQL: `zerofilled` is an integer that is shown with leading zeros,
`non_unicode` is text in another character set, `bit` is BIT(1), and `bits_or_year` is a wider BIT
or a YEAR, which are not compared as other integers are.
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
    "non_unicode": "text",
    "bit": "boolean",
    "bits_or_year": "integer",
}
"""The field type that each kind of column maps to without conversion."""

STRING_KINDS = ("text", "padded", "non_unicode")
INTEGER_KINDS = ("integer", "zerofilled")
NUMBER_KINDS = (*INTEGER_KINDS, "decimal")
FLOAT_KINDS = ("single", "float")
TIMESTAMP_KINDS = ("naive", "zoned")


MYSQL_KINDS: Mapping[str, ColumnKind] = {
    **dict.fromkeys(["tinyint", "smallint", "mediumint", "int", "bigint"], "integer"),
    **dict.fromkeys(["char", "varchar", "tinytext", "text", "mediumtext"], "text"),
    **dict.fromkeys(["longtext", "enum", "set"], "text"),
    **dict.fromkeys(["bit", "year"], "bits_or_year"),
    "decimal": "decimal",
    "float": "single",
    "double": "float",
    "date": "date",
    "datetime": "naive",
    "timestamp": "zoned",
    "uuid": "uuid",
}
"""The kind of each MariaDB type. Unlisted types are `other`."""

POSTGRESQL_KINDS: Mapping[str, ColumnKind] = {
    **dict.fromkeys(["int2", "int4", "int8"], "integer"),
    **dict.fromkeys(["text", "varchar", "name", "citext"], "text"),
    **dict.fromkeys(["float4", "float8"], "float"),
    "bpchar": "padded",
    "numeric": "decimal",
    "bool": "boolean",
    "date": "date",
    "timestamp": "naive",
    "timestamptz": "zoned",
    "uuid": "uuid",
}
"""The kind of each PostgreSQL base type. Unlisted types are `other`, and compared as printed."""

_ORACLE_BINARY_KINDS: Mapping[str, ColumnKind] = {
    "BINARY_FLOAT": "single",
    "BINARY_DOUBLE": "float",
}

_POSTGRESQL_RELATIONS = """
    SELECT relname, pg_class.oid FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE nspname = %(schema)s AND relkind IN ('r', 'p', 'f', 'v', 'm')"""

# The recursion replaces each domain by its base type. Anybody can call an enum `date`, so only the
# names of base types count.
_POSTGRESQL_COLUMNS = f"""
    WITH RECURSIVE resolved AS (
        SELECT attrelid, attnum, attname, attcollation, attnotnull, atttypid, atttypmod
        FROM pg_attribute JOIN ({_POSTGRESQL_RELATIONS}) AS relation ON relation.oid = attrelid
        WHERE relname = %(name)s AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attrelid, attnum, attname, attcollation, attnotnull, typbasetype, typtypmod
        FROM resolved JOIN pg_type ON pg_type.oid = atttypid WHERE typtype = 'd'
    )
    SELECT
        attname AS name,
        CASE WHEN typtype = 'b' AND (typnamespace = 'pg_catalog'::regnamespace OR typcategory = 'S')
            THEN typname END AS base_type,
        CASE typcategory WHEN 'A' THEN 'array' WHEN 'E' THEN 'enum'
            ELSE format_type(atttypid, atttypmod) END AS declared,
        EXISTS (
            SELECT FROM pg_constraint
            WHERE conrelid = attrelid AND contype = 'p' AND attnum = ANY (conkey)
        ) AS is_key,
        EXISTS (
            SELECT FROM pg_index JOIN pg_opclass ON pg_opclass.oid = indclass[0]
                JOIN pg_am ON pg_am.oid = opcmethod
            WHERE indrelid = attrelid AND indkey[0] = attnum AND indcollation[0] = attcollation
                AND amname = 'btree' AND opcdefault AND indisvalid AND indpred IS NULL
                AND indoption[0] IN (0, 3)
        ) AS is_indexed,
        (SELECT relkind IN ('r', 'm') AND NOT relhassubclass FROM pg_class WHERE oid = attrelid)
            AS is_plain,
        attnotnull AND (
            SELECT relkind = 'p' OR relkind = 'r' AND NOT relhassubclass
            FROM pg_class WHERE oid = attrelid
        ) AS is_not_null,
        typname = 'citext' AND NOT pg_type_is_visible(pg_type.oid) AS is_hidden_citext,
        current_setting('server_encoding') AS encoding
    FROM resolved JOIN pg_type ON pg_type.oid = atttypid WHERE typtype != 'd' ORDER BY attnum
"""  # noqa: S608

_SQLITE_INDEXED = """
    SELECT info.name FROM pragma_index_list(:name) AS list, pragma_index_info(list.name) AS info
    WHERE seqno = 0 AND cid >= 0 AND NOT partial"""


def classify_type(dialect: str, declared: Any) -> ColumnKind:
    """Classify a SQLAlchemy column type, for a database whose catalogue the node does not read."""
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
        case types.Float() if dialect == "oracle":  # its REAL and FLOAT are decimal numbers
            return _ORACLE_BINARY_KINDS.get(type(declared).__name__, "decimal")
        case types.Float():
            return "single" if isinstance(declared, types.REAL) else "float"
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
        case types.Text():
            return "long"
        case types.String():
            return "text"
    return "other"


@dataclass(frozen=True)
class Table:
    """The reflected schema of a table.

    Attributes:
        reflected_s: When it was read, by the monotonic clock.
        charsets: The character set of each column.
        is_computed: Whether it is a MariaDB view or has generated columns.
        is_plain: Whether it stores its rows itself, unlike a view or a parent of partitions.
        indexed: The columns that PostgreSQL or SQLite can read in order from an index.
        not_null: The columns in which PostgreSQL allows no null.
        hidden_citext: The citext columns whose operators are not on PostgreSQL's search path.
    """

    reflected_s: float
    columns: tuple[Column, ...]
    kinds: Mapping[str, ColumnKind]
    charsets: Mapping[str, Charset]
    is_computed: bool = False
    is_plain: bool = True
    indexed: tuple[str, ...] = ()
    not_null: tuple[str, ...] = ()
    hidden_citext: tuple[str, ...] = ()

    @cached_property
    def by_name(self) -> Mapping[str, Column]:
        """The columns by their exact names."""
        return {column.name: column for column in self.columns}


def reflect_table(
    source: str,
    dialect: str,
    connection: sqlalchemy.Connection,
    name: str,
    schema: str | None,
) -> Table:
    """Read a table's schema.

    Raises:
        TableNotFound: The table does not exist.
        SQLAlchemyError: The database reported an error.
    """
    try:
        if dialect == "postgresql":
            return _reflect_postgresql_table(connection, name, schema)
        if dialect == "mysql":
            return _reflect_mysql_table(connection, name, schema)
        return _reflect_other_table(dialect, connection, name, schema)
    except exc.NoSuchTableError:
        if dialect == "mysql" and not (schema or connection.dialect.default_schema_name):
            raise TableNotFound(f"{source}: the URL must end with a database's name") from None
        known = _list_tables(dialect, connection, schema)
        error = not_found_error(source, "table", name, known)
        hint = f" (searched the schema {schema}; set schema to name another)" if schema else ""
        if dialect == "mysql":
            hint += " (the database also hides a table on which the node lacks SELECT)"
        raise TableNotFound(f"{error}{hint}", sorted(known)) from None


def _list_tables(dialect: str, connection: sqlalchemy.Connection, schema: str | None) -> list[str]:
    if dialect == "postgresql":
        return list(connection.exec_driver_sql(_POSTGRESQL_RELATIONS, {"schema": schema}).scalars())
    inspector = sqlalchemy.inspect(connection)
    return inspector.get_table_names(schema) + inspector.get_view_names(schema)


def _reflect_other_table(
    dialect: str, connection: sqlalchemy.Connection, name: str, schema: str | None
) -> Table:
    inspector = sqlalchemy.inspect(connection)
    reflected = {each["name"]: each["type"] for each in inspector.get_columns(name, schema)}
    key = inspector.get_pk_constraint(name, schema=schema)["constrained_columns"]
    kinds, by_column, columns = {}, {}, []
    for column, declared in reflected.items():
        kinds[column] = classify_type(dialect, declared)
        by_column[column] = get_charset(dialect, declared)
        columns.append(Column(column, FIELD_TYPES.get(kinds[column]), str(declared), column in key))
    is_view = name in inspector.get_view_names(schema) if dialect == "sqlite" else False
    if is_view:
        # A view's column types come from its first SELECT; the others may differ.
        kinds = dict.fromkeys(kinds, "other")
    indexed: tuple[str, ...] = ()
    if dialect == "sqlite":
        indexed = (*key[:1], *connection.exec_driver_sql(_SQLITE_INDEXED, {"name": name}).scalars())
    return Table(
        time.monotonic(), tuple(columns), kinds, by_column, is_plain=not is_view, indexed=indexed
    )


def get_charset(dialect: str, declared: Any) -> Charset:
    """Return the character set of a SQLAlchemy column type. See `classify_type`."""
    if dialect == "firebird":
        is_unicode = getattr(declared, "charset", None) == "UTF8"
        return charsets.UNICODE if is_unicode else charsets.UNKNOWN
    return charsets.UNICODE if dialect == "sqlite" else charsets.UNDECLARED


def _reflect_postgresql_table(
    connection: sqlalchemy.Connection, name: str, schema: str | None
) -> Table:
    """Read the catalogue. SQLAlchemy would parse the types' printed names, and misread some."""
    rows = connection.exec_driver_sql(_POSTGRESQL_COLUMNS, {"name": name, "schema": schema}).all()
    if not rows:
        raise exc.NoSuchTableError(name)
    kinds = {row.name: POSTGRESQL_KINDS.get(row.base_type, "other") for row in rows}
    columns = tuple(
        Column(row.name, FIELD_TYPES.get(kinds[row.name]), row.declared.upper(), row.is_key)
        for row in rows
    )
    charset = charsets.POSTGRESQL.get(rows[0].encoding, charsets.UNKNOWN)
    return Table(
        time.monotonic(),
        columns,
        kinds,
        dict.fromkeys(kinds, charset),
        is_plain=rows[0].is_plain,
        indexed=tuple(row.name for row in rows if row.is_indexed),
        not_null=tuple(row.name for row in rows if row.is_not_null),
        hidden_citext=tuple(row.name for row in rows if row.is_hidden_citext),
    )


def _reflect_mysql_table(connection: sqlalchemy.Connection, name: str, schema: str | None) -> Table:
    """Read the schema from information_schema, which also works with column-level privileges."""
    where = "WHERE table_name = %(name)s AND table_schema = coalesce(%(schema)s, database())"
    columns = f"information_schema.columns {where}"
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
        if charset == "binary":  # an ENUM or SET of bytes
            kinds[column] = "other"
    return Table(
        time.monotonic(),
        tuple(
            Column(column, FIELD_TYPES.get(kinds[column]), declared, key == "PRI")
            for column, _, declared, key, _ in rows
        ),
        kinds,
        by_column,
        is_computed=bool(is_computed),
        is_plain=not is_computed,
    )


def _classify_mysql_type(data_type: str, declared: str, charset: Charset) -> ColumnKind:
    kind = MYSQL_KINDS.get(data_type, "other")
    if kind == "integer" and "zerofill" in declared:
        return "zerofilled"
    if kind == "single" and "," in declared:  # FLOAT(M,D) is sent with all its declared places
        return "float"
    if kind == "text" and not charset.is_unicode:
        return "non_unicode"
    return "bit" if declared == "bit(1)" else kind


def is_numeric(dialect: str, column: Column) -> bool:
    """Return whether a column stores 007 as the number 7."""
    if dialect == "sqlite" and re.match("NUMERIC|DECIMAL|REAL|FLOAT|DOUBLE", column.native):
        return True
    return column.type in ("integer", "decimal")


def can_hold_identifiers(dialect: str, column: Column, kind: ColumnKind) -> bool:
    """Return False for the types in which a lookup could miss a row that the database finds.

    32-bit floats round, PostgreSQL compares bytes as hex, and an address has several spellings.
    """
    if dialect == "postgresql":
        return column.native not in ("REAL", "BYTEA", "INET", "CIDR", "MACADDR", "MACADDR8")
    if dialect == "mysql":
        return not column.native.startswith(("float", "inet"))
    return kind != "single"


def get_copy_type(field: SourceField, column: Column, kind: ColumnKind) -> str | None:
    """Return the DuckDB type as which an export reads a column from PostgreSQL's COPY.

    Returns:
        None if the export might then read the field differently from a lookup.
    """
    if kind in ("text", "padded"):
        return "VARCHAR"
    match field.type, kind:
        case "text", "uuid" | "other" if column.native not in ("BYTEA", "OID"):
            return "VARCHAR"
        case "integer" | "decimal" | "boolean" | "text", "integer":
            return "BIGINT"
        case "integer" | "decimal", "decimal":
            digits = re.fullmatch(r"NUMERIC\((\d+),(\d+)\)", column.native)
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
    if kind == "zerofilled":
        return ZeroFilled
    if kind == "non_unicode":
        return _parse_counted_text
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


def _parse_counted_text(counted: str) -> str:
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
