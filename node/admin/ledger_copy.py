"""Keeps a copy of the ledger beside the backups, so that a new node need not replay it.

`DEPARTMENT.ledger-copy` is an authenticated archive (`node.admin.archive`):

| member               | content                                                             |
|----------------------|---------------------------------------------------------------------|
| `ledger-copy.json`   | manifest: version, department, ledger, time, last block             |
| `indexes/STORE/NAME` | the department's own usage indexes                                  |
| `ledger/NAME`        | the ledger store and its statistics; absent for a hosted department |

1. Indexes and statistics are copied before the ledger, so they refer to no block that it lacks.
2. A copy replaces the previous one only if its files pass their checksums, and the node has caught
   up and has a certificate that covers its last block.
3. A store that is contradicted, or belongs to another ledger, is neither copied nor installed.
4. A copy is installed only for new keys, and without the old identity's state (`adopt_store`). It
   is prepared under another name, so no node can start on half of it.
5. Copying has its own lock, and leaves disk space for the next backups of the vault.
"""

import os
import re
import shutil
import sqlite3
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, Annotated, Literal, NamedTuple

import msgspec

from common.files import fsync_directory
from common.leveldb_files import find_corruptions
from common.paths import is_regular_file, path_exists
from ledger import store_keys
from ledger.errors import LedgerError, check_version
from ledger.timestamps import LATEST_MS, format_time
from node.admin.archive import Versioned, extract_member, iter_members, sum_sizes, write_archive
from node.admin.backup_key import AuthenticatedFile, load_backup_key
from node.admin.progress import Progress
from node.admin.recovery_key import RecoveryKey
from node.admin.store_snapshot import locked_staging_directory, remove_path, take_snapshot
from node.config import Config
from node.errors import (
    BackupDamaged,
    BackupInvalid,
    NodeError,
    StoreInUse,
    Unavailable,
    UnsupportedVersion,
)
from node.ownership import check_can_create
from node.privacy.usage_index.stores import CORRUPTION_REMEDY, INDEXES_DIRECTORY
from node.replication.credentials.identity import is_hosted, load_genesis, read_disabled_marker
from node.replication.replica.adoption import adopt_store, check_adoptable
from node.replication.replica.chain import Chain
from node.replication.replica.errors import AdoptionRefused, StoreCorrupt
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import LedgerStore
from node.system.files import (
    FREE_BYTES_MIN,
    atomic_writer,
    make_private_directory,
    remove_temporary_files,
    unavailable,
    write_atomically,
)
from node.system.trusted_time import system_time_ms
from node.web.health.checks import COPY_FAILED_FILE
from node.web.statistics.database import remove_database
from node.web.statistics.updater import DATABASE_FILE

VERSION = 1
"""Version of the format. Other versions are rejected."""

SUFFIX = ".ledger-copy"

CERTIFICATE_TIMEOUT_S = 15.0
"""How long a copy waits for its last block to be certified. That outlasts an election."""

OPEN_COPIES_MAX = 256
"""Copies that a restore opens in one directory. Further ones count as missing."""

FINGERPRINTS_MAX = 16
"""The latest copies that a node recognizes as its own. It replaces any other at once."""

_CERTIFICATE_POLL_S = 0.25
_DOCTOR_REMEDY = "Run `concordat-node doctor`, and follow its advice."
_FINGERPRINTS_FILE = "ledger-copies"
_MANIFEST = "ledger-copy.json"
_MANIFEST_BYTES_MAX = 4096
_STARTED_FILE = "ledger-copy-started"
_STORE_MEMBER = re.compile(
    r"(ledger|indexes/[a-z0-9-]+@\d+@\d+)/(CURRENT|MANIFEST-\d+|\d+\.(ldb|sst|log))"
    rf"|ledger/{re.escape(DATABASE_FILE)}"
)


class CopyOutcome(NamedTuple):
    """What a command did with a ledger copy.

    Attributes:
        text: The details, for the operator.
        height: The last block of the ledger that was written, verified or installed, if any.
    """

    status: Literal["written", "kept", "skipped", "verified", "missing", "installed", "unused"]
    text: str
    height: int | None = None


