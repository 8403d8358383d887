"""Files of the operator's tools: written whole or not at all, and readable for the node.

A node runs as its own user, its tools often as root. A file that root writes gets the owner of the
file that it replaces, or else of the folder.
"""

import contextlib
import errno
import glob
import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from node.errors import ConfigInvalid, Unavailable

FREE_BYTES_MIN = 512 * 1024 * 1024
"""Free bytes below which a disk counts as full. The ledger's store needs room to tidy itself."""

_FULL = "Make room on the disk (`df -h`, and `df -i` for the number of files), then try again."
_FOREIGN = (
    "Run this as root or as the node's user. If it was that user: give it the file with `chown`, "
    "and let it enter every folder above."
)
_REMEDIES = {
    errno.ENOSPC: _FULL,
    errno.EDQUOT: _FULL,
    errno.EACCES: _FOREIGN,
    errno.EPERM: _FOREIGN,
    errno.ENOENT: "Is the path right, and is its disk mounted?",
    errno.EROFS: "The disk is mounted for reading alone: mount it for writing, then try again.",
    errno.EMFILE: "Let the node open more files, as with LimitNOFILE=16384 in its systemd unit.",
    errno.ENFILE: "Let the machine open more files: `sysctl fs.file-max`.",
    errno.EIO: "The disk fails: see `dmesg`, replace it, then try again.",
}
_UNKNOWN = "See to the file or its disk, then try again."


def unavailable(error: OSError, path: Path | None = None) -> Unavailable:
    """Convert an OSError to an error with file and remedy. path: if the error does not name it."""
    named = path if path is not None else error.filename
    about = "" if named is None else f"{named}: "
    remedy = _REMEDIES.get(error.errno or 0, _UNKNOWN)
    return Unavailable(f"{about}{error.strerror or error}", remedy=remedy)


def remedy_of(text: str) -> str:
    """Return the remedy for an error of which only the text is known, as LevelDB's."""
    for number, remedy in _REMEDIES.items():
        if os.strerror(number) in text:
            return remedy
    return _UNKNOWN


def read_secret(name: str, path: Path) -> str:
    """Read a password or token from a file of its own.

    name: of the setting that names the file. Raises ConfigInvalid, also if others can read it.
    """
    try:
        if path.stat().st_mode & 0o077:
            raise ConfigInvalid(f"{name}: {path} can be read by others", remedy="chmod 600")
        return path.read_text(encoding="utf-8").strip()
    except OSError as error:
        raise ConfigInvalid(f"{name}: cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigInvalid(f"{name}: {path} is no text") from None


def write_whole(path: Path, content: bytes, *, mode: int = 0o644) -> None:
    """Replace a file. It is durable on return. On failure the old file stays.

    mode: of the file, less the umask. Raises Unavailable.
    """
    with replaced(path, mode=mode) as file:
        file.write(content)


@contextlib.contextmanager
def replaced(path: Path, *, mode: int = 0o644) -> Iterator[BinaryIO]:
    """Give a file to write, which replaces the one at `path` when the context ends without error.

    It is durable then. On failure the old file stays. mode: of the file, less the umask. Raises
    Unavailable, also for an OSError inside the context.
    """
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    try:
        try:
            handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            with os.fdopen(handle, "wb") as file:
                yield file
                file.flush()
                give_owner(temporary, like=path if path.exists() else path.parent)
                os.fsync(file.fileno())
            temporary.replace(path)
            sync_folder(path.parent)
        finally:
            temporary.unlink(missing_ok=True)
    except OSError as error:
        raise unavailable(error, path) from None


def remove_unfinished(path: Path) -> None:
    """Remove what stays beside `path` if a process is killed inside `replaced`.

    Call it only if no other process replaces that file now. Raises Unavailable.
    """
    try:
        for left in path.parent.glob(f".{glob.escape(path.name)}.{'[0-9a-f]' * 16}"):
            left.unlink(missing_ok=True)
    except OSError as error:
        raise unavailable(error, path) from None


def make_folder(path: Path) -> None:
    """Make a folder and those missing above it, if it is not there. It is durable on return.

    If root makes them, the owner of the folder above gets all of them. Raises Unavailable.
    """
    try:
        if not path.is_dir():
            make_folder(path.parent)
            path.mkdir(exist_ok=True)
            give_owner(path, like=path.parent)
            sync_folder(path.parent)
    except OSError as error:
        raise unavailable(error, path) from None


def private_folder(path: Path) -> None:
    """Make a folder as `make_folder` does, or take an existing one. Let only its owner enter it.

    That holds whatever the files in it allow. Raises Unavailable.
    """
    make_folder(path)
    try:
        path.chmod(0o700)
    except PermissionError:
        pass  # another user owns it and lets the node in
    except OSError as error:
        raise unavailable(error, path) from None


def give_owner(path: Path, *, like: Path) -> None:
    """If root runs this, give a file or folder to the owner of `like`. Raises OSError.

    If somebody put a link in its place, the link's target keeps its owner.
    """
    if os.geteuid() == 0:
        status = like.stat()
        os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)


def sync_folder(folder: Path) -> None:
    """Make what was created or renamed in a folder durable. Raises OSError."""
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
