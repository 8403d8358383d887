"""Writes the files that commands produce."""

import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from common.files import open_replacement


@contextmanager
def open_output_file(path: Path) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `path` on a clean exit, and keeps its permissions.

    A device or a pipe, such as /dev/null, is written directly.

    Raises:
        OSError: The file cannot be written.
    """
    if path.exists() and not path.is_file():
        with path.open("wb") as device:
            yield device
        return
    target = path.resolve()
    mode = stat.S_IMODE(target.stat().st_mode) if target.exists() else 0o666
    # The user may have chosen a directory that is writable but not readable.
    with open_replacement(target, mode=mode, fsync_parent=False) as file:
        yield file
