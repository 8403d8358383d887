"""Conversion of a source's values to field values, and the match of rows with a query.

Both are decided here alone, for all kinds of sources. If a query without conditions shows a row,
then each of the row's values finds it with `=`, `in`, `<=` and `>=`. A database that filters first
may return more rows than match, but never fewer. `spellings`, `near` and `DAY` define the margin.
It also returns a row whose value does not fit its field but may be the requested one. So that query
is refused, as the read without conditions is.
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
from typing import Any
from uuid import UUID

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, Value, canonicalize
from node.sources import locale_formats
from node.sources.locale_formats import Notation, TextColumns

SPELLINGS_MAX = 128
"""Limit of the equivalent texts that a database is asked for instead of one text."""

LETTERS_MAX = 250_000
"""Limit of the letters of all equivalent texts of one condition. To find them takes 0.2 s."""

NEARNESS = 1e-6
"""Largest relative difference between a 32-bit float and the decimal that represents it."""

ROUNDED_DIGITS = 12
"""Spreadsheets round numbers of so many digits and more when they save them."""

DAY = timedelta(days=1)
"""Clock times that differ by less may be the same moment in two time zones."""

_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,4})?")
_POWER = re.compile(r"[+-]?[0-9]([.,][0-9]+)?[eE]\+0?([1-9][0-9])")
_FINER = re.compile(r"\.[0-9]{6}[0-9]*[1-9]")
_MIDNIGHT = re.compile(r"[ T]00:00(:00(\.0+)?)?$")
_BOOLEANS = {"true": True, "false": False, "t": True, "f": False, "1": True, "0": False}
_AS_TEXT = (UUID, time, IPv4Address, IPv4Interface, IPv6Address, IPv6Interface)

_FITTING = (
    (str, "text"),
    (bool, "boolean"),
    (int, "integer"),
    (float | Decimal, "decimal"),
    (datetime, "timestamp"),
    (date, "date"),
)
"""The field type for values of each type in Python. The first that fits counts."""


class CoercionError(ValueError):
    """A value does not fit its field's type. The text names field and remedy, not the value."""


def to_value(
    field: SourceField, raw: object, written: Notation | TextColumns | None = None
) -> Value:
    """Convert a source's value to the form in which it is sent. Raises CoercionError.

    A blank text is an empty value, unless the field's type is text. written: the notation of
    numbers and dates in texts, or the object that finds it out; None if it is plain. A field of
    type text has a notation if a spreadsheet may have rounded the numbers in it.
    """
    if raw is None:
        return None
    may_be_rounded = field.type == "integer" or (field.type == "text" and isinstance(written, str))
    if may_be_rounded and isinstance(raw, str) and "+" in raw:
        _check_whole(field, raw)
    try:
        if isinstance(raw, str) and field.type != "text":
            raw = raw.strip()
            if not raw:
                return None
            if isinstance(written, str):
                raw = locale_formats.plain(written, raw)
            elif field.type != "boolean":
                locale_formats.check_plain(field, raw, written)
        return canonicalize(field, _PLAIN[field.type](raw))
    except locale_formats.Ambiguous as error:
        raise CoercionError(f"{field.name} can be read in two ways: {error}") from None
    except ValueError as error:
        advice = _advice(field.type, raw)
        raise CoercionError(
            f"{field.name} is published as {field.type}: {error}; {advice}"
        ) from None


def _check_whole(field: SourceField, text: str) -> None:
    """Raise Misfit if the text is a long number of which only the first digits are left.

    Spreadsheets save 123456789012 as `1.23457E+11`. Shorter numbers stay whole.
    """
    found = _POWER.fullmatch(text.strip())
    digits = int(found[2]) + 1 if found else 0
    if found and digits >= ROUNDED_DIGITS and len(found[1] or ".") < digits:
        raise CoercionError(
            f"{field.name} has a number that a spreadsheet rounded, as 1.2E+11, so its digits are "
            "lost here; in the original, give the column the format 0, and save that again "
            "(publish measurements as decimal)"
        )


def _advice(kind: str, raw: object) -> str:
    """Return the remedy for a value that does not fit this type: another type or a correction."""
    fitting = next((name for python, name in _FITTING if isinstance(raw, python)), None)
    if kind == fitting == "integer":  # of more than 64 bits
        fitting = "decimal"
    if fitting is None or fitting == kind:
        return "correct it in the source, or turn it into text in a view"
    return f"publish it as {fitting}, or correct it in the source"


def _text(raw: object) -> str:
    if isinstance(raw, str):
        return raw
    if isinstance(raw, _AS_TEXT):
        return str(raw)
    raise _other(raw)


def _integer(raw: object) -> int:
    if type(raw) is int:
        return raw
    number = Decimal(_decimal(raw))
    if number.adjusted() > 20 or number != number.to_integral_value():
        raise ValueError("the source has a number that is no integer of 64 bits")
    return int(number)


def _decimal(raw: object) -> str:
    if isinstance(raw, int | Decimal | float) and not isinstance(raw, bool):
        text = repr(raw) if isinstance(raw, float) else str(raw)
    elif isinstance(raw, str):
        text = raw
    else:
        raise _other(raw)
    if not _NUMBER.fullmatch(text):
        raise ValueError("the source has a text or number that is no finite decimal")
    return text


def _boolean(raw: object) -> bool:
    if isinstance(raw, str):
        raw = _BOOLEANS.get(raw.lower())
    elif isinstance(raw, bytes) and len(raw) == 1:
        raw = raw[0]
    if isinstance(raw, int | Decimal | float) and raw in (0, 1):
        return bool(raw)
    raise ValueError("the source has something else than true, false, 1 and 0")


