"""Makes a SELECT statement also test that its table is not empty.

1. A table is empty if it has no row in which a subject field has an identifier: a value that is not
   null, blank or a placeholder. Without subject fields, any row counts.
2. The test is part of the statement that reads the rows. Another statement would have another
   snapshot, and could find the rows of a reload that the read has missed.
3. PostgreSQL gets a negative OFFSET if the table is empty, and fails before the first row. That
   costs less planning than a UNION, and leaves the output of COPY as it is.
4. Other databases return a marker row if the table is empty. It has 1 in an additional column.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import sqlalchemy
from sqlalchemy import func, literal_column, types

from common.identifiers import BLANKS
from node.gateway.sources.base import EmptySource
from node.gateway.sources.sql_columns import FLOAT_KINDS, NUMBER_KINDS, STRING_KINDS, Table
from node.gateway.sources.sql_statements import cast_operand, limit_rows
from node.gateway.sources.subject_fields import select_integers

NEGATIVE_OFFSET = "2201X"
"""The SQLSTATE with which PostgreSQL fails under rule 3."""


class SubjectColumn(NamedTuple):
    """The column of a subject field, and its placeholders for null."""

    name: str
    null_values: frozenset[str]

    def is_identifier(self, cell: object) -> bool:
        """Return whether a cell shows that the table is not empty."""
        return cell is not None and str(cell).strip() not in ("", *self.null_values)


def add_test(
    dialect: str,
    select: sqlalchemy.Select[Any],
    clause: sqlalchemy.TableClause,
    table: Table,
    subjects: Sequence[SubjectColumn],
    *,
    is_limited: bool,
    is_sorted: bool,
) -> sqlalchemy.Select[Any] | sqlalchemy.CompoundSelect[Any]:
    """Add the test to a statement that has no limit yet, and then the limit.

    Args:
        clause: Names the table, with all its columns.
        is_sorted: Whether the statement has an order, which must decide what the limit keeps.
    """
    other = clause.alias("probe")
    probe: sqlalchemy.Select[Any] = sqlalchemy.select(literal_column("0")).select_from(other)
    tests = {each.name: _has_identifier(dialect, other, table, each) for each in subjects}
    if dialect == "postgresql":
        select = select.offset(_build_offset(probe, other, table, tests))
        return limit_rows(dialect, select) if is_limited else select
    if tests:
        probe = probe.where(sqlalchemy.or_(*tests.values()))
    nulls = [sqlalchemy.null().label(f"c{index}") for index in range(len(select.selected_columns))]
    marker = sqlalchemy.select(*nulls, literal_column("1").label("is_marker"))
    marker = marker.where(~probe.exists())
    can_limit_union = dialect in ("sqlite", "mysql") and not is_sorted
    if is_limited and not can_limit_union:
        limited = limit_rows(dialect, select, keeps_order=is_sorted)
        select = sqlalchemy.select(limited.subquery("found"))
    union: sqlalchemy.CompoundSelect[Any] = sqlalchemy.union_all(
        marker, select.add_columns(literal_column("0"))
    )
    return limit_rows(dialect, union) if is_limited and can_limit_union else union


def check_rows(source: str, dialect: str, rows: Iterable[Sequence[Any]]) -> Iterable[Sequence[Any]]:
    """Return the rows of a statement with the test. Iterating over them raises EmptySource."""
    return rows if dialect == "postgresql" else _remove_marker(source, rows)


def _remove_marker(source: str, rows: Iterable[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    for *values, is_marker in rows:
        if is_marker:
            raise EmptySource(source)
        yield values


def _build_offset(
    probe: sqlalchemy.Select[Any], other: Any, table: Table, tests: dict[str, Any]
) -> Any:
    """Build an expression that is -1 if a PostgreSQL table is empty, and else 0.

    It reads an index if possible. After a reload, a scan would first pass the old rows' pages.
    """
    probes = [probe.where(test) for name, test in tests.items() if name not in table.indexed]
    for name in table.indexed:
        if name in tests:  # blanks come first in an index
            probes.insert(0, probe.where(tests[name]).order_by(other.c[name].desc()))
    firsts = [each.limit(literal_column("1")).scalar_subquery() for each in probes or [probe]]
    return func.coalesce(*firsts, literal_column("-1"))


def _has_identifier(dialect: str, other: Any, table: Table, subject: SubjectColumn) -> Any:
    column, kind = other.c[subject.name], table.kinds[subject.name]
    charset = table.charsets[subject.name]
    blanks = "".join(filter(charset.can_store, BLANKS))
    placeholders: list[Any] = sorted(filter(charset.can_store, subject.null_values))
    tests, value = [column.is_not(None)], column
    if dialect != "sqlite" and kind in (*NUMBER_KINDS, *FLOAT_KINDS):
        placeholders = [each for each in select_integers(placeholders) if abs(each) < 2**63]
    elif dialect in ("sqlite", "postgresql"):
        trim = func.trim if dialect == "sqlite" else func.btrim
        value = trim(sqlalchemy.cast(column, types.Text), literal_column(f"'{blanks}'"))
        tests.append(value != literal_column("''"))
    elif kind in STRING_KINDS:  # their TRIM takes only one character
        for blank in blanks:
            value = func.replace(value, _write_text(dialect, blank), _write_text(dialect, ""))
            placeholders = [each.replace(blank, "") for each in placeholders]
        kind = "text"  # the result has no padding
        tests.append(func.char_length(value) > literal_column("0"))  # Oracle treats "" as NULL
    else:
        placeholders = []
    binds = [
        cast_operand(dialect, sqlalchemy.bindparam(None, each, type_=types.NullType()), kind)
        for each in placeholders
        if each != ""
    ]
    return sqlalchemy.and_(*tests, *(value != bind for bind in binds))


def _write_text(dialect: str, blank: str) -> Any:
    """Write a constant. MariaDB's driver encodes parameters so that no `sql_mode` alters them."""
    return sqlalchemy.literal(blank) if dialect == "mysql" else literal_column(f"'{blank}'")
