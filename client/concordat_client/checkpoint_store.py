"""Persists the latest verified checkpoint, so that the client detects a fork or a rollback.

The newest trust anchor is stored with it, so that former voters cannot extend that checkpoint.
"""

import json
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import lru_cache
from pathlib import Path
from threading import Lock
from typing import Any

from .encoding import array, members, natural, optional, parse_json
from .errors import ConcordatError, InvalidProof, LedgerForked, NodeBehind
from .formats import HEX_ID
from .trust import Anchor, Checkpoint

try:
    import fcntl
except ImportError:  # Windows: processes cannot safely share a checkpoint file
    fcntl = None  # type: ignore[assignment]

_FILE_FORMAT = members(
    ledger_id=HEX_ID,
    height=natural,
    tree_size=natural,
    root=HEX_ID,
    anchor=optional(members(height=natural, voters=array(array(HEX_ID)), time_ms=natural)),
)


class CheckpointStore:
    """Stores one checkpoint in a JSON file that all processes of an application may share."""

    def __init__(self, path: Path | None, ledger_id: bytes, *predecessor_ids: bytes) -> None:
        """Open the store.

        Args:
            path: The file, or None to keep the checkpoint in memory only.
            predecessor_ids: IDs of predecessor ledgers. A checkpoint of one of them is ignored.

        Raises:
            ConcordatError: The file is corrupt or belongs to another ledger.
        """
        self._path = path
        self._content: Any = None
        self._locks: dict[int, Lock] = {}  # by process, because a fork could copy one that is held
        self._ledger_id = ledger_id.hex()
        self._predecessor_ids = [predecessor_id.hex() for predecessor_id in predecessor_ids]
        self.read()

    def read(self) -> Checkpoint | None:
        """Return the stored checkpoint, if any. Raises `ConcordatError` for an unusable file."""
        stored = self._load()
        if stored is None:
            return None
        return Checkpoint(stored["height"], stored["tree_size"], bytes.fromhex(stored["root"]))

    def read_anchor(self) -> Anchor | None:
        """Return the stored trust anchor, if any. Raises `ConcordatError` for an unusable file."""
        stored = self._load()
        if stored is None or (anchor := stored["anchor"]) is None:
            return None
        voters = tuple(tuple(map(bytes.fromhex, nodes)) for nodes in anchor["voters"])
        return Anchor(anchor["height"], voters, anchor["time_ms"])

    def _load(self) -> Any:
        if self._path is None:
            return self._content
        try:
            stored = _parse_file(self._path.read_bytes())
        except FileNotFoundError:
            return None
        except InvalidProof:
            stored = {"ledger_id": "an unknown ledger"}
        if stored["ledger_id"] in self._predecessor_ids:
            return None
        if stored["ledger_id"] != self._ledger_id:
            raise ConcordatError(
                f"{self._path} has a checkpoint of {stored['ledger_id']}, not this ledger.",
                code="checkpoint-file-unusable",
                remedy="Set `checkpoint_file` to another path, or ask an auditor to investigate.",
            )
        return stored

    def compare_and_swap(
        self, new: Checkpoint, *, expected: Checkpoint | None, anchor: Anchor | None = None
    ) -> bool:
        """Store `new` and its trust anchor, if the stored checkpoint is still `expected`.

        Returns:
            False if another caller has stored a different checkpoint or a higher anchor meanwhile.

        Raises:
            ConcordatError: The file cannot be written.
        """
        if new == expected and anchor == self.read_anchor():
            return True
        content = {
            "ledger_id": self._ledger_id,
            "height": new.height,
            "tree_size": new.tree_size,
            "root": new.root.hex(),
            "anchor": None if anchor is None else _encode_anchor(anchor),
        }
        try:
            with (
                self._locks.setdefault(os.getpid(), Lock()),
                nullcontext() if self._path is None else _locked(self._path.parent),
            ):
                stored_anchor = self.read_anchor()
                if self.read() != expected or _get_height(stored_anchor) > _get_height(anchor):
                    return False
                self._write(content)
        except OSError as error:
            raise ConcordatError(
                f"The latest checkpoint cannot be stored: {error}.",
                code="checkpoint-file-unusable",
                remedy="Set `checkpoint_file` to a path that the application can write to.",
            ) from None
        return True

    def _write(self, content: dict[str, Any]) -> None:
        if self._path is None:
            self._content = content
            return
        temporary = self._path.with_name(f"{self._path.name}.{secrets.token_hex(8)}")
        temporary.write_text(json.dumps(content), encoding="ascii")
        temporary.replace(self._path)


def _get_height(anchor: Anchor | None) -> int:
    return -1 if anchor is None else anchor.height


@lru_cache(maxsize=4)
def _parse_file(content: bytes) -> Any:
    return _FILE_FORMAT(parse_json(content, bytes_max=16_384))


def _encode_anchor(anchor: Anchor) -> dict[str, Any]:
    voters = [[node.hex() for node in nodes] for nodes in anchor.voters]
    return {"height": anchor.height, "voters": voters, "time_ms": anchor.time_ms}


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold an exclusive advisory lock on a directory."""
    if fcntl is None:
        yield
        return
    descriptor = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        # Closing is not enough: a child that was forked meanwhile shares the descriptor's lock.
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        os.close(descriptor)


def needs_consistency_proof(old: Checkpoint | None, new: Checkpoint) -> bool:
    """Return whether a consistency proof from `old` to `new` is required.

    Raises:
        NodeBehind: `new` is older than `old`.
        LedgerForked: The checkpoints cannot belong to the same ledger.
    """
    if old is None or old == new:
        return False
    if new.tree_size < old.tree_size:
        raise NodeBehind(new.tree_size, old.tree_size)
    if new.tree_size == old.tree_size or new.height <= old.height:
        raise LedgerForked(f"two checkpoints with {new.tree_size} leaves differ")
    return True
