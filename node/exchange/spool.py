"""An exchange's result on its way: its chunks, the messages that release them, and the spool.

Each chunk is an `Chunk` of its own, so neither side ever holds more than a chunk of a result. The
receipt's response commitment is to the RFC 6962 root over the chunks, whose leaf hashes are in the
release's head. So the consumer checks each chunk as it arrives, and an interrupted release goes on
with the next chunk.

Both sides write a result to their spool chunk by chunk, within a limit of bytes. A result of a
single small chunk stays in memory as it is. Any other is encrypted with ChaCha20-Poly1305
(RFC 8439) under a random key that only memory holds; the nonce is the chunk's number. Up to
MEMORY_BYTES the ciphertext stays in memory. A larger one goes to a nameless file in the spool
folder, which vanishes with the process.
"""

import tempfile
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import Meta

from contracts.catalogue import VALUES_MAX
from ledger.codec import Decoder, Format, encode
from ledger.quotas import FairQuota
from ledger.tree import leaf_hash
from ledger.types import Hash, Natural
from ledger.vrf import PROOF_BYTES
from node.errors import Unavailable
from node.system.files import unavailable

CHUNK_BYTES = 256 * 1024
"""A chunk ends with the first row that brings it to this many content bytes."""

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""Limit of one chunk, and so of one row, in bytes."""

VALUE_BYTES_MIN = 3
"""Least bytes that a value counts when chunks are cut."""

CHUNK_ROWS_MAX = CHUNK_BYTES // VALUE_BYTES_MIN + 1
"""Limit of the rows in one chunk: each has at least one value."""

CHUNKS_MAX = 4_096
"""Limit of the chunks of one result."""

HEAD_BYTES_MAX = 8_192 + 34 * CHUNKS_MAX + PROOF_BYTES * VALUES_MAX

Value = str | int | bool | None
Row = tuple[Value, ...]


class Chunk(Format, frozen=True):
    """A chunk of an exchange's content.

    fields: the requested ones, in that order. rows: a value for each field; decimals, dates and
    times are text.
    """

    fields: tuple[str, ...]
    rows: Annotated[tuple[Row, ...], Meta(max_length=CHUNK_ROWS_MAX)]


class ShownSubjects(Format, frozen=True):
    """Data with which a consumer checks that a receipt is about those whom its query names.

    blinding: of the receipt's subject tags. proofs: of their tags (`contracts.subjects`), 80 bytes
    each, in the order of their identifiers in UTF-8.
    """

    blinding: Hash
    proofs: Annotated[bytes, Meta(max_length=PROOF_BYTES * VALUES_MAX)]


class ReleaseHead(Format, frozen=True):
    """First chunk of a release.

    receipt_record: id of the record that has the receipt. item: the receipt's bytes in that
    record's attachment. response_blinding: opens the commitment to the response. hashes: the leaf
    hashes of all chunks, as sent. next_offset: offset of the next window of rows, which is an
    exchange of its own; None if no rows are left. subjects: None if the query names nobody.
    """

    receipt_record: Hash
    item: Annotated[bytes, Meta(max_length=4096)]
    response_blinding: Hash
    hashes: Annotated[tuple[Hash, ...], Meta(min_length=1, max_length=CHUNKS_MAX)]
    next_offset: Natural | None
    subjects: ShownSubjects | None = None


class Resume(Format, frozen=True):
    """Body of the RPC `resume`, which continues an interrupted release.

    number: the next chunk, from 0.
    """

    exchange_id: Hash
    number: Natural


ANSWER: Decoder[Chunk] = Decoder(Chunk, what="answer", bytes_max=CHUNK_BYTES_MAX)
RELEASE_HEAD: Decoder[ReleaseHead] = Decoder(ReleaseHead, what="release", bytes_max=HEAD_BYTES_MAX)
RESUME: Decoder[Resume] = Decoder(Resume, what="resumption", bytes_max=256)


def chunks_of(fields: Sequence[str], rows: Iterable[Row]) -> Iterator[bytes]:
    """Cut rows into chunks as they arrive. Without rows there is one empty chunk."""
    names = tuple(fields)
    gathered: list[Row] = []
    size = 0
    empty = True
    for row in rows:
        gathered.append(row)
        size += row_bytes(row)
        if size >= CHUNK_BYTES:
            yield encode(Chunk(names, tuple(gathered)))
            gathered, size, empty = [], 0, False
    if gathered or empty:
        yield encode(Chunk(names, tuple(gathered)))


def row_bytes(row: Row) -> int:
    """Estimate the bytes of a row."""
    return sum(
        len(value.encode()) + VALUE_BYTES_MIN if isinstance(value, str) else 9 for value in row
    )


def rows_fault(answer: Chunk) -> str | None:
    """Return the fault of a chunk that no honest provider makes, else None."""
    width = len(answer.fields)
    if any(len(row) != width for row in answer.rows):
        return "a row has more or fewer values than there are fields"
    if (len(answer.rows) - 1) * width * VALUE_BYTES_MIN >= CHUNK_BYTES:
        return f"a chunk has {len(answer.rows)} rows of {width} values"
    return None


# The spool: encrypted chunks, within a limit of bytes.

MEMORY_BYTES = 64 * 1024
"""Bytes of one result beyond which it goes to a file."""

Owner: TypeAlias = tuple[str] | tuple[str, str]
"""The owner whose share a result takes, and the part of that share if it is divided."""


class SpoolFull(Exception):
    """The spool has reached its limit."""


class Discarded(Exception):
    """The caller read a result that was discarded."""


class Spool:
    """The results of one side of a node. bytes_max: limit of their bytes, which their owners share.

    Threads write results, so `_lock` guards the shares. _spare: results that give way to
    others, the oldest first.
    """

    def __init__(self, folder: Path, *, bytes_max: int) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._shares: FairQuota[str] = FairQuota(bytes_max)
        self._parts: FairQuota[Owner] = FairQuota(bytes_max)
        self._spare: dict[SpooledResult, None] = {}

    def begin(self, *, owner: Owner) -> "SpooledResult":
        """Create an empty result whose bytes count against the quota of `owner`."""
        return SpooledResult(self, self._folder, owner=owner)

    def take(self, owner: Owner, size_bytes: int) -> None:
        """Count more spooled bytes, and discard spare results if they need room. Raises SpoolFull.

        A part of a share may hold as many bytes as it leaves free for the other parts.
        """
        while True:
            with self._lock:
                left = self._parts.held(owner) if len(owner) > 1 else 0
                if self._shares.has_room(owner[0], left + size_bytes):
                    self._shares.take(owner[0], size_bytes)
                    self._parts.take(owner, size_bytes)
                    return
                if not self._spare:
                    raise SpoolFull("too many bytes of results are under way")
                oldest = next(iter(self._spare))
                del self._spare[oldest]
            oldest.discard()

    def spare(self, result: "SpooledResult") -> None:
        """Discard a result once others need its room."""
        with self._lock:
            self._spare[result] = None

    def forget(self, result: "SpooledResult") -> None:
        """Note that a result is being discarded."""
        with self._lock:
            self._spare.pop(result, None)

    def give_back(self, owner: Owner, size_bytes: int) -> None:
        """Free the bytes of a result."""
        with self._lock:
            self._shares.give_back(owner[0], size_bytes)
            self._parts.give_back(owner, size_bytes)


class SpooledResult:
    """One result. Write it with `add` and `finish`, then read and `discard` it.

    Attributes:
        hashes: Leaf hashes of the chunks, in order.
        size_bytes: Size of the content.
        is_spare: Whether the spool may evict the result.
    """

    def __init__(self, spool: Spool, folder: Path, *, owner: Owner) -> None:
        self._spool = spool
        self._owner = owner
        self._folder = folder
        self._held: bytes | None = None
        self._file: tempfile.SpooledTemporaryFile[bytes] | None = None
        self._reading = threading.Lock()
        self._places: list[tuple[int, int]] = []
        self._spooled = 0
        self._discarded = False
        self.is_spare = False
        self._cipher: ChaCha20Poly1305 | None = None
        self.hashes: list[bytes] = []
        self.size_bytes = 0

    @property
    def count(self) -> int:
        """The number of chunks so far."""
        return len(self._places) + (self._held is not None)

    @property
    def is_small(self) -> bool:
        """True if the result is in memory. Reading it then takes no longer than using a thread."""
        return self._spooled <= MEMORY_BYTES

    def add(self, chunk: bytes) -> None:
        """Add the next chunk. Raises SpoolFull, Unavailable. Blocks if it goes to a file."""
        before, self._held = self._held, chunk
        if before is not None:
            self._write(before)

    def finish(self) -> None:
        """End the result, which has at least one chunk. Raises SpoolFull, Unavailable."""
        last = self._held
        assert last is not None, "a result has a chunk"
        if self._places or len(last) > MEMORY_BYTES:
            self._held = None
            self._write(last)
        else:
            self._take(last)
            self._count(last)

    def chunk(self, number: int) -> bytes:
        """Read a chunk, 0 ≤ number < count.

        Raises:
            Discarded: The result was discarded.
            Unavailable: The spool file is corrupt.
        """
        if self._held is not None:
            self._check_kept()
            return self._held
        offset, length = self._places[number]
        with self._reading:
            self._check_kept()
            assert self._file is not None and self._cipher is not None, "the chunk was written"
            self._file.seek(offset)
            ciphertext = self._file.read(length)
        try:
            return self._cipher.decrypt(_nonce(number), ciphertext, None)
        except InvalidTag:
            raise Unavailable(
                f"a spool file in {self._folder} is corrupt", remedy="Check that disk."
            ) from None

    def spare(self) -> None:
        """Keep the result only until the spool needs its room."""
        self.is_spare = True
        self._spool.spare(self)

    def discard(self) -> None:
        """Free the result's space. May be called twice."""
        self._spool.forget(self)
        with self._reading:
            self._discarded = True
            if self._file is not None:
                self._file.close()
            size_bytes, self._spooled = self._spooled, 0
        self._spool.give_back(self._owner, size_bytes)

    def _check_kept(self) -> None:
        if self._discarded:
            raise Discarded("the result is not kept any more")

    def _write(self, chunk: bytes) -> None:
        if self._cipher is None:
            self._cipher = ChaCha20Poly1305(ChaCha20Poly1305.generate_key())
        self._count(chunk)
        self._append(self._cipher.encrypt(_nonce(len(self._places)), chunk, None))

    def _count(self, chunk: bytes) -> None:
        self.hashes.append(leaf_hash(chunk))
        self.size_bytes += len(chunk)

    def _take(self, data: bytes) -> None:
        self._spool.take(self._owner, len(data))
        self._spooled += len(data)

    def _append(self, ciphertext: bytes) -> None:
        if len(self._places) >= CHUNKS_MAX:
            raise SpoolFull(f"a result has at most {CHUNKS_MAX} chunks")
        self._take(ciphertext)
        place = sum(self._places[-1]) if self._places else 0
        try:
            if self._file is None:
                self._file = tempfile.SpooledTemporaryFile(  # noqa: SIM115 - until `discard`
                    MEMORY_BYTES, dir=str(self._folder)
                )
            self._file.seek(place)
            self._file.write(ciphertext)
            self._file.flush()
        except OSError as error:
            raise unavailable(error, self._folder) from None
        self._places.append((place, len(ciphertext)))


def _nonce(number: int) -> bytes:
    return number.to_bytes(12, "big")


def fits(chunk: bytes, number: int, hashes: Sequence[bytes]) -> bool:
    """Return True if a received chunk is the one that was announced for its place."""
    return number < len(hashes) and leaf_hash(chunk) == hashes[number]
