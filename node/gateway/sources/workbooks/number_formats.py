"""Interprets a number of an XLSX or XLS file by its format (ECMA-376 part 1, §18.8.31).

A format can make a number a date, a time, a duration or a code such as `00123`. Any other format,
such as a currency or a percentage, leaves the number as it is.
"""

import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Literal

from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.workbooks.sheet import INVALID_DATE, ROUNDED, Cell, Unreadable

EXACT_MAX = 10**15 - 1
"""The largest number whose whole digits a spreadsheet keeps."""

CODE_CHARACTERS_MAX = 1_024
"""Maximum length of a format code, four times what Excel allows."""

BUILT_IN = {
    **dict.fromkeys([*range(14, 23), *range(27, 37), *range(50, 59), *range(71, 82)], "yyyy-mm-dd"),
    **dict.fromkeys([18, 19, 20, 21, 32, 33, 45, 47, 75, 76, 78, 80], "h:mm:ss"),
    **dict.fromkeys([46, 79], "[h]:mm:ss"),
    **dict.fromkeys([11, 48], "0E+0"),
}
"""An equivalent for each predefined format that matters, including East Asian and Thai ones."""

_Kind = Literal["number", "scientific", "date", "time", "duration", "code", "invisible"]

_TOKEN = re.compile(r'"[^"]*"|\[[^]]*\]|[\\_*].|General|G/[^\s;_"\\]+|.', re.IGNORECASE)
_DAY_MS, _MILLISECOND = 86_400_000, timedelta(milliseconds=1)
_EPOCH, _EARLY_EPOCH, _EPOCH_1904 = map(
    datetime.fromisoformat, ("1899-12-30", "1899-12-31", "1904-01-01")
)
_FALSE_LEAP_DAY = 60
"""The number of 29 February 1900, which only Excel's calendar has."""

_UNKNOWN_CODE = Unreadable("has a number format that adds digits; enter the value as text")
_INVISIBLE = Unreadable("has a number format that hides it; delete the value or the format")


def interpret(number: float, code: str, *, is_1904: bool) -> Cell:
    """Return what a number with this format code stands for.

    Args:
        is_1904: Whether the workbook counts days from 1904 instead of 1900.

    Raises:
        InvalidFile: The code is too long.
    """
    if len(code) > CODE_CHARACTERS_MAX:
        raise InvalidFile(f"a number format has over {CODE_CHARACTERS_MAX} characters; delete it")
    kind = _classify(code)
    if kind in ("date", "time", "duration"):
        try:
            return _to_temporal(number, kind, is_1904)
        except OverflowError, ValueError:
            return INVALID_DATE
    if kind == "invisible" and number > 0:
        return _INVISIBLE
    if abs(number) > EXACT_MAX and kind != "scientific":
        return ROUNDED
    return _to_code(number, code) if kind == "code" and number >= 0 else number


def _tokenize(code: str) -> list[str]:
    """Split the first section of a format, which applies to positive numbers."""
    tokens: list[str] = _TOKEN.findall(code)
    return tokens[: tokens.index(";")] if ";" in tokens else tokens


@lru_cache(1024)
def _classify(code: str) -> _Kind:
    tokens = _tokenize(code.lower())
    symbols = "".join(token for token in tokens if len(token) == 1)
    if code.startswith(";"):
        return "invisible"
    if re.search("[0#.]e[+-]", symbols):
        return "scientific"
    if any(re.fullmatch(r"\[(h+|m+|s+)\]", token) for token in tokens):
        return "duration"
    if not re.search("[0#?]", re.sub("s[.,]0+", "s", symbols)):
        if re.search("[hs]", symbols) and not re.search("[yd]", symbols):
            return "time"
        return "date" if re.search("[ymd]", symbols) else "number"
    is_padded = re.match("[^.]*0[^.]*[0#]", symbols) or re.match(r'"[^"]*[0-9]|\\[0-9]', code)
    return "code" if is_padded and not re.search("[,%?]", symbols) else "number"


def _to_temporal(days: float, kind: _Kind, is_1904: bool) -> Cell:
    elapsed = _MILLISECOND * round(days * _DAY_MS)  # spreadsheets show no finer unit
    if kind == "duration" or (kind == "time" and elapsed.days <= _FALSE_LEAP_DAY):
        return elapsed
    if is_1904:
        epoch = _EPOCH_1904
    elif elapsed and elapsed.days == 0:
        return elapsed
    elif days <= 0 or elapsed.days == _FALSE_LEAP_DAY:
        return INVALID_DATE
    else:
        epoch = _EARLY_EPOCH if elapsed.days < _FALSE_LEAP_DAY else _EPOCH
    timestamp = epoch + elapsed
    return timestamp if elapsed.seconds or elapsed.microseconds else timestamp.date()


def _to_code(number: float, code: str) -> Cell:
    """Fill the digit placeholders from the right. The first takes all remaining digits."""
    tokens = [token for token in _tokenize(code) if token[0] not in "[_*"]
    slots = [index for index, token in enumerate(tokens) if token in ("0", "#")]
    decimals = sum(slot > tokens.index(".") for slot in slots) if "." in tokens else 0
    if round(number, decimals) != number:
        return number  # a measurement, which the format would round
    if re.search(r"\[[<>=]", code):
        return _UNKNOWN_CODE
    digits = f"{number:.{decimals}f}".replace(".", "").lstrip("0")
    parts = [token.strip('"').removeprefix("\\") for token in tokens]
    for slot in reversed(slots):
        taken = digits if slot == slots[0] else digits[-1:]
        parts[slot] = taken or tokens[slot].replace("#", "")
        digits = digits[:-1]
    return "".join(parts).strip()
