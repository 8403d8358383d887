"""Reading of files in a folder that others made. Its links could lead to an auditor's own files."""

import errno
import os
from pathlib import Path
from stat import S_ISREG


class Irregular(OSError):
    """A link, a device or a file that is too large."""


def read_regular(path: Path, bytes_max: int) -> bytes:
    """Return the content of a regular file. Raises OSError, Irregular for any other."""
    with open(path, "rb", opener=_unfollowed) as file:
        facts = os.fstat(file.fileno())
        if not S_ISREG(facts.st_mode):
            raise Irregular(errno.EINVAL, "it is no regular file")
        if facts.st_size > bytes_max:
            raise Irregular(errno.EFBIG, f"it has more than {bytes_max} bytes")
        return file.read(facts.st_size)


def _unfollowed(path: str, flags: int) -> int:
    try:
        return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise Irregular(errno.ELOOP, "it is a link") from None
        raise
