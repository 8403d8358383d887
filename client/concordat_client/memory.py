"""The newest checkpoint that an app has seen. It keeps nodes from showing the app another
history."""

import json
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from concordat_client.encoding import members, natural, read_json
from concordat_client.errors import ConcordatError, NodeBehind, OtherHistory, ProofRefused
from concordat_client.formats import HEX_ID
from concordat_client.trust import Checkpoint

try:
    import fcntl
except ImportError:  # on Windows, where processes do not share a memory safely
    fcntl = None  # type: ignore[assignment]

_FILE = members(ledger_id=HEX_ID, height=natural, tree_size=natural, root=HEX_ID)


class Memory:
    """A small JSON file that all processes of an app may share."""

    def __init__(self, path: Path | None, ledger_id: bytes, *earlier: bytes) -> None:
        """Open the file. path: None to remember only until this object is gone.

        earlier: ids of the ledgers that this one continues. A file about one of them begins anew.
        Raises ConcordatError if the file is damaged or about another ledger.
        """
        self._path = path
        self._newest: Checkpoint | None = None
        self._ledger_id = ledger_id.hex()
        self._earlier = [each.hex() for each in earlier]
        self.read()

    def read(self) -> Checkpoint | None:
        """Return the remembered checkpoint, or None before the first. Raises ConcordatError."""
        if self._path is None:
            return self._newest
        try:
            known = _FILE(read_json(self._path.read_bytes(), most=4096))
        except FileNotFoundError:
            return None
        except ProofRefused:
            known = {"ledger_id": "nothing"}
        if known["ledger_id"] in self._earlier:
            return None
        if known["ledger_id"] != self._ledger_id:
            raise ConcordatError(
                f"{self._path} remembers {known['ledger_id']}, not this ledger.",
                code="memory-unusable",
                remedy="Name another file as `memory`, or ask an auditor what happened to this.",
            )
        return Checkpoint(known["height"], known["tree_size"], bytes.fromhex(known["root"]))

    def keep(self, new: Checkpoint, *, after: Checkpoint | None) -> bool:
        """Remember a checkpoint that continues `after`.

        Returns False if another process has remembered another one since. Raises ConcordatError.
        """
        if new == after:
            return True
        if self._path is None:
            self._newest = new
            return True
        content = {
            "ledger_id": self._ledger_id,
            "height": new.height,
            "tree_size": new.tree_size,
            "root": new.root.hex(),
        }
        beside = self._path.with_name(f"{self._path.name}.{secrets.token_hex(8)}")
        try:
            with _locked(self._path.parent):
                if self.read() != after:
                    return False
                beside.write_text(json.dumps(content), encoding="ascii")
                beside.replace(self._path)
        except OSError as error:
            raise ConcordatError(
                f"The newest checkpoint cannot be kept: {error}.",
                code="memory-unusable",
                remedy="Name a file as `memory` that this app may write.",
            ) from None
        return True


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Keep other processes from writing into a folder for a moment."""
    if fcntl is None:
        yield
        return
    folder = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        # Closing is not enough: a child that was forked meanwhile shares the descriptor's lock.
        fcntl.flock(folder, fcntl.LOCK_UN)
        os.close(folder)


def needs_proof(old: Checkpoint | None, new: Checkpoint) -> bool:
    """Return True if `new` needs a proof that it continues `old`.

    Raises NodeBehind, or OtherHistory if both cannot be of one ledger.
    """
    if old is None or old == new:
        return False
    if new.tree_size < old.tree_size:
        raise NodeBehind(new.tree_size, old.tree_size)
    if new.tree_size == old.tree_size or new.height <= old.height:
        raise OtherHistory(f"two checkpoints with {new.tree_size} leaves differ")
    return True
