"""Read access to a mirror."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path

from audit.mirror.tables import open_tables
from audit.sources.mirror_source import (
    MirrorDamaged,
    MirrorError,
    MirrorSource,
    MirrorStatus,
    ProgressCallback,
    lock_mirror,
    read_status,
)
from audit.sql.database import Database, QueryError
from audit.sql.requested_fields import REQUESTED_FIELDS_FILE
from audit.verify.certificates import VoterHistory
from audit.verify.resume import read_progress
from audit.verify.verifier import LedgerSource
from common.paths import path_exists
from common.safe_open import UnsafeFile, read_regular_file
from ledger.anchors import Anchor
from ledger.errors import LedgerError, NewerVersion
from ledger.genesis import GENESIS_FILE_BYTES_MAX, GenesisFile, parse_genesis_file
from ledger.store_keys import state_key


class SourceUnconfirmed(MirrorError):
    """A source or a mirror is not signed by the voters of the trust anchor or their successors."""

    code = "unconfirmed"


class SourceNewer(MirrorError):
    """Only a later version of this software can verify a source."""

    code = NewerVersion.code


class Mirror:
    """An open mirror. Its parts are opened on first use, which may raise MirrorError."""

    def __init__(self, path: Path, resources: ExitStack, progress: ProgressCallback) -> None:
        self.report_progress = progress
        self.path = path
        self.status = read_status(path)
        self.genesis = read_mirror_genesis(path, self.status.ledger_id)
        self._resources = resources

    @classmethod
    @contextmanager
    def open(cls, path: Path, progress: ProgressCallback = lambda *_: None) -> Iterator[Mirror]:
        """Open a mirror, after waiting for any other command that uses it. Raises MirrorError.

        Args:
            progress: Called while the tables or the findings catch up with the ledger.
        """
        read_status(path)  # leave no lock file in a directory that is not a mirror
        with lock_mirror(path), ExitStack() as resources:
            yield cls(path, resources, progress)

    @cached_property
    def ledger(self) -> LedgerSource:
        """The verified leaves, attachments and certificates, and the keys that proofs need."""
        return self._resources.enter_context(MirrorSource(self.path, self.status))

    def get(self, key: bytes) -> bytes | None:
        """Read the ledger's state, which makes the mirror a contract's `View`."""
        return self.ledger.get(state_key(key))

    @cached_property
    def database(self) -> Database:
        """The read-only tables, as of the block in `status`."""
        database = open_tables(self.path, self.status, self.report_progress)
        self._resources.enter_context(database)
        if path_exists(path := self.path / REQUESTED_FIELDS_FILE):
            try:
                database.attach_requested_fields(path)
            except QueryError:
                remedy = "Delete it, and run `concordat audit openings` again."
                raise MirrorError(f"{path} is damaged", remedy) from None
        return database


def confirm_mirror(path: Path, status: MirrorStatus, anchor: Anchor | None) -> None:
    """Raise SourceUnconfirmed if former voters could have forged a locked mirror.

    A mirror can be older than the anchor, so that no sync has compared them. The anchor of a
    predecessor ledger is ignored, because the successor's genesis is newer.
    """
    if anchor is None or anchor.checkpoint is None:
        return
    if anchor.checkpoint.ledger_id != status.ledger_id or anchor.checkpoint == status.checkpoint:
        return
    with MirrorSource(path, status) as ledger:
        voters = read_voter_history(ledger).voters_after(anchor.height)
    if voters != anchor.voters:
        raise SourceUnconfirmed(
            f"the mirror in {path} is unconfirmed: its signers are not the voters of the trust "
            f"anchor at height {anchor.height}",
            "Run `concordat audit sync` with a current node. If the mirror stays unconfirmed, "
            "treat it as forged: keep it as evidence, and create another with --mirror.",
        )


def read_voter_history(ledger: LedgerSource) -> VoterHistory:
    """Return the certified voter changes in a mirror's ledger."""
    progress = read_progress(ledger.get)
    assert progress is not None, "a mirror results from an audit without findings"
    return VoterHistory(progress.voter_sets, progress.voter_heights)


def read_mirror_genesis(path: Path, ledger_id: bytes) -> GenesisFile:
    """Read a mirror's genesis file, which must be that of `ledger_id`. Raises MirrorError."""
    try:
        genesis = parse_genesis_file(
            read_regular_file((path / "genesis.json").resolve(), GENESIS_FILE_BYTES_MAX)
        )
    except NewerVersion as error:
        raise MirrorError(f"the mirror in {path} cannot be used: {error}", error.remedy) from None
    except (FileNotFoundError, UnsafeFile, LedgerError) as error:
        raise MirrorDamaged(path, f"genesis.json cannot be read: {error}") from None
    if genesis.ledger_id != ledger_id:
        raise MirrorDamaged(path, "genesis.json belongs to another ledger")
    return genesis
