"""Locale-specific number and date formats: `1,234.5` or `1.234,5`, day first or month first.

Such a format is called a notation. Number notations are named after their decimal separator
(`point`, `comma`), and date notations after their first component.

The notation comes from the source's configuration. For a file, it can also be detected, if exactly
one notation matches all cells of a column. Other strings are parsed in the plain format (`1234.5`,
`2024-01-31`) and rejected if they are ambiguous. Strings in databases and JSON are usually
machine-generated, so there `59.437` is read as less than 60, unless another value in the column has
a comma or several points.
"""

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Literal

from contracts.catalogue import SourceField

Notation = Literal["point", "comma", "year-first", "day-first", "month-first"]

_BLANKS = " \u00a0\u202f'’"
_LEAD = "[1-9][0-9]{0,2}"
"""The digits before the first thousands separator."""

_EXPONENT = "([eE][+-]?[0-9]+)?"
"""An optional exponent. It cannot be combined with thousands separators."""

_MONTH, _DAY, _YEAR = "(0?[1-9]|1[0-2])", "(0?[1-9]|[12][0-9]|3[01])", "([0-9]{4})"
TIME = r"([T ]+[0-9]{1,2}:[0-9]{2}(:[0-9]{2}([.,][0-9]+)?)?( ?(Z|[+-][0-9]{2}(:?[0-9]{2})?))?)?"

"""A pattern for the optional time after a date."""

PATTERNS: Mapping[Notation, str] = {
    "point": rf"[+-]?([0-9]*(\.[0-9]*)?{_EXPONENT}|{_LEAD}([,{_BLANKS}][0-9]{{3}})+(\.[0-9]*)?)",
    "comma": rf"[+-]?([0-9]*(,[0-9]*)?{_EXPONENT}|{_LEAD}([.{_BLANKS}][0-9]{{3}})+(,[0-9]*)?)",
    "year-first": rf"{_YEAR}[-/.]{_MONTH}[-/.]{_DAY}{TIME}|[0-9]{{8}}",
    "day-first": rf"{_DAY}[-/.] ?{_MONTH}[-/.] ?{_YEAR}{TIME}",
    "month-first": rf"{_MONTH}[-/]{_DAY}[-/]{_YEAR}{TIME}",
}
"""A pattern for each notation, valid in both Python and DuckDB."""

_COMPILED = {notation: re.compile(pattern) for notation, pattern in PATTERNS.items()}
_SEPARATORS = re.compile(f"[{_BLANKS}]")

UNREADABLE = "?"
"""Replaces a cell that does not match its notation. It parses as neither a number nor a date."""

NUMBERS: tuple[Notation, ...] = ("point", "comma")
DATES: tuple[Notation, ...] = ("year-first", "day-first", "month-first")

DETECTION_TTL_S = 3_600.0
"""How long a source's detected notation or pagination behaviour is cached, in seconds."""


class AmbiguousNotation(ValueError):
    """A column's notation is ambiguous. The message says which setting resolves it."""


class NotationDetector:
    """Detects whether decimals that a database or JSON stores as strings use the plain format.

    It is used if no notation is configured. The first ambiguous value triggers a sample of its
    column, and the result is cached for DETECTION_TTL_S. Once any value of the column is seen in a
    local notation, all its ambiguous values are rejected.

    Args:
        sample_column: Returns many values of a field's column, or none if the source cannot be
            read.
    """

    def __init__(self, sample_column: Callable[[SourceField], Sequence[object]]) -> None:
        self._sample_column = sample_column
        self._localized_fields: set[str] = set()
        self._plain_until_s: dict[str, float] = {}

    def is_plain(self, field: SourceField, cell: str) -> bool:
        """Return whether an ambiguous string should be read in the plain format.

        This is never so for integers, because software does not write 1 as `1.000`.
        """
        if field.type != "decimal":
            return False
        if _is_localized(cell):
            self._localized_fields.add(field.name)
        if field.name in self._localized_fields:
            return False
        if time.monotonic() < self._plain_until_s.get(field.name, 0.0):
            return True
        values = self._sample_column(field)
        if any(map(_is_localized, values)):
            self._localized_fields.add(field.name)
        elif values:
            self._plain_until_s[field.name] = time.monotonic() + DETECTION_TTL_S
        return bool(values) and field.name not in self._localized_fields


def _is_localized(value: object) -> bool:
    """Return whether a value is a string with a comma or with several points."""
    return isinstance(value, str) and ("," in value or value.count(".") > 1)


def choose_notation(
    notations: tuple[Notation, ...], matches_by_cell: Collection[Collection[Notation]]
) -> Notation:
    """Return the only notation that all cells match, or the first one if there are no cells.

    Args:
        matches_by_cell: The notations that each cell matches, omitting cells that match none.

    Raises:
        AmbiguousNotation: Several notations match all cells, or none does.
    """
    if not matches_by_cell:
        return notations[0]
    common = [
        notation
        for notation in notations
        if all(notation in matches for matches in matches_by_cell)
    ]
    if len(common) == 1:
        return common[0]
    reason = "" if common else "the cells use different formats; "
    raise AmbiguousNotation(f"{reason}{_HINTS[notations]} in the source's configuration")


_HINTS = {
    NUMBERS: 'is a comma its decimal sign? Set decimal_sign = "," or "."',
    DATES: 'does the day or the month come first? Set dates = "day-first" or another',
}


def check_unambiguous(
    field: SourceField, cell: str, detector: NotationDetector | None = None
) -> None:
    """Raise AmbiguousNotation if a number or date string has two possible meanings.

    For example, `1.234` may be more than a thousand, and `01/02/2024` may be in January. A
    `detector` can resolve ambiguous decimals.
    """
    if field.type in ("integer", "decimal"):
        alternatives = NUMBERS if "," in cell else ("comma",) if "." in cell else ()
        notations = NUMBERS
    else:
        alternatives = () if cell[4:5] == "-" else ("day-first", "month-first")
        notations = DATES
    if not any(_COMPILED[notation].fullmatch(cell) for notation in alternatives):
        return
    if detector is None or not detector.is_plain(field, cell):
        raise AmbiguousNotation(f"{_HINTS[notations]} in the source's configuration")


def to_plain(notation: Notation, cell: str) -> str:
    """Convert a cell to the plain format, `1234.5` or `2024-01-31`.

    Dates that are already plain are accepted in any date notation.

    Returns:
        The converted string, "" if the cell is blank, or UNREADABLE if it does not match.
    """
    cell = cell.strip()
    if notation in DATES[1:] and cell[4:5] == "-":
        notation = "year-first"
    match = _COMPILED[notation].fullmatch(cell)
    if match is None:
        return UNREADABLE if cell else cell
    if notation in NUMBERS:
        cell = _SEPARATORS.sub("", cell)
        thousands, decimal_separator = (",", ".") if notation == "point" else (".", ",")
        return cell.replace(thousands, "").replace(decimal_separator, ".")
    if cell.isdigit():
        return cell
    first, second, third = match[1], match[2], match[3]
    year, month, day = {
        "year-first": (first, second, third),
        "day-first": (third, second, first),
        "month-first": (third, first, second),
    }[notation]
    time = (match[4] or "").strip(" T").replace(",", ".").replace(" ", "")
    hour, colon, rest = time.partition(":")
    return f"{year}-{month:0>2}-{day:0>2}" + (f"T{hour:0>2}:{rest}" if colon else "")