NOT_REQUESTED = CopyOutcome("unused", "not used, because of --no-ledger-copy")


class _Manifest(Versioned):
    department: str
    ledger_id: str
    made_ms: Annotated[int, msgspec.Meta(ge=0, le=LATEST_MS)]
    height: int | None

    def describe(self) -> str:
        content = "usage indexes only" if self.height is None else f"up to block {self.height}"
        return f"{content}, {format_time(self.made_ms)}"


def get_indexes_path(config: Config) -> Path:
    """Return the directory of a department's usage indexes."""
    return config.path(config.node.spool) / INDEXES_DIRECTORY


# Writing.


def refresh_copy(
    config: Config, directory: Path, *, backup: Path, max_age_ms: float
) -> CopyOutcome:
    """Write the ledger copy of a node, which may be running, unless `directory` has a recent one.

    Args:
        backup: The backup that was just written.

    Raises:
        NodeError: The copy failed, and the previous one is unchanged. `doctor` reports that too.
    """
    spool, data = config.path(config.node.spool), config.path(config.node.data)
    target = directory / f"{config.node.department}{SUFFIX}"
    try:
        with _converting_errors(target), ExitStack() as stack:
            indexes = stack.enter_context(locked_staging_directory(spool / "ledger-copy"))
            ledger = None
            if path_exists(data / "CURRENT"):
                ledger = stack.enter_context(locked_staging_directory(data / "backup")) / "ledger"
            stack.enter_context(_detecting_kills(spool))
            check_can_create(target)
            remove_temporary_files(target)
            if _is_recent(target, config, max_age_ms):
                written_at = format_time(int(target.stat().st_mtime * 1000))
                outcome = CopyOutcome("kept", f"{target}  kept from {written_at}")
            else:
                outcome = _write_copy(config, target, indexes=indexes, ledger=ledger, backup=backup)
    except StoreInUse:
        return CopyOutcome("skipped", "an earlier backup is still writing it")
    except NodeError as error:
        with suppress(OSError):
            (spool / COPY_FAILED_FILE).touch(mode=0o600)
        message = f"the backup is complete, but the ledger copy was not refreshed: {error}"
        remedy = _DOCTOR_REMEDY if isinstance(error, AdoptionRefused) else error.remedy
        raise NodeError(message, remedy=remedy) from None
    (spool / COPY_FAILED_FILE).unlink(missing_ok=True)
    return outcome


@contextmanager
def _detecting_kills(spool: Path) -> Iterator[None]:
    """Tell `doctor` if the previous copy was killed, in case every attempt ends that way."""
    started = spool / _STARTED_FILE
    if path_exists(started):
        (spool / COPY_FAILED_FILE).touch(mode=0o600)
    started.touch(mode=0o600)
    try:
        yield
    finally:
        started.unlink()


def _is_recent(target: Path, config: Config, max_age_ms: float) -> bool:
    return (
        is_regular_file(target)
        and _compute_fingerprint(target, config) in _read_fingerprints(config)
        and abs(time.time() - target.stat().st_mtime) * 1000 < max_age_ms
    )


def _compute_fingerprint(copy: Path, config: Config) -> str:
    """Identify a copy without decrypting it, which the node cannot do.

    The result changes if the file does, and after a new backup key or a successor ledger.
    """
    ledger_id = load_genesis(config.path(config.node.genesis)).ledger_id
    recipient, status = load_backup_key(config).recipient, copy.stat()
    return f"{ledger_id.hex()} {recipient} {status.st_size} {int(status.st_mtime)}"


def _read_fingerprints(config: Config) -> list[str]:
    path = config.path(config.node.spool) / _FINGERPRINTS_FILE
    return path.read_text("ascii", "replace").splitlines() if path_exists(path) else []


def _remember_copy(copy: Path, config: Config) -> None:
    latest = [*_read_fingerprints(config), _compute_fingerprint(copy, config)][-FINGERPRINTS_MAX:]
    path = config.path(config.node.spool) / _FINGERPRINTS_FILE
    write_atomically(path, "\n".join(latest).encode(), mode=0o600)


