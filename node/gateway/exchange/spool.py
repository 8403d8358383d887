"""The spool, which buffers the chunks of exchange results (`node.gateway.exchange.messages`).

Both sides write results to their spool chunk by chunk, within a byte quota. A result of up to
`MEMORY_BYTES` stays in memory as plaintext. Any other is encrypted with ChaCha20-Poly1305
(RFC 8439) under a random key that exists only in memory, with the chunk number as nonce. It goes to
an unlinked temporary file in the spool directory, which disappears with the process.
"""

import contextlib
import shutil
import tempfile
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from contracts.exchanges import ROWS_MEDIA_TYPE
from ledger.codec import encode
from ledger.quotas import FairQuota
from ledger.tree import leaf_hash
from node.errors import Unavailable
from node.gateway.exchange.messages import (
    CHUNK_BYTES,
    CHUNKS_MAX,
    FILE_CHUNK_BYTES,
    VALUE_BYTES_MIN,
    Chunk,
    Row,
)
from node.system.files import unavailable


def is_long_transfer(media_type: str, size_bytes: int) -> bool:
    """Return True for an export or a service's response that is too large to stay in memory.

    Such a release may take any time. It renews its release window, can be resumed until its
    consumer closes it, and is read and written in threads. Rows are limited in size instead.
    """
    return media_type != ROWS_MEDIA_TYPE and size_bytes > MEMORY_BYTES


def encode_chunks(fields: Sequence[str], rows: Iterable[Row]) -> Iterator[bytes]:
    """Split a stream of rows into encoded chunks. No rows yield one empty chunk."""
    names = tuple(fields)
    buffered: list[Row] = []
    size = 0
    is_first_chunk = True
    for row in rows:
        buffered.append(row)
        size += row_bytes(row)
        if size >= CHUNK_BYTES:
            yield encode(Chunk(names, tuple(buffered)))
            buffered = []
            size = 0
            is_first_chunk = False
    if buffered or is_first_chunk:
        yield encode(Chunk(names, tuple(buffered)))


def row_bytes(row: Row) -> int:
    """Estimate the encoded size of a row."""
    return sum(
        len(value.encode()) + VALUE_BYTES_MIN if isinstance(value, str) else 9 for value in row
    )


def find_chunk_error(chunk: Chunk) -> str | None:
    """Return why a received chunk is malformed, or None if it is valid."""
    width = len(chunk.fields)
    if any(len(row) != width for row in chunk.rows):
        return "a row has more or fewer values than there are fields"
    if (len(chunk.rows) - 1) * width * VALUE_BYTES_MIN >= CHUNK_BYTES:
        return f"a chunk has {len(chunk.rows)} rows of {width} values"
    return None


# The spool.

MEMORY_BYTES = 64 * 1024
"""Results larger than this are written to a file."""

SLOW_CLOSE_BYTES = 16 * 1024 * 1024
"""A larger spool file is closed in a thread, because the system then frees all of its blocks."""

DISK_RESERVE_BYTES = 1024**3
"""Exports and sealed copies leave this much of the spool's disk free."""

DISK_RESERVE_DIVISOR = 20
"""They leave only 1/n of the disk free if that is less than `DISK_RESERVE_BYTES`."""

SPILL_PREFIX = "sort-"
"""Starts the name of each directory in which an export sorts the rows of a file, in plaintext."""

Owner: TypeAlias = tuple[str] | tuple[str, str]
"""The owner whose quota a result uses, optionally followed by a partition of that quota."""


class SpoolFull(Exception):
    """The spool's quota is exhausted."""


class ResultDiscarded(Exception):
    """The caller read a result that was discarded."""


