"""Updates a mirror from a node, a ledger export or a data directory. No source is trusted."""

import random
import re
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from heapq import nsmallest
from pathlib import Path

import msgspec
from msgspec.structs import replace

from audit.evidence.forks import TruncatedLedger
from audit.mirror.index import update_exchange_index
from audit.mirror.reader import SourceNewer, SourceUnconfirmed, confirm_mirror, read_mirror_genesis
from audit.mirror.tables import STAMP_FILE, are_tables_current, update_tables
from audit.sources.live_source import LiveSource
from audit.sources.loader import is_live, open_ledger
from audit.sources.mirror_source import (
    GENERATION_KEY,
    STATUS_FILE,
    MirrorDamaged,
    MirrorError,
    MirrorSource,
    MirrorStatus,
    ProgressCallback,
    lock_mirror,
    read_status,
)
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.findings import Finding
from audit.verify.resume import MISSING_ATTACHMENT, contains_checkpoint, read_progress
from audit.verify.verifier import AuditResult, LedgerSource, SourceUnreadable, Verifier
from audit.verify.workers import LocalWorkerPool
from common import leveldb
from common.files import replace_file
from common.leveldb_files import copy_store
from common.paths import is_regular_file, path_exists
from common.tokens import digest_token
from contracts.calendars import DAY_MS
from contracts.state_machine import find_attachment_error
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.checkpoints import Certificate, Checkpoint, parse_certificate
from ledger.errors import Malformed, NewerVersion
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.store_keys import KeyValueReader, prefix_end, read_leaf
from ledger.types import Height, LeafIndex

RETRY_INTERVAL_MS = 600_000
"""Interval at which a source is asked again for withheld attachments."""

RETRIED_ATTACHMENTS_MAX = 100_000
"""Maximum number of withheld attachments that one sync asks for.

They are chosen at random, so that those which never arrive do not block the others.
"""

EVIDENCE_LEAVES_MAX = 100_000
"""Maximum number of a rejected source's leaves that are kept."""

STEP_LEAVES = 20_000
"""Number of leaves that are downloaded, verified and saved at a time."""

_TEMPORARY_STORE = "ledger.tmp"
"""The name of a store while it is copied or deleted, so that no sync resumes from a part of it."""


@dataclass(frozen=True, slots=True)
class SyncResult:
    """The outcome of a sync.

    Attributes:
        status: The mirror's status afterwards. None if a finding prevented its creation.
        findings: Why the source is invalid or forked. If there are any, the mirror is unchanged.
        is_older: Whether the source's newest certified block is an earlier block of the mirror.
        evidence: The directory with what the source served, if there are findings.
        anchor: The newest checkpoint with its voters, if there are new blocks.
    """

    status: MirrorStatus | None
    new_blocks: int = 0
    findings: tuple[Finding, ...] = ()
    is_older: bool = False
    evidence: Path | None = None
    anchor: Anchor | None = None


class _Rejected(Exception):
    """The source is invalid or forked."""

    def __init__(self, *findings: Finding) -> None:
        self.findings = findings


def sync_mirror(
    path: Path,
    source: str,
    *,
    genesis: GenesisFile | None = None,
    token: str | None = None,
    progress: ProgressCallback | None = None,
    anchor: Anchor | None = None,
    retry_now: bool = False,
) -> SyncResult:
    """Verify the certified blocks that `source` has beyond the mirror in `path`, and add them.

    The call continues the work of an interrupted sync, if `source` has the same blocks.

    Args:
        source: A node's URL, or the path of a ledger export, a data directory or another mirror.
        genesis: Required to create the mirror.
        token: An auditor token, or `@file`. It is not stored.
        anchor: A trusted checkpoint. The source must contain it, or end with the same voters.
        retry_now: Whether to ask for withheld attachments before `RETRY_INTERVAL_MS` has passed.

    Raises:
        SourceUnconfirmed: `anchor` does not confirm the source or the mirror.
        SourceNewer: The source's ledger needs a later version. The mirror is unchanged.
        MirrorError: The source cannot be read or has another ledger, or the mirror is damaged.
    """
    if genesis is None:
        read_status(path)
    path.mkdir(parents=True, exist_ok=True)
    location = source if is_live(source) else str(Path(source).resolve())
    try:
        with lock_mirror(path):
            sync = _Sync(path, location, genesis, anchor, progress or (lambda *_: None))
            return sync.run(token, retry_now=retry_now)
    except MirrorError:
        raise
    except SourceUnreadable as error:
        raise MirrorError(str(error), error.remedy) from error
    except NewerVersion as error:
        raise SourceNewer(str(error), error.remedy) from None
    except leveldb.CorruptionError as error:
        raise MirrorDamaged(path, error) from None