def _write_copy(
    config: Config, target: Path, *, indexes: Path, ledger: Path | None, backup: Path
) -> CopyOutcome:
    """Take snapshots into the directories `indexes` and `ledger`, and write them to `target`."""
    key, data = load_backup_key(config), config.path(config.node.data)
    snapshots = _snapshot_indexes(config, indexes)
    height = None
    if ledger is not None:
        _snapshot_ledger(data, ledger)
        with closing(LedgerStore(ledger)) as store:
            if store.get(store_keys.CAUGHT_UP_MARK) is None:
                return CopyOutcome("skipped", "not written, because the node has not caught up yet")
            height = _check_ledger(store, config)
        _wait_for_certificate(config, ledger.with_name("latest"), height)
        snapshots["ledger"] = ledger
    elif not is_hosted(config):
        return CopyOutcome("skipped", "not written, because the node has no ledger yet")
    paths = {}
    for prefix, snapshot in snapshots.items():
        for path in sorted(snapshot.iterdir()):
            if _STORE_MEMBER.fullmatch(name := f"{prefix}/{path.name}"):
                paths[name] = path
    _check_free_space(config, target.parent, sum_sizes(paths.values()), backup)
    if ledger is not None:
        _check_files(ledger, original=data)
    ledger_id = load_genesis(config.path(config.node.genesis)).ledger_id
    manifest = _Manifest(VERSION, config.node.department, ledger_id.hex(), system_time_ms(), height)
    contents = [(_MANIFEST, msgspec.json.encode(manifest))]
    with atomic_writer(target, mode=0o600) as file:
        write_archive(file, key, contents, paths, created_ms=manifest.made_ms)
    _remember_copy(target, config)
    return CopyOutcome("written", f"{target}  {manifest.describe()}", height)


def _snapshot_indexes(config: Config, staging: Path) -> dict[str, Path]:
    """Take snapshots of the department's own indexes, and return them by name in the archive."""
    snapshots = {}
    for current in sorted(get_indexes_path(config).glob(f"{config.node.department}@*/CURRENT")):
        index, snapshot = current.parent, staging / current.parent.name
        try:
            take_snapshot(index, snapshot, partial(_check_files, original=index))
            snapshots[f"indexes/{index.name}"] = snapshot
        except (FileNotFoundError, StoreCorrupt) as error:
            if path_exists(current):  # otherwise it has just expired
                raise StoreCorrupt(str(error), remedy=CORRUPTION_REMEDY) from None
    return snapshots


def _snapshot_ledger(data: Path, snapshot: Path) -> None:
    """Take a snapshot of the ledger store, with its statistics if they are readable."""
    source_uri = f"{(data / DATABASE_FILE).absolute().as_uri()}?mode=ro"
    statistics = snapshot.with_name(f"{snapshot.name}.{DATABASE_FILE}")
    try:
        with closing(sqlite3.connect(source_uri, uri=True)) as source:
            source.execute("VACUUM INTO ?", (str(statistics.absolute()),))
    except sqlite3.Error:
        remove_database(statistics)  # the new node counts them again
    try:
        take_snapshot(data, snapshot, _check_opens)
        with suppress(FileNotFoundError):
            statistics.rename(snapshot / DATABASE_FILE)
    finally:
        remove_database(statistics)


def _wait_for_certificate(config: Config, snapshot: Path, height: int) -> None:
    deadline_s = time.monotonic() + CERTIFICATE_TIMEOUT_S
    while True:
        take_snapshot(config.path(config.node.data), snapshot, _check_opens)
        with closing(LedgerStore(snapshot)) as store:
            _check_ledger(store, config)
            if LedgerView(store).find_certificate(height) is not None:
                return
        if time.monotonic() >= deadline_s:
            raise Unavailable(
                f"the node has no certificate for its block {height}",
                remedy="Try again when `concordat-node doctor` shows that records are certified.",
            )
        time.sleep(_CERTIFICATE_POLL_S)


