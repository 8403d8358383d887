"""File helpers: atomic writes, secrets, and remedies for I/O errors.

Unless stated otherwise, these functions raise `Unavailable` on an I/O error.
"""

import contextlib
import ctypes
import errno
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from common.file_limits import PEM_FILE, SECRET_FILE
from common.files import find_temporary_files, fsync_directory, open_replacement
from common.paths import is_directory, path_exists
from common.permissions import is_private
from common.text_files import is_plain_pem_file, read_text_file
from ledger.text_files import decode_text
from node.errors import ConfigInvalid, NodeError, Unavailable

FILE_TIME_RESOLUTION_S = 2.0
"""Worst-case resolution of file timestamps (FAT). Changes closer together may look like one."""

ENVIRONMENT_PREFIX = "env:"
"""Marks the value of a secret setting as the name of an environment variable instead of a path."""

FREE_BYTES_MIN = 512 * 1024 * 1024
"""Free space below which a disk counts as full. The ledger store needs space for compaction."""

_DISK_FULL_REMEDY = "Free disk space (check `df -h`, and `df -i` for inodes), then try again."
_PERMISSION_REMEDY = (
    "Run this as root or as the node's user. If you did, note that root acts as that user: make it "
    "the file's owner with `chown`, and give it access to all parent directories."
)
INVOKING_UID = os.geteuid()
"""The user who started this process. Its terminal and environment outlast `become_owner`."""

_REMEDIES = {
    errno.ENOSPC: _DISK_FULL_REMEDY,
    errno.EDQUOT: _DISK_FULL_REMEDY,
    errno.EACCES: _PERMISSION_REMEDY,
    errno.EPERM: _PERMISSION_REMEDY,
    errno.ENOENT: "Check that the path is correct and that its disk is mounted.",
    errno.EROFS: (
        "The file system is read-only. Under systemd, add the directory to ReadWritePaths= with "
        "`systemctl edit concordat`. Otherwise remount it read-write."
    ),
    errno.EMFILE: (
        "Raise the node's open file limit, for example with LimitNOFILE=16384 in its systemd unit."
    ),
    errno.ENFILE: "Raise the system's open file limit: `sysctl fs.file-max`.",
    errno.EIO: "The disk is failing. Check `dmesg`, replace the disk, then try again.",
}
_DEFAULT_REMEDY = "Check the file and its disk, then try again."


def unavailable(error: OSError, path: Path | None = None) -> Unavailable:
    """Convert an `OSError` to `Unavailable` with a remedy. `path` overrides its file name."""
    filename = path if path is not None else error.filename
    prefix = "" if filename is None else f"{filename}: "
    remedy = getattr(error, "remedy", _REMEDIES.get(error.errno or 0, _DEFAULT_REMEDY))
    return Unavailable(f"{prefix}{error.strerror or error}", remedy=remedy)


def unreadable(error: OSError, setting: str) -> ConfigInvalid:
    """Convert an `OSError` from reading the file that a setting names."""
    message = f"{setting}: cannot read {error.filename}: {error.strerror}"
    return ConfigInvalid(message, remedy=unavailable(error).remedy)


def remedy_for_message(message: str) -> str:
    """Return the remedy for an I/O error that has only a message, such as one from LevelDB."""
    for number, remedy in _REMEDIES.items():
        if os.strerror(number) in message:
            return remedy
    return _DEFAULT_REMEDY