class _Sync:
    """One sync of a locked mirror."""

    def __init__(
        self,
        path: Path,
        location: str,
        genesis: GenesisFile | None,
        anchor: Anchor | None,
        progress: ProgressCallback,
    ) -> None:
        self._path = path
        self._location = location
        self._token_digest = ""
        self._anchor = anchor
        self._progress = progress
        self._now_ms = time.time_ns() // 1_000_000
        self._status, self._genesis = _load(path, genesis)
        self._height = self._status.height if self._status else 0
        self._size = self._status.tree_size if self._status else 0
        self._next_store = path / f"ledger-{self._status.generation + 1 if self._status else 1}"
        self._step_start = self._size

    def run(self, token: str | None, *, retry_now: bool) -> SyncResult:
        missing = self._list_missing_attachments(retry_now=retry_now)
        with open_ledger(
            self._location,
            token,
            on_demand=True,
            check_files=False,  # signatures and hashes cover all that is read
        ) as source:
            if is_live(self._location):
                self._token_digest = digest_token(token)
            try:
                result = self._update(source, missing)
            except _Rejected as error:
                if self._status is not None:  # a forged mirror must not discredit the source
                    confirm_mirror(self._path, self._status, self._anchor)
                evidence = self._keep_evidence(source, error.findings)
                return SyncResult(self._status, findings=error.findings, evidence=evidence)
        assert result.status is not None
        if not are_tables_current(self._path, result.status):
            with MirrorSource(self._path, result.status) as ledger:
                update_tables(self._path, result.status, ledger, self._progress)
        return result

    def _update(self, source: LedgerSource, missing: Sequence[int]) -> SyncResult:
        for index in missing:
            _fetch(source, index, index + 1)
        certificate = self._find_newest_certificate(source)
        if certificate.height > self._height:
            return self._extend(source, certificate.checkpoint, missing)
        assert self._status is not None, "a certified block has a height of at least 1"
        confirm_mirror(self._path, self._status, self._anchor)
        is_older = certificate.checkpoint != self._status.checkpoint
        if is_older:
            self._check_is_prefix(certificate, self._status)
        status = replace(self._status, retried_ms=self._now_ms) if missing else self._status
        if not is_older:
            status = replace(
                status,
                source=self._location,
                token_digest=self._token_digest,
            )
        if any(source.get(store_keys.attached_key(LeafIndex(index))) for index in missing):
            with self._open_next_store(resume=False) as store:
                self._add_attachments(store, source, missing)
                status = self._commit(store, status)
        elif status != self._status:
            replace_file(self._path / STATUS_FILE, status.to_json())
        return SyncResult(status, is_older=is_older)

    def _find_newest_certificate(self, source: LedgerSource) -> Certificate:
        """Return the source's newest certificate whose block it has. It is not verified yet."""
        newest = None
        stored = source.scan(store_keys.CERTIFICATE, prefix_end(store_keys.CERTIFICATE))
        for key, value in reversed(list(stored)):
            try:
                newest = parse_certificate(value)
            except Malformed as error:
                location = f"certificate {int.from_bytes(key[1:], 'big')}"
                raise _Rejected(Finding("certificate-invalid", location, str(error))) from None
            if newest.height <= self._height or _read_last_leaf(source, newest.tree_size):
                break
        if newest is None or not newest.height:
            raise MirrorError(
                f"{self._location} has no certified block",
                "Try again later, or use another node.",
            )
        if newest.ledger_id != self._genesis.ledger_id:
            raise MirrorError(
                f"the newest certified block in {self._location} belongs to another ledger than "
                "the mirror's genesis file",
                "Check the source and the genesis file. A successor ledger, or its predecessor, "
                "needs a mirror of its own: specify --genesis and another --mirror.",
            )
        return newest

    def _check_is_prefix(self, certificate: Certificate, status: MirrorStatus) -> None:
        with MirrorSource(self._path, status) as ledger:
            is_prefix = contains_checkpoint(ledger.get, certificate.checkpoint)
        if not is_prefix:
            raise _fork_at(certificate.height)

    def _extend(self, source: LedgerSource, end: Checkpoint, missing: Sequence[int]) -> SyncResult:
        certified = TruncatedLedger(source, end)
        with self._open_next_store(resume=self._can_resume(source, end)) as store:
            result = self._verify(source, store, end)
            first = store_keys.certificate_key(Height(self._height + 1))
            store.write(dict(certified.scan(first, prefix_end(store_keys.CERTIFICATE))))
            previous = self._status
            if previous is not None and previous.time_ms // DAY_MS == result.time_ms // DAY_MS:
                _drop_certificate(store, previous.height)
            status = MirrorStatus(
                ledger_id=result.ledger_id,
                height=result.height,
                time_ms=result.time_ms,
                tree_size=result.tree_size,
                root=result.root,
                signers=result.signers,
                source=self._location,
                token_digest=self._token_digest,
                retried_ms=previous.retried_ms if previous and not missing else self._now_ms,
            )
            self._add_attachments(store, source, missing)
            status = self._commit(store, status)
        return SyncResult(status, status.height - self._height, anchor=result.anchor)

    def _can_resume(self, source: LedgerSource, end: Checkpoint) -> bool:
        """Return whether an interrupted sync has left blocks that the source has too.

        No certificate vouches for those blocks yet, so a source that differs is not a finding.
        """
        if not is_regular_file(self._next_store / "CURRENT"):
            return False
        with suppress(leveldb.Error), LevelDbScratchStore(self._next_store) as store:
            size = _get_verified_size(store)
            return (
                self._size < size <= end.tree_size
                and store.get(store_keys.GENESIS_MARK) == self._genesis.genesis_bytes
                and _read_last_leaf(source, size) == _read_last_leaf(store, size)
            )
        return False

    def _verify(
        self, source: LedgerSource, store: LevelDbScratchStore, end: Checkpoint
    ) -> AuditResult:
        """Verify the new blocks into `store`, or raise _Rejected."""
        size = self._step_start = _get_verified_size(store)
        if size and _read_last_leaf(source, size) != _read_last_leaf(store, size):
            raise _fork_at(self._height)
        self._progress("Verifying", size, end.tree_size)
        with LocalWorkerPool() as workers:
            verifier = Verifier(
                self._genesis,
                TruncatedLedger(source, end),
                submit=workers,
                trusted_checkpoint=self._anchor.checkpoint if self._anchor else None,
                scratch=store,
                incremental=True,
                certified_height=self._height,
                progress=lambda _, done: self._progress("Verifying", done, end.tree_size),
            )
            result = self._run_steps(verifier, source, end.tree_size)
        if not result.is_valid:
            raise _Rejected(*result.findings)
        if result.certified != end:
            detail = "it is not stored as the certificate of its block"
            raise _Rejected(Finding("certificate-invalid", f"certificate {end.height}", detail))
        if self._anchor is not None and not result.is_confirmed_by(self._anchor):
            raise SourceUnconfirmed(
                f"{self._location} is unconfirmed: it ends before the trusted checkpoint, and "
                "former voters signed it",
                "Use a current node or ledger export.",
            )
        return result

    def _run_steps(self, verifier: Verifier, source: LedgerSource, tree_size: int) -> AuditResult:
        """Download, verify and save `STEP_LEAVES` at a time, and then verify the certificates."""
        stop = self._step_start
        while True:
            stop = min(stop + STEP_LEAVES, tree_size)
            _fetch(source, self._step_start, stop)
            if stop == tree_size or _read_last_leaf(source, stop) is None:
                return verifier.run()
            verified_size = verifier.advance(stop)
            if not verifier.result.is_valid:
                return verifier.result
            if isinstance(source, LiveSource):
                source.discard(self._step_start, verified_size)
            self._step_start = verified_size

    def _list_missing_attachments(self, *, retry_now: bool) -> list[int]:
        """Return the leaf indexes of the withheld attachments to ask for in this sync."""
        status = self._status
        if status is None or not status.missing_attachments:
            return []
        if not retry_now and 0 <= self._now_ms - status.retried_ms < RETRY_INTERVAL_MS:
            return []
        with MirrorSource(self._path, status) as ledger:
            pairs = ledger.scan(MISSING_ATTACHMENT, prefix_end(MISSING_ATTACHMENT))
            indexes = (store_keys.read_number(key[1:]) for key, _ in pairs)
            sample = nsmallest(RETRIED_ATTACHMENTS_MAX, indexes, key=lambda _: random.random())  # noqa: S311
        return sorted(sample)

    def _add_attachments(
        self, store: LevelDbScratchStore, source: LedgerSource, missing: Sequence[int]
    ) -> None:
        """Store those of the missing attachments that the source has."""
        for index in missing:
            key = store_keys.attached_key(LeafIndex(index))
            if (attached := source.get(key)) is not None:
                record = parse_leaf(read_leaf(store.get, index))
                if (problem := find_attachment_error(record, attached)) is not None:
                    raise _Rejected(Finding("attachment-mismatch", f"leaf {index}", problem))
                store.write({key: attached})
                store.delete(MISSING_ATTACHMENT + key[1:])

    @contextmanager
    def _open_next_store(self, *, resume: bool) -> Iterator[LevelDbScratchStore]:
        """Open a copy of the store. If the sync is only interrupted, the copy is kept."""
        if not resume:
            _remove_unused_stores(self._path)
            copy = self._path / _TEMPORARY_STORE
            copy.mkdir()
            if self._status is not None:
                MirrorSource(self._path, self._status).close()  # raises if the store is damaged
                copy_store(self._path / self._status.store_name, copy)
            copy.rename(self._next_store)
        try:
            with LevelDbScratchStore(self._next_store) as store:
                yield store
        except _Rejected, SourceUnconfirmed, leveldb.CorruptionError:
            _remove_unused_stores(self._path)
            raise
        _remove_unused_stores(self._path)

    def _commit(self, store: LevelDbScratchStore, status: MirrorStatus) -> MirrorStatus:
        """Make the store from `_open_next_store` the mirror's, and update the tables."""
        previous = self._status
        status = replace(
            status,
            generation=previous.generation + 1 if previous else 1,
            missing_attachments=_count_missing(store, status.tree_size),
        )
        store.write({GENERATION_KEY: status.store_name.encode()})
        if previous is None:
            replace_file(self._path / "genesis.json", self._genesis.to_json())
        # Attachments that have arrived change the rows of earlier blocks.
        if previous is None or _count_missing(store, self._size) < previous.missing_attachments:
            (self._path / STAMP_FILE).unlink(missing_ok=True)
        replace_file(self._path / STATUS_FILE, status.to_json())
        update_tables(self._path, status, store, self._progress)
        update_exchange_index(self._path, store).close()
        return status

    def _keep_evidence(self, source: LedgerSource, findings: Sequence[Finding]) -> Path:
        """Save what a rejected source served, once for each source and kind of finding."""
        name = f"{findings[0].code}-{sha256(self._location.encode()).hexdigest()[:8]}"
        directory = self._path / "evidence" / name
        if path_exists(directory / "findings.json"):
            return directory
        directory.mkdir(parents=True, exist_ok=True)
        for key, value in source.scan(store_keys.CERTIFICATE, prefix_end(store_keys.CERTIFICATE)):
            replace_file(directory / f"source-{int.from_bytes(key[1:9], 'big')}.certificate", value)
        if self._status is not None:
            with MirrorSource(self._path, self._status) as ledger:
                own = ledger.get(store_keys.certificate_key(Height(self._height)))
            replace_file(directory / f"mirror-{self._height}.certificate", own or b"")
        first = max(0, self._step_start - 1)
        if findings[0].code == "ledger-forked":  # it can be found before anything is downloaded
            with suppress(SourceUnreadable):
                _fetch(source, first, first + STEP_LEAVES)
        with (directory / "entries.msgpack").open("wb") as file:
            for to_key in (store_keys.leaf_key, store_keys.attached_key):
                start, stop = (to_key(LeafIndex(first + n)) for n in (0, EVIDENCE_LEAVES_MAX))
                file.writelines(map(msgspec.msgpack.encode, source.scan(start, stop)))
        summary = {"source": self._location, "time_ms": self._now_ms, "findings": findings}
        replace_file(directory / "findings.json", msgspec.json.encode(summary))
        return directory


