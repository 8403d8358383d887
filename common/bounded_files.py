"""The one way to read a user's file into memory: up to a limit, which a refusal names."""

import errno
import os
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

_PIECE_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class FileLimit:
    """The largest file of one kind.

    Attributes:
        kind: Completes "the limit for", such as `a genesis file`.
        remedy: What to do about a larger file.
    """

    kind: str
    bytes_max: int
    remedy: str = "Check that this is the right file."


class FileTooLarge(OSError):
    """A file exceeds its limit. `strerror` names the limit, and `remedy` says what to do."""

    code = "file-error"

    def __init__(self, source: Path | IO[bytes], limit: FileLimit) -> None:
        reason = f"it is larger than {format_size(limit.bytes_max)}, the limit for {limit.kind}"
        super().__init__(errno.EFBIG, reason, get_file_name(source))
        self.remedy = limit.remedy

    def __str__(self) -> str:
        """Return the file's name and the reason."""
        return f"{self.filename}: {self.strerror}"


def read_file(source: Path | IO[bytes], limit: FileLimit) -> bytes:
    """Return a whole file, or the rest of an open one. It may be a pipe or an endless device.

    Raises:
        FileTooLarge: The file exceeds the limit. It has not been read to its end.
        OSError: The file cannot be read.
    """
    if (content := read_up_to(source, limit.bytes_max)) is None:
        raise FileTooLarge(source, limit)
    return content


def read_up_to(source: Path | IO[bytes], bytes_max: int) -> bytes | None:
    """Return a file's content, or None if it is longer than `bytes_max`. Raises OSError."""
    if isinstance(source, Path) and os.stat(source).st_size > bytes_max:
        return None
    with source.open("rb") if isinstance(source, Path) else nullcontext(source) as file:
        pieces, room = [], bytes_max + 1
        # In pieces, because `read` reserves all the memory that it is asked for.
        while room and (piece := file.read(min(room, _PIECE_BYTES))):
            pieces.append(piece)
            room -= len(piece)
    return b"".join(pieces) if room else None


def get_file_name(source: Path | IO[bytes]) -> str:
    """Return the name of a file in messages."""
    return str(source if isinstance(source, Path) else getattr(source, "name", "the input"))


def format_size(size_bytes: int) -> str:
    """Return a size in the largest unit that shows it exactly, such as `4 MiB`."""
    for unit, unit_bytes in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if size_bytes % unit_bytes == 0:
            return f"{size_bytes // unit_bytes:,} {unit}"
    return f"{size_bytes:,} bytes"
