"""Coerces source values to field types, and evaluates query conditions on the result.

This module alone defines both, for all kinds of source; `casts` translates them for exports. If an
unfiltered query returns a row, then each of its values matches it with `=`, `in`, `<=` and `>=`.

A predicate that is pushed down to a database may return more rows than match, but never fewer;
`unicode_variants`, `float_bounds` and `DAY` define the margins. It must also return rows whose
value is invalid for its field but might be the requested one, so that the query fails just as the
unfiltered one does.
"""

import re
import sys
import unicodedata
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface
from operator import eq, ge, gt, le, lt
from typing import Any
from uuid import UUID

from common.conditions import TimeZoneMismatch
from contracts.catalogue import (
    Condition,
    Query,
    SourceField,
    Value,
    canonicalize,
    normalize_text,
)
from ledger.codec import has_long_marks
from node.gateway.sources import locale_formats
from node.gateway.sources.locale_formats import Notation

VARIANTS_MAX = 128
"""Maximum number of Unicode variants of one string that are sent to a database."""

VARIANT_CHARACTERS_MAX = 250_000
"""Maximum total length of the variants for one condition. Generating that many takes 0.2 s."""

FLOAT_TOLERANCE = 1e-6
"""Largest relative difference between a 32-bit float and the decimal that represents it."""

ROUNDED_DIGITS = 12
"""Spreadsheets round numbers with at least this many digits when saving them."""

DAY = timedelta(days=1)
"""Local times less than this far apart may be the same instant in different time zones."""

NUMBER_PATTERN = r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,4})?"
SCIENTIFIC_PATTERN = r"[+-]?[0-9]([.,][0-9]+)?[eE]\+0?([1-9][0-9])"
LEADING_ZERO_PATTERN = "^0[0-9]"
BOOLEANS = {"true": True, "false": False, "t": True, "f": False, "1": True, "0": False}

_NUMBER = re.compile(NUMBER_PATTERN)
_LEADING_ZERO = re.compile(LEADING_ZERO_PATTERN)
_SCIENTIFIC = re.compile(SCIENTIFIC_PATTERN)
_SUB_MICROSECOND = re.compile(r"\.[0-9]{6}[0-9]*[1-9]")
_MIDNIGHT = re.compile(r"[ T]00:00(:00(\.0+)?)?$")
_AS_TEXT = (UUID, time, IPv4Address, IPv4Interface, IPv6Address, IPv6Interface)

_NATURAL_TYPES = (
    (str, "text"),
    (bool, "boolean"),
    (int, "integer"),
    (float | Decimal, "decimal"),
    (datetime, "timestamp"),
    (date, "date"),
)
"""The natural field type for each Python type. The first match applies."""


class CoercionError(ValueError):
    """A value is invalid for its field. The message gives field and remedy, but never the value."""


class AmbiguousValue(CoercionError):
    """A value has several readings, and the source's settings do not select one."""


class UnconvertibleText(str):
    """A string in which a database replaced characters that have no Unicode equivalent."""

    PROBLEM = (
        "has a character that the database cannot convert to Unicode; correct it in the source, or "
        "declare the character set in which it was written"
    )


def to_value(field: SourceField, raw: object, notation: Notation | None = None) -> Value:
    """Convert a source's value to the canonical value of a field.

    A blank string becomes None, unless the field's type is text.

    Args:
        notation: The format of numbers and dates in strings, or None for the plain format.

    Raises:
        CoercionError: The value is invalid or ambiguous.
    """
    if raw is None:
        return None
    if isinstance(raw, UnconvertibleText):
        raise CoercionError(f"{field.name} {raw.PROBLEM}")
    if field.type == "integer":
        check_not_rounded(field, raw)
    try:
        if isinstance(raw, str) and field.type != "text":
            raw = raw.strip()
            if not raw:
                return None
            if field.type in ("integer", "decimal") and _LEADING_ZERO.match(raw):
                raise ValueError("the source has a leading zero, which a number would lose")
            if notation is not None:
                raw = locale_formats.to_plain(notation, raw)
            elif field.type != "boolean":
                locale_formats.check_unambiguous(field, raw)
                if field.type in ("date", "timestamp"):
                    raw = locale_formats.expand_iso_8601(raw)
        return canonicalize(field, _CONVERTERS[field.type](raw))
    except locale_formats.AmbiguousNotation as error:
        raise AmbiguousValue(f"{field.name} is ambiguous: {error}") from None
    except ValueError as error:
        remedy = _suggest_remedy(field, raw)
        raise CoercionError(
            f"{field.name} is published as {field.type}: {error}; {remedy}"
        ) from None


