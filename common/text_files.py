"""Reads the text files and uploads of users, whichever operating system saved them last."""

import codecs
import os
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import IO

from common.bounded_files import FileLimit, FileTooLarge, read_up_to
from common.file_limits import PEM_FILE, SECRET_FILE
from common.paths import is_regular_file
from ledger.text_files import MARK_BYTES_MAX, normalize_text, select_codec


def read_text_file(source: Path | IO[bytes], limit: FileLimit) -> bytes:
    """Return a file's content as `normalize_text` converts it. Raises the errors of `read_file`.

    Args:
        limit: Applies to the converted text, so that mailing a file cannot make it too large.
    """
    # A line feed grows most: to two bytes as CRLF, and to four in UTF-16.
    data = read_up_to(source, 4 * limit.bytes_max + MARK_BYTES_MAX)
    if data is not None and (
        select_codec(data) == "utf-16"
        or len(data) - data.count(b"\r") <= limit.bytes_max + MARK_BYTES_MAX
    ):
        text = normalize_text(data)
        if len(text) <= limit.bytes_max + 1:  # the final line feed may have been added
            return text
    raise FileTooLarge(source, limit)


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
    """Return a secret from a pipe or redirected file, with U+FFFD for undecodable bytes."""
    return read_text_file(sys.stdin.buffer, SECRET_FILE).decode(errors="replace")


def read_pem_file(path: Path) -> str:
    """Return a PEM file as the ASCII that `ssl` requires. Raises OSError."""
    # Only comments have other characters.
    return read_text_file(path, PEM_FILE).decode("ascii", "ignore")


def is_plain_pem_file(path: Path) -> bool:
    """Return whether OpenSSL may read a file itself. Raises OSError.

    It cannot read UTF-16, and it would read a file or a device of any size to its end.
    """
    if not is_regular_file(path) or path.stat().st_size > PEM_FILE.bytes_max:
        return False
    with path.open("rb") as file:
        return select_codec(file.read(MARK_BYTES_MAX)) != "utf-16"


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
