"""Reads the cells of subject fields, and lists the cells that a lookup searches for.

1. A subject field is text. A stored whole number is read as its digits.
2. A resident number is read in its official spelling (`common.identifiers`). A cell that is none
   stays as stored. It causes no error, because that would reveal a row that a filter hides.
3. A local number is read and compared as stored, but without the blanks around it.
4. A numeric column cannot tell 007 from 7. So a lookup of 007 is refused, unless it is a resident
   number whose zeros rule 2 restores.
5. A lookup also searches for the known cells that resemble its number (`IdentifierColumn`).
"""

import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Literal

import msgspec

from common.identifiers import NumberFormat
from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, Query, QueryRefused, SourceField
from node.gateway.sources.coercion import NUMBER_PATTERN
from node.gateway.sources.similar_cells import list_identifier_keys

EXACT_FLOAT_MAX = 2**53 - 1
"""The largest 64-bit float that stands for only one whole number."""

UNSUITABLE_TYPE = "has a type that cannot hold identifiers exactly; store them as text or integers"
"""The problem with a column such as one of 32-bit floats, which round 16777217 to 16777216."""

_INTEGER = re.compile("0|-?[1-9][0-9]{0,64}")  # MariaDB truncates a longer operand


class ZeroFilled(str):
    """An integer that MariaDB has padded to its column's width, which may exceed the number's."""


class IdentifierColumn(msgspec.Struct, frozen=True, kw_only=True):
    """What the scan of a subject field has found (`number_columns`). Its cells are personal data.

    Attributes:
        filled: The number of cells that are not empty. `malformed` and `unpadded` are among them.
        unpadded: Resident numbers that lookups find although they lack leading zeros.
        zeros_max: See `NumberFormat`.
        case: That of the letters in local numbers, if they have only one.
        may_lack_zeros: Whether a short local number may have lost zeros. Not so in a column of
            various widths, where 7 and 007 can be two persons.
        malformed_cells: The distinct ones.
        cells_by_key: The cells that the usual spellings miss, by their keys (`similar_cells`).
        is_truncated: Whether there are too many malformed cells to remember them all.
    """

    filled: int = 0
    malformed: int = 0
    unpadded: int = 0
    zeros_max: int | None = None
    case: Literal["upper", "lower"] | None = None
    may_lack_zeros: bool = False
    malformed_cells: tuple[str, ...] = ()
    cells_by_key: dict[str, list[str]] = {}
    is_truncated: bool = False

    def list_similar_cells(self, condition: Condition) -> list[str]:
        """Return the cells that may stand for the identifiers of a lookup, under rule 5."""
        cells: list[str] = []
        for identifier in condition.operands:
            if self.case and (other := getattr(identifier, self.case)()) != identifier:
                cells.append(other)
            for key in (
                list_identifier_keys(condition.field, identifier) if self.cells_by_key else ()
            ):
                cells += self.cells_by_key.get(key, ())
        return cells


def read_whole_number(raw: object) -> object:
    """Return the digits of a decimal or float that is exactly a whole number, and else `raw`."""
    if not isinstance(raw, float | Decimal):
        return raw
    number = Decimal(raw)
    if not number.is_finite() or number != number.to_integral_value():
        return raw
    may_be_rounded = isinstance(raw, float) or "E+" in str(raw)
    if may_be_rounded and number.copy_abs() > EXACT_FLOAT_MAX:
        return raw
    return f"{number.to_integral_value():f}" if number else "0"


def read_resident_number(number_format: NumberFormat, raw: object) -> str:
    """Return the official spelling of a cell that is not null, or else the cell as text."""
    text = read_stored_text(number_format, raw)
    return number_format.parse(text) or text


def read_stored_text(number_format: NumberFormat, raw: object) -> str:
    """Return a cell of a resident field as the text with which a lookup's spellings compare."""
    if isinstance(raw, ZeroFilled) and not number_format.is_official(raw):
        raw = int(raw)
    if not isinstance(raw, bytes):
        raw = str(read_whole_number(raw)).encode(errors="backslashreplace")  # for lone surrogates
    return raw.decode(errors="backslashreplace")


def list_spellings(field: SourceField, identifier: str, spelling: str = "") -> list[str]:
    """Return the usual ways to store an identifier."""
    if not field.patterns:
        return [identifier]
    return NumberFormat(field.patterns, spelling).list_spellings(identifier)


def select_integers(identifiers: Iterable[str]) -> list[int]:
    """Return the numbers whose digits are exactly one of the identifiers."""
    return [int(each) for each in identifiers if _INTEGER.fullmatch(each)]


def to_integer(field: SourceField, identifier: str) -> int | None:
    """Return the number that is read as this identifier, or None if there is none."""
    return next(iter(select_integers([identifier, *list_spellings(field, identifier)])), None)


def check_numeric_lookups(query: Query, is_numeric: Callable[[SourceField], bool]) -> None:
    """Raise QueryRefused under rule 4. `is_numeric` is called only if the outcome depends on it."""
    for condition in naming_conditions(query):
        field = condition.field
        numbers = [each for each in condition.operands if re.fullmatch(NUMBER_PATTERN, each)]
        if any(to_integer(field, each) is None for each in numbers) and is_numeric(field):
            raise create_numeric_refusal(field)


def create_numeric_refusal(field: SourceField) -> QueryRefused:
    """Return the error for an identifier that `to_integer` cannot convert."""
    if field.patterns:
        remedy = "which cannot represent this resident number; ask the provider to store it as text"
    else:
        remedy = "so write only its digits, without leading zeros"
    return QueryRefused(f"the source stores {field.name} as a number, {remedy}")
