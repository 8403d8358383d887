"""Reads text files that users pass to commands, whichever operating system saved them last."""

import codecs
import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from ledger.text_files import normalize_text


def read_text_file(path: Path, *, bytes_max: int | None = None) -> bytes:
    """Return a file's content as `normalize_text` converts it. Raises OSError.

    Args:
        bytes_max: The format's size limit. A larger file yields more bytes than this, but is not
            read to its end.
    """
    if bytes_max is None:
        return normalize_text(path.read_bytes())
    raw_bytes_max = 4 * bytes_max  # a line feed grows most: to four bytes as CRLF in UTF-16
    with path.open("rb") as file:
        data = file.read(raw_bytes_max + 1)
    return data if len(data) > raw_bytes_max else normalize_text(data)


def read_text_lines(file: IO[bytes], *, line_length_max: int) -> Iterator[bytes]:
    """Yield the lines of a file of any size as UTF-8, from its start. Longer lines are split."""
    file.flush()
    is_utf16 = os.pread(file.fileno(), 2, 0) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    encoding, errors = ("utf-16", "replace") if is_utf16 else ("utf-8-sig", "surrogateescape")
    with open(file.fileno(), encoding=encoding, errors=errors, closefd=False) as text:
        text.seek(0)
        while line := text.readline(line_length_max + 1):
            yield line.encode(errors="surrogateescape")
