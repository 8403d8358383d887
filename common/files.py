"""Atomic and durable replacement of files. These functions raise `OSError`."""

import glob
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

_NAME_BYTES_MAX = 255
_RANDOM_DIGITS = 16


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file atomically and durably."""
    with open_replacement(path) as file:
        file.write(content)


@contextmanager
def open_replacement(
    path: Path, *, mode: int = 0o666, fsync_parent: bool = True
) -> Iterator[BinaryIO]:
    """Yield a temporary file that is fsynced and atomically replaces `path` on a clean exit.

    On failure the old file is left in place. A symbolic link at `path` is replaced, not followed.

    Args:
        mode: Permissions of the new file. The umask applies.
        fsync_parent: Make the replacement durable, which needs permission to read the directory.
    """
    temporary = path.with_name(_temporary_prefix(path) + secrets.token_hex(_RANDOM_DIGITS // 2))
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        temporary.replace(path)
        if fsync_parent:
            fsync_directory(path.parent)
    finally:
        temporary.unlink(missing_ok=True)


def find_temporary_files(path: Path) -> list[Path]:
    """Return the temporary files of unfinished replacements of `path`."""
    pattern = glob.escape(_temporary_prefix(path)) + "[0-9a-f]" * _RANDOM_DIGITS
    return list(path.parent.glob(pattern))


def _temporary_prefix(path: Path) -> str:
    name = path.name
    while len(os.fsencode(f".{name}.")) + _RANDOM_DIGITS > _NAME_BYTES_MAX:
        name = name[:-1]
    return f".{name}."


def fsync_directory(directory: Path) -> None:
    """Fsync a directory, which makes creations and renames in it durable. Raises `OSError`."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
