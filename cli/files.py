"""Writes the files that commands produce."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from common.files import open_replacement
from common.paths import is_regular_file, path_exists


def choose_mode(path: Path, *, is_public: bool) -> int:
    """Return the permissions of an output file, before the umask.

    Only its owner can read it, unless it replaces a file that somebody has opened to a group alone.
    The Python client, which shares no code with the commands, does the same.

    Args:
        is_public: Whether it holds only what every member can read on the ledger.
    """
    default = 0o666 if is_public else 0o600
    mode = path.stat().st_mode & 0o777 if path_exists(path) else default
    return mode if is_public or not mode & 0o007 else default


@contextmanager
def open_output_file(path: Path, *, is_public: bool = False) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `path` on a clean exit.

    A device or a pipe, such as /dev/null, is written directly.

    Args:
        is_public: See `choose_mode`.

    Raises:
        OSError: The file cannot be written.
    """
    if path_exists(path) and not is_regular_file(path):
        with path.open("wb") as device:
            yield device
        return
    target = path.resolve()
    mode = choose_mode(target, is_public=is_public)
    # The user may have chosen a directory that is writable but not readable.
    with open_replacement(target, mode=mode, fsync_parent=False) as file:
        yield file
