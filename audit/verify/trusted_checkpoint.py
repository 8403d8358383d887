"""Persistent storage of the newest checkpoint that this auditor has verified for each ledger.

A stored checkpoint only moves forward, which lets a later audit detect a rollback or a fork. It is
stored with its voters, so it is also the auditor's trust anchor (`ledger.anchors`).
"""

import json
import os
from pathlib import Path
from typing import Any

from common.files import replace_file
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint
from ledger.genesis import GenesisFile


class CheckpointStoreCorrupt(Exception):
    """A trusted checkpoint file cannot be read."""

    remedy = "Compare with another auditor's checkpoint before you delete this file."


def default_directory() -> Path:
    """Return CONCORDAT_AUDIT_STATE_DIR, or else a directory under the user's XDG state home."""
    configured = os.environ.get("CONCORDAT_AUDIT_STATE_DIR")
    if configured:
        return Path(configured)
    state = os.environ.get("XDG_STATE_HOME")
    return (Path(state) if state else Path.home() / ".local" / "state") / "concordat" / "audit"


def parse_trusted_checkpoint(ledger_id: bytes, content: Any) -> Checkpoint:
    """Convert the decoded JSON of a trusted checkpoint file to a checkpoint.

    Raises:
        ValueError, KeyError, TypeError: The content is malformed.
    """
    return Checkpoint(
        ledger_id,
        int(content["height"]),
        int(content["tree_size"]),
        bytes.fromhex(content["root"]),
    )


class TrustedCheckpointStore:
    """A directory with one checkpoint file per ledger.

    Methods raise CheckpointStoreCorrupt if a file cannot be read.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def load(self, ledger_id: bytes) -> Checkpoint | None:
        """Return the highest certified checkpoint seen for a ledger, or None."""
        anchor = self.load_anchor(ledger_id)
        return None if anchor is None else anchor.checkpoint

    def load_anchor(self, ledger_id: bytes) -> Anchor | None:
        """Return that checkpoint with its voters and time, or None."""
        path = self._path(ledger_id)
        try:
            content = json.loads(path.read_text(encoding="utf-8"))
            sets = (tuple(map(bytes.fromhex, nodes)) for nodes in content["voters"])
            checkpoint = parse_trusted_checkpoint(ledger_id, content)
            return Anchor(checkpoint, VoterSets(*sets), int(content["time_ms"]))
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise CheckpointStoreCorrupt(f"{path}: {error}") from None

    def load_newest_anchor(self, genesis: GenesisFile) -> Anchor | None:
        """Return the anchor of the newest ledger in the genesis file's lineage that has one."""
        anchors = (self.load_anchor(file.ledger_id) for file in reversed(genesis.lineage))
        return next(filter(None, anchors), None)

    def save(self, anchor: Anchor) -> None:
        """Store a checkpoint with its voters, if it is higher than the stored one."""
        checkpoint, voters = anchor.checkpoint, anchor.voters
        assert checkpoint is not None and voters is not None, "an audit ends at a certified block"
        stored = self.load(checkpoint.ledger_id)
        if stored is not None and stored.height >= checkpoint.height:
            return
        path = self._path(checkpoint.ledger_id)
        path.parent.mkdir(parents=True, exist_ok=True)
        content = {
            "height": checkpoint.height,
            "tree_size": checkpoint.tree_size,
            "root": checkpoint.root.hex(),
            "voters": [[node.hex() for node in nodes] for nodes in voters.sets()],
            "time_ms": anchor.time_ms,
        }
        replace_file(path, (json.dumps(content) + "\n").encode())

    def _path(self, ledger_id: bytes) -> Path:
        return self._directory / f"{ledger_id.hex()}.json"
