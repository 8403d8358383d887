"""Tables of a replay in bounded memory: the newest values in memory, the rest in a scratch store.

A ledger's state may outgrow memory, and so may the nonces of its records. Both are written to a
`Scratch` together, and only between blocks (`ScratchTable.unsaved`). So a scratch store always has
the state after one block. Without a scratch store everything stays in memory.
"""

from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from heapq import merge
from typing import Protocol

from ledger.quotas import Recent

UNSAVED_MAX = 16_384
"""Number of values of one table that wait in memory before they are written."""

RECENT_MAX = 32_768
"""Limit of the written values of one table that are also kept in memory."""

RUN_PAIRS = 262_144
"""Number of nonces in memory before they become a sorted run in the scratch store."""

CHUNK_PAIRS = 1_024
"""Nonces in one value of a run. While runs are merged, one chunk of each is in memory."""

_PAIR_BYTES = 48
_ROW_BYTES = _PAIR_BYTES + 8


class Scratch(Protocol):
    """A private key-value store for one audit."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""

    def write(self, puts: Mapping[bytes, bytes]) -> None:
        """Write all values, or none if the process crashes."""

    def clear(self, prefix: bytes) -> None:
        """Remove every key that begins with this byte."""


class ScratchTable:
    """Values by key. `scratch` holds all but the newest, under a prefix of one byte."""

    def __init__(self, scratch: Scratch | None, prefix: bytes) -> None:
        self._scratch = scratch
        self._prefix = prefix
        self._unsaved: dict[bytes, bytes] = {}
        self._recent: Recent[bytes, bytes] = Recent(RECENT_MAX)

    @property
    def is_full(self) -> bool:
        """True if the values in memory should be written."""
        return self._scratch is not None and len(self._unsaved) >= UNSAVED_MAX

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        value = self._unsaved.get(key)
        if value is not None or self._scratch is None:
            return value
        value = self._recent.get(key)
        if value is None:
            value = self._scratch.get(self._prefix + key)
            if value is not None:
                self._recent.put(key, value)
        return value

    def update(self, values: Mapping[bytes, bytes]) -> None:
        """Set keys to values."""
        self._unsaved.update(values)

    def unsaved(self) -> dict[bytes, bytes]:
        """Return the values to write, by their keys in the scratch store.

        Counts them as written.
        """
        puts = {self._prefix + key: value for key, value in self._unsaved.items()}
        for key, value in self._unsaved.items():
            self._recent.put(key, value)
        self._unsaved.clear()
        return puts

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield every key and value, in no particular order."""
        yield from self._unsaved.items()
        if self._scratch is not None:
            for key, value in self._scratch.scan(self._prefix, bytes([self._prefix[0] + 1])):
                if key[1:] not in self._unsaved:
                    yield key[1:], value


class Nonces:
    """Pairs of record key (32 bytes) and nonce (16 bytes). A ledger may have each only once.

    The newest `RUN_PAIRS` are in memory, where a repetition is found at once. Older ones are in
    sorted runs. A repetition across runs is found when all runs are merged at the end.
    """

    def __init__(self, scratch: Scratch | None, prefix: bytes) -> None:
        self._scratch = scratch
        self._prefix = prefix
        self._pairs: dict[bytes, int] = {}
        self.runs: list[bytes] = []
        """A digest of each run in the scratch store."""

    @property
    def is_full(self) -> bool:
        """True if the pairs in memory should be written."""
        return self._scratch is not None and len(self._pairs) >= RUN_PAIRS

    def seen(self, record_key: bytes, nonce: bytes) -> bool:
        """Return True if the pair is among those in memory."""
        return record_key + nonce in self._pairs

    def add(self, record_key: bytes, nonce: bytes, leaf_index: int) -> None:
        """Add the pair of the record at `leaf_index`."""
        self._pairs[record_key + nonce] = leaf_index

    def unsaved(self) -> dict[bytes, bytes]:
        """Return the next run, by its chunks' keys in the scratch store. Counts it as written."""
        rows = [pair + index.to_bytes(8, "big") for pair, index in sorted(self._pairs.items())]
        self._pairs.clear()
        chunks = [rows[at : at + CHUNK_PAIRS] for at in range(0, len(rows), CHUNK_PAIRS)]
        run = len(self.runs)
        puts = {self._key(run, at): b"".join(chunk) for at, chunk in enumerate(chunks)}
        if puts:
            self.runs.append(sha256(b"".join(rows)).digest())
        return puts

    def restore(self, runs: Sequence[bytes]) -> bool:
        """Continue the stored runs. Returns False if their digests differ from `runs`."""
        for run, digest in enumerate(runs):
            found = sha256()
            for row in self._rows(run):
                found.update(row)
            if found.digest() != digest:
                return False
        self.runs = list(runs)
        return True

    def repeated(self) -> Iterator[int]:
        """Yield leaf indexes of records that repeat a pair of an earlier run."""
        if not self.runs:
            return
        newest = (pair + index.to_bytes(8, "big") for pair, index in sorted(self._pairs.items()))
        before = b""
        for row in merge(newest, *(self._rows(run) for run in range(len(self.runs)))):
            if row[:_PAIR_BYTES] == before:
                yield int.from_bytes(row[_PAIR_BYTES:], "big")
            before = row[:_PAIR_BYTES]

    def _rows(self, run: int) -> Iterator[bytes]:
        assert self._scratch is not None
        for _, chunk in self._scratch.scan(self._key(run, 0), self._key(run + 1, 0)):
            for at in range(0, len(chunk), _ROW_BYTES):
                yield chunk[at : at + _ROW_BYTES]

    def _key(self, run: int, chunk: int) -> bytes:
        return self._prefix + run.to_bytes(4, "big") + chunk.to_bytes(4, "big")