def get_file_version(path: str | Path) -> tuple[int, ...] | None:
    """Return a value that any later change will alter, or None if that is not guaranteed."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    if time.time() - status.st_ctime < FILE_TIME_RESOLUTION_S:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns


def check_private(path: Path, error: type[NodeError]) -> None:
    """Raise `error` unless a key or secret file `is_private`. Also raises `OSError`."""
    if not is_private(path):
        remedy = f"chmod 600 {path} (in a Kubernetes volume: `defaultMode: 0440` and an `fsGroup`)"
        raise error(f"{path} can be read by others", remedy=remedy)


def check_writable(path: Path) -> None:
    """Raise `OSError` if a file or directory exists, but this process cannot read and change it."""
    mode = os.R_OK | os.W_OK | (os.X_OK if is_directory(path) else 0)
    if not os.access(path, mode) and path_exists(path):
        number = errno.EROFS if os.statvfs(path).f_flag & os.ST_RDONLY else errno.EACCES
        raise OSError(number, os.strerror(number), str(path))


def read_secret(name: str, value: str, base: Path) -> str:
    """Read the password, token or PIN that a setting refers to, without surrounding whitespace.

    Args:
        name: Name of the setting in error messages, which never contain the secret.
        value: `env:VARIABLE`, or the path of a file.
        base: Directory against which a relative path is resolved.

    Raises:
        ConfigInvalid: The variable is unset or empty, the file is unreadable or accessible to other
            users, or the secret is not UTF-8.
    """
    source: str | Path = value
    try:
        if value.startswith(ENVIRONMENT_PREFIX):
            variable = value.removeprefix(ENVIRONMENT_PREFIX)
            if secret := decode_text(os.environb.get(variable.encode(), b"")).strip():
                return secret
            raise ConfigInvalid(
                f"the environment variable {variable} is unset or empty",
                remedy="Set it for the node, and for commands such as `concordat-node check`.",
            )
        source = base / value
        check_private(source, ConfigInvalid)
        return read_text_file(source, SECRET_FILE).decode().strip()
    except ConfigInvalid as error:
        raise ConfigInvalid(f"{name}: {error}", remedy=error.remedy) from None
    except OSError as error:
        raise unreadable(error, name) from None
    except UnicodeDecodeError:
        raise ConfigInvalid(f"{name}: {source} is not UTF-8 text") from None


@contextmanager
def temporary_file(content: bytes) -> Iterator[Path]:
    """Yield the path of a temporary file with this content, in memory if the system supports it.

    This keeps a private key off other disks, and works when the disk is full.
    """
    if (
        is_directory(Path("/proc/self/fd"))
        and (descriptor := create_memory_file("pem")) is not None
    ):
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            yield Path(f"/proc/self/fd/{file.fileno()}")
    else:
        with tempfile.NamedTemporaryFile() as file:
            file.write(content)
            file.flush()
            yield Path(file.name)


def as_utf8_file(path: Path) -> AbstractContextManager[Path]:
    """Provide a PEM file in an encoding that OpenSSL reads. Raises OSError.

    OpenSSL skips the byte order mark of UTF-8 by itself.
    """
    if is_plain_pem_file(path):
        return nullcontext(path)
    return temporary_file(read_text_file(path, PEM_FILE))


def write_atomically(path: Path, content: bytes, *, mode: int = 0o644) -> None:
    """Replace a file's content atomically and durably. The umask applies to `mode`."""
    with atomic_writer(path, mode=mode) as file:
        file.write(content)


@contextlib.contextmanager
def atomic_writer(path: Path, *, mode: int = 0o644) -> Iterator[BinaryIO]:
    """Yield a temporary file that atomically and durably replaces `path` on a clean exit.

    On failure the old file is left in place. The umask applies to `mode`. An `OSError` inside the
    context is also converted to `Unavailable`.
    """
    try:
        with open_replacement(path, mode=mode) as file:
            yield file
    except OSError as error:
        raise unavailable(error, path) from None


def remove_temporary_files(path: Path) -> None:
    """Remove the temporary files left by a process that was killed inside `atomic_writer`.

    No other process may be replacing `path` at the same time.
    """
    try:
        for leftover in find_temporary_files(path):
            leftover.unlink(missing_ok=True)
    except OSError as error:
        raise unavailable(error, path) from None


def make_directory(path: Path) -> None:
    """Durably create a directory and its missing parents, unless it exists."""
    try:
        if not is_directory(path):
            make_directory(path.parent)
            path.mkdir(exist_ok=True)
            fsync_directory(path.parent)
    except OSError as error:
        raise unavailable(error, path) from None


def make_private_directory(path: Path) -> None:
    """Create a directory like `make_directory`, and restrict it to its owner (mode 0700).

    This protects its files regardless of their own modes.
    """
    make_directory(path)
    try:
        path.chmod(0o700)
    except PermissionError:
        pass  # another user owns it and has granted the node access
    except OSError as error:
        raise unavailable(error, path) from None


def create_memory_file(name: str) -> int | None:
    """Return the descriptor of a new file that no disk stores, or None outside Linux.

    Raises:
        OSError: The process has too many open files, or too little memory.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    if sys.platform != "linux":
        return None
    # Portable builds of Python, such as conda-forge's, lack the function although libc has it.
    close_on_exec = 1
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), close_on_exec)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
