"""Decides whether a cell that does not read as an identifier may still stand for it.

A cell *resembles* an identifier if the two have a key in common. A lookup fails on such a cell
instead of answering without its row.

1. Keys disregard case, accents, character width, leading zeros and the suffix `.0`.
2. A local number keeps its division into parts, so that parcel 12/3 is not parcel 1/23.
3. A resident number may be divided in any way, stand among other text, or have O for 0 and I for 1.
   But a valid resident number resembles no other.
"""

import re
import unicodedata
from collections.abc import Callable
from itertools import accumulate

from common.identifiers import NumberFormat
from contracts.catalogue import Condition, SourceField

CHARACTERS_MAX = 256
"""How much of a cell is compared."""

FLOAT_SUFFIX = re.compile(r"(?<=[0-9])[.,]0+$")
"""What programs append to a whole number that they have read as a float."""

_PART = re.compile(r"[0-9]+|[^\W0-9_]+")
_LOOKALIKE_DIGITS = str.maketrans("oil", "011")


def compute_key(field: SourceField, identifier: str) -> str:
    """Return the key of an identifier in a query."""
    parts = _split(identifier)
    if field.patterns:
        return "".join(parts).translate(_LOOKALIKE_DIGITS).lstrip("0")
    return " ".join(part.lstrip("0") or "0" for part in parts)


def list_keys(field: SourceField, cell: str) -> set[str]:
    """Return the keys of the identifiers that a cell resembles."""
    cell = cell[:CHARACTERS_MAX].strip()
    keys = {compute_key(field, each) for each in (cell, FLOAT_SUFFIX.sub("", cell))}
    if field.patterns:
        # Among other text, a number must be about complete: "room 17" is not resident 000000017.
        length_min = NumberFormat(field.patterns).lengths[0] - 2
        length_max = NumberFormat(field.patterns).lengths[-1]
        parts = _split(cell)
        runs = (run for start in range(len(parts)) for run in accumulate(parts[start:]))
        keys |= {compute_key(field, run) for run in runs if length_min <= len(run) <= length_max}
    return keys - {""}


def build_resemblance_test(condition: Condition) -> Callable[[object], bool]:
    """Return a test for a field's values that do not match one of the `naming_conditions`."""
    field, keys = condition.field, set[str]()

    def resembles(value: object) -> bool:
        if not isinstance(value, str) or NumberFormat(field.patterns).is_official(value):
            return False
        if not keys:  # Most lookups never need them.
            keys.update(compute_key(field, each) for each in condition.operands)
        return not keys.isdisjoint(list_keys(field, value))

    return resembles


def _split(text: str) -> list[str]:
    if not text.isascii():
        decomposed = unicodedata.normalize("NFKD", text)
        text = "".join(each for each in decomposed if not unicodedata.combining(each))
    return _PART.findall(text.casefold())