def check_not_rounded(field: SourceField, raw: object) -> None:
    """Raise CoercionError if the value is a long number that has lost its trailing digits.

    Spreadsheets save 123456789012 as `1.23457E+11`. Shorter numbers are saved in full.
    """
    match = _SCIENTIFIC.fullmatch(raw.strip()) if isinstance(raw, str) and "+" in raw else None
    digits = int(match[2]) + 1 if match else 0
    if match and digits >= ROUNDED_DIGITS and len(match[1] or ".") < digits:
        raise CoercionError(
            f"{field.name} has a number that a spreadsheet rounded, such as 1.2E+11, so digits "
            "are lost; in the original, give the column the format 0 and save it again (publish "
            "measurements as decimal)"
        )


def _suggest_remedy(field: SourceField, raw: object) -> str:
    """Suggest a remedy for a value that is invalid for this field."""
    kind = field.type
    natural_type = next((name for python, name in _NATURAL_TYPES if isinstance(raw, python)), None)
    if kind == natural_type == "integer":  # wider than 64 bits
        natural_type = "decimal"
    if natural_type is None or natural_type == kind or field.is_subject:
        return "correct it in the source, or cast it to text in a view"
    return f"publish it as {natural_type}, or correct it in the source"


def _to_text(raw: object) -> str:
    if isinstance(raw, str):
        return str(raw)  # the codec takes no subclass
    if type(raw) is int or isinstance(raw, _AS_TEXT):  # codes are often stored as integers
        return str(raw)
    raise _type_error(raw)


def _to_integer(raw: object) -> int:
    if type(raw) is int:
        return raw
    number = Decimal(_to_decimal(raw))
    if (number and number.adjusted() > 20) or number != number.to_integral_value():
        raise ValueError("the source has a number that is not a 64-bit integer")
    return int(number)


def _to_decimal(raw: object) -> str:
    if isinstance(raw, int | Decimal | float) and not isinstance(raw, bool):
        text = repr(raw) if isinstance(raw, float) else str(raw)
    elif isinstance(raw, str):
        text = raw
    else:
        raise _type_error(raw)
    if not _NUMBER.fullmatch(text):
        raise ValueError("the source has a value that is not a finite decimal")
    return text


def _to_boolean(raw: object) -> bool:
    if isinstance(raw, str):
        raw = BOOLEANS.get(raw.lower())
    elif isinstance(raw, bytes) and len(raw) == 1:
        raw = raw[0]
    if isinstance(raw, int | Decimal | float) and raw in (0, 1):
        return bool(raw)
    raise ValueError("the source has a value other than true, false, 1 or 0")


def _to_date(raw: object) -> str:
    if isinstance(raw, datetime) and raw.tzinfo is None and raw.time() == time():
        raw = raw.date()
    if isinstance(raw, str):
        return _MIDNIGHT.sub("", raw)
    if isinstance(raw, date) and not isinstance(raw, datetime):
        return raw.isoformat()
    raise _type_error(raw)


def _to_timestamp(raw: object) -> str:
    if isinstance(raw, datetime):
        return raw.isoformat()
    if not isinstance(raw, str):
        raise _type_error(raw)
    if _SUB_MICROSECOND.search(raw):
        raise ValueError("the source has a time finer than a microsecond")
    return raw


def _type_error(raw: object) -> ValueError:
    return ValueError(f"the source has a value of type {type(raw).__name__}")


_CONVERTERS: Mapping[str, Callable[[Any], str | int | bool]] = {
    "text": _to_text,
    "integer": _to_integer,
    "decimal": _to_decimal,
    "boolean": _to_boolean,
    "date": _to_date,
    "timestamp": _to_timestamp,
}


Matcher = Callable[[Value], bool]


def build_matchers(query: Query) -> list[tuple[str, Matcher]]:
    """Return the field name and a matcher for each condition of the query.

    None matches only a condition that tests for null.
    A matcher raises QueryRefused if its result depends on a time zone that one side omits.
    """
    return [(condition.field.name, _build_matcher(condition)) for condition in query.conditions]


def _build_matcher(condition: Condition) -> Matcher:
    if condition.tests_null:
        matches = _build_matcher(condition.without_null())
        return lambda value: value is None or matches(value)
    field, operator = condition.field, condition.operator
    operands = condition.operands
    if field.type == "timestamp":
        timestamps = [datetime.fromisoformat(operand) for operand in operands]
        return lambda value: (
            value is not None
            and any(
                _compare(
                    operator, *_make_comparable(field, datetime.fromisoformat(str(value)), operand)
                )
                for operand in timestamps
            )
        )
    comparable = _COMPARISON_KEYS.get(field.type, _identity)
    if operator in ("=", "in"):
        accepted = frozenset(comparable(operand) for operand in operands)
        return lambda value: value is not None and comparable(value) in accepted
    right = comparable(operands[0])
    return lambda value: value is not None and _compare(operator, comparable(value), right)


