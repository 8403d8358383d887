"""The files of an auditor's mirror (`audit.mirror`): its status, its lock and its ledger store."""

import fcntl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from audit.sources.directory import DirectorySource
from audit.verify.verifier import SourceUnreadable
from common.paths import is_directory
from common.safe_open import UnsafeFile, read_regular_file
from ledger.checkpoints import Checkpoint
from ledger.errors import check_version

DEFAULT_MIRROR = "audit-mirror"
MIRROR_VARIABLE = "CONCORDAT_MIRROR"

STATUS_FILE = "mirror.json"
STATUS_BYTES_MAX = 1024 * 1024

VERSION = 1
"""The version of the status file and of the ledger store."""

GENERATION_KEY = b"#"
"""The last key that a sync writes. It reveals a store whose log has lost its end."""

ProgressCallback = Callable[[str, int, int], None]
"""Receives the name of a phase, the number of leaves done, and their total."""

_held_locks: set[tuple[int, Path]] = set()


class MirrorError(SourceUnreadable):
    """A mirror cannot be opened or updated. `remedy` tells the user what to do."""


class MirrorDamaged(MirrorError):
    """A file of the mirror is missing or corrupt."""

    def __init__(self, path: Path, detail: object) -> None:
        super().__init__(
            f"the mirror in {path} is damaged: {detail}",
            "Restore it from a backup, or create another with `concordat audit sync SOURCE "
            "--genesis FILE --mirror DIR` and copy the findings and openings there.",
        )


class MirrorStatus(msgspec.Struct, frozen=True):
    """The newest block of a mirror, which is certified and verified.

    Attributes:
        time_ms: The time of that block.
        signers: The departments whose nodes signed its certificate.
        source: The URL or absolute path of the last source that was up to date.
        missing_attachments: The number of records whose items no source has provided.
        retried_ms: When a source was last asked for those items.
        generation: The number of the ledger store that holds this state.
        token_digest: Identifies the token with which `source` was read (`digest_token`).
    """

    ledger_id: bytes
    height: int
    time_ms: int
    tree_size: int
    root: bytes
    signers: tuple[str, ...]
    source: str
    missing_attachments: int = 0
    retried_ms: int = 0
    generation: int = 1
    token_digest: str = ""

    @property
    def checkpoint(self) -> Checkpoint:
        """The checkpoint of the newest block."""
        return Checkpoint(self.ledger_id, self.height, self.tree_size, self.root)

    @property
    def store_name(self) -> str:
        """The name of the ledger store's directory."""
        return f"ledger-{self.generation}"

    def to_json(self) -> bytes:
        """Encode the status file, which includes a checksum."""
        checksum = sha256(msgspec.json.encode(self)).hexdigest()
        return msgspec.json.encode({"version": VERSION, "status": self, "sha256": checksum})


def read_status(path: Path) -> MirrorStatus:
    """Read the status of the mirror in `path`. Raises MirrorError."""
    try:
        data = read_regular_file((path / STATUS_FILE).resolve(), STATUS_BYTES_MAX)
        content = msgspec.json.decode(data, type=dict[str, Any])
        check_version(f"the mirror in {path}", content.get("version", 0), VERSION, MirrorError)
        status = msgspec.convert(content["status"], MirrorStatus)
    except FileNotFoundError, NotADirectoryError:
        if is_directory(path / "ledger-1"):
            raise MirrorError(
                f"there is no mirror in {path} yet: its first sync has not finished",
                "If it was interrupted, run `concordat audit sync SOURCE --genesis FILE` again. It "
                "continues where it stopped.",
            ) from None
        raise MirrorError(
            f"there is no mirror in {path}",
            "Create one with `concordat audit sync SOURCE --genesis FILE`, or specify --mirror.",
        ) from None
    except UnsafeFile as error:
        raise MirrorDamaged(path, f"{STATUS_FILE} cannot be read: {error.strerror}") from None
    except ValueError, KeyError, TypeError, RecursionError, msgspec.MsgspecError:
        raise MirrorDamaged(path, f"{STATUS_FILE} is malformed") from None
    if status.to_json() != data:
        raise MirrorDamaged(path, f"{STATUS_FILE} does not match its checksum")
    return status


@contextmanager
def lock_mirror(path: Path) -> Iterator[None]:
    """Wait for exclusive use of a mirror. The thread that holds the lock may take it again."""
    holder = (threading.get_ident(), path.resolve())
    if holder in _held_locks:
        yield
        return
    with (path / "mirror.lock").open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        _held_locks.add(holder)
        try:
            yield
        finally:
            _held_locks.remove(holder)


class MirrorSource(DirectorySource):
    """A snapshot of a mirror's ledger, with every derived key that proofs need."""

    is_full_store = False

    def __init__(self, path: Path, status: MirrorStatus) -> None:
        """Open the snapshot. The caller holds the mirror's lock. Raises MirrorDamaged."""
        self._path = path
        with self._reporting_damage():
            super().__init__(path / status.store_name, check=False, copy_to=path)
        try:
            if self.get(GENERATION_KEY) != status.store_name.encode():
                raise MirrorDamaged(path, f"{status.store_name} is incomplete")
        except MirrorDamaged:
            self.close()
            raise

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        try:
            return super().get(key)
        except SourceUnreadable as error:
            raise MirrorDamaged(self._path, error) from None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        with self._reporting_damage():
            yield from super().scan(start, stop)

    @contextmanager
    def _reporting_damage(self) -> Iterator[None]:
        try:
            yield
        except SourceUnreadable as error:
            raise MirrorDamaged(self._path, error) from None


def open_mirror_source(path: Path) -> MirrorSource:
    """Open a snapshot of a mirror's ledger, which does not block later syncs."""
    with lock_mirror(path):
        return MirrorSource(path, read_status(path))
