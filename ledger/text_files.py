"""Undoes what mail programs, editors and shells do to a text file between operating systems."""

import codecs

MARK_BYTES_MAX = len(codecs.BOM_UTF8)
"""Length of the longest byte order mark that `select_codec` recognizes."""


def select_codec(start: bytes) -> str:
    """Return the codec for a user's text that starts with these bytes. It drops a byte order mark.

    Text is UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell's `>` writes it.
    """
    is_utf16 = start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return "utf-16" if is_utf16 else "utf-8-sig"


def decode_text(data: bytes) -> str:
    """Decode a user's text, and keep its line endings. Raises UnicodeDecodeError."""
    return data.decode(select_codec(data))


def normalize_text(data: bytes) -> bytes:
    """Return text as UTF-8 without a byte order mark, with LF line endings and one final LF.

    Every text format has exactly this form, so an intact file is returned unchanged, and its
    parser still accepts only one encoding. No format can contain a literal carriage return.

    Args:
        data: If `decode_text` refuses it, it is returned unchanged, for the parser to reject.
    """
    try:
        text = decode_text(data)
    except UnicodeDecodeError:
        return data
    return text.replace("\r\n", "\n").rstrip("\r\n").encode() + b"\n"
