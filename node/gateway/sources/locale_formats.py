"""Locale-specific number and date formats: `1,234.5` or `1.234,5`, day first or month first.

Such a format is called a notation. Number notations are named after their decimal separator
(`point`, `comma`), and date notations after their first component.

The notation comes from the source's configuration. Without one, only the plain format (`1234.5`,
`2024-01-31`) is read, and only where no notation gives it another meaning, as one does to `1.234`.
"""

import re
from collections.abc import Mapping
from typing import Literal

from contracts.catalogue import SourceField

Notation = Literal["point", "comma", "year-first", "day-first", "month-first"]

_BLANKS = " \u00a0\u202f'’"
"""The spaces and apostrophes that separate thousands in either number notation."""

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

ISO_8601 = (
    r"([0-9]{4})(-[0-9]{2}-[0-9]{2}|[0-9]{4})"
    r"(?:[Tt ]([0-9]{2})(?::?([0-9]{2})(?::?([0-9]{2})(?:[.,]([0-9]+))?)?)?"
    r" ?(Z|[+-][0-9]{2}(?::?[0-9]{2})?)?)?"
)
"""A pattern for the plain format: a calendar date of ISO 8601, optionally with a time."""

_ISO_8601 = re.compile(ISO_8601)
_COMPILED = {notation: re.compile(pattern) for notation, pattern in PATTERNS.items()}
_SEPARATORS = re.compile(f"[{_BLANKS}]")

UNREADABLE = "?"
"""Replaces a cell that does not match its notation. It parses as neither a number nor a date."""

NUMBERS: tuple[Notation, ...] = ("point", "comma")
DATES: tuple[Notation, ...] = ("year-first", "day-first", "month-first")

GROUPED = rf"[+-]?{_LEAD}\.[0-9]{{3}}"
"""A pattern for the plain numbers whose point may also separate thousands."""

FLOAT_SUFFIX = "[.,]0+"
"""A pattern for what programs append to a whole number that they have read as a float."""

_GROUPED = re.compile(GROUPED)
_LOCAL_NUMBER = re.compile(rf"[,{_BLANKS}]|\..*\.")


class AmbiguousNotation(ValueError):
    """A value needs a declared notation. The message says which setting declares it."""


def check_unambiguous(field: SourceField, cell: str) -> None:
    """Raise AmbiguousNotation if a number or date string cannot be read without a notation.

    For example, `1.234` may be more than a thousand, and `01/02/2024` may be in January.
    """
    if field.type in ("integer", "decimal"):
        is_local = bool(_GROUPED.fullmatch(cell) or _LOCAL_NUMBER.search(cell))
        notations, remedy = NUMBERS, 'is a comma its decimal sign? Set decimal_sign = "," or "."'
    else:
        is_local = not ((cell[4:5] == cell[7:8] == "-" and cell[8:10].isdigit()) or cell.isdigit())
        notations = DATES
        remedy = 'which part comes first? Set dates = "day-first", "month-first" or "year-first"'
    if is_local and any(_COMPILED[notation].fullmatch(cell) for notation in notations):
        raise AmbiguousNotation(f"{remedy} in the source's configuration")


def describe_grouped_digits(notation: Notation) -> str:
    """Return a pattern for a whole number of 4 to 18 digits with thousands separators."""
    return f"-?{_LEAD}([{',' if notation == 'point' else '.'}{_BLANKS}][0-9]{{3}}){{1,5}}"


def describe_spoiled_codes(width: int) -> str:
    """Return a pattern for what spreadsheets make of codes with at least this many digits."""
    too_short = f"|[0-9]{{1,{width - 1}}}" if width > 1 else ""
    return f'\'[0-9]+|="[0-9]+"|[0-9]+{FLOAT_SUFFIX}{too_short}'


def expand_iso_8601(cell: str) -> str:
    """Return a date or time in the extended format, or UNREADABLE if it does not match ISO_8601.

    Python's own parser accepts more, depending on its version.
    """
    match = _ISO_8601.fullmatch(cell)
    if match is None:
        return UNREADABLE
    year, rest, hour, minute, second, fraction, zone = match.groups()
    date = f"{year}-{rest.lstrip('-')[:2]}-{rest[-2:]}"
    if hour is None:
        return date
    return f"{date}T{hour}:{minute or '00'}:{second or '00'}.{fraction or '0'}{zone or ''}"


def to_plain(notation: Notation, cell: str) -> str:
    """Convert a cell to the plain format, `1234.5` or `2024-01-31`.

    Dates that are already plain are accepted in any date notation.

    Returns:
        The converted string, "" if the cell is blank, or UNREADABLE if it does not match.
    """
    cell = cell.strip()
    if notation in DATES[1:] and cell[4:5] == "-" and cell[:4].isdigit():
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
