"""Group commit: changes that arrive during one fsynced write are written together by the next.

Each write costs an fsync and occupies a thread. A busy node therefore makes one write for many
exchanges, while an idle node writes at once.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from node.system.futures import shield
from node.system.threads import in_thread

DEFERRED_WRITE_DELAY_S = 0.2
"""Maximum delay of a deferred write, in seconds. An earlier write includes its changes."""

Changes = Mapping[bytes, bytes | None]
"""Maps keys to their new values. None deletes a key."""


class GroupCommitWriter:
    """A queue that writes changes to a store in order, one write at a time.

    Args:
        write: A blocking function that writes `(puts, deletes)` to disk atomically.
    """

    def __init__(self, write: Callable[[Mapping[bytes, bytes], Sequence[bytes]], None]) -> None:
        self._write = write
        self._pending: dict[bytes, bytes | None] = {}
        self._deferred: dict[bytes, bytes | None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next_write: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def write(self, changes: Changes) -> asyncio.Future[None]:
        """Queue changes. The returned future resolves when they are durable, or with the error.

        Cancelling the future does not withdraw the changes.
        """
        self._pending |= changes
        if self._next_write is None:
            self._next_write = asyncio.get_running_loop().create_future()
            self._next_write.add_done_callback(_retrieve_exception)
        future = shield(self._next_write)
        future.add_done_callback(_retrieve_exception)
        if self._task is None:
            self._task = asyncio.create_task(self._run())
        return future

    def write_later(self, changes: Changes) -> None:
        """Queue changes without waiting. If their write fails, the next write retries them."""
        if self._is_closed:
            return
        self._deferred |= changes
        self._pending |= {key: changes[key] for key in changes.keys() & self._pending.keys()}
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(
                DEFERRED_WRITE_DELAY_S, self.write, {}
            )

    async def flush(self) -> None:
        """Write all queued changes, and wait until that has succeeded or failed."""
        if self._deferred:
            self.write({})
        while self._task is not None:
            await asyncio.wait([self._task])

    def close(self) -> None:
        """Discard deferred changes from now on, as a crash would. Call `flush` first to keep them.

        Close the writer together with its store, or its timer would write to a closed store.
        """
        self._is_closed = True
        self._deferred.clear()
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def _run(self) -> None:
        try:
            while self._next_write is not None:
                deferred, written = self._deferred, self._next_write
                changes = deferred | self._pending
                self._pending, self._deferred, self._next_write = {}, {}, None
                self._cancel_timer()
                puts = {key: value for key, value in changes.items() if value is not None}
                deletes = [key for key, value in changes.items() if value is None]
                try:
                    await in_thread(self._write, puts, deletes)
                except Exception as error:  # noqa: BLE001 - each waiting exchange raises it
                    self._deferred = deferred | self._deferred
                    written.set_exception(error)
                else:
                    written.set_result(None)
        finally:
            self._task = None


def _retrieve_exception(written: asyncio.Future[None]) -> None:
    """Mark a failure as retrieved, because every caller may have stopped waiting."""
    if not written.cancelled():
        written.exception()
