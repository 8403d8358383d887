"""Opens the ledger or checkpoint file that a command-line argument specifies.

A ledger is a directory or a node's URL. A checkpoint file is a signed note, an encoded certificate,
or a file from an auditor's `TrustedCheckpointStore`.
"""

import json
import tomllib
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from stat import S_ISDIR

from audit.leaves import read_ledger_id
from audit.proofs.format import InvalidProof, check_json_size
from audit.proofs.trust import CHAIN_BYTES_MAX
from audit.sources.directory import DirectorySource
from audit.sources.export_source import ExportSource
from audit.sources.live_source import LiveSource
from audit.sources.mirror_source import STATUS_FILE, open_mirror_source
from audit.verify.trusted_checkpoint import parse_trusted_checkpoint
from audit.verify.verifier import LedgerSource, SourceUnreadable
from common.file_limits import SETTINGS_FILE
from common.paths import is_directory, is_regular_file
from common.safe_open import read_regular_file
from common.tokens import InvalidToken, read_token
from ledger.checkpoints import (
    Checkpoint,
    Cosignature,
    from_note,
    parse_certificate,
)
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.notes import parse_note
from ledger.text_files import decode_text, normalize_text


@dataclass(frozen=True, slots=True)
class CheckpointFile:
    """A checkpoint read from a file, with its unverified signatures."""

    checkpoint: Checkpoint
    cosignatures: tuple[Cosignature, ...]


def is_live(target: str) -> bool:
    """Return True if the target is the URL of a running node."""
    return target.startswith(("http://", "https://"))


@contextmanager
def open_ledger(
    target: str,
    token: str | None,
    *,
    genesis: GenesisFile | None = None,
    statements: bool = False,
    on_demand: bool = False,
    check_files: bool = True,
) -> Iterator[LedgerSource]:
    """Open the ledger in a node's directory or data directory, an export, a mirror or a node.

    Args:
        token: An auditor token, or `@file`. Required for a running node.
        genesis: If given, reject any ledger that does not belong to it.
        statements: Whether to also download signed statements from a running node. A data directory
            always has them.
        on_demand: Whether the caller downloads a node's leaves itself (`LiveSource.fetch`).
        check_files: Whether to verify a data directory's files against their checksums.

    Raises:
        SourceUnreadable: The target cannot be read, or contains a different ledger.
    """
    opened: AbstractContextManager[LedgerSource]
    if is_live(target):
        secret = read_secret(target, token)
        opened = LiveSource(target, secret, statements=statements, on_demand=on_demand)
    else:
        opened = _open_directory(target, check_files=check_files)
    with opened as source:
        if genesis is not None:
            check_ledger(target, read_ledger_id(source), genesis)
        yield source


def check_ledger(target: str, ledger_id: bytes | None, genesis: GenesisFile) -> None:
    """Raise SourceUnreadable unless `ledger_id` is None or in the genesis file's lineage."""
    if ledger_id not in (None, *genesis.ledger_ids):
        raise SourceUnreadable(
            f"{target} contains a ledger that does not belong to this genesis file",
            "Use that ledger's genesis file, and confirm its fingerprint by telephone.",
        )


def _open_directory(target: str, *, check_files: bool) -> AbstractContextManager[LedgerSource]:
    path = Path(target)
    try:
        mode = path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        raise SourceUnreadable(f"{target} does not exist") from None
    if not S_ISDIR(mode):
        raise SourceUnreadable(f"{target} is neither a directory nor a node's URL")
    if is_regular_file(
        path / "node.toml"
    ):  # first, so that no ledger beside it can serve as a decoy
        return DirectorySource(_find_data_directory(path), check=check_files)
    if is_regular_file(path / STATUS_FILE):
        return open_mirror_source(path)
    if is_regular_file(path / "checkpoint") or is_directory(path / "tile"):
        return ExportSource(path)
    return DirectorySource(path, check=check_files)


def _find_data_directory(node_directory: Path) -> Path:
    """Return the directory in the setting `node.data`. Raises SourceUnreadable."""
    config, remedy = node_directory / "node.toml", "Specify the data directory itself."
    try:
        settings = tomllib.loads(
            decode_text(read_regular_file(config.resolve(), SETTINGS_FILE.bytes_max))
        )
        data = Path(node_directory, settings.get("node", {}).get("data", "data"))
        is_inside = data.resolve().is_relative_to(node_directory.resolve())
    except (OSError, ValueError, TypeError, AttributeError, RuntimeError) as error:
        raise SourceUnreadable(f"{config} cannot be read: {error}", remedy) from None
    if not is_inside:  # in a copy, the path would lead to the original, or to another ledger
        raise SourceUnreadable(f"{config} keeps the ledger in another directory", remedy)
    return data


def read_secret(target: str, token: str | None) -> str:
    """Return a node's token, which may be given as `@file`. Raises SourceUnreadable."""
    try:
        return read_token(token)
    except InvalidToken as error:
        raise SourceUnreadable(
            f"{target} requires an auditor token: {error}", error.remedy
        ) from None


def read_checkpoint(path: Path) -> CheckpointFile:
    """Read a checkpoint file. Raises SourceUnreadable if it is missing or in no known format."""
    try:
        with path.open("rb") as file:  # not `read_text_file`, because a certificate is binary
            data = file.read(CHAIN_BYTES_MAX + 1)  # a trusted checkpoint may include a voter chain
    except OSError as error:
        raise SourceUnreadable(f"{path} cannot be read: {error.strerror}") from None
    try:
        check_json_size(data, what="checkpoint file", bytes_max=CHAIN_BYTES_MAX)
    except InvalidProof as error:
        raise SourceUnreadable(f"{path}: {error}", "Check that this is the right file.") from None
    try:
        return CheckpointFile(*from_note(parse_note(normalize_text(data))))
    except Malformed:
        pass
    try:
        certificate = parse_certificate(data)
        return CheckpointFile(certificate.checkpoint, certificate.signers)
    except Malformed:
        pass
    try:
        return CheckpointFile(
            parse_trusted_checkpoint(bytes.fromhex(path.stem), json.loads(data)), ()
        )
    except ValueError, KeyError, TypeError, RecursionError:
        raise SourceUnreadable(
            f"{path} is not a signed note, a certificate or a trusted checkpoint file"
        ) from None
