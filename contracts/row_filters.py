"""Row filters: conditions in a grant that the provider adds to every query.

A row is released only if it satisfies all conditions, and a null value satisfies none. A condition
may use a field that is not granted. It may not use a subject field, because grants are visible to
all members, nor a field about another person than the primary subject. Text has no order, so it
takes only `=` and `in`.

The ledger accepts only the canonical form that `normalize_row_filter` returns. In that form, a
field has either one set of values, or at most one lower and one upper bound. Two filters are
intersected by normalizing their concatenation, so an approver can tighten a filter but never
loosen it.
"""

import csv
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import ge, gt, le, lt
from typing import Annotated, Any, cast

from msgspec import Meta

from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    INTEGER,
    TEXT_RANGE_ERROR,
    Condition,
    Dataset,
    FieldName,
    Operator,
    SourceField,
    canonicalize,
    normalize_text,
    to_native,
)
from ledger.codec import Format, text_error

ROW_CONDITIONS_MAX = 8
"""Maximum number of conditions in a row filter."""

ROW_VALUES_MAX = 64
"""Maximum number of values in one condition."""

ROW_FILTER_BYTES_MAX = 1_024
"""Maximum total size of a row filter's values in UTF-8."""


class RowCondition(Format, frozen=True):
    """One condition of a grant's row filter.

    Attributes:
        values: The operands as text, such as `Hill`, `18`, `true` or `2024-01-31`. The operator
            `in` takes two or more in ascending order, and every other operator takes one.
    """

    field: FieldName
    operator: Operator
    values: Annotated[tuple[str, ...], Meta(min_length=1, max_length=ROW_VALUES_MAX)]


RowFilter = Annotated[tuple[RowCondition, ...], Meta(max_length=ROW_CONDITIONS_MAX)]
"""Conditions that are combined with AND. An empty filter matches every row."""

ROW_FILTER_ERRORS = {
    "syntax": "write a condition like district=Hill, age>=18 or district in (Hill, Lake)",
    "several-values": (
        "write %(field)s in (A, B) for several values, or put a value that contains a comma in "
        "double quotes"
    ),
    "too-large": (
        "use at most %(conditions)s conditions with %(values)s values each, and %(size)s bytes of "
        "values in total"
    ),
    "access-log": "an access log must be complete, so it cannot be filtered",
    "external": "nodes do not deliver this dataset, so they cannot filter it",
    "service": "a service has no rows to filter; select fewer operations or fields instead",
    "unknown-field": "the dataset has no field %(field)s",
    "subject-field": "%(field)s identifies people, and all members can read a row filter",
    "other-person": "%(field)s is about another person than the primary subject",
    "value": "%(field)s needs a valid value of its type, such as %(example)s",
    "text-range": TEXT_RANGE_ERROR,
    "time-zones": "give a time zone in all values of %(field)s or in none",
    "no-match": "no value of %(field)s satisfies all conditions on it",
}
"""The messages of `InvalidRowFilter`, which the console translates."""

_EXAMPLES = {
    "text": "Hill",
    "integer": "18",
    "decimal": "1234.5",
    "boolean": "true",
    "date": "2024-01-31",
    "timestamp": "2024-01-31T09:30:00Z",
}


class InvalidRowFilter(ValueError):
    """A row filter is malformed or too large, does not fit its dataset, or can match no row.

    Attributes:
        pattern: The untranslated message, one of `ROW_FILTER_ERRORS`.
        values: The values of its placeholders.
    """

    def __init__(self, code: str, **values: object) -> None:
        """Build the error for a key of `ROW_FILTER_ERRORS`."""
        self.pattern, self.values = ROW_FILTER_ERRORS[code], values
        super().__init__(self.pattern % values)


def normalize_row_filter(conditions: Iterable[RowCondition], dataset: Dataset) -> RowFilter:
    """Return the canonical filter that matches the same rows as all the conditions together.

    Raises:
        InvalidRowFilter: The message says which condition is at fault.
    """
    merged: list[RowCondition] = []
    by_field = sorted(conditions, key=lambda condition: condition.field)
    for name, group in groupby(by_field, key=lambda condition: condition.field):
        merged += _merge_conditions(_get_field(dataset, name), list(group))
    if (
        len(merged) > ROW_CONDITIONS_MAX
        or any(len(each.values) > ROW_VALUES_MAX for each in merged)
        or sum(len(text.encode()) for each in merged for text in each.values) > ROW_FILTER_BYTES_MAX
    ):
        raise _too_large()
    return tuple(merged)


def find_row_filter_error(row_filter: RowFilter, dataset: Dataset) -> str | None:
    """Describe why a filter is invalid for the dataset or is not canonical, or return None."""
    try:
        canonical = normalize_row_filter(row_filter, dataset)
    except InvalidRowFilter as error:
        return str(error)
    if canonical != row_filter:
        return f"its canonical form is {format_row_filter(canonical)}"
    return None


def to_query_conditions(row_filter: RowFilter, dataset: Dataset) -> tuple[Condition, ...]:
    """Convert a filter to the conditions of a query.

    Raises:
        InvalidRowFilter: The filter does not fit the dataset.
    """
    conditions = []
    for each in row_filter:
        field = _get_field(dataset, each.field)
        values = tuple(_parse_value(field, text) for text in each.values)
        operand = values if each.operator == "in" else values[0]
        conditions.append(Condition(field, each.operator, operand))
    return tuple(conditions)


