"""A data directory as a source. Its files are checked in place, and read through a private copy.

Opening a LevelDB store writes to it, so it is never opened in place. Tables are hard-linked into a
temporary folder, because LevelDB never changes one in place. Everything else is copied.
"""

import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from audit.sources import leveldb
from audit.sources.leveldb_files import check_files, drop_foreign_tables
from audit.verify.verifier import Unreadable


class DirectorySource:
    """A stopped node's data directory, or a copy of one. Use as a context manager."""

    whole = True

    def __init__(self, folder: Path, *, check: bool = True, copy_to: Path | None = None) -> None:
        """Check the files if `check`, and open a private copy in copy_to.

        By default the copy is among temporary files. Raises Unreadable if there is no store, or
        LevelDB cannot open its copy.
        """
        self._folder = folder
        try:
            (folder / "CURRENT").stat()  # from Python 3.14 on, is_file() hides a missing permission
        except FileNotFoundError:
            raise Unreadable(f"{folder} is no data directory: it has no file CURRENT") from None
        self._damages = list(check_files(folder)) if check else []
        self._copy = Path(tempfile.mkdtemp(prefix="concordat-audit-", dir=copy_to))
        try:
            self._db: Any = self._open()
        except BaseException:
            shutil.rmtree(self._copy, ignore_errors=True)
            raise

    def __enter__(self) -> "DirectorySource":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove the private copy."""
        if self._db is not None:
            self._db.close()
        shutil.rmtree(self._copy, ignore_errors=True)

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Raises Unreadable."""
        try:
            value: bytes | None = self._opened().get(key, verify_checksums=True)
        except leveldb.Error as error:
            raise Unreadable(str(error)) from None
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop. Raises Unreadable."""
        try:
            with self._opened().iterator(start=start, stop=stop, verify_checksums=True) as found:
                yield from found
        except leveldb.Error as error:
            raise Unreadable(str(error)) from None

    def damage(self) -> Iterable[tuple[str, str]]:
        """Yield place and description of every damage in the files."""
        for damage in self._damages:
            yield f"file {damage.file}, byte {damage.offset}", damage.what

    def _opened(self) -> Any:
        if self._db is None:
            raise Unreadable("LevelDB does not open a copy of it")
        return self._db

    def _open(self) -> Any:
        """Copy and open the store. Returns None if LevelDB refuses and damage was already found."""
        for path in self._folder.iterdir():
            target = self._copy / path.name
            if path.is_symlink():
                continue  # it could lead to any file or device of the auditor
            if path.suffix in (".ldb", ".sst"):
                _link(path, target)
            elif path.is_file() and path.name not in ("LOCK", "LOG", "LOG.old"):
                shutil.copyfile(path, target)
        try:
            drop_foreign_tables(self._copy)
            return leveldb.DB(str(self._copy), create_if_missing=False, paranoid_checks=True)
        except (leveldb.Error, OSError) as error:
            if self._damages:
                return None
            raise Unreadable(f"LevelDB does not open it: {error}") from None


def _link(path: Path, target: Path) -> None:
    try:
        os.link(path, target)
    except OSError:
        shutil.copyfile(path, target)
