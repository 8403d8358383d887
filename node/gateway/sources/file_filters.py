"""Translates a query's conditions into DuckDB clauses over the columns of a file."""

import re
from collections.abc import Sequence
from datetime import datetime
from decimal import Decimal
from typing import Any, NamedTuple

from contracts.catalogue import Condition
from node.gateway.sources import locale_formats
from node.gateway.sources.coercion import (
    DAY,
    float_bounds,
    unicode_variants,
)
from node.gateway.sources.file_tables import quote_literal
from node.gateway.sources.snapshots import SnapshotColumn
from node.gateway.sources.subject_fields import select_integers

INTEGER_TYPES = re.compile(r"U?(TINY|SMALL|BIG|HUGE)?INT(EGER)?")
NUMBER_TYPES = re.compile(f"{INTEGER_TYPES.pattern}|DECIMAL.*|FLOAT|DOUBLE")
_TEMPORAL_TYPES = re.compile(r"DATE|TIMESTAMP.*")

SAFE_TIME_MIN, SAFE_TIME_MAX = datetime(1, 1, 3), datetime(9999, 12, 29)  # noqa: DTZ001 - naive datetimes
"""The range in which a day can be added to or subtracted from a time without overflow."""

_DATE_FORMATS = {
    "day-first": "['%d.%m.%Y', '%d/%m/%Y', '%d-%m-%Y']",
    "month-first": "['%m/%d/%Y', '%m-%d-%Y']",
}
"""The date formats that DuckDB parses. Dates in other formats are evaluated only in Python."""

_PLAIN_NUMBER = r"[+-]?[0-9]+(\.[0-9]+)?"
_PLAIN_DATE = rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}{locale_formats.TIME}"


class Clause(NamedTuple):
    """Part of a WHERE clause. `is_exact` tells whether it accepts only matching rows."""

    sql: str
    parameters: Sequence[Any]
    is_exact: bool = False


def push_down(condition: Condition, source: SnapshotColumn, may_be_rounded: bool) -> Clause | None:
    """Translate a condition into a DuckDB clause, or return None if it cannot be pushed down.

    The clause also accepts values that DuckDB cannot parse, strings in another notation, which it
    might misread, spoiled codes and, if `may_be_rounded`, text that a spreadsheet may have rounded.
    A lookup must already list the stored spellings (`Notations.expand_spellings`).
    """
    column, declared, notation = source.sql, source.type, source.notation
    rounded = f" OR contains({column}, 'E+') OR contains({column}, 'e+')"
    operator = condition.operator
    operands = condition.operands
    spoiled = f" OR {build_code_test(source)}" if source.code_width else ""
    if condition.field.type == "text" and NUMBER_TYPES.fullmatch(declared):
        if not condition.field.is_subject and not INTEGER_TYPES.fullmatch(declared):
            return None
        digits = [str(number) for number in select_integers(operands)]
        numbers = ", ".join([f"TRY_CAST(? AS {declared})"] * len(digits))
        return Clause((f"{column} IN ({numbers})" if digits else "false") + spoiled, digits)
    if condition.field.type == "text" and declared == "VARCHAR":
        rounded = rounded if may_be_rounded and not condition.field.patterns else ""
        non_ascii = f"strlen({column}) <> length({column})"
        variants, is_complete = unicode_variants(operands)
        clause = f"{column} IN ({', '.join('?' * len(variants))}){rounded}{spoiled}"
        return Clause(clause if is_complete else f"{clause} OR {non_ascii}", variants)
    if condition.field.type in ("integer", "decimal"):
        if condition.field.type == "integer" and INTEGER_TYPES.fullmatch(declared):
            placeholders = f"({', '.join('?' * len(operands))})" if operator == "in" else "?"
            return Clause(f"{column} {operator} {placeholders}", operands, is_exact=True)
        bounds: list[tuple[Any, Any]] = [float_bounds(Decimal(value)) for value in operands]
        if declared == "VARCHAR":
            text = f"trim({column})"
            if notation == "comma":
                text = f"replace(replace({text}, '.', ''), ',', '.')"
            parsed = f"TRY_CAST({text} AS DOUBLE)"
            pattern = locale_formats.PATTERNS[notation] if notation else _PLAIN_NUMBER
            clause, values, _ = _range_clause(parsed, operator, bounds, column, pattern)
            if notation is None:
                clause += f" OR regexp_full_match({column}, '{locale_formats.GROUPED}')"
            return Clause(f"{clause}{rounded}", values)
        if NUMBER_TYPES.fullmatch(declared):
            return _range_clause(column, operator, bounds)
    if condition.field.type in ("date", "timestamp"):
        timestamps = [datetime.fromisoformat(value).replace(tzinfo=None) for value in operands]
        if not all(SAFE_TIME_MIN < timestamp < SAFE_TIME_MAX for timestamp in timestamps):
            return None
        bounds = [(timestamp - DAY, timestamp + DAY) for timestamp in timestamps]
        parsed = f"TRY_CAST({column} AS TIMESTAMP)"
        if _TEMPORAL_TYPES.fullmatch(declared):
            return _range_clause(parsed, operator, bounds, column)
        if declared == "VARCHAR":
            if notation in _DATE_FORMATS:
                parsed = f"try_strptime({column}, {_DATE_FORMATS[notation]})"
            pattern = locale_formats.PATTERNS[notation] if notation else _PLAIN_DATE
            return _range_clause(parsed, operator, bounds, column, pattern)
    return None


def build_code_test(column: SnapshotColumn) -> str:
    """Return a test for the cells that contradict a column's `code_width`."""
    pattern = quote_literal(locale_formats.describe_spoiled_codes(column.code_width))
    return f"regexp_full_match({column.sql}::VARCHAR, {pattern})"


def _range_clause(
    value: str,
    operator: str,
    bounds: Sequence[tuple[Any, Any]],
    cell: str | None = None,
    pattern: str | None = None,
) -> Clause:
    """Build a clause in which each operand is widened to a (low, high) range.

    Args:
        cell: The raw column, if `value` is NULL for cells that cannot be parsed.
        pattern: The notation of its strings. Strings in any other are accepted, because DuckDB
            would read `01.02.24` as the year 24.
    """
    low, high = bounds[0]
    if operator in ("<", "<="):
        clause, values = f"{value} <= ?", [high]
    elif operator in (">", ">="):
        clause, values = f"{value} >= ?", [low]
    else:
        clause = " OR ".join([f"{value} BETWEEN ? AND ?"] * len(bounds))
        values = [bound for pair in bounds for bound in pair]
    if cell is not None:
        clause += f" OR ({value} IS NULL AND {cell} IS NOT NULL)"
    if pattern is not None:
        clause += f" OR NOT regexp_full_match({cell}, ?)"
        values = [*values, pattern]
    return Clause(clause, values)