def _check_free_space(config: Config, directory: Path, size_bytes: int, backup: Path) -> None:
    device, needed_bytes = directory.stat().st_dev, size_bytes
    if backup.stat().st_dev == device:
        needed_bytes += 2 * backup.stat().st_size  # for the next backup, even if the vault grows
    stores = filter(path_exists, map(config.path, (config.node.data, config.node.spool)))
    if any(store.stat().st_dev == device for store in stores):
        needed_bytes += FREE_BYTES_MIN
    free_bytes = shutil.disk_usage(directory).free
    if free_bytes < needed_bytes:
        raise Unavailable(
            f"{directory} has {free_bytes / 1e6:,.1f} MB free, "
            f"and needs {needed_bytes / 1e6:,.1f} MB",
            remedy="Free disk space, or keep the copy on another disk with --ledger-copy.",
        )


# Checking a store.


def _check_opens(snapshot: Path) -> None:
    LedgerStore(snapshot).close()


def _check_files(snapshot: Path, *, original: Path) -> None:
    with closing(Progress("checking", sum_sizes(snapshot.iterdir()))) as progress:
        for found in find_corruptions(snapshot, progress.advance):
            raise StoreCorrupt(f"{original} is damaged: {found.file}: {found.description}")


def _check_ledger(store: LedgerStore, config: Config) -> int:
    """Check that a new node could start on a store (rule 3), and return its last block's height."""
    check_adoptable(store)
    marker = read_disabled_marker(config.path(config.node.keys))  # written before the store's mark
    if marker is not None and marker.status == ReplicaStatus.CONTRADICTED.value:
        raise AdoptionRefused("the node is marked as contradicted")
    genesis = load_genesis(config.path(config.node.genesis))
    buffer = WriteBuffer(store, last_batch_number=store.batch_number)
    nonces = NonceFilter(store, size_bytes=1)
    return Chain(genesis, buffer, nonces=nonces, dirty_pages_max=1).tip.height


@contextmanager
def _converting_errors(path: Path) -> Iterator[None]:
    """Convert every expected error about the copy or store at `path` to a `NodeError`."""
    try:
        yield
    except BackupInvalid as error:
        remedy = "Write a new one with `concordat-node backup FILE --ledger-copy-max-age 0`."
        raise NodeError(f"{path} {error.problem}: {error.detail}", remedy=remedy) from None
    except LedgerError as error:
        raise StoreCorrupt(str(error)) from None
    except OSError as error:
        raise unavailable(error, None if error.filename else path) from None


# Reading and installing.


class CopyDirectory:
    """The ledger copies in a directory, opened while the command may still be root.

    Which of them is needed is known only later, from the backup. The node's user may be able to
    write to the directory, so links are not followed, and the number of files is limited.
    """

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self._files: dict[Path, IO[bytes] | OSError] = {}
        self._stack = ExitStack()
        for file in sorted(self.path.glob(f"*{SUFFIX}"))[:OPEN_COPIES_MAX]:
            try:
                descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
                self._stack.callback(os.close, descriptor)
                if stat.S_ISREG(os.fstat(descriptor).st_mode):
                    self._files[file] = os.fdopen(descriptor, "rb", closefd=False)
            except OSError as error:
                self._files[file] = error

    def get(self, path: Path) -> IO[bytes]:
        """Return an open copy. Raises Unavailable if it is missing or unreadable."""
        file = self._files.get(path)
        if file is None:
            raise Unavailable(f"{path} is missing (--ledger-copy selects another directory)")
        if isinstance(file, OSError):
            raise unavailable(file, path)
        return file

    def close(self) -> None:
        """Close the files."""
        self._stack.close()


def verify_copy(
    directory: Path, key: RecoveryKey, department: str, ledger_id: bytes | None
) -> CopyOutcome:
    """Authenticate a department's ledger copy, if there is one. Raises NodeError."""
    path = directory / f"{department}{SUFFIX}"
    if not is_regular_file(path):
        return CopyOutcome("missing", f"{path} is missing, so a restore would replay the ledger")
    with _converting_errors(path), path.open("rb") as file:
        manifest = _read_manifest(AuthenticatedFile(file, key), department, ledger_id)
    return CopyOutcome("verified", f"{path}  verified, {manifest.describe()}", manifest.height)


