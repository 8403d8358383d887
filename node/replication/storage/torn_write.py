"""Crash recovery: detects a write torn by a power loss, saves a copy of it and truncates it.

Every write is fsynced before it is acknowledged, and before the next one starts. At most one record
can therefore be incomplete: the last one in the newest log or in the manifest. LevelDB either
reports that as corruption or skips it silently. This module distinguishes it from damage to
acknowledged data, whose silent loss could make the node contradict what it has signed:

* An incomplete record in the newest file, with no record after it, is a torn write.
* Any other checksum mismatch is corruption. Nothing is modified, and the node stops.

A corrupt record that happens to be the last is indistinguishable from a torn one. Truncating it
rolls the store back by one write, which the watermark and the peers detect
(`node.replication.storage.watermark`).
"""

import fcntl
import os
import re
from dataclasses import dataclass
from pathlib import Path

from common.files import fsync_directory
from common.leveldb_files import (
    BLOCK_BYTES,
    FIRST,
    FULL,
    HEADER_BYTES,
    LogCorruption,
    find_fragment_error,
    live_logs,
    log_records,
    manifest_path,
    read_live_files,
)
from common.paths import path_exists
from node.errors import StoreInUse
from node.replication.replica.errors import StoreCorrupt

_RECORD_START_TYPES = re.compile(bytes(f"[\\x{FULL:02x}\\x{FIRST:02x}]", "ascii"))


@dataclass(frozen=True, slots=True)
class Truncation:
    """The `size` bytes removed from `file` at `offset`, which were saved to `saved_to`."""

    file: str
    offset: int
    size: int
    saved_to: Path


def truncate_torn_writes(directory: Path) -> list[Truncation]:
    """Truncate the torn writes of a closed database, and return the truncations (usually none).

    Call this before opening the database in this process: under POSIX, closing the lock file here
    would release LevelDB's lock as well.

    Raises:
        StoreCorrupt: The database has damage other than a torn write.
        StoreInUse: Another process has it open.
        OSError: A file cannot be read or written.
    """
    if not path_exists(directory / "CURRENT"):
        return []
    with (directory / "LOCK").open("ab") as lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StoreInUse(f"{directory} is in use by another process") from None
        return _repair_database(directory)


def _repair_database(directory: Path) -> list[Truncation]:
    manifest = manifest_path(directory)
    if manifest is None:
        raise StoreCorrupt(f"{directory}: CURRENT does not refer to an existing manifest")
    manifest_truncation = _repair_file(manifest)
    live = read_live_files(directory)
    logs = live_logs(directory, live)
    first_log = directory / f"{live.log_number:06d}.log"
    if manifest_truncation is not None and live.log_number and first_log not in logs:
        raise StoreCorrupt(
            f"{manifest}: its end is corrupt, not torn, because {first_log.name} is missing"
        )
    for older in logs[:-1]:
        _check_intact(older)
    truncations = [manifest_truncation, *(_repair_file(path) for path in logs[-1:])]
    return [truncation for truncation in truncations if truncation is not None]


def _check_intact(path: Path) -> None:
    corruption = _find_corruption(path.read_bytes())
    if corruption is not None:
        offset, damage = corruption
        raise StoreCorrupt(f"{path}: at {offset}: {damage.description}")


def _repair_file(path: Path) -> Truncation | None:
    content = path.read_bytes()
    corruption = _find_corruption(content)
    if corruption is None:
        return None
    offset, damage = corruption
    if _has_record_after(content, offset):
        raise StoreCorrupt(f"{path}: at {offset}: {damage.description}, followed by intact records")
    end = damage.record_offset
    saved_to = path.with_name(f"{path.name}.torn-{end}")
    _write_durably(saved_to, content[end:])
    with path.open("r+b") as file:
        file.truncate(end)
        os.fsync(file.fileno())
    fsync_directory(path.parent)
    return Truncation(path.name, end, len(content) - end, saved_to)


def _find_corruption(content: bytes) -> tuple[int, LogCorruption] | None:
    for offset, record in log_records(content):
        if isinstance(record, LogCorruption):
            return offset, record
    return None


def _has_record_after(content: bytes, offset: int) -> bool:
    """Return True if an intact fragment that starts a record occurs anywhere after `offset`."""
    for match in _RECORD_START_TYPES.finditer(content, offset + HEADER_BYTES):
        header_offset = match.start() - (HEADER_BYTES - 1)
        header_fits = BLOCK_BYTES - header_offset % BLOCK_BYTES >= HEADER_BYTES
        if header_fits and find_fragment_error(content, header_offset) is None:
            return True
    return False


def _write_durably(path: Path, content: bytes) -> None:
    with path.open("wb") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
