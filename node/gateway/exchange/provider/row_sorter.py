"""Sorts a query's rows in bounded memory, with a merge sort whose runs are in the spool.

The spool encrypts them, so no row reaches the disk in plaintext.
"""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain

import msgspec

from contracts.catalogue import SourceField
from node.gateway.exchange.messages import CHUNK_BYTES, Row
from node.gateway.exchange.spool import SpooledResult, row_bytes
from node.gateway.sources.ordering import rank_row
from node.system.gil import sort_in_slices

RUN_BYTES = 4 * 1024 * 1024
"""Rows that are sorted in memory at once. The merge then holds one chunk of each such run."""

_BLOCK = msgspec.msgpack.Decoder(list[Row])


class RowSorter:
    """Sorts the rows of one result, within its owner's quota. Close it afterwards."""

    def __init__(self, fields: Sequence[SourceField], result: SpooledResult) -> None:
        self._key = partial(rank_row, fields)
        self._result = result
        self._scratch: SpooledResult | None = None

    def sort(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Read all rows, and return them in order. Blocking. Raises like `SpooledResult.add`."""
        self.close()
        runs: list[range] = []
        last: list[Row] = []
        for batch in _split(rows, RUN_BYTES):
            if last:
                runs.append(self._write_run(last))
            last = list(sort_in_slices(batch, self._key))
        if self._scratch is None:
            return iter(last)
        self._scratch.finish()
        read = self._scratch.chunk
        stored = (chain.from_iterable(map(_BLOCK.decode, map(read, run))) for run in runs)
        return heapq.merge(*stored, last, key=self._key)

    def close(self) -> None:
        """Free the runs."""
        if self._scratch is not None:
            self._scratch.discard()
            self._scratch = None

    def _write_run(self, rows: list[Row]) -> range:
        scratch = self._scratch = self._scratch or self._result.begin_another()
        start = scratch.count
        for block in _split(rows, CHUNK_BYTES):
            scratch.add(msgspec.msgpack.encode(block))
        return range(start, scratch.count)


def _split(rows: Iterable[Row], size_bytes: int) -> Iterator[list[Row]]:
    batch, size = list[Row](), 0
    for row in rows:
        batch.append(row)
        size += row_bytes(row)
        if size >= size_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
