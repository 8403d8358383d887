"""A file that is being downloaded, and that gets its name only after it has been verified."""

import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Self

from .errors import ConcordatError
from .hashing import root_of_hashes

FILE_CHUNK_BYTES = 1024 * 1024
"""A file is committed to in chunks of this size. Only the last may be shorter."""


class Download:
    """A temporary file beside `target`, hashed as it is written. Use it as a context manager.

    Unless `commit` was called, leaving the context deletes the file and leaves `target` unchanged.
    File system errors are raised as `ConcordatError` with the code `file-unwritable`.

    Attributes:
        size_bytes: The number of bytes written so far.
    """

    def __init__(self, target: Path) -> None:
        self._target = Path(os.path.realpath(target))  # write through a symbolic link
        self._path = self._target.parent / f".concordat-{secrets.token_hex(8)}.part"
        self._hashes: list[bytes] = []
        self._chunk_hash = sha256(b"\x00")  # the prefix of a Merkle leaf
        self.size_bytes = 0

    def __enter__(self) -> Self:
        with self._convert_errors():
            mode = self._target.stat().st_mode if self._target.exists() else stat.S_IFREG | 0o600
            if not stat.S_ISREG(mode):
                raise OSError("it is not a regular file")
            if mode & stat.S_IRWXO:  # Only a file that was opened to a group alone keeps its mode.
                mode = 0o600
            self._file = open(
                self._path, "xb", opener=lambda path, flags: os.open(path, flags, mode & 0o777)
            )
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):  # flushing fails again if the disk is full
            self._file.close()
        self._path.unlink(missing_ok=True)

    def write(self, data: bytes) -> None:
        """Append bytes, in pieces of any size."""
        with self._convert_errors():
            self._file.write(data)
        rest = memoryview(data)
        while rest:
            filled_bytes = self.size_bytes % FILE_CHUNK_BYTES
            if self.size_bytes and not filled_bytes:
                self._hashes.append(self._chunk_hash.digest())
                self._chunk_hash = sha256(b"\x00")
            part = rest[: FILE_CHUNK_BYTES - filled_bytes]
            self._chunk_hash.update(part)
            self.size_bytes += len(part)
            rest = rest[len(part) :]

    def content_root(self) -> bytes:
        """Return the Merkle root of the chunks written so far. An empty file has one chunk."""
        return root_of_hashes([*self._hashes, self._chunk_hash.digest()])

    def commit(self) -> None:
        """Fsync the file to disk, and atomically replace `target` with it. Blocks."""
        with self._convert_errors():
            self._file.flush()
            os.fsync(self._file.fileno())
            self._file.close()
            self._path.replace(self._target)

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            message = f"{self._target} cannot be written: {error.strerror or error}."
            raise ConcordatError(message, code="file-unwritable") from None
