"""A LevelDB implementation of `audit.verify.spill.ScratchStore`."""

import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from audit.sources import leveldb
from audit.verify.verifier import SourceUnreadable

WRITE_BUFFER_BYTES = 16 * 1024 * 1024
BLOCK_CACHE_BYTES = 32 * 1024 * 1024


_MARKER_FILE = "concordat-audit-progress"
"""Marks a directory as an audit's own. A non-empty directory without it is never written to."""


class LevelDbScratchStore:
    """A scratch store in a temporary or a persistent directory. Use as a context manager."""

    def __init__(self, directory: Path | None = None) -> None:
        """Open the store.

        Args:
            directory: A persistent directory for a resumable audit, or None for a temporary one
                that is deleted on exit.

        Raises:
            SourceUnreadable: The directory is neither empty nor from an earlier audit, or cannot be
                opened.
        """
        self._is_persistent = directory is not None
        self._directory = directory or Path(tempfile.mkdtemp(prefix="concordat-audit-"))
        try:
            if self._is_persistent:
                _claim_directory(self._directory)
            self._db: Any = leveldb.DB(
                str(self._directory / "scratch"),
                create_if_missing=True,
                write_buffer_size=WRITE_BUFFER_BYTES,
                lru_cache_size=BLOCK_CACHE_BYTES,
                bloom_filter_bits=10,
            )
        except (leveldb.Error, OSError) as error:
            self._remove_if_temporary()
            raise SourceUnreadable(
                f"cannot open a scratch store in {directory}: {error}",
                "Check the path, its permissions and the free disk space.",
            ) from None

    def __enter__(self) -> "LevelDbScratchStore":
        return self

    def __exit__(self, *_: object) -> None:
        self._db.close()
        self._remove_if_temporary()

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        value: bytes | None = self._db.get(key)
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
        with self._db.iterator(start=start, stop=stop) as iterator:
            yield from iterator

    def write(self, puts: Mapping[bytes, bytes]) -> None:
        """Write all values atomically, with fsync if the directory is persistent."""
        with self._db.write_batch(sync=self._is_persistent) as batch:
            for key, value in puts.items():
                batch.put(key, value)

    def clear(self, prefix: bytes) -> None:
        """Delete every key that starts with the one-byte `prefix`."""
        with (
            self._db.iterator(prefix=prefix, include_value=False) as keys,
            self._db.write_batch(transaction=True) as batch,
        ):
            for key in keys:
                batch.delete(key)

    def _remove_if_temporary(self) -> None:
        if not self._is_persistent:
            shutil.rmtree(self._directory, ignore_errors=True)


def _claim_directory(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    if not (directory / _MARKER_FILE).exists():
        if any(directory.iterdir()):
            raise SourceUnreadable(
                f"{directory} is neither empty nor the progress directory of an earlier audit"
            )
        (directory / _MARKER_FILE).touch()
