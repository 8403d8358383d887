"""Runs the fsynced writes of the replica's batches, on the event loop or in a thread.

A thread costs two wake-ups per batch. That is more than a write to a fast disk takes, and under
light load the loop has little else to do, so it writes small batches itself. Large batches, and all
batches while the disk is slow, go to a dedicated thread. The loop then stays responsive and can
detect a stalled disk.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue

WriteCallback = Callable[[int, BaseException | None], None]


SLOW_WRITE_S = 0.002
"""Average write duration, in seconds, from which all writes go to the thread.

If an fsync takes about 1 ms, a single exchange is 3 % faster than with a threshold of 1 ms.
"""


AVERAGE_WINDOW_WRITES = 8
"""Approximate number of writes in the exponential moving average. One stall outweighs many."""


class BatchWriter:
    """Writes one batch at a time. Its thread runs until `close` or until the process exits."""

    def __init__(self) -> None:
        self._writes: SimpleQueue[tuple[int, Callable[[], None]] | None] = SimpleQueue()
        self._staged: tuple[int, Callable[[], None], bool] | None = None
        self._average_s = 0.0
        self._thread: threading.Thread | None = None
        self._on_done: WriteCallback | None = None

    def start(self, loop: asyncio.AbstractEventLoop, on_done: WriteCallback) -> None:
        """Start the writer thread.

        Args:
            on_done: Called on the loop after each write, with the batch number and the error, or
                None if the batch is durable. Nothing is written after an error.
        """
        self._on_done = on_done
        self._thread = threading.Thread(
            target=self._run, args=(loop, on_done), name="store", daemon=True
        )
        self._thread.start()

    def stage(self, number: int, write: Callable[[], None], *, small: bool = False) -> None:
        """Set the batch that `flush` writes. The previous batch must have finished.

        Args:
            write: Writes the batch atomically and fsyncs it.
            small: True if the event loop may block on this write.
        """
        self._staged = (number, write, small)

    def flush(self) -> bool:
        """Start writing the staged batch, if any. Return True if it was written synchronously.

        Call this after sending everything that does not depend on the batch, because the writer
        thread competes with the loop for the GIL.
        """
        if self._staged is None:
            return False
        (number, write, small), self._staged = self._staged, None
        if not small or self._average_s >= SLOW_WRITE_S:
            self._writes.put((number, write))
            return False
        assert self._on_done is not None, "the writer has been started"
        self._on_done(number, self._write(write))
        return True

    def close(self) -> None:
        """Wait for the write in progress, and stop the thread."""
        if self._thread is not None:
            self._writes.put(None)
            self._thread.join()

    def _write(self, write: Callable[[], None]) -> BaseException | None:
        """Run and time a write. Return its error, which is fatal to the node, or None."""
        started_s = time.perf_counter()
        try:
            write()
        except BaseException as failure:  # noqa: BLE001 - reported as a fatal error
            return failure
        self._average_s += (
            time.perf_counter() - started_s - self._average_s
        ) / AVERAGE_WINDOW_WRITES
        return None

    def _run(self, loop: asyncio.AbstractEventLoop, on_done: WriteCallback) -> None:
        error: BaseException | None = None
        while error is None:
            job = self._writes.get()
            if job is None:
                return
            number, write = job
            error = self._write(write)
            try:
                loop.call_soon_threadsafe(on_done, number, error)
            except RuntimeError:  # the loop is closed, so the node has stopped
                return
