"""Finds resident numbers inside text, such as JSON, an array, or a list with names.

A column of them cannot be published, so a number counts only if it stands alone. It does not if it
is part of a longer code, a decimal, a timestamp, an amount, a URL or a geometry.
"""

import re
import unicodedata
from functools import lru_cache

from babel.numbers import list_currencies

from common.identifiers import NumberFormat
from common.number_declaration import spell_positions
from contracts.resident_number import parse_pattern
from node.system.gil import find_in_windows

_CACHE_SIZE = 256

_ESCAPE = re.compile(r"\\(?:u[0-9A-Fa-f]{4}|[nrt])")
_CURRENCY = rf"(?:[$€£¥元]|{'|'.join(sorted(list_currencies()))})"
_AMOUNT = re.compile(rf"\s*+(?:{_CURRENCY}\s*+)?\d++(?:[.,]\d{{1,4}})?\s*+{_CURRENCY}?\s*+")
_OTHER_VALUES = re.compile(
    r"""
      ://[^\s"'<>;|]*+ | [?&]\w++=[\w.-]++  # a URL, or the query of a relative one
    | \d:\d\d,\d++  # a fraction of a second
    | (?<![\w,]) \d{1,3},\d{1,1000}+ (?![\w,])  # a decimal comma
    | (?:POINT|LINESTRING|POLYGON|BOX) [\sZM]*+ \( [-+\d\s.,()]*+  # well-known text
    | (?:coordinates|bbox) [\\"'\s]*+ : [-+\d\s.,\[\]]*+  # GeoJSON
    | (?:time|timestamp|date|created|updated|_at|_ms|amount|price|total|phone)
      [\\"'\s]*+ [:=] [\\"'\s]*+ \d++  # a member whose name says what it is
    """,
    re.VERBOSE | re.IGNORECASE,
)

_NAME = r"[A-Z][^\W\dA-Z_]{1,1000}"
_JOINED_NAME = re.compile(rf"\b{_NAME}[/_-](?=\w)|(?<=\d)[/_-]{_NAME}\b")
_START = r"(?<![0-9A-Za-z+@$€£¥-])(?<![0-9A-Za-z][./_])"
_END = r"(?![0-9A-Za-z%€元]|[-./_@][0-9A-Za-z])"


def has_candidate(number_format: NumberFormat, text: str) -> bool:
    """Return whether any part of a string has the shape of a resident number. This is fast."""
    number, *_ = _compile(number_format)
    return number.search(unicodedata.normalize("NFKC", text)) is not None


def find_numbers(number_format: NumberFormat, text: str) -> set[str]:
    """Return the resident numbers in a string as written. Each may lack one leading zero."""
    if not has_candidate(number_format, text):
        return set()
    number, group, group_start = _compile(number_format)
    text = unicodedata.normalize("NFKC", text)
    if not text.strip().isdigit() and _AMOUNT.fullmatch(text):
        return set()
    text = _blank_out(_JOINED_NAME, _blank_out(_OTHER_VALUES, _ESCAPE.sub(" ", text)))
    found: set[str] = set()
    end = 0
    for start in find_in_windows(group_start, text):  # A group may be longer than a window.
        if start.start() >= end and (joined := group.match(text, start.start())):
            found.update(match[1] for match in number.finditer(joined[0]))
            end = joined.end()
    return {each for each in found if each.strip("0")}  # Registers store 0 for "unknown".


def _blank_out(pattern: re.Pattern[str], text: str) -> str:
    """Like `pattern.sub(" ", text)`. The pattern must keep to `gil.LOOKAHEAD_LENGTH_MAX`."""
    kept, start = [], 0
    for match in find_in_windows(pattern, text):
        kept.append(text[start : match.start()])
        start = match.end()
    return " ".join([*kept, text[start:]])


@lru_cache(maxsize=_CACHE_SIZE)
def _compile(number_format: NumberFormat) -> tuple[re.Pattern[str], ...]:
    """Return expressions for a number, for a group that only / or - joins, and for its start."""
    shapes: list[tuple[str, ...]] = []
    for positions in map(parse_pattern, number_format.patterns):
        shapes += [positions, spell_positions(positions, number_format.spelling)]
        if "0" in positions[0] and all("0" in each for each in positions[1:]):
            shapes.append(positions[1:])
    longest_first = sorted(set(filter(None, shapes)), key=lambda shape: (-len(shape), shape))
    number = "|".join("".join(f"[{re.escape(each)}]" for each in shape) for shape in longest_first)
    item = rf"({number})(?:\.0)?"  # as a list of floats has them
    expressions = item, f"{_START}{item}(?:[/-]{item})*{_END}", f"{_START}(?={item})."
    return tuple(re.compile(each, re.IGNORECASE | re.ASCII) for each in expressions)
