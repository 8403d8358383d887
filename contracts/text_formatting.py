"""Formats counts and untrusted text for messages."""

import unicodedata

JOINERS_AND_MARKS = "\u200c\u200d\u200e\u200f\u061c"
"""ZWNJ, ZWJ, LRM, RLM and ALM: invisible characters that languages such as Persian need."""


def format_count(count: int, noun: str) -> str:
    """Format a count with a noun that has a regular plural: "1 row", "2 rows"."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def is_printable(text: str) -> bool:
    """Like `str.isprintable`, but also accept `JOINERS_AND_MARKS`."""
    return text.isprintable() or all(c.isprintable() or c in JOINERS_AND_MARKS for c in text)


def escape_control_characters(text: str, *, preserve: str = "") -> str:
    """Escape Unicode control and format characters, which could hide or reverse adjacent text.

    `JOINERS_AND_MARKS` are preserved.

    Args:
        preserve: Additional characters to leave unescaped.
    """
    if text.isprintable():
        return text
    for character in sorted(set(text).difference(JOINERS_AND_MARKS, preserve)):
        if unicodedata.category(character) in ("Cc", "Cf"):
            text = text.replace(character, character.encode("unicode_escape").decode("ascii"))
    return text
