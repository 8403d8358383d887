"""Row filters: conditions in a grant that the provider adds to every query.

A row is released only if it satisfies all conditions. A null value satisfies only a condition that
lists null. A condition may use a field that is not granted. It may not use a subject field, because
grants are visible to all members, nor a field about another person than the primary subject. Text
and null have no order, so they take only `=` and `in`.

The ledger accepts only the canonical form that `normalize_row_filter` returns. In that form, a
field has either one set of values, or at most one lower and one upper bound. Two filters are
intersected by normalizing their concatenation, so an approver can tighten a filter but never
loosen it.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from operator import ge, gt, le, lt
from typing import Annotated, Any, cast

from msgspec import Meta

from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    INTEGER,
    NULL_RANGE_ERROR,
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
from ledger.codec import DECEPTIVE_CHARACTER, Format, encode, text_error

ROW_CONDITIONS_MAX = 8
"""Maximum number of conditions in a row filter."""

ROW_VALUES_MAX = 64
"""Maximum number of values in one condition."""

ROW_FILTER_BYTES_MAX = 1_024
"""Maximum total size of a row filter's values in UTF-8."""

NULL_KEYWORDS = ("null", "NULL")
"""How null is written in the text form of a condition. In double quotes, these words are text."""


class RowCondition(Format, frozen=True):
    """One condition of a grant's row filter.

    Attributes:
        values: The operands as text, such as `Hill`, `18`, `true` or `2024-01-31`, or null. The
            operator `in` takes two or more in ascending order with null last, and every other
            operator takes one.
    """

    field: FieldName
    operator: Operator
    values: Annotated[tuple[str | None, ...], Meta(min_length=1, max_length=ROW_VALUES_MAX)]


RowFilter = Annotated[tuple[RowCondition, ...], Meta(max_length=ROW_CONDITIONS_MAX)]
"""Conditions that are combined with AND. An empty filter matches every row."""