class Spool:
    """Buffers the results of a provider or a consumer. Their owners share `bytes_max` fairly.

    Thread-safe: `_lock` guards the quotas and `_evictable`, which is ordered oldest first.
    """

    full_message = "the spool is full"

    def __init__(self, directory: Path, *, bytes_max: int) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._owner_quota: FairQuota[str] = FairQuota(bytes_max)
        self._partition_quota: FairQuota[Owner] = FairQuota(bytes_max)
        self._evictable: dict[SpooledResult, None] = {}

    def begin(self, *, owner: Owner) -> SpooledResult:
        """Create an empty result whose bytes count against the quota of `owner`."""
        return SpooledResult(self, self._directory, owner=owner)

    def reserve(self, owner: Owner, size_bytes: int) -> None:
        """Reserve space, evicting results if necessary.

        A partition may use only as many bytes of its owner's quota as it leaves free for others.

        Raises:
            SpoolFull: There is not enough space even after eviction.
        """
        while True:
            with self._lock:
                headroom = self._partition_quota.usage(owner) if len(owner) > 1 else 0
                if self._owner_quota.has_capacity(owner[0], headroom + size_bytes):
                    self._owner_quota.acquire(owner[0], size_bytes)
                    self._partition_quota.acquire(owner, size_bytes)
                    return
                if not self._evictable:
                    raise SpoolFull(self.full_message)
                oldest = next(iter(self._evictable))
                del self._evictable[oldest]
            oldest.discard()

    def mark_evictable(self, result: SpooledResult) -> None:
        """Allow a result to be evicted when space is needed."""
        with self._lock:
            self._evictable[result] = None

    def unmark_evictable(self, result: SpooledResult) -> None:
        """Remove a discarded result from the eviction queue."""
        with self._lock:
            self._evictable.pop(result, None)

    def release(self, owner: Owner, size_bytes: int) -> None:
        """Release reserved space."""
        with self._lock:
            self._owner_quota.release(owner[0], size_bytes)
            self._partition_quota.release(owner, size_bytes)


class ExportSpool(Spool):
    """A spool for exports and calls, which take neither the quota of queries nor the whole disk.

    The disk may also hold the vault and the ledger, and a node stops if it cannot write a block.
    """

    full_message = (
        "the result does not fit into the spool; retry when other transfers have finished, or ask "
        "the operator to raise limits.export_spool_bytes_max"
    )

    def __init__(self, directory: Path, *, bytes_max: int) -> None:
        """Remove what the exports of a killed node have spilled."""
        super().__init__(directory, bytes_max=bytes_max)
        for leftover in directory.glob(f"{SPILL_PREFIX}*"):
            shutil.rmtree(leftover)

    def reserve(self, owner: Owner, size_bytes: int) -> None:
        """Reserve space like `Spool.reserve`. Raises Unavailable if the disk is nearly full."""
        if size_bytes > MEMORY_BYTES:
            check_free_space(self._directory, size_bytes, "an export or a document")
        super().reserve(owner, size_bytes)


