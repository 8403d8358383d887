"""Streaming encryption and decryption of age files (https://age-encryption.org/v1) with pyrage.

pyrage copies from one file object to another, whereas `tarfile` needs a file object to write to or
read from. A pipe and a worker thread connect the two, so memory use does not depend on file size.
"""

import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import IO, cast

import pyrage
from pyrage import x25519

from node.errors import BackupDamaged, BackupNewer, BackupTruncated, WrongBackupKey

MAGIC = b"age-encryption.org/"
"""The first bytes of an age file of any version."""

HEADER_BYTES_MAX = 64 * 1024
"""Maximum header size. pyrage itself would buffer a header of any size."""


class _MonitoredFile:
    """Records I/O errors and the end of a file on behalf of pyrage.

    pyrage reduces an I/O error to its message, and ignores one that occurs in its final write.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.error: OSError | None = None
        self.at_eof = False

    def read(self, size: int) -> bytes:
        try:
            data = self._file.read(size)
        except OSError as error:
            self.error = error
            raise
        self.at_eof = not data
        return data

    def write(self, data: bytes) -> int:
        try:
            return self._file.write(data)
        except OSError as error:
            self.error = error
            raise

    def flush(self) -> None:
        """Leave flushing to the owner of the file."""


@contextmanager
def encrypt_stream(target: IO[bytes], recipient: x25519.Recipient) -> Iterator[IO[bytes]]:
    """Yield a stream whose content is encrypted into `target`.

    Discard `target` if the context ends with an exception.

    Raises:
        OSError: Writing to `target` failed.
    """
    output = _MonitoredFile(target)
    read_fd, write_fd = os.pipe()

    def encrypt() -> None:
        with open(read_fd, "rb") as plaintext:
            pyrage.encrypt_io(plaintext, output, [recipient])

    try:
        with ThreadPoolExecutor(1) as executor, open(write_fd, "wb") as pipe:
            encryption = executor.submit(encrypt)
            yield pipe
        encryption.result()
    finally:
        if output.error is not None:  # the cause of any broken pipe or EncryptError
            raise output.error


class _PlaintextReader:
    """Reads decrypted data, and raises the decryption's error in place of an early end of file."""

    def __init__(self, pipe: IO[bytes], decryption: Future[None]) -> None:
        self._pipe = pipe
        self._decryption = decryption

    def read(self, size: int) -> bytes:
        data = self._pipe.read(size)
        if len(data) < size:
            self._decryption.result()
        return data


@contextmanager
def decrypt_stream(source: IO[bytes], identity: x25519.Identity) -> Iterator[IO[bytes]]:
    """Yield the plaintext of a seekable age file as a stream that supports only `read(size)`.

    The stream returns authenticated data only. When the context ends without an exception, the
    rest of the file is authenticated too.

    Raises:
        WrongBackupKey: The identity does not decrypt the header.
        BackupTruncated: The last chunk is missing or corrupt.
        BackupDamaged: Another chunk is corrupt, or this is not an age file.
        BackupNewer: The file uses a later version of the age format.
        OSError: Reading `source` failed.
    """
    source.seek(0)
    _check_header(source.read(HEADER_BYTES_MAX))
    source.seek(0)
    read_fd, write_fd = os.pipe()

    def decrypt() -> None:
        with open(write_fd, "wb") as plaintext:
            _decrypt(_MonitoredFile(source), plaintext, identity)

    # The pipe is closed first, which stops the worker if the caller gives up early.
    with ThreadPoolExecutor(1) as executor, open(read_fd, "rb") as pipe:
        reader = _PlaintextReader(pipe, executor.submit(decrypt))
        yield cast("IO[bytes]", reader)
        while reader.read(1024 * 1024):
            pass


def _check_header(start: bytes) -> None:
    version, newline, _ = start.partition(b"\n")
    if not MAGIC.startswith(start[: len(MAGIC)]):
        raise BackupDamaged("it is not an age file")
    if newline and version != MAGIC + b"v1":
        raise BackupNewer(f"its format is {version[:40].decode('ascii', 'replace')!a}")
    if b"\n--- " not in start:
        if len(start) < HEADER_BYTES_MAX:
            raise BackupTruncated("its header is incomplete or damaged")
        raise BackupDamaged("its header is too long")


def _decrypt(source: _MonitoredFile, plaintext: IO[bytes], identity: x25519.Identity) -> None:
    try:
        pyrage.decrypt_io(source, plaintext, [identity])
    except (pyrage.DecryptError, OSError) as error:
        if source.error is not None:
            raise source.error from None
        if source.at_eof:
            raise BackupTruncated("its last chunk is missing or damaged") from None
        if isinstance(error, pyrage.DecryptError):
            # An age header does not name its recipients, so the two cases look the same.
            raise WrongBackupKey(
                f"it is not encrypted for {identity.to_public()}, or its header is damaged"
            ) from None
        raise BackupDamaged("a chunk fails authentication") from None