ROW_FILTER_ERRORS = {
    "syntax": (
        "write a condition like district=Hill, age>=18, protected=null or district in (Hill, Lake)"
    ),
    "several-values": (
        "write %(field)s in (A, B) for several values, or put a value that contains a comma in "
        "double quotes"
    ),
    "ambiguous": (
        "the value of %(field)s looks like more than one plain value. Enter each condition "
        "separately, write alternatives as %(field)s in (A, B), or put the value in straight "
        "double quotes if it is meant literally"
    ),
    "whole-day": (
        "%(field)s is a timestamp, so a date alone would mean midnight. Give a time, or write the "
        "day as a range: %(field)s >= %(day)s and %(field)s < %(next_day)s, as two conditions"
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
    "character": "the value of %(field)s contains an unsupported character, %(character)s",
    "value": "%(field)s needs a valid value of its type, such as %(example)s",
    "text-range": TEXT_RANGE_ERROR,
    "null-range": NULL_RANGE_ERROR,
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


def digest_row_filter(row_filter: RowFilter) -> str:
    """Return the SHA-256 of a canonical row filter in hexadecimal. Applications store it."""
    conditions = tuple((each.field, each.operator, each.values) for each in row_filter)
    return sha256(encode(conditions)).hexdigest()


def normalize_row_filter(conditions: Iterable[RowCondition], dataset: Dataset) -> RowFilter:
    """Return the canonical filter that matches the same rows as all the conditions together.

    Raises:
        InvalidRowFilter: The message says which condition is at fault.
    """
    merged: list[RowCondition] = []
    by_field = sorted(conditions, key=lambda condition: condition.field)
    for name, group in groupby(by_field, key=lambda condition: condition.field):
        merged += _merge_conditions(_get_field(dataset, name), list(group))
    texts = [text for each in merged for text in each.values if text is not None]
    if (
        len(merged) > ROW_CONDITIONS_MAX
        or any(len(each.values) > ROW_VALUES_MAX for each in merged)
        or sum(len(text.encode()) for text in texts) > ROW_FILTER_BYTES_MAX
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
        values = tuple(None if text is None else _parse_value(field, text) for text in each.values)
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
    if match := DECEPTIVE_CHARACTER.search(text):
        raise InvalidRowFilter("character", field=field.name, character=f"U+{ord(match[0]):04X}")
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


def _parse_operand(field: SourceField, text: str | None) -> tuple[Any, str | None]:
    """Return an operand as a value that sorts like the field's values, and as canonical text."""
    if text is None:
        return None, None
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
    texts: dict[Any, str | None] = {}
    sets: list[set[Any]] = []
    bounds: list[tuple[Operator, Any]] = []
    for condition in conditions:
        if condition.operator != "in" and len(condition.values) != 1:
            raise InvalidRowFilter("several-values", field=field.name)
        if condition.operator in _BOUNDS and None in condition.values:
            raise InvalidRowFilter("null-range", field=field.name)
        if condition.operator in _BOUNDS and field.type == "text":
            raise InvalidRowFilter("text-range", field=field.name)
        operands = dict(_parse_operand(field, text) for text in condition.values)
        texts |= operands
        if condition.operator in _BOUNDS:
            [bound] = operands
            bounds.append((condition.operator, bound))
        else:
            sets.append(set(operands))
    if field.type == "timestamp" and len({value.tzinfo is None for value in texts if value}) > 1:
        raise InvalidRowFilter("time-zones", field=field.name)

    def is_within_bounds(value: Any) -> bool:
        return all(_BOUNDS[operator](value, bound) for operator, bound in bounds)

    no_match = InvalidRowFilter("no-match", field=field.name)
    if sets:
        common = set.intersection(*sets)
        values = sorted(filter(is_within_bounds, common - {None}))
        if None in common and not bounds:
            values.append(None)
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
_OPERAND = re.compile(r' *+(?:"(?P<quoted>(?:[^"]|"")*)"|(?!")(?P<bare>[^,\r]*)),')
_AMBIGUOUS_VALUE = re.compile(
    r"""
    \w\s*(?:!?[=<>]|[＝＜＞≠≤≥]) | \bin\s*\(                      # another condition
    | \s(?:and|or|[&和与及])(?!\S) | \b(?:and|or)\s | .[且或]  # a conjunction
    | && | [|;；，、]                                             # a separator
    | " | \A['`‘“„«「『＂(\[（].*['`’”“»」』＂)\]）]\Z              # other quotes, or brackets
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""Finds what suggests that an unquoted value is not meant literally. It would match no row."""


def parse_row_condition(text: str) -> RowCondition:
    """Parse `district=Hill`, `born>=2000-01-01` or `district in (Hill, "Lake, East")`.

    Values are quoted as in CSV (RFC 4180 §2) if they have a comma, or could be taken for several
    values or conditions. Their types are not checked. `null` without quotes is null.

    Raises:
        InvalidRowFilter: The text has another form.
    """
    if len(text) > 4 * ROW_FILTER_BYTES_MAX:
        raise _too_large()
    match = _CONDITION.fullmatch(text)
    operands = "" if match is None else (match["value"] or match["values"]).strip()
    if match is None or not operands:
        raise InvalidRowFilter("syntax")
    values = _split_operands(match["field"], operands)
    if match["operator"] and len(values) > 1:
        raise InvalidRowFilter("several-values", field=match["field"])
    if len(values) > ROW_VALUES_MAX:
        raise _too_large()
    operator = cast("Operator", match["operator"] or "in")
    return RowCondition(match["field"], operator, tuple(values))


def _split_operands(field: str, text: str) -> list[str | None]:
    # The `csv` module cannot tell a quoted `null` from a bare one.
    values: list[str | None] = []
    rest = f"{text},"
    while rest:
        match = _OPERAND.match(rest)
        if match is None:
            is_closed = rest.count('"') % 2 == 0  # so something follows the quoted value
            raise InvalidRowFilter("ambiguous" if is_closed else "syntax", field=field)
        if match["quoted"] is not None:
            values.append(match["quoted"].replace('""', '"'))
        elif _AMBIGUOUS_VALUE.search(bare := match["bare"].strip()):
            raise InvalidRowFilter("ambiguous", field=field)
        else:
            values.append(None if bare in NULL_KEYWORDS else bare)
        rest = rest[match.end() :]
    return values


def format_row_filter(row_filter: Iterable[RowCondition]) -> str:
    """Join the conditions with "and", each in the syntax of `parse_row_condition`."""

    def quote(text: str | None) -> str:
        if text is None:
            return "null"
        is_plain = re.fullmatch(r"[\w.:+-]+", text) and not _AMBIGUOUS_VALUE.search(text)
        if is_plain and text not in NULL_KEYWORDS:
            return text
        return '"' + text.replace('"', '""') + '"'

    def format_condition(condition: RowCondition) -> str:
        values = ", ".join(map(quote, condition.values))
        operands = f"({values})" if condition.operator == "in" else values
        return f"{condition.field} {condition.operator} {operands}"

    return " and ".join(map(format_condition, row_filter))