def check_free_space(directory: Path, size_bytes: int, what: str) -> None:
    """Raise `Unavailable` if `what` would use up the reserve of a directory's disk."""
    try:
        disk = shutil.disk_usage(directory)
    except OSError as error:
        raise unavailable(error, directory) from None
    if disk.free - size_bytes < min(DISK_RESERVE_BYTES, disk.total // DISK_RESERVE_DIVISOR):
        raise Unavailable(
            f"{directory}: not enough free space for {what}",
            remedy="Free disk space, or move node.spool to a larger disk.",
        )


class SpooledResult:
    """One result. Write it with `add` and `finish`, then read and `discard` it.

    It may be discarded while another thread reads or writes it.

    Attributes:
        hashes: Leaf hashes of the chunks, in order.
        sizes: Sizes of the chunks, in order.
        size_bytes: Size of the content.
        is_evictable: Whether the spool may evict the result.
    """

    def __init__(self, spool: Spool, directory: Path, *, owner: Owner) -> None:
        self._spool = spool
        self._owner = owner
        self._directory = directory
        self._unwritten: list[bytes] = []
        self._file: tempfile.SpooledTemporaryFile[bytes] | None = None
        self._file_lock = threading.Lock()
        self._extents: list[tuple[int, int]] = []
        self._reserved_bytes = 0
        self._discarded = False
        self.is_evictable = False
        self._cipher: ChaCha20Poly1305 | None = None
        self.hashes: list[bytes] = []
        self.sizes: list[int] = []
        self.size_bytes = 0

    def begin_another(self) -> SpooledResult:
        """Create an empty result with the same owner."""
        return self._spool.begin(owner=self._owner)

    def create_spill_directory(self) -> tempfile.TemporaryDirectory[str]:
        """Create a directory that only the node's user can enter. Raises Unavailable."""
        try:
            return tempfile.TemporaryDirectory(prefix=SPILL_PREFIX, dir=self._directory)
        except OSError as error:
            raise unavailable(error, self._directory) from None

    @property
    def count(self) -> int:
        """The number of chunks so far."""
        return len(self.hashes)

    @property
    def is_discarded(self) -> bool:
        """True once the result was discarded or evicted."""
        return self._discarded

    @property
    def is_small(self) -> bool:
        """True if the result is in memory, so that reading it is not worth a thread."""
        return self.size_bytes <= MEMORY_BYTES

    def add(self, chunk: bytes) -> None:
        """Append a chunk. Blocking if the result is in a file.

        Raises:
            SpoolFull: The quota or `CHUNKS_MAX` is exceeded.
            Unavailable: The spool file cannot be written.
            ResultDiscarded: The result was discarded.
        """
        if self.count >= CHUNKS_MAX:
            raise SpoolFull(
                f"the result has more than {CHUNKS_MAX} chunks; request fewer fields or rows"
            )
        if not self.is_small:
            self._flush()
        self._unwritten.append(chunk)
        self.hashes.append(leaf_hash(chunk))
        self.sizes.append(len(chunk))
        self.size_bytes += len(chunk)

    def finish(self) -> None:
        """Complete the result, which must have at least one chunk. Raises the same as `add`."""
        assert self.count, "a result has a chunk"
        if self.is_small:
            with self._file_lock:
                self._reserve(self.size_bytes)
        else:
            self._flush()

    def chunk(self, number: int) -> bytes:
        """Read a chunk, 0 ≤ number < count.

        Raises:
            ResultDiscarded: The result was discarded.
            Unavailable: The spool file is unreadable or corrupt.
        """
        if self.is_small:
            self._check_not_discarded()
            return self._unwritten[number]
        offset, length = self._extents[number]
        with self._file_lock:
            self._check_not_discarded()
            assert self._file is not None and self._cipher is not None, "the chunk was written"
            self._file.seek(offset)
            try:
                ciphertext = self._file.read(length)
            except OSError as error:
                raise unavailable(error, self._directory) from None
        try:
            return self._cipher.decrypt(_nonce(number), ciphertext, None)
        except InvalidTag:
            raise Unavailable(
                f"a spool file in {self._directory} is corrupt", remedy="Check that disk."
            ) from None

    def mark_evictable(self) -> None:
        """Allow the spool to discard the result when it needs the space."""
        self.is_evictable = True
        self._spool.mark_evictable(self)

    def discard(self) -> None:
        """Free the result's space. Idempotent."""
        self._spool.unmark_evictable(self)
        with self._file_lock:
            self._discarded = True
            file, self._file = self._file, None
            size_bytes, self._reserved_bytes = self._reserved_bytes, 0
        self._spool.release(self._owner, size_bytes)
        if file is None:
            return
        if size_bytes > SLOW_CLOSE_BYTES:
            threading.Thread(target=_close, args=(file,), name="spool-close").start()
        else:
            _close(file)

    def _check_not_discarded(self) -> None:
        if self._discarded:
            raise ResultDiscarded("the result was discarded")

    def _flush(self) -> None:
        while self._unwritten:
            self._write(self._unwritten.pop(0))

    def _write(self, chunk: bytes) -> None:
        if self._cipher is None:
            self._cipher = ChaCha20Poly1305(ChaCha20Poly1305.generate_key())
        ciphertext = self._cipher.encrypt(_nonce(len(self._extents)), chunk, None)
        with self._file_lock:
            self._append(ciphertext)

    def _reserve(self, size_bytes: int) -> None:
        self._check_not_discarded()
        self._spool.reserve(self._owner, size_bytes)
        self._reserved_bytes += size_bytes

    def _append(self, ciphertext: bytes) -> None:
        self._reserve(len(ciphertext))
        offset = sum(self._extents[-1]) if self._extents else 0
        try:
            if self._file is None:
                self._file = tempfile.SpooledTemporaryFile(  # noqa: SIM115 - until `discard`
                    MEMORY_BYTES, dir=str(self._directory)
                )
            self._file.seek(offset)
            self._file.write(ciphertext)
            self._file.flush()
        except OSError as error:
            raise unavailable(error, self._directory) from None
        self._extents.append((offset, len(ciphertext)))


class FileWriter:
    """Appends a stream to a result, in chunks of `FILE_CHUNK_BYTES`. Raises the same as `add`."""

    def __init__(self, result: SpooledResult) -> None:
        self._result = result
        self._pending = bytearray()

    def write(self, data: bytes) -> None:
        """Append data of any size. Blocking."""
        self._pending += data
        while len(self._pending) >= FILE_CHUNK_BYTES:
            self._result.add(bytes(self._pending[:FILE_CHUNK_BYTES]))
            del self._pending[:FILE_CHUNK_BYTES]

    def finish(self) -> None:
        """Append the rest, if there is any, and finish the result. Blocking."""
        if self._pending:
            self._result.add(bytes(self._pending))
        self._result.finish()


def _nonce(number: int) -> bytes:
    return number.to_bytes(12, "big")


def _close(file: tempfile.SpooledTemporaryFile[bytes]) -> None:
    with contextlib.suppress(OSError):  # on a full disk, flushing the rest fails again
        file.close()
