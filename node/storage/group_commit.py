"""Group commit: changes that arrive during one synced write are written together by the next.

Each write syncs the disk and occupies a thread. A busy node therefore makes one write for many
exchanges, while an idle node writes at once.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

LATER_S = 0.2
"""Seconds until changes for which nobody waits are on disk, if no other write takes them along."""

Changes = Mapping[bytes, bytes | None]
"""Values by their keys, None to delete one."""


class GroupCommitWriter:
    """A queue that writes changes to a store in their order, one write at a time.

    write(puts, deletes): writes to disk, all or nothing; blocks.
    """

    def __init__(self, write: Callable[[Mapping[bytes, bytes], Sequence[bytes]], None]) -> None:
        self._write = write
        self._waiting: dict[bytes, bytes | None] = {}
        self._later: dict[bytes, bytes | None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None

    def write(self, changes: Changes) -> asyncio.Future[None]:
        """Queue changes. The future is done once they are on disk, or raises the write's error.

        A caller that stops waiting cancels nothing: its changes are written with the others.
        """
        self._waiting |= changes
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        mine = asyncio.shield(self._next)
        mine.add_done_callback(_seen)
        if self._task is None:
            self._task = asyncio.create_task(self._run())
        return mine

    def write_later(self, changes: Changes) -> None:
        """Queue changes for which nobody waits. If their write fails, the next one has them too."""
        self._later |= changes
        self._waiting |= {key: changes[key] for key in changes.keys() & self._waiting.keys()}
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LATER_S, self.write, {})

    async def idle(self) -> None:
        """Write all queued changes, as far as the disk allows it."""
        if self._later:
            self.write({})
        while self._task is not None:
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            while self._next is not None:
                later, written = self._later, self._next
                changes = later | self._waiting
                self._waiting, self._later, self._next = {}, {}, None
                if self._timer is not None:
                    self._timer.cancel()
                    self._timer = None
                puts = {key: value for key, value in changes.items() if value is not None}
                deletes = [key for key, value in changes.items() if value is None]
                try:
                    await asyncio.to_thread(self._write, puts, deletes)
                except Exception as error:  # noqa: BLE001 - each waiting exchange raises it
                    self._later = later | self._later
                    written.set_exception(error)
                else:
                    written.set_result(None)
        finally:
            self._task = None


def _seen(written: asyncio.Future[None]) -> None:
    """Mark a failure as retrieved, because every caller may have stopped waiting."""
    if not written.cancelled():
        written.exception()
