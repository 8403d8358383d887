"""Safe reading of untrusted directories, whose symlinks could point to the auditor's own files."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from stat import S_ISREG
from typing import BinaryIO


class UnsafeFile(OSError):
    """The path is a symlink, is not a regular file, or is too large."""


def read_regular_file(path: Path, bytes_max: int) -> bytes:
    """Read a whole file. Raises the errors of `open_regular_file`."""
    with open_regular_file(path, bytes_max) as file:
        size_bytes = os.fstat(file.fileno()).st_size
        return file.read(min(size_bytes, bytes_max))  # it may have grown


@contextmanager
def open_regular_file(path: Path, bytes_max: int) -> Iterator[BinaryIO]:
    """Open a file for reading, without following a symlink.

    Raises:
        UnsafeFile: The path is not a regular file of at most `bytes_max` bytes.
        OSError: The file cannot be read.
    """
    with open(path, "rb", opener=_open_nofollow) as file:
        stat = os.fstat(file.fileno())
        if not S_ISREG(stat.st_mode):
            raise UnsafeFile(errno.EINVAL, "it is not a regular file")
        if stat.st_size > bytes_max:
            raise UnsafeFile(errno.EFBIG, f"it is larger than {bytes_max} bytes")
        yield file


def _open_nofollow(path: str, flags: int) -> int:
    try:
        return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise UnsafeFile(errno.ELOOP, "it is a symbolic link") from None
        raise
