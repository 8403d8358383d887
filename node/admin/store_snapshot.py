"""Takes point-in-time snapshots of LevelDB stores that a running node may have open.

Tables are immutable, so a snapshot hard-links them and copies only the logs. It is verified by
opening it, and retried if files were deleted in the meantime.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from common.leveldb_files import delete_unreferenced_tables, read_live_files
from common.paths import is_directory, path_exists
from node.errors import StoreInUse
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.torn_write import truncate_torn_writes
from node.system.files import make_private_directory, unavailable

ATTEMPTS_MAX = 10
"""Maximum attempts to get a consistent copy of files that are being modified."""


@contextmanager
def locked_staging_directory(directory: Path) -> Iterator[Path]:
    """Lock `directory`, and yield an empty subdirectory for snapshots.

    It belongs beside the stores, because hard links cannot cross file systems.

    Raises:
        StoreInUse: Another backup holds the lock.
        Unavailable: An I/O error occurred.
    """
    try:
        make_private_directory(directory)
        lock = os.open(directory, os.O_RDONLY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for leftover in directory.iterdir():  # from a backup that was killed
                remove_path(leftover)
            with TemporaryDirectory(dir=directory) as copy:
                yield Path(copy)
        finally:
            os.close(lock)
    except BlockingIOError:
        raise StoreInUse(
            "another backup of this node is in progress", remedy="Wait for it to finish."
        ) from None
    except OSError as error:
        raise unavailable(error, directory) from None


def take_snapshot(store: Path, copy: Path, verify: Callable[[Path], None]) -> None:
    """Replace the directory `copy` with a snapshot of `store`.

    Args:
        verify: Opens and closes the snapshot, and raises `StoreCorrupt` if it is invalid.

    Raises:
        StoreCorrupt: No attempt produced a valid snapshot.
        OSError: A file cannot be read or written.
    """
    for remaining in reversed(range(ATTEMPTS_MAX)):
        remove_path(copy)
        copy.mkdir(mode=0o700)
        try:
            _copy_files(store, copy)
            truncate_torn_writes(copy)  # a write may have been in progress
            verify(copy)
        except FileNotFoundError, StoreCorrupt:
            if not remaining:
                raise
        else:
            return


def is_leveldb_file(path: Path) -> bool:
    """Return whether a file's name is that of a table, a log, a manifest or CURRENT."""
    return path.suffix in (".ldb", ".sst", ".log") or path.name.startswith(("CURRENT", "MANIFEST-"))


def _copy_files(store: Path, copy: Path) -> None:
    """Copy the files of a LevelDB that may be open.

    Tables are linked both before and after the manifest is copied, so that all those it lists are
    included. The logs are copied after the manifest.

    Raises:
        FileNotFoundError: LevelDB deleted a required file in the meantime.
    """
    current = (store / "CURRENT").read_bytes()
    _link_tables(store, copy)
    if not re.fullmatch(rb"MANIFEST-\d+\n", current):
        raise StoreCorrupt(f"{store} is damaged: CURRENT does not name a manifest")
    manifest = current.decode("ascii").strip()
    shutil.copyfile(store / manifest, copy / manifest)
    (copy / "CURRENT").write_bytes(current)
    for log in sorted(store.glob("*.log")):
        shutil.copyfile(log, copy / log.name)
    _link_tables(store, copy)
    delete_unreferenced_tables(copy)
    oldest_log_number = read_live_files(copy).log_number
    if oldest_log_number and not path_exists(copy / f"{oldest_log_number:06d}.log"):
        raise FileNotFoundError(f"{store}: a log file was deleted during the copy")


def _link_tables(store: Path, copy: Path) -> None:
    for path in store.iterdir():
        linked = copy / path.name
        if path.suffix in (".ldb", ".sst") and not path_exists(linked):
            try:
                linked.hardlink_to(path)
            except FileNotFoundError:
                continue  # if the table is needed, opening the copy will fail
            except OSError:  # the file system does not support hard links
                shutil.copyfile(path, linked)


def remove_path(path: Path) -> None:
    """Remove a file or a directory tree, if it exists."""
    if is_directory(path):
        shutil.rmtree(path, ignore_errors=True)
    else:
        with suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
