"""Builds the parts of a statement that reads an examined edition of a file."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import Notations
from node.gateway.sources.casts import build_cast, build_match, can_cast, list_exact_keys
from node.gateway.sources.file_checks import ColumnReport, EditionFault
from node.gateway.sources.file_filters import Clause, Key, push_down
from node.gateway.sources.snapshots import SnapshotColumn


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


def build_order(
    fields: Sequence[SourceField], columns: Mapping[str, SnapshotColumn], findings: Findings
) -> str:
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
        keys += list_exact_keys(each, cast.value)
    return ", ".join(f"{key} NULLS FIRST" for key in keys + cells)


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