def _load(path: Path, genesis: GenesisFile | None) -> tuple[MirrorStatus | None, GenesisFile]:
    """Return a mirror's status, or None if it is yet to be created, and its genesis file."""
    if genesis is not None and not path_exists(path / STATUS_FILE):
        if any(store.name != "ledger-1" for store in _list_stores(path)):
            raise MirrorDamaged(path, f"{STATUS_FILE} is missing")
        if not path_exists(path / "genesis.json"):
            return None, genesis
        return None, read_mirror_genesis(path, genesis.ledger_id)
    status = read_status(path)
    if genesis is not None and genesis.ledger_id != status.ledger_id:
        raise MirrorError(
            f"the mirror in {path} belongs to another genesis file",
            "Each ledger needs a mirror of its own, also a successor: specify another --mirror.",
        )
    if not is_regular_file(path / status.store_name / "CURRENT"):
        raise MirrorDamaged(path, f"{status.store_name} is missing")
    return status, read_mirror_genesis(path, status.ledger_id)


def _fetch(source: KeyValueReader, start: int, stop: int) -> None:
    if isinstance(source, LiveSource):
        source.fetch(start, stop)


def _read_last_leaf(source: KeyValueReader, tree_size: int) -> bytes | None:
    """Return the last leaf of a tree. If it is a block header, it commits to all other leaves."""
    index = max(0, tree_size - 1)
    _fetch(source, index, index + 1)
    return source.get(store_keys.leaf_key(LeafIndex(index)))


