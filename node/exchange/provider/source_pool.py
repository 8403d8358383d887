"""A thread pool for reading data sources, with fair scheduling among consumers and sources.

The pool uses one thread while that keeps up. A read from a local table is short and mostly holds
the GIL, so more threads would only slow down each other and the event loop: with one, a thousand
exchanges took 0.75 s of CPU time instead of 0.92 s. A slow source delays the reads behind it by at
most twice `SCALE_UP_DELAY_S`, because another thread is started then. These threads serve only
sources, which therefore never delay the node's own writes.

One consumer occupies at most half of the threads, and so does one source. A source that hangs thus
leaves threads for other consumers of other sources. The consumers of one source are served
round-robin. The provider has a second pool for short queries, so that a person does not wait for an
application's long lists, a third for exports, which can take minutes, and a fourth for service
calls.
"""

import asyncio
import contextlib
import threading
from collections import OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple, TypeVar

from ledger.quotas import FairQuota

THREADS_MAX = 8
"""Default number of threads per pool. The limit on exchanges in flight bounds the queues."""

SCALE_UP_DELAY_S = 0.005
"""If a read has been queued for this long, another thread is started."""

Result = TypeVar("Result")


class _QueuedRead(NamedTuple):
    """A queued read. Times are on the event loop's clock."""

    work: Callable[[], Any]
    done: asyncio.Future[Any]
    queued_s: float
    deadline_s: float


class _QueueKey(NamedTuple):
    """Identifies the FIFO queue of one consumer's reads from one source."""

    consumer: str
    source: str


class SourcePool:
    """Runs reads in threads, serving the queues round-robin.

    Invariants: while a read is queued, a thread is running or `_scale_up` is scheduled. `_queues`
    has only non-empty queues, in serving order. `_consumers` and `_sources` count the threads that
    each occupies. `_lock` guards all three.
    """

    def __init__(self, threads_max: int = THREADS_MAX) -> None:
        self._threads_max = threads_max
        self._executor = ThreadPoolExecutor(threads_max, thread_name_prefix="source")
        self._lock = threading.Lock()
        self._queues: OrderedDict[_QueueKey, deque[_QueuedRead]] = OrderedDict()
        self._consumers: FairQuota[str] = FairQuota(threads_max)
        self._sources: FairQuota[str] = FairQuota(threads_max)
        self._threads = 0
        self._scale_up_scheduled = False

    def read(
        self, work: Callable[[], Result], *, consumer: str, source: str, timeout_s: float
    ) -> asyncio.Future[Result]:
        """Run `work` in a thread, even if the caller stops waiting.

        Args:
            source: Name of the dataset that `work` reads.

        Returns:
            A future for the result. It raises `TimeoutError` if `work` did not start within
            `timeout_s`.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Result] = loop.create_future()
        now_s = loop.time()
        work = partial(copy_context().run, work)
        with self._lock:
            queue = self._queues.setdefault(_QueueKey(consumer, source), deque())
            queue.append(_QueuedRead(work, done, now_s, now_s + timeout_s))
        if not self._threads:
            self._start_thread(loop)
        if not self._scale_up_scheduled:
            self._scale_up_scheduled = True
            loop.call_later(SCALE_UP_DELAY_S, self._scale_up, loop)
        return done

    def _scale_up(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start another thread if the running ones do not keep up."""
        with self._lock:
            if not self._queues:
                self._scale_up_scheduled = False
                return
            queued_times = [
                reads[0].queued_s
                for key, reads in self._queues.items()
                if self._is_within_quota(key)
            ]
        if (
            queued_times
            and self._threads < self._threads_max
            and loop.time() - min(queued_times) >= SCALE_UP_DELAY_S
        ):
            self._start_thread(loop)
        loop.call_later(SCALE_UP_DELAY_S, self._scale_up, loop)

    def _start_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        self._threads += 1
        self._executor.submit(self._run_worker, loop)

    def _on_thread_exit(self, loop: asyncio.AbstractEventLoop) -> None:
        """Count a thread as finished, and start another if a read arrived meanwhile."""
        self._threads -= 1
        if self._queues and not self._threads:
            self._start_thread(loop)

    def _is_within_quota(self, key: _QueueKey) -> bool:
        return self._consumers.has_capacity(key.consumer) and self._sources.has_capacity(key.source)

    def _dequeue(self) -> tuple[_QueueKey, _QueuedRead] | None:
        """Dequeue a read from the first queue whose consumer and source are within quota."""
        with self._lock:
            for key, reads in self._queues.items():
                if self._is_within_quota(key):
                    self._consumers.acquire(key.consumer)
                    self._sources.acquire(key.source)
                    read = reads.popleft()
                    if reads:
                        self._queues.move_to_end(key)
                    else:
                        del self._queues[key]
                    return key, read
        return None

    def _run_worker(self, loop: asyncio.AbstractEventLoop) -> None:
        """Run queued reads until none is eligible. Runs in a thread."""
        with contextlib.suppress(RuntimeError):  # the event loop is closed: the node has stopped
            while (dequeued := self._dequeue()) is not None:
                key, read = dequeued
                try:
                    if loop.time() > read.deadline_s:
                        raise TimeoutError
                    resolve = partial(_resolve, read.done, read.work(), None)
                except Exception as error:  # noqa: BLE001 - the caller raises it
                    resolve = partial(_resolve, read.done, None, error)
                with self._lock:
                    self._consumers.release(key.consumer)
                    self._sources.release(key.source)
                loop.call_soon_threadsafe(resolve)
            loop.call_soon_threadsafe(self._on_thread_exit, loop)


def _resolve(done: asyncio.Future[Any], result: object, error: Exception | None) -> None:
    if done.cancelled():
        return
    if error is None:
        done.set_result(result)
    else:
        done.set_exception(error)
