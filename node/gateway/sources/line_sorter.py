"""An external merge sort, for rows that are too wide for DuckDB to sort within its memory limit."""

import heapq
import tempfile
from collections.abc import Iterator
from itertools import islice
from typing import IO

from node.system.gil import sort_in_slices

RUN_BYTES = 16 * 1024 * 1024
"""Size of the lines that are sorted in memory at once."""

CHUNK_LINES = 64


class LineSorter:
    """Sorts lines bytewise, in unlinked files. Call `write`, then `merge`, and finally `close`."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._unsorted = bytearray()
        self._runs: list[IO[bytes]] = []

    def write(self, piece: bytes) -> None:
        """Add lines that end with a line feed, cut anywhere."""
        self._unsorted += piece
        if len(self._unsorted) >= RUN_BYTES:
            self._write_run()

    def merge(self) -> Iterator[bytes]:
        """Return all lines in order, in chunks."""
        self._write_run()
        lines = heapq.merge(*self._runs)
        return iter(lambda: b"".join(islice(lines, CHUNK_LINES)), b"")

    def close(self) -> None:
        """Free the disk space."""
        for run in self._runs:
            run.close()

    def _write_run(self) -> None:
        *lines, self._unsorted = self._unsorted.split(b"\n")
        self._runs.append(run := tempfile.TemporaryFile(dir=self._directory))  # noqa: SIM115
        run.writelines(sort_in_slices(line + b"\n" for line in lines))
        run.seek(0)
