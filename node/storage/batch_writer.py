"""Writes batches to the store and syncs them, on the event loop or in a thread."""

import asyncio
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue

Done = Callable[[int, BaseException | None], None]


QUICK_S = 0.002
"""Usual duration of writes, in seconds, from which on the loop does not wait for them.

If syncs take about 1 ms, a single exchange is 3 % faster than with a limit of 1 ms.
"""


REMEMBERED = 8
"""Number of last writes that determine the usual duration, roughly. One stall outweighs many."""


class BatchWriter:
    """A writer of batches, on the loop or in a thread, which ends with `close` or the process."""

    def __init__(self) -> None:
        self._writes: SimpleQueue[tuple[int, Callable[[], None]] | None] = SimpleQueue()
        self._begun: tuple[int, Callable[[], None], bool] | None = None
        self._usual_s = 0.0
        self._thread: threading.Thread | None = None
        self._done: Done | None = None

    def start(self, loop: asyncio.AbstractEventLoop, done: Done) -> None:
        """Start the thread.

        done(number, error): called on the loop after each write. error: None if the batch is
        durable. After an error nothing more is written.
        """
        self._done = done
        self._thread = threading.Thread(
            target=self._work, args=(loop, done), name="store", daemon=True
        )
        self._thread.start()

    def begin(self, number: int, write: Callable[[], None], *, small: bool = False) -> None:
        """Take the next batch, which `go` writes. The one before has to be finished.

        number: the batch's. write(): synced, all or nothing. small: the loop may wait for it.
        """
        self._begun = (number, write, small)

    def go(self) -> bool:
        """Write the batch that `begin` took, if any. Returns True if it is written already.

        Call it once all that does not depend on the batch has been sent: a thread that begins to
        write competes with the loop for the interpreter.
        """
        if self._begun is None:
            return False
        (number, write, small), self._begun = self._begun, None
        if not small or self._usual_s >= QUICK_S:
            self._writes.put((number, write))
            return False
        assert self._done is not None, "the writer has been started"
        self._done(number, self._write(write))
        return True

    def close(self) -> None:
        """Wait until the write under way has ended."""
        if self._thread is not None:
            self._writes.put(None)
            self._thread.join()

    def _write(self, write: Callable[[], None]) -> BaseException | None:
        """Do a write. Returns its error, which ends the node, or None."""
        began_s = time.perf_counter()
        try:
            write()
        except BaseException as failure:  # noqa: BLE001 - the node ends by it
            return failure
        self._usual_s += (time.perf_counter() - began_s - self._usual_s) / REMEMBERED
        return None

    def _work(self, loop: asyncio.AbstractEventLoop, done: Done) -> None:
        error: BaseException | None = None
        while error is None:
            wanted = self._writes.get()
            if wanted is None:
                return
            number, write = wanted
            error = self._write(write)
            try:
                loop.call_soon_threadsafe(done, number, error)
            except RuntimeError:  # the loop has ended, and so has the node
                return
