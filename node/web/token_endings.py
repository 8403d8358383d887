"""The revocations and rotations of a department's tokens, as far as one node knows them.

They override the token file, and are kept in a file beside it, so that copying or restoring a token
file cannot undo one. `node.admin.server.token_replicator` shares them with the other nodes.

An ending refers to a name, not to a secret. It therefore also ends a token of that name that only
another node has.
"""

from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from threading import Lock

import msgspec

from ledger.errors import check_version
from node.errors import ConfigInvalid
from node.system.files import unavailable, write_atomically

FILE_VERSION = 1


class Ending(msgspec.Struct, frozen=True, order=True, array_like=True):
    """Ends all tokens of one name that were created up to some time.

    Attributes:
        name_hash: The result of `hash_name`.
        created_until_ms: Unix time, inclusive.
        ends_at_ms: Unix time at which a rotation's overlap ends, or 0 if there is none.
    """

    name_hash: str
    created_until_ms: int
    ends_at_ms: int


class LedgerProgress(msgspec.Struct, frozen=True):
    """How far the node has read a ledger, and the endings that it has seen certified there."""

    ledger_id: str = ""
    leaves_read: int = 0
    recorded: frozenset[Ending] = frozenset()


class _Content(msgspec.Struct, frozen=True):
    version: int
    unrecorded: frozenset[Ending] = frozenset()
    progress: LedgerProgress = LedgerProgress()


class EndingStore:
    """The endings in memory, which only ever grow, and their file. Thread-safe.

    Attributes:
        stored: The content of the file, as last read.
    """

    def __init__(self) -> None:
        self.stored = _Content(FILE_VERSION)
        self._file_version: tuple[int, ...] | None = None
        self._by_name_hash: dict[str, frozenset[Ending]] = {}
        self._lock = Lock()

    def find(self, name: str) -> frozenset[Ending]:
        """Return the endings of one name."""
        return self._by_name_hash.get(hash_name(name), frozenset())

    def all(self) -> frozenset[Ending]:
        """Return the endings of all names."""
        with self._lock:
            return frozenset().union(*self._by_name_hash.values())

    def add(self, endings: Iterable[Ending]) -> None:
        """Put endings into effect, without saving them."""
        with self._lock:
            for ending in endings:
                known = self._by_name_hash.get(ending.name_hash, frozenset())
                self._by_name_hash[ending.name_hash] = known | {ending}

    def load(self, path: Path) -> None:
        """Add the endings in a file, if it has changed. Raises ConfigInvalid."""
        try:
            status = path.stat()
            file_version = (status.st_ctime_ns, status.st_size, status.st_ino)
            if file_version == self._file_version:
                return
            content = msgspec.json.decode(path.read_bytes(), type=_Content)
        except FileNotFoundError:
            file_version, content = None, _Content(FILE_VERSION)
        except OSError as error:
            remedy = unavailable(error).remedy
            raise ConfigInvalid(f"{path} is unreadable: {error.strerror}", remedy=remedy) from None
        except msgspec.DecodeError as error:
            raise ConfigInvalid(
                f"{path} is unreadable: {error}",
                remedy="Delete it: the node rebuilds it from the ledger. Then repeat any `token "
                "revoke` or `token rotate` that could not confirm its record.",
            ) from None
        check_version(str(path), content.version, FILE_VERSION, ConfigInvalid)
        self.add(content.unrecorded | content.progress.recorded)
        with self._lock:
            self.stored, self._file_version = content, file_version

    def is_saved(self, progress: LedgerProgress) -> bool:
        """Return True if `save` would not change the file."""
        return self._build_content(progress) == self.stored

    def save(self, path: Path, progress: LedgerProgress) -> None:
        """Replace the file. The caller has locked and loaded it. Raises Unavailable."""
        write_atomically(path, msgspec.json.encode(self._build_content(progress)), mode=0o600)
        self.load(path)

    def _build_content(self, progress: LedgerProgress) -> _Content:
        return _Content(FILE_VERSION, self.all() - progress.recorded, progress)


def hash_name(name: str) -> str:
    """Return the hexadecimal SHA-256 hash of a token's name. Unlike any name, it fits a record."""
    return sha256(name.encode(errors="surrogatepass")).hexdigest()


def endings_path(token_file: str | Path) -> Path:
    """Return the file of endings that belongs to a token file, such as `tokens.ended.json`."""
    return Path(token_file).with_suffix(".ended.json")