def _identity(value: Any) -> Any:
    return value


_COMPARISON_KEYS: Mapping[str, Callable[[Any], Any]] = {"decimal": Decimal, "text": normalize_text}
_COMPARISONS = {"=": eq, "in": eq, "<": lt, "<=": le, ">": gt, ">=": ge}


def _compare(operator: str, left: Any, right: Any) -> bool:
    return bool(_COMPARISONS[operator](left, right))


def _make_comparable(
    field: SourceField, left: datetime, right: datetime
) -> tuple[datetime, datetime]:
    """Make two times comparable. Raises QueryRefused if a missing time zone affects the result."""
    if (left.tzinfo is None) == (right.tzinfo is None):
        return left, right
    has_zone = left.tzinfo is not None
    left, right = left.replace(tzinfo=UTC), right.replace(tzinfo=UTC)
    if abs(left - right) <= DAY:
        raise TimeZoneMismatch(field.name, source_has_zone=has_zone)
    return left, right


def float_bounds(number: Decimal) -> tuple[float, float]:
    """Return bounds that contain every float that this decimal can represent."""
    largest = sys.float_info.max
    middle = max(-largest, min(largest, float(number)))
    width = abs(middle) * FLOAT_TOLERANCE + 1e-44
    return max(-largest, middle - width), min(largest, middle + width)


def unicode_variants(texts: Iterable[str]) -> tuple[list[str], bool]:
    """Return all strings that normalize to one of `texts`, and whether that list is complete.

    Sources may store any canonically equivalent form of a string: `é` can be one code point or an
    `e` with a combining accent, and `K` can be the Kelvin sign.
    """
    variants: list[str] = []
    complete = True
    budget = VARIANT_CHARACTERS_MAX
    for text in texts:
        is_plain = text.isascii() and not _ASCII_WITH_VARIANTS.intersection(text)
        if is_plain or has_long_marks(text):
            variants.append(text)
            complete = complete and is_plain
            continue
        limit = max(1, min(VARIANTS_MAX, budget // len(text)))
        equivalents = _canonical_equivalents(text, limit)
        complete = complete and len(equivalents) <= limit
        variants += equivalents[:limit]
        budget = max(0, budget - sum(map(len, equivalents)))
    return variants, complete


_ASCII_WITH_VARIANTS = frozenset("K;`")
"""ASCII characters to which Unicode normalization maps other code points."""


def _canonical_equivalents(text: str, limit: int) -> list[str]:
    """Return the string followed by its canonical equivalents, at most `limit` + 1 in total."""
    variants = {text: None, unicodedata.normalize("NFD", text): None}
    composed = _compositions()
    pending = list(variants)
    while pending and len(variants) <= limit:
        current = pending.pop()
        for index in range(len(current)):
            for width in (1, 2):
                part = current[index : index + width]
                for other in composed.get(part, ()) or _pair_variants(part):
                    variant = current[:index] + other + current[index + width :]
                    if variant not in variants:
                        variants[variant] = None
                        pending.append(variant)
                    if len(variants) > limit:
                        return list(variants)
    return list(variants)


def _pair_variants(part: str) -> Sequence[str]:
    """Return an equivalent of two characters: swapped combining marks, or a Hangul syllable."""
    if len(part) < 2 or part.isascii():
        return ()
    first, second = map(unicodedata.combining, part)
    if first and second and first != second:
        return (part[::-1],)
    syllable = unicodedata.normalize("NFC", part)
    return (syllable,) if "\uac00" <= syllable <= "\ud7a3" and len(syllable) == 1 else ()


@cache
def _compositions() -> Mapping[str, Sequence[str]]:
    """Map each canonical decomposition (one or two characters) to the characters that have it."""
    compositions: dict[str, list[str]] = defaultdict(list)
    for first, last in ((0xC0, 0x3400), (0xF900, 0xFB50), (0x10000, 0x1E000), (0x2F800, 0x2FA20)):
        for code in range(first, last):
            parts = unicodedata.decomposition(chr(code))
            if parts and parts[0] != "<":
                compositions["".join(chr(int(part, 16)) for part in parts.split())].append(
                    chr(code)
                )
    return dict(compositions)