def _date(raw: object) -> str:
    if isinstance(raw, datetime) and raw.tzinfo is None and raw.time() == time():
        raw = raw.date()
    if isinstance(raw, str):
        return _MIDNIGHT.sub("", raw)
    if isinstance(raw, date) and not isinstance(raw, datetime):
        return raw.isoformat()
    raise _other(raw)


def _timestamp(raw: object) -> str:
    if isinstance(raw, datetime):
        return raw.isoformat()
    if not isinstance(raw, str):
        raise _other(raw)
    if _FINER.search(raw):
        raise ValueError("the source has a time finer than a microsecond")
    return raw


def _other(raw: object) -> ValueError:
    return ValueError(f"the source has a value of type {type(raw).__name__}")


_PLAIN: Mapping[str, Callable[[Any], str | int | bool]] = {
    "text": _text,
    "integer": _integer,
    "decimal": _decimal,
    "boolean": _boolean,
    "date": _date,
    "timestamp": _timestamp,
}


Test = Callable[[Value], bool]


def tests_of(query: Query) -> list[tuple[str, Test]]:
    """Return a test for each condition of the query, with its field's name. Empty values fail.

    A test raises QueryRefused if its result depends on a time zone that one side does not name.
    """
    return [(condition.field.name, _test(condition)) for condition in query.conditions]


def _test(condition: Condition) -> Test:
    field, operator = condition.field, condition.operator
    wanted = condition.value if operator == "in" else (condition.value,)
    if field.type == "timestamp":
        moments = [datetime.fromisoformat(each) for each in wanted]
        return lambda value: (
            value is not None
            and any(
                _holds(operator, *_alike(field, datetime.fromisoformat(str(value)), each))
                for each in moments
            )
        )
    comparable = Decimal if field.type == "decimal" else _itself
    if operator in ("=", "in"):
        several = frozenset(comparable(each) for each in wanted)
        return lambda value: value is not None and comparable(value) in several
    right = comparable(wanted[0])
    return lambda value: value is not None and _holds(operator, comparable(value), right)


def _itself(value: Any) -> Any:
    return value


def _holds(operator: str, left: Any, right: Any) -> bool:
    match operator:
        case "<":
            return bool(left < right)
        case "<=":
            return bool(left <= right)
        case ">":
            return bool(left > right)
        case ">=":
            return bool(left >= right)
    return bool(left == right)


def _alike(field: SourceField, left: datetime, right: datetime) -> tuple[datetime, datetime]:
    """Return both times with a time zone, or both without. Raises QueryRefused if that matters."""
    if (left.tzinfo is None) == (right.tzinfo is None):
        return left, right
    has, lacks = ("no time zone", "without") if left.tzinfo is None else ("a time zone", "with")
    left, right = left.replace(tzinfo=UTC), right.replace(tzinfo=UTC)
    if abs(left - right) <= DAY:
        raise QueryRefused(f"{field.name} has {has} in the source: name a time {lacks} one")
    return left, right


def near(number: Decimal) -> tuple[float, float]:
    """Return two floats. All floats that this decimal represents lie between them."""
    largest = sys.float_info.max
    middle = max(-largest, min(largest, float(number)))
    width = abs(middle) * NEARNESS + 1e-44
    return max(-largest, middle - width), min(largest, middle + width)


def spellings(texts: Iterable[str]) -> tuple[list[str], bool]:
    """Return the texts that are sent as one of these, and whether the list is complete.

    Unicode has several spellings of the same text, and sources contain all of them: `é` is one
    character or an `e` with a mark, and `K` may be the sign for kelvin.
    """
    found: list[str] = []
    complete = True
    letters = LETTERS_MAX
    for text in texts:
        if text.isascii() and not _ASCII_TWINS.intersection(text):
            found.append(text)
            continue
        most = max(1, min(SPELLINGS_MAX, letters // len(text)))
        several = _equivalents(text, most)
        complete = complete and len(several) <= most
        found += several[:most]
        letters = max(0, letters - sum(map(len, several)))
    return found, complete


_ASCII_TWINS = frozenset("K;`")
"""Characters of ASCII that Unicode's normal form puts in the place of others."""


def _equivalents(text: str, most: int) -> list[str]:
    """Return the text first, then its canonical equivalents, but no more than `most` and one."""
    found = {text: None, unicodedata.normalize("NFD", text): None}
    composed = _composed()
    waiting = list(found)
    while waiting and len(found) <= most:
        known = waiting.pop()
        for place in range(len(known)):
            for width in (1, 2):
                part = known[place : place + width]
                for other in composed.get(part, ()) or _reordered(part):
                    spelled = known[:place] + other + known[place + width :]
                    if spelled not in found:
                        found[spelled] = None
                        waiting.append(spelled)
                    if len(found) > most:
                        return list(found)
    return list(found)


def _reordered(part: str) -> Sequence[str]:
    """Return another spelling of two characters: marks swapped, or one Hangul syllable."""
    if len(part) < 2 or part.isascii():
        return ()
    first, second = map(unicodedata.combining, part)
    if first and second and first != second:
        return (part[::-1],)
    syllable = unicodedata.normalize("NFC", part)
    return (syllable,) if "\uac00" <= syllable <= "\ud7a3" and len(syllable) == 1 else ()


@cache
def _composed() -> Mapping[str, Sequence[str]]:
    """Return all characters that can be decomposed, by the one or two that they consist of."""
    found: dict[str, list[str]] = defaultdict(list)
    for first, last in ((0xC0, 0x3400), (0xF900, 0xFB50), (0x10000, 0x1E000), (0x2F800, 0x2FA20)):
        for code in range(first, last):
            parts = unicodedata.decomposition(chr(code))
            if parts and parts[0] != "<":
                found["".join(chr(int(part, 16)) for part in parts.split())].append(chr(code))
    return dict(found)
