"""The last checkpoint that this auditor saw of each ledger, in small files that never go back.

Beside them is the auditor's own secret, which seals unfinished audits.
"""

import json
import os
import secrets
from pathlib import Path
from typing import Any, BinaryIO

from ledger.checkpoints import Checkpoint
from ledger.genesis import GenesisFile

_SECRET_BYTES = 32


class MemoryDamaged(Exception):
    """The file of a remembered checkpoint cannot be read."""

    remedy = "Compare with another auditor's; only then remove the file named here."


def default_folder() -> Path:
    """Return the folder: CONCORDAT_AUDIT_MEMORY, or one in the user's state folder."""
    chosen = os.environ.get("CONCORDAT_AUDIT_MEMORY")
    if chosen:
        return Path(chosen)
    state = os.environ.get("XDG_STATE_HOME")
    return (Path(state) if state else Path.home() / ".local" / "state") / "concordat" / "audit"


def parse_remembered(ledger_id: bytes, content: Any) -> Checkpoint:
    """Make a checkpoint from the JSON of its file. Raises ValueError, KeyError or TypeError."""
    return Checkpoint(
        ledger_id,
        int(content["height"]),
        int(content["tree_size"]),
        bytes.fromhex(content["root"]),
    )


class TrustedCheckpointStore:
    """A folder with one checkpoint file for each ledger."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def recall(self, ledger_id: bytes) -> Checkpoint | None:
        """Return the highest certified checkpoint seen so far, or None. Raises MemoryDamaged."""
        path = self._path(ledger_id)
        try:
            content = json.loads(path.read_text(encoding="utf-8"))
            return parse_remembered(ledger_id, content)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise MemoryDamaged(f"{path}: {error}") from None

    def newest(self, genesis: GenesisFile) -> Checkpoint | None:
        """Recall the newest ledger that was seen: the genesis', or one that it continues."""
        recalled = (self.recall(each.ledger_id) for each in reversed(genesis.lineage))
        return next(filter(None, recalled), None)

    def remember(self, checkpoint: Checkpoint) -> None:
        """Keep a checkpoint if it is higher than the kept one. Raises MemoryDamaged."""
        known = self.recall(checkpoint.ledger_id)
        if known is not None and known.height >= checkpoint.height:
            return
        path = self._path(checkpoint.ledger_id)
        path.parent.mkdir(parents=True, exist_ok=True)
        content = {
            "height": checkpoint.height,
            "tree_size": checkpoint.tree_size,
            "root": checkpoint.root.hex(),
        }
        temporary = path.with_suffix(".new")
        with temporary.open("wb") as file:
            _write(file, (json.dumps(content) + "\n").encode())
        temporary.replace(path)

    def secret(self) -> bytes:
        """Return this auditor's 32 secret bytes, drawn at first use. Raises MemoryDamaged."""
        path = self._folder / "progress.key"
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                _write(file, secrets.token_bytes(_SECRET_BYTES))
        except FileExistsError:
            pass
        except OSError as error:
            raise MemoryDamaged(f"{path}: {error}") from None
        found = path.read_bytes()
        if len(found) != _SECRET_BYTES:
            raise MemoryDamaged(f"{path}: {len(found)} bytes instead of {_SECRET_BYTES}")
        return found

    def _path(self, ledger_id: bytes) -> Path:
        return self._folder / f"{ledger_id.hex()}.json"


def _write(file: BinaryIO, content: bytes) -> None:
    """Write a file so that it outlives a power cut. Raises OSError."""
    file.write(content)
    file.flush()
    os.fsync(file.fileno())
