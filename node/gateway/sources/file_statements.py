"""Builds the parts of a statement that reads an examined edition of a file."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import duckdb

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import Notations
from node.gateway.sources.casts import (
    build_cast,
    build_match,
    can_cast,
    list_exact_keys,
    list_sort_keys,
)
from node.gateway.sources.file_checks import ColumnReport, EditionFault
from node.gateway.sources.file_filters import Clause, Key, push_down
from node.gateway.sources.file_indexes import Relation
from node.gateway.sources.snapshots import SnapshotColumn

LARGE_ROWS_MIN = 20_000
"""From this size, a scan is worth the further statements that make it cheaper."""

SAMPLE_DIVISOR, CUTOFF_KEYS_MAX = 16, 4
"""`find_cutoff` sorts one in this many rows, by this many of the leading sort keys."""


class Statement(NamedTuple):
    """A statement's SQL and parameters."""

    sql: str
    parameters: list[Any]


class Findings(NamedTuple):
    """The result of examining an edition for a set of fields.

    Attributes:
        reports: For the fields that have a column, by name.
        notations: With the scans of the subject fields.
        has_valid_cells: Whether every cell is known to fit its field.
    """

    reports: Mapping[str, ColumnReport]
    notations: Notations
    fault: EditionFault | None
    has_rows: bool
    has_valid_cells: bool

    @property
    def rows(self) -> int:
        """The number of rows, or 0 if no field has a column."""
        return max((each.rows for each in self.reports.values()), default=0)


def build_statement(
    relation: Relation,
    outputs: Sequence[str],
    clauses: Sequence[Clause],
    order: Sequence[str] = (),
    limit: int | None = None,
) -> Statement:
    """Select the rows that all clauses accept, sorted by the keys in `order`."""
    where = " AND ".join(f"({each.sql} OR {each.is_irregular})" for each in clauses) or "true"
    sql = f"FROM {relation.sql} SELECT {', '.join(outputs)} WHERE {where}"
    if order:
        sql += " ORDER BY " + ", ".join(f"{key} NULLS FIRST" for key in order)
    if limit:
        sql += f" LIMIT {limit:d}"
    values = (value for clause in clauses for value in clause.parameters)
    return Statement(sql, [*relation.parameters, *values])


def find_cutoff(
    connection: duckdb.DuckDBPyConnection,
    relation: Relation,
    clauses: Sequence[Clause],
    order: Sequence[str],
    limit: int,
) -> Clause:
    """Return a clause that rejects most rows that come after the first `limit`, and no others.

    DuckDB computes all sort keys of all matching rows. But no row that comes after the first
    `limit` of a sample is needed, which one key usually shows.
    """
    keys = order[:CUTOFF_KEYS_MAX]
    sample = f"(FROM {relation.sql} WHERE hash(number) % {SAMPLE_DIVISOR} = 0 OFFSET 0)"
    sql, values = build_statement(relation._replace(sql=sample), keys, clauses, keys, 1)
    last = connection.execute(f"{sql} OFFSET {limit - 1:d}", values).fetchone()
    if last is None:
        return Clause("true", ())
    cases, values = [], []
    for key, value in zip(keys, last, strict=True):  # CASE stops at the first that decides.
        if value is None:
            cases.append(f"WHEN {key} IS NOT NULL THEN false")
        else:
            cases.append(f"WHEN ({key}) > ? THEN false WHEN ({key}) IS DISTINCT FROM ? THEN true")
            values += [value, value]
    return Clause(f"CASE {' '.join(cases)} ELSE true END", values)


def list_order_keys(
    fields: Sequence[SourceField], columns: Mapping[str, SnapshotColumn], findings: Findings
) -> list[str]:
    """Order by the values, invalid ones last, and then by the cells, which tell those apart."""
    keys, cells = [], []
    for each in fields:
        column, report = columns[each.name], findings.reports.get(each.name)
        cell = f"CAST({column.sql} AS VARCHAR)"
        if not can_cast(each, column):
            keys.append(cell)
            continue
        may_be_invalid = report is None or report.mismatch is not None
        may_be_rounded = may_be_invalid and findings.notations.may_be_rounded
        cast = build_cast(
            each, column, null_values=column.null_values, may_be_rounded=may_be_rounded
        )
        if may_be_invalid:
            keys.append(f"if({cast.value} IS NULL, NOT {cast.is_null}, false)")
            cells.append(cell)
        # A decimal's float is much faster than its exact keys, and mostly decides `find_cutoff`.
        keys += dict.fromkeys(
            [list_sort_keys(each, cast.value)[0], *list_exact_keys(each, cast.value)]
        )
    return keys + cells


def build_clause(
    condition: Condition, column: SnapshotColumn, findings: Findings, query: Query
) -> Clause | None:
    """Like `push_down`, also for lookups and for tests for null."""
    may_be_rounded = findings.notations.may_be_rounded
    if not condition.tests_null:
        may_lack_zone = any(each.field.type == "timestamp" for each in query.conditions)
        may_fail = may_lack_zone or not findings.has_valid_cells
        listed = findings.notations.expand_spellings(condition)
        return push_down(listed, column, may_be_rounded=may_be_rounded, may_fail=may_fail)
    # Placeholders are spelled as Python spells a time, which DuckDB does not.
    if not can_cast(condition.field, column) or any(":" in each for each in column.null_values):
        return None
    cast = build_cast(
        condition.field, column, null_values=column.null_values, may_be_rounded=may_be_rounded
    )
    # An invalid value may be an undeclared placeholder, so it is read, and fails the query.
    return Clause(f"coalesce({build_match(condition, cast)}, true)", ())


def list_keys(fields: Iterable[SourceField], findings: Findings) -> dict[Key, int]:
    """Return the keys by which lookups in these fields search, each with its column's index."""
    keys = {}
    for field in fields:
        if field.type in ("text", "integer") and (report := findings.reports.get(field.name)):
            lookup = Condition(field, "=", "1" if field.type == "text" else 1)
            clause = build_clause(lookup, report.column, findings, Query())
            if clause and clause.search:
                keys[clause.search.key] = report.index
    return keys
