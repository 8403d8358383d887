"""Decides whether a cell that does not read as an identifier may still stand for it.

A cell *resembles* an identifier if the two have a key in common. A lookup fails on such a cell
instead of answering without its row.

1. Keys disregard case, accents, character width, leading zeros and the suffix `.0`.
2. A local number keeps its division into parts, so that parcel 12/3 is not parcel 1/23.
3. A resident number may be divided in any way, stand among other text, or have O for 0 and I for 1.
   But a valid resident number resembles no other.
4. A number that a spreadsheet has rounded, such as `1.23457E+11`, resembles all that it may be.
"""

import re
import unicodedata
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Context
from itertools import accumulate

from common.identifiers import NumberFormat
from contracts.catalogue import Condition, SourceField
from node.gateway.sources.locale_formats import FLOAT_SUFFIX

CHARACTERS_MAX = 256
"""How much of a cell is compared."""

SPREADSHEET_DIGITS = 15
"""The most significant digits that a spreadsheet keeps."""

_ROUNDED = re.compile(r"[1-9]([.,][0-9]{1,14})?[eE]\+[0-9]{1,3}")
_FLOAT_SUFFIX = re.compile(f"(?<=[0-9]){FLOAT_SUFFIX}$")
_PART = re.compile(r"[0-9]+|[^\W0-9_]+")
_LOOKALIKE_DIGITS = str.maketrans("oil", "011")


def list_identifier_keys(field: SourceField, identifier: str) -> set[str]:
    """Return the keys of an identifier in a query."""
    keys = {_compute_key(field, identifier)}
    if identifier.isascii() and identifier.isdigit() and len(identifier) <= CHARACTERS_MAX:
        keys.update(_round(identifier, digits) for digits in range(1, SPREADSHEET_DIGITS + 1))
    return keys


def _round(number: str, digits: int) -> str:
    return f"{digits} digits of {Context(digits, ROUND_HALF_UP).create_decimal(number):.{digits}E}"


def _compute_key(field: SourceField, identifier: str) -> str:
    parts = _split(identifier)
    if field.patterns:
        return "".join(parts).translate(_LOOKALIKE_DIGITS).lstrip("0")
    return " ".join(part.lstrip("0") or "0" for part in parts)


def list_keys(field: SourceField, cell: str) -> set[str]:
    """Return the keys of the identifiers that a cell resembles."""
    cell = cell[:CHARACTERS_MAX].strip()
    if match := _ROUNDED.fullmatch(cell):
        return {_round(cell.replace(",", "."), len(match[1] or "."))}
    readings = cell, _FLOAT_SUFFIX.sub("", cell), cell.replace("O", "0")
    keys = {_compute_key(field, each) for each in readings}
    if field.patterns:
        # Among other text, a number must be about complete: "room 17" is not resident 000000017.
        length_min = NumberFormat(field.patterns).lengths[0] - 2
        length_max = NumberFormat(field.patterns).lengths[-1]
        parts = _split(cell)
        runs = (run for start in range(len(parts)) for run in accumulate(parts[start:]))
        keys |= {_compute_key(field, run) for run in runs if length_min <= len(run) <= length_max}
    return keys - {""}


def build_resemblance_test(condition: Condition) -> Callable[[object], bool]:
    """Return a test for a field's values that do not match one of the `naming_conditions`."""
    field, keys = condition.field, set[str]()

    def resembles(value: object) -> bool:
        if not isinstance(value, str) or NumberFormat(field.patterns).is_official(value):
            return False
        if not keys:  # Most lookups never need them.
            keys.update(*(list_identifier_keys(field, each) for each in condition.operands))
        return not keys.isdisjoint(list_keys(field, value))

    return resembles


def _split(text: str) -> list[str]:
    if not text.isascii():
        decomposed = unicodedata.normalize("NFKD", text)
        text = "".join(each for each in decomposed if not unicodedata.combining(each))
    return _PART.findall(text.casefold())
