"""Writes the replica's batches to the store durably, one at a time."""

import asyncio
from collections.abc import Callable
from functools import partial

from node.replication.replica.ports import Batch
from node.replication.storage.batch_writer import BatchWriter
from node.replication.storage.fsync_monitor import FsyncMonitor
from node.replication.storage.leveldb import LedgerStore
from node.replication.storage.watermark import WatermarkFile
from node.system.threads import in_thread

PREPARED_KEYS_MAX = 128
"""Largest batch, in keys, that the event loop prepares. The writer thread prepares larger ones."""

SMALL_KEYS_MAX = 64
"""Largest batch, in keys, that the event loop may write itself.

A larger batch comes from several concurrent records, so the loop has other work to do meanwhile.
"""


class StoreWriter:
    """Fsyncs each batch, then writes its watermark, and measures how long that takes."""

    def __init__(self, store: LedgerStore, watermark: WatermarkFile, fsyncs: FsyncMonitor) -> None:
        self._loop = asyncio.get_running_loop()
        self._store = store
        self._watermark = watermark
        self._fsyncs = fsyncs
        self._writer = BatchWriter()
        self._started_s: float | None = None

    @property
    def pending_s(self) -> float:
        """Seconds since the write in progress was staged, or 0 if there is none."""
        return 0.0 if self._started_s is None else self._loop.time() - self._started_s

    def start(
        self, *, on_durable: Callable[[int], None], on_error: Callable[[BaseException], None]
    ) -> None:
        """Start the writer thread. Both callbacks run on the event loop.

        Args:
            on_durable: Receives the number of each batch after it has been fsynced.
            on_error: Receives the error of a failed write.
        """

        def finished(number: int, error: BaseException | None) -> None:
            self._started_s = None
            if error is None:
                on_durable(number)
            else:
                on_error(error)

        self._writer.start(self._loop, finished)

    def stage(self, batch: Batch) -> None:
        """Set the batch that `flush` writes. The previous batch must be durable."""
        self._started_s = self._loop.time()
        keys = len(batch.puts) + len(batch.deletes)
        if keys <= PREPARED_KEYS_MAX:
            write_batch = self._store.prepare(batch)
        else:
            write_batch = partial(self._store.write, batch)

        def write() -> None:
            with self._fsyncs.measure("ledger"):
                write_batch()
                self._watermark.write(batch.watermark)

        self._writer.stage(batch.number, write, small=keys <= SMALL_KEYS_MAX)

    def flush(self) -> bool:
        """Start writing the staged batch, if any. Return True if it was written synchronously."""
        return self._writer.flush()

    async def close(self) -> None:
        """Wait for the write in progress, and stop the writer thread."""
        await in_thread(self._writer.close)
