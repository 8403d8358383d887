"""Safe reading of untrusted directories, whose symlinks could point to the auditor's own files."""

import errno
import os
from pathlib import Path
from stat import S_ISREG


class UnsafeFile(OSError):
    """The path is a symlink, is not a regular file, or is too large."""


def read_regular_file(path: Path, bytes_max: int) -> bytes:
    """Return the content of a regular file, without following a symlink.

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
        return file.read(stat.st_size)


def _open_nofollow(path: str, flags: int) -> int:
    try:
        return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise UnsafeFile(errno.ELOOP, "it is a symbolic link") from None
        raise
