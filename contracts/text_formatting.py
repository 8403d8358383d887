"""Formats counts and untrusted text for messages."""

import unicodedata


def format_count(count: int, noun: str) -> str:
    """Format a count with a noun that has a regular plural: "1 row", "2 rows"."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def escape_control_characters(text: str, *, preserve: str = "") -> str:
    """Escape Unicode control and format characters, which could hide or reverse adjacent text.

    Zero-width joiners and non-joiners are preserved, because many languages need them.

    Args:
        preserve: Additional characters to leave unescaped.
    """
    return "".join(
        character.encode("unicode_escape").decode("ascii")
        if unicodedata.category(character) in ("Cc", "Cf")
        and character not in "\u200c\u200d" + preserve
        else character
        for character in text
    )
