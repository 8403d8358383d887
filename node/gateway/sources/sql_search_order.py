"""Sorts a limited search in the database, as far as its order is provably the node's.

1. A cell is *regular* if the database sorts it like its value. An irregular one, such as a
   placeholder or a padded number, may stand for any value, so it is sorted before all others.
2. A row's *depth* is the number of its leading regular cells. No later row has smaller values in
   these fields, which tells `ordering.select_first` when it has read enough.
3. The order ends before a column that has no regular cells, such as numbers in a text column.

Invalid cells may count as regular, because the node puts them last and derives nothing from them.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import sqlalchemy
from sqlalchemy import and_, case, cast, func, literal_column, or_, types

from common.identifiers import BLANKS
from contracts.catalogue import Condition, SourceField
from node.gateway.sources import sql_statements
from node.gateway.sources.base import Notations
from node.gateway.sources.casts import WHITESPACE
from node.gateway.sources.number_columns import list_ordered_shapes
from node.gateway.sources.sql_columns import FLOAT_KINDS, STRING_KINDS, Table, is_numeric
from node.gateway.sources.sql_ordering import PREFIX_LENGTH, list_keys
from node.gateway.sources.sql_statements import Predicate

_SORTED_KINDS = {
    "text": (*STRING_KINDS, "integer", "uuid"),
    "integer": ("integer", "decimal", *FLOAT_KINDS),
    "decimal": ("integer", "decimal", *FLOAT_KINDS),
    "boolean": ("integer", "boolean", "bit"),
    "date": ("date", "naive"),
    "timestamp": ("naive", "zoned"),
}
"""For each field type, the kinds of column that a database with strict types can sort for it."""

_DAY_GLOB = "[0-9]???-??-?[0-9]"
"""Of all valid dates, only ISO 8601 matches. More character classes would be much slower."""


class _Sorting(NamedTuple):
    """How to sort by one field.

    Attributes:
        tests: What a cell must pass to be regular, unless it is null.
        depth_tests: More of these, for cells that need not be sorted first.
    """

    keys: Sequence[Any]
    tests: Sequence[Any] = ()
    depth_tests: Sequence[Any] = ()


def order_search(
    dialect: str,
    select: sqlalchemy.Select[Any],
    clause: sqlalchemy.TableClause,
    table: Table,
    columns: Mapping[SourceField, str],
    predicates: Sequence[Predicate],
    notations: Notations,
) -> sqlalchemy.Select[Any]:
    """Order a statement by these fields' columns, and also select each row's depth."""
    filled = {each.column for each in predicates if not each.operator.startswith("null")}
    filled.update(table.not_null)
    depths: list[tuple[Any, Any]] = []
    depth = 0
    for field, name in columns.items():
        column = clause.c[name]
        sort = _sort_in_sqlite if dialect == "sqlite" else _sort_typed
        if (sorting := sort(dialect, field, column, table, notations)) is None:
            break
        keys = sorting.keys
        if sorting.tests:
            is_regular = case((or_(column.is_(None), and_(*sorting.tests)), _write(1)))
            keys = [is_regular, *keys]
            depths.append((is_regular.is_(None), _write(depth)))
        depths += [(~test, _write(depth)) for test in sorting.depth_tests]
        # NULLS FIRST keeps PostgreSQL from using an ordinary index.
        if dialect in ("postgresql", "oracle") and (sorting.tests or name not in filled):
            keys = list(map(sqlalchemy.nulls_first, keys))
        select = select.order_by(*keys)
        depth += 1
        if field.type == "timestamp" and dialect in ("mssql", "oracle"):
            break  # Their drivers drop nanoseconds, so rows may tie only for the node.
    row_depth = case(*depths, else_=_write(depth)) if depths else _write(depth)
    return select.add_columns(row_depth.label("concordat_depth"))


def _sort_typed(
    dialect: str, field: SourceField, column: Any, table: Table, notations: Notations
) -> _Sorting | None:
    kind, charset = table.kinds[column.name], table.charsets[column.name]
    is_text, is_float = field.type == "text", kind in FLOAT_KINDS
    if kind not in _SORTED_KINDS[field.type]:
        return None
    if (is_text or is_float) and dialect not in ("postgresql", "mysql"):
        return None  # It may sort UTF-16, ignore padding, or tie -0 with 0.
    if is_text and (dialect, kind, field.patterns) != ("postgresql", "uuid", ()):
        return _sort_text(dialect, field, column, table, notations)
    if table.is_computed and (is_float or kind in ("decimal", "naive", "zoned")):
        return None  # It may compare with more digits than it sends.
    keys = [column]
    if field.type == "decimal":
        keys = list_keys(dialect, column, kind, table.by_name[column.name].native)
    if not (placeholders := notations.get_null_values(field)):
        return _Sorting(keys)
    null = sql_statements.push_down_null(
        dialect, Condition(field, "in", ()), column.name, kind, charset, placeholders
    )
    if null is None:
        return None
    is_null = sql_statements.build_constant_test(dialect, column, kind, null)
    return _Sorting(keys, [~is_null] if null.values else [])


def _sort_text(
    dialect: str, field: SourceField, column: Any, table: Table, notations: Notations
) -> _Sorting | None:
    """Sort a text field by its bytes, in SQLite, PostgreSQL, MariaDB or MySQL."""
    kind, charset = table.kinds[column.name], table.charsets[column.name]
    placeholders = notations.get_null_values(field)
    tests, depth_tests = [], []
    key: Any
    if dialect == "mysql":
        text = sql_statements.binary_collated(dialect, column, "text")
        key = func.left(text, _write(PREFIX_LENGTH))
        depth_tests.append(func.length(text) < _write(PREFIX_LENGTH))
    else:
        key = text = cast(column, types.Text).collate("BINARY" if dialect == "sqlite" else "C")
    if dialect == "postgresql" and not charset.is_unicode:
        depth_tests.append(~sql_statements.has_non_ascii(dialect, column))
    if field.patterns:
        shapes = list_ordered_shapes(field, notations)
        tests.append(sql_statements.build_shape_test(dialect, column, kind, shapes))
    elif field.is_subject or placeholders:
        blanks = WHITESPACE if placeholders else BLANKS
        blanks = "".join(each for each in blanks if charset.can_store(each) is not False)
        if dialect == "sqlite":
            tests += [func.typeof(column) != "real", func.trim(text, blanks) == text]
        elif dialect == "mysql" or all(map(charset.can_store, blanks)):
            padded = f"[{blanks}](.|\n)*|(.|\n)*[{blanks}]"
            is_padded = sql_statements.build_shape_test(dialect, column, kind, [padded])
            tests += [] if is_padded is None else [~is_padded]  # a UUID has no blanks
        else:
            return None
    if any(each is None for each in tests) or not all(map(charset.can_store, placeholders)):
        return None
    tests += [text != sqlalchemy.literal(each) for each in sorted(placeholders)]
    return _Sorting([key], tests, depth_tests)


def _sort_in_sqlite(
    dialect: str, field: SourceField, column: Any, table: Table, notations: Notations
) -> _Sorting | None:
    """Test every cell, because any column can hold any type."""
    placeholders = sorted(notations.get_null_values(field))
    text, stored_as = cast(column, types.Text).collate("BINARY"), func.typeof(column)
    is_integer = table.kinds[column.name] == "integer"
    keys: list[Any] = [column]
    match field.type:
        case "text":
            sorting = _sort_text(dialect, field, column, table, notations)
            is_utf8 = func.hex(_write("'a'")) == _write("'61'")
            return sorting and sorting._replace(depth_tests=[is_utf8])
        case "integer" if is_integer and column.name in table.indexed and not placeholders:
            # To keep the index, test the whole column. Strings are greater than numbers.
            other = column.table.alias()
            greatest = sqlalchemy.select(func.max(other.c[column.name])).scalar_subquery()
            return _Sorting(keys, depth_tests=[func.typeof(greatest) == "integer"])
        case "integer" | "boolean":
            keys = [cast(column, types.Integer)]
            tests = [stored_as == "integer" if is_integer else cast(keys[0], types.Text) == text]
        case "decimal":
            keys = [column, stored_as]  # 1 precedes 1.0
            tests = [stored_as.in_([_write("'integer'"), _write("'real'")])]
            tests.append(column.between(-1e15, 1e15))
            if not (table.is_plain and is_numeric(dialect, table.by_name[column.name])):
                tests.append(or_(column != 0, stored_as == "integer"))  # it may be -0.0
        case "date":
            keys, tests = [func.substr(column, 1, 10)], [column.bool_op("GLOB")(f"{_DAY_GLOB}*")]
        case _:  # Most cells end with their seconds, and skip the slow expressions.
            pattern, spaced = f"{_DAY_GLOB}[T ][0-2]?:??:??", func.replace(column, "T", " ")
            fraction = func.rtrim(func.replace(func.substr(column, 20), "+00:00", ""), "Z0.")
            has_no_offset = func.ltrim(fraction, ".0123456789") == ""
            glob, longer = column.bool_op("GLOB"), func.substr(spaced, 1, 19).concat(fraction)
            keys = [case((func.length(column) == 19, spaced), else_=longer)]
            tests = [glob(pattern) | (glob(f"{pattern}*") & has_no_offset)]
    tests += [func.trim(text, WHITESPACE) != each for each in placeholders]
    return _Sorting(keys, tests)


def _write(constant: object) -> Any:
    return literal_column(str(constant))
