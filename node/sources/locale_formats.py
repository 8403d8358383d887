"""Notations of numbers and dates in texts: `1,234.5` or `1.234,5`, day or month first.

The source's configuration names the notation. If it does not, the cells of a file's column show it,
if all of them fit only one. Other texts are read as `1234.5` and `2024-01-31`, and refused if they
can mean something else. Databases and JSON contain texts that programs write. So `59.437` is less
than 60 there, unless another text of the column has a comma or several points.
"""

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Literal

from contracts.catalogue import SourceField

Notation = Literal["point", "comma", "year-first", "day-first", "month-first"]

_BLANKS = " \u00a0\u202f'’"
_LEAD = "[1-9][0-9]{0,2}"
"""Digits before the first group of thousands."""

_POWER = "([eE][+-]?[0-9]+)?"
"""An exponent. Numbers with one have no groups of thousands."""

_MONTH, _DAY, _YEAR = "(0?[1-9]|1[0-2])", "(0?[1-9]|[12][0-9]|3[01])", "([0-9]{4})"
TIME = r"([T ]+[0-9]{1,2}:[0-9]{2}(:[0-9]{2}([.,][0-9]+)?)?( ?(Z|[+-][0-9]{2}(:?[0-9]{2})?))?)?"

"""Pattern of a time that may follow a date."""

PATTERNS: Mapping[Notation, str] = {
    "point": rf"[+-]?([0-9]*(\.[0-9]*)?{_POWER}|{_LEAD}([,{_BLANKS}][0-9]{{3}})+(\.[0-9]*)?)",
    "comma": rf"[+-]?([0-9]*(,[0-9]*)?{_POWER}|{_LEAD}([.{_BLANKS}][0-9]{{3}})+(,[0-9]*)?)",
    "year-first": rf"{_YEAR}[-/.]{_MONTH}[-/.]{_DAY}{TIME}|[0-9]{{8}}",
    "day-first": rf"{_DAY}[-/.] ?{_MONTH}[-/.] ?{_YEAR}{TIME}",
    "month-first": rf"{_MONTH}[-/]{_DAY}[-/]{_YEAR}{TIME}",
}
"""Patterns of cells in each notation, for Python and DuckDB."""

_COMPILED = {notation: re.compile(pattern) for notation, pattern in PATTERNS.items()}
_SEPARATORS = re.compile(f"[{_BLANKS}]")

UNREADABLE = "?"
"""Replaces a cell that does not fit its column's notation. It is no number and no date."""

NUMBERS: tuple[Notation, ...] = ("point", "comma")
DATES: tuple[Notation, ...] = ("year-first", "day-first", "month-first")

LOOKED_S = 3_600.0
"""Seconds for which the node relies on how a source has written its texts or cut its answers."""


class Ambiguous(ValueError):
    """A column can be read in two ways. The text says why, and which setting decides."""


class TextColumns:
    """Columns of decimals that a database or JSON has as texts, without a configured notation.

    The first text with two meanings makes the source read its column, and again after LOOKED_S. If
    a text there, or one that is read later, is in local notation, all texts with two meanings are
    refused from then on.
    """

    def __init__(self, look: Callable[[SourceField], Sequence[object]]) -> None:
        """look: returns many values of a field's column, or none if the source cannot be read."""
        self._look = look
        self._local: set[str] = set()
        self._plain_until_s: dict[str, float] = {}

    def is_plain(self, field: SourceField, cell: str) -> bool:
        """Return whether a text with two meanings is in plain notation.

        Integers are not, because programs do not write `1.000` for 1.
        """
        if field.type != "decimal":
            return False
        if _is_local(cell):
            self._local.add(field.name)
        if field.name in self._local:
            return False
        if time.monotonic() < self._plain_until_s.get(field.name, 0.0):
            return True
        values = self._look(field)
        if any(map(_is_local, values)):
            self._local.add(field.name)
        elif values:
            self._plain_until_s[field.name] = time.monotonic() + LOOKED_S
        return bool(values) and field.name not in self._local


def _is_local(value: object) -> bool:
    """Return whether a decimal is a text with a comma or with several points."""
    return isinstance(value, str) and ("," in value or value.count(".") > 1)


def chosen(notations: tuple[Notation, ...], fitting: Collection[Collection[Notation]]) -> Notation:
    """Return the only notation that all cells fit, or the first of `notations` without cells.

    fitting: the notations that each cell fits. Cells that fit none are left out. Raises Ambiguous
    if all cells fit several notations, or if no notation fits all cells.
    """
    if not fitting:
        return notations[0]
    common = [each for each in notations if all(each in fits for fits in fitting)]
    if len(common) == 1:
        return common[0]
    reason = "" if common else "some cells are written in one way, others in another; "
    raise Ambiguous(f"{reason}{_ASKED[notations]} in the source's configuration")


_ASKED = {
    NUMBERS: 'is a comma its decimal sign? Set decimal_sign = "," or "."',
    DATES: 'does the day or the month come first? Set dates = "day-first" or another',
}


def check_plain(field: SourceField, cell: str, columns: TextColumns | None = None) -> None:
    """Raise Ambiguous if the text of a number or date has two meanings.

    `1.234` may be more than a thousand, and `01/02/2024` may be in January. columns: knows which
    decimals are in plain notation; None if unknown.
    """
    if field.type in ("integer", "decimal"):
        others = NUMBERS if "," in cell else ("comma",) if "." in cell else ()
        notations = NUMBERS
    else:
        others = () if cell[4:5] == "-" else ("day-first", "month-first")
        notations = DATES
    if not any(_COMPILED[each].fullmatch(cell) for each in others):
        return
    if columns is None or not columns.is_plain(field, cell):
        chosen(notations, [notations])


def plain(notation: Notation, cell: str) -> str:
    """Convert a cell to plain notation, `1234.5` or `2024-01-31`.

    Returns UNREADABLE if it does not fit the notation, and "" if it is blank. Dates that are plain
    already do not change.
    """
    cell = cell.strip()
    if notation in DATES[1:] and cell[4:5] == "-":
        notation = "year-first"
    found = _COMPILED[notation].fullmatch(cell)
    if found is None:
        return UNREADABLE if cell else cell
    if notation in NUMBERS:
        cell = _SEPARATORS.sub("", cell)
        thousands, sign = (",", ".") if notation == "point" else (".", ",")
        return cell.replace(thousands, "").replace(sign, ".")
    if cell.isdigit():
        return cell
    first, second, third = found[1], found[2], found[3]
    year, month, day = {
        "year-first": (first, second, third),
        "day-first": (third, second, first),
        "month-first": (third, first, second),
    }[notation]
    time = (found[4] or "").strip(" T").replace(",", ".").replace(" ", "")
    hour, colon, rest = time.partition(":")
    return f"{year}-{month:0>2}-{day:0>2}" + (f"T{hour:0>2}:{rest}" if colon else "")
