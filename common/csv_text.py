"""Writes CSV for people, which a spreadsheet neither runs nor alters (CWE-1236).

A spreadsheet in a European locale splits a line at semicolons, and some split it at tabs. It then
ignores the quotes around a cell, so each semicolon, tab or line break in the text can start a cell
of its own. Each of these parts is therefore escaped like a whole cell.

Dataset exports are for programs and keep every value unchanged. `has_formula` only examines them.
"""

import csv
import io
import re
from collections.abc import Iterable, Sequence

_PART = re.compile(r"[^;\t\r\n]+")
_IGNORED, _SIGN = r'[\s\x00-\x1f"]*+', r"[-=+@\uff0d\uff1d\uff0b\uff20]"
_FORMULA = re.compile(_IGNORED + _SIGN)
_HARMLESS = (
    r"[-+] ?[$€£¥]?[\d.,' ]*+(?:e[-+]?\d++)? ?[%$€£¥]?"  # a number, or a sign alone
    r"|[+\uff0b][\d\s()./-]++(?:(?:x|ext\.?) ?\d++)?"  # a telephone number
    r"|-++"
)
_SIGN_OUTSIDE_WORD = re.compile(rf"{_SIGN}(?<!\w.)")
_LIVE_PART = re.compile(rf";{_IGNORED}(?={_SIGN})(?!(?:{_HARMLESS})\s*+(?:;|$))", re.IGNORECASE)
_ADDRESS = r"\d++ [^\W\d]++[ ,][\w ,.()]*+(?:;|$)"  # two operands in a row, and no operator
_JOINED_CALL = re.compile(rf";[-+][^;,]*+,(?!{_ADDRESS})\d[^;]*?[^\W\d][(|]")
"""A line that is not split at commas, in which the cells -1 and 2+f() read as -1,2+f()."""

_LOSSY_NUMBER = re.compile(r"0\d+|\d{12,}|\d+[eE]\d+")
"""Strings that Excel reads as numbers, and then rounds or strips of leading zeros."""

_EXCEL_INTEGER_MAX = 10**15 - 1


def format_csv_row(values: Iterable[object]) -> str:
    """Format a row (RFC 4180), with an apostrophe before whatever a spreadsheet would run or alter.

    None is an empty cell.
    """
    cells = [_format_cell(value) for value in values]
    # Unless the line is split at commas, the cells -1 and 2+f() read as the formula -1,2+f().
    if len(cells) > 1 and cells[0].startswith("-"):
        cells[0] = f"'{cells[0]}"
    line = io.StringIO()
    csv.writer(line).writerow(cells)
    return line.getvalue()


def may_have_formula(lines: str) -> bool:
    """Return False if whole lines of CSV need no parsing, because no cell starts with a sign."""
    return _SIGN_OUTSIDE_WORD.search(lines) is not None


def has_formula(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether a spreadsheet would run any of these cells if they were saved unchanged.

    Signed numbers and telephone numbers are no formulas. Many rows at once are much faster.
    """
    return bool(
        _LIVE_PART.search(_join_parts(map(";".join, rows)))
        or _JOINED_CALL.search(_join_parts(map(",".join, rows)))
    )


def _join_parts(lines: Iterable[str]) -> str:
    """Return one string in which each `_PART` follows a semicolon."""
    return f";{';'.join(lines)}".replace("\t", ";").replace("\r", ";").replace("\n", ";")


def _format_cell(value: object) -> str:
    if isinstance(value, str):
        text = _PART.sub(_escape_formula, value)
        needs_prefix = text.startswith(("\t", "\r", "\n")) or _LOSSY_NUMBER.fullmatch(text)
        return f"'{text}" if needs_prefix else text
    if isinstance(value, int) and abs(value) > _EXCEL_INTEGER_MAX:
        return f"'{value}"
    return "" if value is None else str(value)


def _escape_formula(part: re.Match[str]) -> str:
    return f"'{part[0]}" if _FORMULA.match(part[0]) else part[0]
