"""Opening of the ledger that a person names on a command line, and reading of old checkpoints.

A ledger is a directory or a node's address. A file is an old checkpoint: a signed note, a
certificate's bytes, or a file of an auditor's memory.
"""

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from stat import S_ISDIR

from audit.evidence.forks import ledger_of
from audit.sources.directory import DirectorySource
from audit.sources.exported import ExportSource
from audit.sources.live import LiveSource
from audit.sources.tokens import NoToken, read_token
from audit.verify.trusted_checkpoint import parse_remembered
from audit.verify.verifier import LedgerSource, Unreadable
from ledger.checkpoints import (
    CERTIFICATE_BYTES_MAX,
    Checkpoint,
    Cosignature,
    from_note,
    parse_certificate,
)
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.notes import NOTE_BYTES_MAX, parse_note


@dataclass(frozen=True, slots=True)
class OldCheckpoint:
    """A checkpoint from a file, with its signatures, unchecked."""

    checkpoint: Checkpoint
    cosignatures: tuple[Cosignature, ...]


def is_live(target: str) -> bool:
    """Return True if the target is a running node's address."""
    return target.startswith(("http://", "https://"))


@contextmanager
def open_ledger(
    target: str,
    token: str | None,
    *,
    genesis: GenesisFile | None = None,
    statements: bool = False,
    first: int = 0,
) -> Iterator[LedgerSource]:
    """Open the ledger in a data directory, an export or a running node. Raises Unreadable.

    token: an auditor's, or `@file`; needed for a running node. genesis: refuse every other ledger.
    statements: whether to ask a running node for signed statements too; a directory has them
    anyway. first: the first leaf that the caller reads; a running node is not asked for earlier
    ones.
    """
    with _opened(target, token, statements=statements, first=first) as source:
        if genesis is not None:
            check_ledger(target, ledger_of(source), genesis)
        yield source


def check_ledger(target: str, ledger_id: bytes | None, genesis: GenesisFile) -> None:
    """Raise Unreadable if a ledger's first block is neither the genesis' nor one that it continues.

    ledger_id: None is accepted.
    """
    if ledger_id not in (None, *(file.ledger_id for file in genesis.lineage)):
        raise Unreadable(
            f"{target} is another ledger than this genesis'",
            "Give the genesis of that ledger, and compare its fingerprint by telephone.",
        )


def _opened(
    target: str, token: str | None, *, statements: bool, first: int
) -> AbstractContextManager[LedgerSource]:
    if not is_live(target):
        try:
            mode = Path(target).stat().st_mode
        except (FileNotFoundError, NotADirectoryError):
            raise Unreadable(f"{target} is not there") from None
        if not S_ISDIR(mode):
            raise Unreadable(f"{target} is neither a directory nor a node's URL")
        if (Path(target) / "checkpoint").is_file():
            return ExportSource(Path(target))
        return DirectorySource(Path(target))
    try:
        secret = read_token(token)
    except NoToken as error:
        raise Unreadable(f"{target} asks for an auditor's token: {error}", error.remedy) from None
    return LiveSource(target, secret, statements=statements, first=first)


def read_checkpoint(path: Path) -> OldCheckpoint:
    """Read an old checkpoint from a file. Raises Unreadable."""
    try:
        with path.open("rb") as file:
            data = file.read(max(NOTE_BYTES_MAX, CERTIFICATE_BYTES_MAX) + 1)
    except OSError as error:
        raise Unreadable(f"{path} cannot be read: {error.strerror}") from None
    try:
        return OldCheckpoint(*from_note(parse_note(data)))
    except Malformed:
        pass
    try:
        certificate = parse_certificate(data)
        return OldCheckpoint(certificate.checkpoint, certificate.signers)
    except Malformed:
        pass
    try:
        return OldCheckpoint(parse_remembered(bytes.fromhex(path.stem), json.loads(data)), ())
    except (ValueError, KeyError, TypeError):
        raise Unreadable(
            f"{path} is neither a signed note, nor a certificate, nor a remembered checkpoint"
        ) from None
