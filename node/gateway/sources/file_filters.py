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
    FLOAT_TOLERANCE,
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


class Key(NamedTuple):
    """What an index stores of a row. Both attributes are SQL that depends on no operand.

    Attributes:
        is_irregular: Selects the rows that a clause may accept whatever their `value` is.
    """

    value: str
    is_irregular: str = "false"


class KeySearch(NamedTuple):
    """Finds the rows that matter to a clause: those with one of the values, and irregular ones.

    Attributes:
        value: The SQL that turns one of the parameters into a value of the key's type.
    """

    key: Key
    value: str
    parameters: Sequence[Any]


class Clause(NamedTuple):
    """Part of a WHERE clause.

    Attributes:
        is_exact: Whether it accepts only matching rows.
        search: How an index finds its rows, if one can.
        is_irregular: The SQL for further rows that it accepts. It depends on no operand.
    """

    sql: str
    parameters: Sequence[Any]
    is_exact: bool = False
    search: KeySearch | None = None
    is_irregular: str = "false"


def push_down(
    condition: Condition, source: SnapshotColumn, *, may_be_rounded: bool, may_fail: bool
) -> Clause | None:
    """Translate a condition into a DuckDB clause, or return None if it cannot be pushed down.

    The clause also accepts values that DuckDB cannot parse, strings in another notation, which it
    might misread, spoiled codes and, if `may_be_rounded`, text that a spreadsheet may have rounded.
    A lookup must already list the stored spellings (`Notations.expand_spellings`).

    Args:
        may_fail: Whether reading a row that does not match can fail the query.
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
        return _list_clause(Key(column, f"false{spoiled}"), f"TRY_CAST(? AS {declared})", digits)
    if condition.field.type == "text" and declared == "VARCHAR":
        rounded = rounded if may_be_rounded and not condition.field.patterns else ""
        variants, is_complete = unicode_variants(operands)
        non_ascii = "" if is_complete else f" OR strlen({column}) <> length({column})"
        return _list_clause(Key(column, f"false{rounded}{spoiled}{non_ascii}"), "?", variants)
    if condition.field.type in ("integer", "decimal"):
        if condition.field.type == "integer" and INTEGER_TYPES.fullmatch(declared):
            placeholders = f"({', '.join('?' * len(operands))})" if operator == "in" else "?"
            search = KeySearch(Key(column), f"TRY_CAST(? AS {declared})", operands)
            is_listed = operator in ("=", "in")
            clause = f"{column} {operator} {placeholders}"
            return Clause(clause, operands, is_exact=True, search=search if is_listed else None)
        if declared == "VARCHAR":
            text = f"trim({column})"
            if notation == "comma":
                text = f"replace(replace({text}, '.', ''), ',', '.')"
            parsed = f"TRY_CAST({text} AS DOUBLE)"
            pattern = locale_formats.PATTERNS[notation] if notation else _PLAIN_NUMBER
            irregular = _build_misreading_test(parsed, column, pattern) + rounded
            if notation is None:
                irregular += f" OR regexp_full_match({column}, '{locale_formats.GROUPED}')"
            return _number_clause(Key(parsed, irregular), "DOUBLE", condition, may_fail=may_fail)
        if NUMBER_TYPES.fullmatch(declared):
            return _number_clause(Key(column), declared, condition, may_fail=may_fail)
    if condition.field.type in ("date", "timestamp"):
        timestamps = [datetime.fromisoformat(value).replace(tzinfo=None) for value in operands]
        if not all(SAFE_TIME_MIN < timestamp < SAFE_TIME_MAX for timestamp in timestamps):
            return None
        bounds = [(timestamp - DAY, timestamp + DAY) for timestamp in timestamps]
        parsed = f"TRY_CAST({column} AS TIMESTAMP)"
        if _TEMPORAL_TYPES.fullmatch(declared):
            key = Key(parsed, _build_misreading_test(parsed, column))
            return _range_clause(key, operator, bounds)
        if declared == "VARCHAR":
            if notation in _DATE_FORMATS:
                parsed = f"try_strptime({column}, {_DATE_FORMATS[notation]})"
            pattern = locale_formats.PATTERNS[notation] if notation else _PLAIN_DATE
            key = Key(parsed, _build_misreading_test(parsed, column, pattern))
            return _range_clause(key, operator, bounds)
    return None


def build_code_test(column: SnapshotColumn) -> str:
    """Return a test for the cells that contradict a column's `code_width`."""
    pattern = quote_literal(locale_formats.describe_spoiled_codes(column.code_width))
    return f"regexp_full_match({column.sql}::VARCHAR, {pattern})"


def _list_clause(key: Key, value: str, parameters: Sequence[Any]) -> Clause:
    values = ", ".join([value] * len(parameters))
    clause = f"{key.value} IN ({values})" if parameters else "false"
    search = KeySearch(key, value, parameters)
    return Clause(clause, parameters, search=search, is_irregular=key.is_irregular)


def _number_clause(key: Key, key_type: str, condition: Condition, *, may_fail: bool) -> Clause:
    """Compare numbers as floats, with a margin."""
    bounds = [float_bounds(Decimal(value)) for value in condition.operands]
    clause = _range_clause(key, condition.operator, bounds)
    if condition.field.type != "integer" or condition.operator not in ("=", "in"):
        return clause
    if not may_fail:  # The margin around a key of 12 digits can have a million other keys.
        search = KeySearch(key, f"TRY_CAST(? AS {key_type})", condition.operands)
        return clause._replace(search=search)
    # These buckets are wider than a margin, which so lies within the buckets of its two ends.
    to_bucket = f"floor(asinh(({{}})::DOUBLE) / {3 * FLOAT_TOLERANCE})".format
    key = key._replace(value=to_bucket(key.value))
    return clause._replace(search=KeySearch(key, to_bucket("?"), clause.parameters))


def _range_clause(key: Key, operator: str, bounds: Sequence[tuple[Any, Any]]) -> Clause:
    """Build a clause in which each operand is widened to a (low, high) range."""
    low, high = bounds[0]
    if operator in ("<", "<="):
        clause, values = f"{key.value} <= ?", [high]
    elif operator in (">", ">="):
        clause, values = f"{key.value} >= ?", [low]
    else:
        clause = " OR ".join([f"{key.value} BETWEEN ? AND ?"] * len(bounds))
        values = [bound for pair in bounds for bound in pair]
    return Clause(clause, values, is_irregular=key.is_irregular)


def _build_misreading_test(value: str, cell: str, pattern: str | None = None) -> str:
    """Return a test for the cells that DuckDB cannot parse into `value`, or might misread.

    Args:
        pattern: The notation of the strings. DuckDB would read `01.02.24` as the year 24.
    """
    test = f"({value} IS NULL AND {cell} IS NOT NULL)"
    return f"{test} OR NOT regexp_full_match({cell}, {quote_literal(pattern)})" if pattern else test