def _get_verified_size(store: LevelDbScratchStore) -> int:
    progress = read_progress(store.get)
    return 0 if progress is None else progress.replay.tip.tree_size


def _count_missing(store: LevelDbScratchStore, tree_size: int) -> int:
    """Return the number of withheld attachments among the first `tree_size` leaves."""
    stop = MISSING_ATTACHMENT + tree_size.to_bytes(8, "big")
    return sum(1 for _ in store.scan(MISSING_ATTACHMENT, stop))


def _list_stores(path: Path) -> list[Path]:
    return [entry for entry in path.iterdir() if re.fullmatch("ledger-[0-9]+", entry.name)]


def _remove_unused_stores(path: Path) -> None:
    current = read_status(path).store_name if path_exists(path / STATUS_FILE) else None
    shutil.rmtree(path / _TEMPORARY_STORE, ignore_errors=True)
    for store in _list_stores(path):
        if store.name != current:
            shutil.rmtree(store.rename(path / _TEMPORARY_STORE))


def _drop_certificate(store: LevelDbScratchStore, height: int) -> None:
    """Like a node, keep only each day's last certificate and those of voter changes."""
    progress = read_progress(store.get)
    assert progress is not None, "the audit had no finding"
    if height not in progress.voter_heights:
        store.delete(store_keys.certificate_key(Height(height)))


def _fork_at(height: int) -> _Rejected:
    detail = "it differs from the block in the mirror"
    return _Rejected(Finding("ledger-forked", f"block {height}", detail))