def _get_field(dataset: Dataset, name: str) -> SourceField:
    """Return a field that a row filter may use, or raise InvalidRowFilter."""
    if dataset.offer.name == ACCESS_LOG_DATASET:
        raise InvalidRowFilter("access-log")
    if dataset.service is not None:
        raise InvalidRowFilter("service")
    if dataset.offer.delivery != "nodes":
        raise InvalidRowFilter("external")
    types = dict(dataset.fields)
    if name not in types:
        raise InvalidRowFilter("unknown-field", field=name)
    if name in dataset.subject_fields:
        raise InvalidRowFilter("subject-field", field=name)
    if name in dict(dataset.about):  # exchanges would reveal facts about an untagged person
        raise InvalidRowFilter("other-person", field=name)
    return SourceField(name, types[name])


def _too_large() -> InvalidRowFilter:
    return InvalidRowFilter(
        "too-large", conditions=ROW_CONDITIONS_MAX, values=ROW_VALUES_MAX, size=ROW_FILTER_BYTES_MAX
    )


def _parse_value(field: SourceField, text: str) -> str | int | bool:
    """Return the value that `text` denotes, as a query would hold it."""
    text = normalize_text(text)
    with suppress(ValueError):
        if field.type == "boolean" and text in ("true", "false"):
            return text == "true"
        if field.type == "integer" and INTEGER.fullmatch(text):
            return canonicalize(field, int(text))
        # Unlike a query, a filter is on the ledger.
        if field.type not in ("boolean", "integer") and text_error(text) is None:
            return canonicalize(field, text)
    raise InvalidRowFilter("value", field=field.name, example=_EXAMPLES[field.type])


def _parse_operand(field: SourceField, text: str) -> tuple[Any, str]:
    """Return an operand as a value that sorts like the field's values, and as canonical text."""
    value = _parse_value(field, text)
    if not isinstance(value, str):
        return value, text
    if field.type == "text":
        return value, value
    native = to_native(field, value)
    if field.type == "decimal":  # 1.50 is 1.5, and -0 is 0
        return native, re.sub(r"\.0*$|(\.\d*[1-9])0+$", r"\1", value) if native else "0"
    return native, value


_BOUNDS = {">": gt, ">=": ge, "<": lt, "<=": le}


def _merge_conditions(field: SourceField, conditions: Sequence[RowCondition]) -> list[RowCondition]:
    """Reduce the conditions on one field to one set of values, or to its tightest bounds."""
    texts: dict[Any, str] = {}
    sets: list[set[Any]] = []
    bounds: list[tuple[Operator, Any]] = []
    for condition in conditions:
        if condition.operator != "in" and len(condition.values) != 1:
            raise InvalidRowFilter("several-values", field=field.name)
        if condition.operator in _BOUNDS and field.type == "text":
            raise InvalidRowFilter("text-range", field=field.name)
        operands = dict(_parse_operand(field, text) for text in condition.values)
        texts |= operands
        if condition.operator in _BOUNDS:
            bounds.append((condition.operator, *operands))
        else:
            sets.append(set(operands))
    if field.type == "timestamp" and len({value.tzinfo is None for value in texts}) > 1:
        raise InvalidRowFilter("time-zones", field=field.name)

    def is_within_bounds(value: Any) -> bool:
        return all(_BOUNDS[operator](value, bound) for operator, bound in bounds)

    no_match = InvalidRowFilter("no-match", field=field.name)
    if sets:
        values = sorted(filter(is_within_bounds, set.intersection(*sets)))
        if not values:
            raise no_match
        operator: Operator = "=" if len(values) == 1 else "in"
        return [RowCondition(field.name, operator, tuple(texts[value] for value in values))]
    # Of two bounds with the same value, the strict one is tighter.
    lower = sorted((each for each in bounds if ">" in each[0]), key=lambda b: (b[1], b[0] == ">"))
    upper = sorted((each for each in bounds if "<" in each[0]), key=lambda b: (b[1], b[0] != "<"))
    if lower and upper and lower[-1][1] >= upper[0][1] and not is_within_bounds(upper[0][1]):
        raise no_match
    return [RowCondition(field.name, op, (texts[value],)) for op, value in lower[-1:] + upper[:1]]


_CONDITION = re.compile(
    r"\s*(?P<field>[a-z][a-z0-9_]{0,62})"
    r"(?:\s*(?P<operator><=|>=|[=<>])(?![=<>])(?P<value>.+)|\s+in\s*\((?P<values>.+)\)\s*)"
)


def parse_row_condition(text: str) -> RowCondition:
    """Parse `district=Hill`, `born>=2000-01-01` or `district in (Hill, "Lake, East")`.

    Values are quoted as in CSV (RFC 4180 §2) where necessary. Their types are not checked.

    Raises:
        InvalidRowFilter: The text has another form.
    """
    if len(text) > 4 * ROW_FILTER_BYTES_MAX:
        raise _too_large()
    match = _CONDITION.fullmatch(text)
    operands = "" if match is None else (match["value"] or match["values"]).strip()
    try:
        values = next(csv.reader([operands], skipinitialspace=True, strict=True))
    except csv.Error:
        values = []
    if match is None or not values:
        raise InvalidRowFilter("syntax")
    if match["operator"] and len(values) > 1:
        raise InvalidRowFilter("several-values", field=match["field"])
    if len(values) > ROW_VALUES_MAX:
        raise _too_large()
    operator = cast("Operator", match["operator"] or "in")
    return RowCondition(match["field"], operator, tuple(values))


def format_row_filter(row_filter: Iterable[RowCondition]) -> str:
    """Join the conditions with "and", each in the syntax of `parse_row_condition`."""

    def quote(text: str) -> str:
        return text if re.fullmatch(r"[\w.:+-]+", text) else '"' + text.replace('"', '""') + '"'

    def format_condition(condition: RowCondition) -> str:
        values = ", ".join(map(quote, condition.values))
        operands = f"({values})" if condition.operator == "in" else values
        return f"{condition.field} {condition.operator} {operands}"

    return " and ".join(map(format_condition, row_filter))
