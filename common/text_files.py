"""Reads the text files and uploads of users, whichever operating system saved them last."""

import codecs
import os
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import IO

from common.paths import is_regular_file
from ledger.text_files import MARK_BYTES_MAX, normalize_text, select_codec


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
    encoding = select_codec(os.pread(file.fileno(), MARK_BYTES_MAX, 0))
    errors = "replace" if encoding == "utf-16" else "surrogateescape"
    with open(file.fileno(), encoding=encoding, errors=errors, closefd=False) as text:
        text.seek(0)
        while line := text.readline(line_length_max + 1):
            yield line.encode(errors="surrogateescape")


def read_standard_input() -> str:
    """Return the text of a pipe or redirected file, with U+FFFD for undecodable bytes."""
    return normalize_text(sys.stdin.buffer.read()).decode(errors="replace")


def read_pem_file(path: Path) -> str:
    """Return a PEM file as the ASCII that `ssl` requires. Raises OSError."""
    return read_text_file(path).decode("ascii", "ignore")  # only comments have other characters


def is_utf16_file(path: Path) -> bool:
    """Return whether a regular file is UTF-16, which OpenSSL cannot read. Raises OSError."""
    if not is_regular_file(path):
        return False
    with path.open("rb") as file:
        return select_codec(file.read(MARK_BYTES_MAX)) == "utf-16"


async def transcode_stream(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield a text stream as UTF-8 without a byte order mark. Invalid text stays invalid."""
    start = b""
    async for chunk in chunks:
        start += chunk
        if len(start) >= MARK_BYTES_MAX:
            break
    if select_codec(start) == "utf-16":
        decode = codecs.getincrementaldecoder("utf-16")("surrogatepass").decode
        yield decode(start).encode(errors="surrogatepass")
        async for chunk in chunks:
            yield decode(chunk).encode(errors="surrogatepass")
    else:
        yield start.removeprefix(codecs.BOM_UTF8)
        async for chunk in chunks:
            yield chunk
