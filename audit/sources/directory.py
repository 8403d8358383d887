"""A ledger source that reads a node's data directory through a private copy.

The files are verified in place, but opening a LevelDB store writes to it, so only the copy is
opened. Table files are immutable and are hard-linked into a temporary directory. All other files
are copied.
"""

import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from audit.verify.verifier import SourceUnreadable
from common import leveldb
from common.leveldb_files import copy_store, find_corruptions
from common.paths import path_exists
from ledger.errors import check_version
from ledger.store_keys import STORE_VERSION, read_store_version


class DirectorySource:
    """A stopped node's data directory, or a copy of one. Use as a context manager."""

    is_full_store: bool = True

    def __init__(self, directory: Path, *, check: bool = True, copy_to: Path | None = None) -> None:
        """Open a private copy of the store.

        Args:
            check: Whether to verify the files against their checksums first.
            copy_to: Where to create the copy; by default the system's temporary directory.

        Raises:
            SourceUnreadable: The directory contains no store, or LevelDB cannot open the copy.
                Or the store has the layout of another version, which would look like damage.
        """
        self.directory = directory
        if not path_exists(directory / "CURRENT"):
            raise SourceUnreadable(f"{directory} is not a data directory: it has no CURRENT file")
        self._corruptions = list(find_corruptions(directory)) if check else []
        self._copy = Path(tempfile.mkdtemp(prefix="concordat-audit-", dir=copy_to))
        try:
            self._db: Any = self._open()
        except BaseException:
            shutil.rmtree(self._copy, ignore_errors=True)
            raise
        try:
            version = None if self._corruptions else read_store_version(self.get)
            if version is not None:
                check_version(f"the store in {directory}", version, STORE_VERSION, SourceUnreadable)
        except SourceUnreadable:
            self.close()
            raise

    def __enter__(self) -> DirectorySource:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close and delete the private copy."""
        if self._db is not None:
            self._db.close()
        shutil.rmtree(self._copy, ignore_errors=True)

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        try:
            value: bytes | None = self._get_db().get(key, verify_checksums=True)
        except leveldb.Error as error:
            raise SourceUnreadable(str(error)) from None
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        try:
            with self._get_db().iterator(start=start, stop=stop, verify_checksums=True) as iterator:
                yield from iterator
        except leveldb.Error as error:
            raise SourceUnreadable(str(error)) from None

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        """Yield the location and description of each corruption in the store's files."""
        for corruption in self._corruptions:
            yield f"file {corruption.file}, byte {corruption.offset}", corruption.description

    def _get_db(self) -> Any:
        if self._db is None:
            raise SourceUnreadable("LevelDB cannot open a copy of the store")
        return self._db

    def _open(self) -> Any:
        """Copy and open the store. Returns None if that fails and corruption was already found."""
        try:
            copy_store(self.directory, self._copy)
            return leveldb.DB(str(self._copy), create_if_missing=False, paranoid_checks=True)
        except (leveldb.Error, OSError) as error:
            if self._corruptions:
                return None
            raise SourceUnreadable(f"LevelDB cannot open the store: {error}") from None
