"""The one home of a user's trust anchor (`ledger.anchors`) for each ledger.

The anchor is the newest checkpoint that the user has audited or passed to `concordat login`, with
its voters. It only moves forward, which lets a later audit detect a rollback or a fork.
"""

import json
import os
from pathlib import Path
from typing import Any

from common.files import replace_file
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint
from ledger.errors import check_version
from ledger.genesis import GenesisFile
from ledger.text_files import decode_text

VERSION = 1
"""The version of a trusted checkpoint file."""


class CheckpointStoreCorrupt(Exception):
    """A trusted checkpoint file cannot be read."""

    remedy = "Compare with another auditor's checkpoint before you delete this file."


class CheckpointFileUnsupported(Exception):
    """Another version of Concordat wrote a trusted checkpoint file."""

    def __init__(self, message: str, *, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


def default_directory() -> Path:
    """Return CONCORDAT_AUDIT_STATE_DIR, or else a directory under the user's XDG state home."""
    configured = os.environ.get("CONCORDAT_AUDIT_STATE_DIR")
    if configured:
        return Path(configured)
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(state, "concordat", "audit")


def parse_trusted_checkpoint(ledger_id: bytes, content: Any) -> Checkpoint:
    """Convert the decoded JSON of a trusted checkpoint file to a checkpoint.

    Raises:
        ValueError, KeyError, TypeError: The content is malformed.
        CheckpointFileUnsupported: It has another version.
    """
    what = f"the trusted checkpoint file {ledger_id.hex()}.json"
    check_version(what, content["version"], VERSION, CheckpointFileUnsupported)
    return Checkpoint(
        ledger_id,
        int(content["height"]),
        int(content["tree_size"]),
        bytes.fromhex(content["root"]),
    )


class TrustedCheckpointStore:
    """A directory with one checkpoint file per ledger.

    Methods raise CheckpointStoreCorrupt if a file cannot be read, and CheckpointFileUnsupported if
    another version wrote it.
    """

    def __init__(self, directory: Path | None = None) -> None:
        self._directory = directory or default_directory()

    def load(self, ledger_id: bytes) -> Checkpoint | None:
        """Return the highest certified checkpoint seen for a ledger, or None."""
        anchor = self.load_anchor(ledger_id)
        return None if anchor is None else anchor.checkpoint

    def load_anchor(self, ledger_id: bytes) -> Anchor | None:
        """Return that checkpoint with its voters and time, or None."""
        return self._read(ledger_id)[0]

    def list_anchors(self, ledger_id: bytes) -> list[Anchor]:
        """Return the anchor, if there is one, as the argument `trusted` of a verifier."""
        anchor = self.load_anchor(ledger_id)
        return [] if anchor is None else [anchor]

    def load_chain(self, ledger_id: bytes) -> bytes | None:
        """Return the saved voter chain file, which ends at or before the anchor, or None."""
        return self._read(ledger_id)[1]

    def _read(self, ledger_id: bytes) -> tuple[Anchor | None, bytes | None]:
        is_default = not os.environ.get("CONCORDAT_AUDIT_STATE_DIR")
        if is_default and not os.path.isdir(self._directory):  # a service user may have no HOME
            return None, None
        path = self.get_path(ledger_id)
        try:
            content = json.loads(decode_text(path.read_bytes()))
            checkpoint = parse_trusted_checkpoint(ledger_id, content)
            sets = (tuple(map(bytes.fromhex, nodes)) for nodes in content["voters"])
            chain = bytes(content["chain"], "utf-8") if "chain" in content else None
            return Anchor(checkpoint, VoterSets(*sets), int(content["time_ms"])), chain
        except FileNotFoundError:
            return None, None
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise CheckpointStoreCorrupt(f"{path}: {error}") from None

    def load_newest_anchor(self, genesis: GenesisFile) -> Anchor | None:
        """Return the anchor of the newest ledger in the genesis file's lineage that has one."""
        anchors = (self.load_anchor(file.ledger_id) for file in reversed(genesis.lineage))
        return next(filter(None, anchors), None)

    def save(self, anchor: Anchor, chain: bytes | None = None) -> None:
        """Store an anchor if it is higher than the stored one, and a voter chain file if given.

        The caller must have verified that they have the same history as the stored anchor.
        """
        assert anchor.checkpoint is not None, "the genesis is not stored"
        stored, stored_chain = self._read(anchor.checkpoint.ledger_id)
        if stored is not None and stored.height >= anchor.height:
            if chain is None:
                return
            anchor = stored
        checkpoint, voters, chain = anchor.checkpoint, anchor.voters, chain or stored_chain
        assert checkpoint is not None and voters is not None, "it is a certified block"
        path = self.get_path(checkpoint.ledger_id)
        path.parent.mkdir(parents=True, exist_ok=True)
        content = {
            "version": VERSION,
            "height": checkpoint.height,
            "tree_size": checkpoint.tree_size,
            "root": checkpoint.root.hex(),
            "voters": [[node.hex() for node in nodes] for nodes in voters.sets()],
            "time_ms": anchor.time_ms,
        }
        if chain is not None:
            content["chain"] = chain.decode()
        replace_file(path, (json.dumps(content) + "\n").encode())

    def get_path(self, ledger_id: bytes) -> Path:
        """Return the path of a ledger's file, which may not exist."""
        return self._directory / f"{ledger_id.hex()}.json"
