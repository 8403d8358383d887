"""Builds an export's ORDER BY clause, under which only identical rows tie (see `ordering`).

A column's own comparison would not do. Collations ignore case, accents or padding, 1.0 equals 1.00,
and JSON, large objects and geometries cannot be compared at all.
"""

from collections.abc import Sequence
from typing import Any

import sqlalchemy
from sqlalchemy import cast, func, literal_column, types

from node.gateway.sources.sql_columns import FLOAT_KINDS, STRING_KINDS, ColumnKind, Table
from node.gateway.sources.sql_statements import binary_collated

PREFIX_LENGTH = 60
"""Longer strings are compared by this prefix and a hash, where a database sorts only by a prefix.

The `max_sort_length` of MariaDB and MySQL can be as low as 64 bytes.
"""

ORACLE_LOB_CHARACTERS = 1_000
"""The part of a large object that fits into a string of Oracle, in any character set."""


def order_rows(
    dialect: str,
    select: sqlalchemy.Select[Any] | sqlalchemy.CompoundSelect[Any],
    table: Table,
    names: Sequence[str],
) -> sqlalchemy.Select[Any]:
    """Order a statement by the values that it selects first, which are these columns'."""
    if isinstance(select, sqlalchemy.CompoundSelect):  # a UNION cannot be ordered by expressions
        select = sqlalchemy.select(select.subquery("unsorted"))
    keys = [
        key
        for column, name in zip(select.selected_columns, names, strict=False)
        for key in list_keys(dialect, column, table.kinds[name], table.by_name[name].native)
    ]
    is_null_last = dialect in ("postgresql", "oracle")
    return select.order_by(*(map(sqlalchemy.nulls_first, keys) if is_null_last else keys))


def list_keys(dialect: str, column: Any, kind: ColumnKind, native: str) -> list[Any]:
    """Return the expressions that sort a column as it is stored."""
    if isinstance(column, sqlalchemy.Label):
        column = column.element
    if dialect == "sqlite":  # any column can hold any type
        return [binary_collated(dialect, column, kind), func.typeof(column)]
    if kind in (*STRING_KINDS, "long", "other"):
        return _list_text_keys(dialect, column, kind)
    has_spellings = kind in FLOAT_KINDS or (kind == "decimal" and "(" not in native)  # -0, 1.00
    if dialect == "postgresql" and kind == "zoned":  # it is selected as a string
        return _list_text_keys(dialect, column, "text")
    if dialect in ("postgresql", "mysql") and has_spellings:
        return [column, binary_collated(dialect, column, "other")]
    return [column]


def _list_text_keys(dialect: str, column: Any, kind: ColumnKind) -> list[Any]:
    length: Any = literal_column(str(PREFIX_LENGTH))
    match dialect:
        case "postgresql" if kind == "other":  # null is printed as an empty string
            return [binary_collated(dialect, column, kind), column.is_not(None)]
        case "postgresql":
            return [cast(column, types.Text).collate("C")]
        case "mysql":
            data = binary_collated(dialect, column, "other")
            digest = func.unhex(func.sha2(data, literal_column("256")))
            return [func.left(data, length), sqlalchemy.case((func.length(data) > length, digest))]
        case "mssql":  # even a binary collation ignores trailing spaces
            text = cast(column, types.NVARCHAR()).collate("Latin1_General_BIN2")
            return [text, func.datalength(column)]
        case "oracle" if kind == "long":
            start = func.dbms_lob.substr(column, literal_column(str(ORACLE_LOB_CHARACTERS)))
            return [*_list_text_keys(dialect, start, "text"), func.length(column)]
        case "oracle" if kind != "other":
            binary = func.nlssort(column, literal_column("'NLS_SORT=BINARY'"))
            return [binary, func.standard_hash(column)]
        case "firebird":  # it would sort large objects by where they are stored
            prefix = cast(func.left(column, length), types.VARCHAR(PREFIX_LENGTH))
            return [prefix, func.hash(column), func.octet_length(column)]
    return [column]