def _read_manifest(file: AuthenticatedFile, department: str, ledger_id: bytes | None) -> _Manifest:
    with closing(iter_members(file, lambda name: name == _MANIFEST)) as members:
        try:
            _, content = next(members)
            data = content.read(_MANIFEST_BYTES_MAX)
            version = msgspec.json.decode(data, type=Versioned).version
            check_version("the ledger copy", version, VERSION, UnsupportedVersion)
            manifest = msgspec.json.decode(data, type=_Manifest)
        except StopIteration, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise BackupDamaged("it decrypts, but is not a ledger copy") from None
    if manifest.department != department:
        raise BackupInvalid(f"it belongs to {manifest.department}, not to {department}")
    if ledger_id is not None and manifest.ledger_id != ledger_id.hex():
        raise BackupInvalid("it belongs to another ledger")
    return manifest


def install_copy(copies: CopyDirectory, key: RecoveryKey, config: Config) -> CopyOutcome:
    """Install the department's copy in a node whose keys are new, or return why it is unusable."""
    path = copies.path / f"{config.node.department}{SUFFIX}"
    targets = {"indexes": get_indexes_path(config), "ledger": config.path(config.node.data)}
    staged = {part: get_staging_path(target) for part, target in targets.items()}
    ledger_id = load_genesis(config.path(config.node.genesis)).ledger_id
    try:
        with _converting_errors(path):
            file = AuthenticatedFile(copies.get(path), key)
            manifest = _read_manifest(file, config.node.department, ledger_id)
            _extract_stores(file, staged)
            if manifest.height is not None:
                _adopt(staged["ledger"], config)
                install_staged(targets["ledger"])
            if not any(targets["indexes"].glob("*")):  # they may have survived on another disk
                install_staged(targets["indexes"])
    except NodeError as error:
        return CopyOutcome("unused", f"not used: {error}")
    finally:
        for directory in staged.values():
            remove_path(directory)
    return CopyOutcome("installed", f"{path}  installed, {manifest.describe()}", manifest.height)


def _extract_stores(file: AuthenticatedFile, directories: dict[str, Path]) -> None:
    def is_expected(name: str) -> bool:
        return name == _MANIFEST or _STORE_MEMBER.fullmatch(name) is not None

    for directory in directories.values():
        remove_path(directory)
        make_private_directory(directory)
    with closing(iter_members(file, is_expected)) as members:
        for member, content in members:
            if member.name != _MANIFEST:
                part, _, name = member.name.partition("/")
                extract_member(content, directories[part] / name)


def stage_own_store(config: Config, store: Path) -> CopyOutcome:
    """Prepare a copy of a stopped node's store for `install_staged`, unless it is unsound."""
    if not path_exists(store):
        return CopyOutcome("unused", f"not used: {store} is missing")
    staged = get_staging_path(config.path(config.node.data))
    try:
        with _converting_errors(store):
            _snapshot_ledger(store, staged)
            _check_files(staged, original=store)
            height = _adopt(staged, config)
    except NodeError as error:
        remove_path(staged)
        return CopyOutcome("unused", f"not used: {error}")
    return CopyOutcome("installed", f"installed from the old store, up to block {height}", height)


def _adopt(staged: Path, config: Config) -> int:
    with closing(LedgerStore(staged)) as store:
        height = _check_ledger(store, config)
        adopt_store(store)
    fsync_directory(staged)
    return height


def get_staging_path(directory: Path) -> Path:
    """Return where the content of a new node's directory is prepared."""
    return directory.with_name(f"{directory.name}.new")


def install_staged(directory: Path) -> None:
    """Move prepared content, if any, to `directory`. Raises OSError if that is not empty."""
    if path_exists(get_staging_path(directory)):
        get_staging_path(directory).rename(directory)
        fsync_directory(directory.parent)
