"""A thread pool for reading data sources, with fair scheduling among consumers and sources.

The pool uses one thread while that keeps up. A read from a local table is short and mostly holds
the interpreter lock, so more threads would only slow down each other and the event loop: with one,
a thousand exchanges took 0.75 s of CPU time instead of 0.92 s. A slow source delays the reads
behind it by at most twice `LATE_S`, because another thread is started then. These threads only
read, so sources never delay the node's own writes.

One consumer occupies at most half of the threads, and so does one source. A source that hangs thus
leaves threads for other consumers of other sources. The consumers of one source are served
round-robin. The provider has a second pool for short queries, so that a person does not wait for
an application's long lists.
"""

import asyncio
import contextlib
import threading
from collections import OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple, TypeVar

from ledger.quotas import FairQuota

THREADS_MAX = 8
"""Limit of the threads of one `SourcePool`. The exchanges in flight limit the waiting reads."""

LATE_S = 0.005
"""A read that waits longer for the threads at work makes another one join them."""

Read = TypeVar("Read")


class _Read(NamedTuple):
    """A queued read. until_s: its deadline by the loop's clock."""

    work: Callable[[], Any]
    done: asyncio.Future[Any]
    asked_s: float
    until_s: float


class _Line(NamedTuple):
    """The reads of one source for one consumer, which begin in order."""

    consumer: str
    source: str


class SourcePool:
    """The threads that read sources. Lines of reads take turns.

    Invariants: while a read waits, a thread is at work or `_look` is due. `_waiting` has the lines
    in which reads wait, the next one first. `_consumers` and `_sources` count the threads of each.
    `_lock` guards all of them.
    """

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="source")
        self._lock = threading.Lock()
        self._waiting: OrderedDict[_Line, deque[_Read]] = OrderedDict()
        self._consumers: FairQuota[str] = FairQuota(THREADS_MAX)
        self._sources: FairQuota[str] = FairQuota(THREADS_MAX)
        self._threads = 0
        self._looking = False

    def read(
        self, work: Callable[[], Read], *, consumer: str, source: str, timeout_s: float
    ) -> asyncio.Future[Read]:
        """Run `work` in a thread, even if the caller stops waiting. Returns its result.

        consumer: the one that asks. source: name of the dataset that `work` reads. Raises
        TimeoutError if `work` did not begin within `timeout_s`.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Read] = loop.create_future()
        now_s = loop.time()
        with self._lock:
            waiting = self._waiting.setdefault(_Line(consumer, source), deque())
            waiting.append(_Read(work, done, now_s, now_s + timeout_s))
        if not self._threads:
            self._join(loop)
        if not self._looking:
            self._looking = True
            loop.call_later(LATE_S, self._look, loop)
        return done

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        """Add a thread if those at work do not keep up."""
        with self._lock:
            if not self._waiting:
                self._looking = False
                return
            asked = [
                reads[0].asked_s for line, reads in self._waiting.items() if self._has_room(line)
            ]
        if asked and self._threads < THREADS_MAX and loop.time() - min(asked) >= LATE_S:
            self._join(loop)
        loop.call_later(LATE_S, self._look, loop)

    def _join(self, loop: asyncio.AbstractEventLoop) -> None:
        self._threads += 1
        self._executor.submit(self._work, loop)

    def _left(self, loop: asyncio.AbstractEventLoop) -> None:
        """Note that a thread has ended. Start another if a read arrived meanwhile."""
        self._threads -= 1
        if self._waiting and not self._threads:
            self._join(loop)

    def _has_room(self, line: _Line) -> bool:
        return self._consumers.has_room(line.consumer) and self._sources.has_room(line.source)

    def _next(self) -> tuple[_Line, _Read] | None:
        """Return the next read of the next line that may have another thread."""
        with self._lock:
            for line, reads in self._waiting.items():
                if self._has_room(line):
                    self._consumers.take(line.consumer)
                    self._sources.take(line.source)
                    read = reads.popleft()
                    if reads:
                        self._waiting.move_to_end(line)
                    else:
                        del self._waiting[line]
                    return line, read
        return None

    def _work(self, loop: asyncio.AbstractEventLoop) -> None:
        """Read until no read waits. Runs in a thread."""
        with contextlib.suppress(RuntimeError):  # the loop has ended, and so has the node
            while (found := self._next()) is not None:
                line, read = found
                try:
                    if loop.time() > read.until_s:
                        raise TimeoutError
                    settle = partial(_settle, read.done, read.work(), None)
                except Exception as error:  # noqa: BLE001 - the caller raises it
                    settle = partial(_settle, read.done, None, error)
                with self._lock:
                    self._consumers.give_back(line.consumer)
                    self._sources.give_back(line.source)
                loop.call_soon_threadsafe(settle)
            loop.call_soon_threadsafe(self._left, loop)


def _settle(done: asyncio.Future[Any], result: object, error: Exception | None) -> None:
    if done.cancelled():
        return
    if error is None:
        done.set_result(result)
    else:
        done.set_exception(error)
