"""A LevelDB implementation of `audit.verify.spill.ScratchStore`."""

import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from common import leveldb

WRITE_BUFFER_BYTES = 16 * 1024 * 1024
BLOCK_CACHE_BYTES = 32 * 1024 * 1024


class LevelDbScratchStore:
    """A scratch store in a temporary or a persistent directory. Use as a context manager."""

    def __init__(self, directory: Path | None = None) -> None:
        """Open the store.

        Args:
            directory: The directory of a persistent store, or None for a temporary one that is
                deleted on exit.

        Raises:
            leveldb.Error: The store cannot be opened.
        """
        self._is_persistent = directory is not None
        self._directory = directory or Path(tempfile.mkdtemp(prefix="concordat-audit-"))
        try:
            self._db: Any = leveldb.DB(
                str(self._directory),
                paranoid_checks=self._is_persistent,
                create_if_missing=True,
                write_buffer_size=WRITE_BUFFER_BYTES,
                lru_cache_size=BLOCK_CACHE_BYTES,
                bloom_filter_bits=10,
            )
        except leveldb.Error:
            self._remove_if_temporary()
            raise

    def __enter__(self) -> LevelDbScratchStore:
        return self

    def __exit__(self, *_: object) -> None:
        self._db.close()
        self._remove_if_temporary()

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        value: bytes | None = self._db.get(key, verify_checksums=self._is_persistent)
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        with self._db.iterator(start=start, stop=stop, verify_checksums=True) as iterator:
            yield from iterator

    def write(self, puts: Mapping[bytes, bytes]) -> None:
        """Write all values atomically, with fsync if the directory is persistent."""
        with self._db.write_batch(sync=self._is_persistent) as batch:
            for key, value in puts.items():
                batch.put(key, value)

    def delete(self, key: bytes) -> None:
        """Delete a key. The next `write` makes that durable."""
        self._db.delete(key)

    def _remove_if_temporary(self) -> None:
        if not self._is_persistent:
            shutil.rmtree(self._directory, ignore_errors=True)
