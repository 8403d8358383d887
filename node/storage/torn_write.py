"""Repair of the write that a power loss interrupted: it is found, set aside and cut off.

Every write is synced before anybody learns of it, and the next begins only then. So parts of one
record at most may be missing: of the last one in the newest log or in the manifest. LevelDB calls
that damage, or skips it in silence. Here it is told apart from damage to acknowledged data (R43):

* Torn is an incomplete record in the newest file, behind which no other record begins.
* Everything else that contradicts its checksum is damage. Nothing is touched, and the node stops.

A damaged record that happens to be the last cannot be told from a torn one. If it is cut, the store
goes back by one write. The watermark and the peers notice that (`node.storage.leveldb`, A7).
"""

import fcntl
import os
import re
from dataclasses import dataclass
from pathlib import Path

from audit.sources.leveldb_files import (
    BLOCK_BYTES,
    FIRST,
    FULL,
    HEADER_BYTES,
    LogCorruption,
    check_fragment,
    live_logs,
    log_records,
    manifest_path,
    read_live_files,
)
from node.errors import StoreInUse
from node.replica.errors import StoreCorrupt
from node.system.files import sync_folder

_KINDS = re.compile(bytes(f"[\\x{FULL:02x}\\x{FIRST:02x}]", "ascii"))


@dataclass(frozen=True, slots=True)
class Cut:
    """A removed end of a file. kept: the file that has the `size` bytes that stood at `offset`."""

    file: str
    offset: int
    size: int
    kept: Path


def cut_torn_end(folder: Path) -> list[Cut]:
    """Cut off the torn end of a store that nobody has open. Returns the cuts, as a rule none.

    Call it before this process has the store open, because its end releases LevelDB's lock (POSIX).
    Raises StoreCorrupt on damage that is no torn end, StoreInUse. OSError passes through.
    """
    if not (folder / "CURRENT").exists():
        return []
    with (folder / "LOCK").open("ab") as lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StoreInUse(f"{folder} is in use by another process") from None
        return _mend_all(folder)


def _mend_all(folder: Path) -> list[Cut]:
    manifest = manifest_path(folder)
    if manifest is None:
        raise StoreCorrupt(f"{folder}: CURRENT does not name a manifest that is there")
    of_manifest = _mend(manifest)
    live = read_live_files(folder)
    logs = live_logs(folder, live)
    first = folder / f"{live.log_number:06d}.log"
    if of_manifest is not None and live.log_number and first not in logs:
        raise StoreCorrupt(f"{manifest}: its end is damaged, and no torn one: {first.name} is gone")
    for older in logs[:-1]:
        _check_whole(older)
    cuts = [of_manifest, *(_mend(path) for path in logs[-1:])]
    return [cut for cut in cuts if cut is not None]


def _check_whole(path: Path) -> None:
    found = _first_damage(path.read_bytes())
    if found is not None:
        raise StoreCorrupt(f"{path}: at {found[0]}: {found[1].description}")


def _mend(path: Path) -> Cut | None:
    content = path.read_bytes()
    found = _first_damage(content)
    if found is None:
        return None
    offset, damage = found
    if _begins_after(content, offset):
        raise StoreCorrupt(f"{path}: at {offset}: {damage.description}, and whole records follow")
    end = damage.record_offset
    kept = path.with_name(f"{path.name}.torn-{end}")
    _write_synced(kept, content[end:])
    with path.open("r+b") as file:
        file.truncate(end)
        os.fsync(file.fileno())
    sync_folder(path.parent)
    return Cut(path.name, end, len(content) - end, kept)


def _first_damage(content: bytes) -> tuple[int, LogCorruption] | None:
    for offset, record in log_records(content):
        if isinstance(record, LogCorruption):
            return offset, record
    return None


def _begins_after(content: bytes, offset: int) -> bool:
    """Return True if a whole fragment that begins a record stands anywhere behind `offset`."""
    for match in _KINDS.finditer(content, offset + HEADER_BYTES):
        place = match.start() - (HEADER_BYTES - 1)
        inside = BLOCK_BYTES - place % BLOCK_BYTES >= HEADER_BYTES
        if inside and not check_fragment(content, place):
            return True
    return False


def _write_synced(path: Path, content: bytes) -> None:
    with path.open("wb") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
