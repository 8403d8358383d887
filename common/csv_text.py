"""Protects text in a CSV file from being run or altered by a spreadsheet (CWE-1236)."""

import re

_FORMULA = re.compile(r"[\t\r\n]|[\s\x00-\x1f]*[-=+@\uff0d\uff1d\uff0b\uff20]")
_LOSSY_NUMBER = re.compile(r"0\d+|\d{12,}|\d+[eE]\d+")
"""Strings that Excel reads as numbers, and then rounds or strips of leading zeros."""


def escape_csv_text(text: str) -> str:
    """Prepend an apostrophe to text that a spreadsheet would read as a formula or a number."""
    return f"'{text}" if _FORMULA.match(text) or _LOSSY_NUMBER.fullmatch(text) else text
