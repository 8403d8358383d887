"""Checks whether a file exists, and raises an error if that cannot be determined.

`Path.exists`, `is_file` and `is_dir` return False after any error. A store that is only unreadable
would then be taken for a missing one, and be left out of a backup or created again.
"""

import errno
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    """Return whether a path leads to a file of any type. Raises OSError if that is unknown."""
    return _read_mode(path) is not None


def is_regular_file(path: Path) -> bool:
    """Return whether a path leads to a regular file. Raises OSError if that is unknown."""
    return stat.S_ISREG(_read_mode(path) or 0)


def is_directory(path: Path) -> bool:
    """Return whether a path leads to a directory. Raises OSError if that is unknown."""
    return stat.S_ISDIR(_read_mode(path) or 0)


def _read_mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise
