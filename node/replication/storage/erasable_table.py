"""An on-disk hash table whose rows never move, so that overwriting a row erases its only copy.

LevelDB and SQLite can both leave copies of deleted rows in their files (decision 0049).

Rows have a fixed size, and start with a hash. They are stored in bucket files that are named after
a prefix of it: a row whose hash starts with `3fa91` takes the first free slot in `3fa.bucket`,
`3fa9.bucket` or `3fa91.bucket`. A free slot is all zeros. Buckets are never removed, so a
search ends at the first one that is not at full size. No row crosses a disk sector, so a crash
leaves each row either written or not, and the table needs no journal.
"""

import os
import re
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

from common.files import fsync_directory
from node.system.files import make_private_directory, unavailable

ROW_BYTES = 128

BUCKET_BYTES = 128 * ROW_BYTES
"""Full size of a bucket. Those of the last level have no limit."""

PREFIX_LENGTHS = (3, 4, 5)
"""Hex digits in the bucket names of each level. The levels have 0.5, 8 and 134 million slots."""

_FREE = bytes(ROW_BYTES)


class ErasableTable:
    """A set of rows of `ROW_BYTES` each. Methods block, and raise `Unavailable` if the disk fails.

    Any number of threads may read while one thread writes. Readers never wait for an fsync.
    """

    def __init__(self, directory: Path) -> None:
        make_private_directory(directory)
        self.directory = directory
        self._lock = threading.Lock()  # a read must not see half of a row
        self._is_directory_fsynced = False

    def find(self, digest: bytes) -> list[bytes]:
        """Return the rows that start with a hash of at least 3 bytes, in no particular order."""
        return [
            content[offset : offset + ROW_BYTES]
            for _, content in self._iter_buckets(digest)
            for offset in _iter_offsets(content, digest)
        ]

    def scan(self) -> Iterator[bytes]:
        """Yield every row."""
        for path in filter(is_bucket, self.directory.iterdir()):
            content = self._read(path.name)
            for offset in range(0, len(content), ROW_BYTES):
                if (row := content[offset : offset + ROW_BYTES]) != _FREE:
                    yield row

    def add(self, rows: Iterable[bytes]) -> None:
        """Add rows durably. An existing row is written again, because its fsync may have failed."""
        changed = set()
        for row in rows:
            assert len(row) == ROW_BYTES, "rows have a fixed size"
            name, offset = self._choose_slot(row)
            if offset == 0:  # the file may be new
                self._is_directory_fsynced = False
            self._write(name, offset, row)
            changed.add(name)
            if offset + ROW_BYTES == BUCKET_BYTES:  # the next level is only reached through it
                self._fsync([name])
        self._fsync(changed)

    def erase(self, prefixes: Iterable[bytes]) -> None:
        """Durably overwrite the rows that start with any of the prefixes."""
        changed = set()
        for prefix in prefixes:
            for name, content in self._iter_buckets(prefix):
                offsets = list(_iter_offsets(content, prefix))
                if not offsets and _FREE in content:
                    # An earlier attempt may have left its zeros only in the page cache. After a
                    # failed fsync, they reach the disk only if they are written again.
                    self._write(name, 0, content)
                    changed.add(name)
                for offset in offsets:
                    self._write(name, offset, _FREE)
                    changed.add(name)
        self._fsync(changed)

    def _choose_slot(self, row: bytes) -> tuple[str, int]:
        buckets = list(self._iter_buckets(row))
        for wanted in (row, _FREE):
            for name, content in buckets:
                for offset in _iter_offsets(content, wanted):
                    return name, offset
        name, content = buckets[-1]
        return name, len(content)

    def _iter_buckets(self, digest: bytes) -> Iterator[tuple[str, bytes]]:
        for length in PREFIX_LENGTHS:
            name = f"{digest.hex()[:length]}.bucket"
            content = self._read(name)
            yield name, content
            if len(content) < BUCKET_BYTES:
                return

    def _read(self, name: str) -> bytes:
        try:
            with (self.directory / name).open("rb", buffering=0) as file, self._lock:
                content = file.readall()
        except FileNotFoundError:
            return b""
        except OSError as error:
            raise unavailable(error, self.directory / name) from None
        return content[: len(content) - len(content) % ROW_BYTES]  # an append may have failed

    def _write(self, name: str, offset: int, rows: bytes) -> None:
        try:
            descriptor = os.open(self.directory / name, os.O_WRONLY | os.O_CREAT, 0o600)
            with self._lock, os.fdopen(descriptor, "wb") as file:
                file.seek(offset)
                file.write(rows)
        except OSError as error:
            raise unavailable(error, self.directory / name) from None

    def _fsync(self, names: Iterable[str]) -> None:
        try:
            for name in names:
                with (self.directory / name).open("r+b") as file:
                    os.fsync(file.fileno())
            if not self._is_directory_fsynced:
                fsync_directory(self.directory)
                self._is_directory_fsynced = True
        except OSError as error:
            raise unavailable(error, self.directory) from None


def is_bucket(path: Path) -> bool:
    """Return True if a file is named like a bucket."""
    return re.fullmatch(r"[0-9a-f]{1,5}\.bucket", path.name) is not None


def copy_buckets(directory: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each bucket, while another process may write. Raises `OSError`.

    The copy has every row that existed throughout. Buckets precede their parents, so each row in
    the copy can also be found in it.
    """
    for path in sorted(filter(is_bucket, directory.glob("*")), reverse=True):
        content = path.read_bytes()
        while (again := path.read_bytes()) != content:  # a row may have been half written
            content = again
        yield path.name, content


def _iter_offsets(content: bytes, prefix: bytes) -> Iterator[int]:
    """Yield the offsets of the rows that start with a prefix."""
    offset = content.find(prefix)
    while offset >= 0:
        if offset % ROW_BYTES == 0:
            yield offset
        offset = content.find(prefix, offset - offset % ROW_BYTES + ROW_BYTES)
