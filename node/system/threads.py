"""Runs blocking functions in a thread, with safe cancellation.

Outside the HTTP layer, use `in_thread`. A cancelled caller waits until the function has returned,
so no thread uses a store that is being closed. `asyncio.to_thread` and anyio's `run_sync` let the
function run on, and `tests/test_style.py` rejects them.

A call to an external system may never return, so nobody may wait for it and it must use no store.
See `DaemonThreadPool`, `run_in_daemon_thread` and `SourceRegistry.run_in_thread`.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import Empty, SimpleQueue
from threading import Event, Lock, RLock, Thread, Timer
from typing import Any

from anyio import CancelScope

from node.system.futures import shield

_Job = tuple[Future[Any], Callable[[], Any]]

REQUEST_POOL = ThreadPoolExecutor(2, thread_name_prefix="request")
"""Runs users' queries, such as My data, so that they cannot occupy the threads that exchanges need.

More threads would only compete with the event loop for the GIL.
"""


class Abandoned(Exception):
    """Nobody is waiting for a thread's result any more."""


class CancellationToken:
    """Lets a long computation in a thread stop once its caller has closed the token."""

    def __init__(self) -> None:
        self._closed = Event()

    def close(self) -> None:
        """Make `check` fail from now on. Thread-safe."""
        self._closed.set()

    def check(self) -> None:
        """Raise `Abandoned` if the token is closed."""
        if self._closed.is_set():
            raise Abandoned


class DaemonThreadPool(Executor):
    """Starts each function at once, in an idle thread or a new one. The caller bounds their number.

    Unlike those of a `ThreadPoolExecutor`, the threads end when they have been idle for `idle_s`,
    and cannot delay the process's exit.
    """

    def __init__(self, name: str, *, idle_s: float = 10.0) -> None:
        self._name = name
        self._idle_s = idle_s
        self._lock = Lock()
        # The latest is reused first, so that the threads that a peak has left behind can end.
        self._idle: list[SimpleQueue[_Job]] = []

    def submit[Result](
        self, function: Callable[..., Result], /, *arguments: Any, **keywords: Any
    ) -> Future[Result]:
        """Start a function. Its future cannot be cancelled."""
        future: Future[Result] = Future()
        future.set_running_or_notify_cancel()
        with self._lock:
            inbox = self._idle.pop() if self._idle else None
        if inbox is None:
            inbox = SimpleQueue()
            Thread(target=self._work, args=(inbox,), name=self._name, daemon=True).start()
        inbox.put((future, partial(function, *arguments, **keywords)))
        return future

    def _work(self, inbox: SimpleQueue[_Job]) -> None:
        while True:
            try:
                self._run(inbox, *inbox.get(timeout=self._idle_s))
            except Empty:
                with self._lock:
                    if inbox in self._idle:  # or a job is on its way
                        self._idle.remove(inbox)
                        return

    def _run(self, inbox: SimpleQueue[_Job], future: Future[Any], call: Callable[[], Any]) -> None:
        try:
            complete_future = partial(future.set_result, call())
        except BaseException as error:  # noqa: BLE001 - passed to the caller
            complete_future = partial(future.set_exception, error)
        with self._lock:  # first, so that the caller's next function finds this thread
            self._idle.append(inbox)
        complete_future()


class DelayedCall:
    """Calls a function in a daemon thread, at most `delay_s` after each `schedule`. Thread-safe."""

    def __init__(self, function: Callable[[], None], *, delay_s: float) -> None:
        self._function = function
        self._delay_s = delay_s
        self._lock = RLock()  # `schedule` may be called by a finalizer
        self._timer: Timer | None = None

    def schedule(self) -> None:
        """Start the delay, unless a call is already pending."""
        with self._lock:
            if self._timer is None:
                self._timer = Timer(self._delay_s, self._call)
                self._timer.daemon = True
                self._timer.start()

    def cancel(self) -> None:
        """Drop the pending call, if any."""
        with self._lock:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = None

    def _call(self) -> None:
        self.cancel()
        self._function()


async def in_thread[Result](
    function: Callable[..., Result],
    *arguments: Any,
    executor: Executor | None = None,
    on_cancel: Callable[[], None] | None = None,
    **keywords: Any,
) -> Result:
    """Call a function in a thread, like `asyncio.to_thread`.

    On cancellation this waits for the function to return, because it may still be using the store.

    Args:
        executor: Pass one for users' queries, and for calls that wait for other nodes. The default
            executor has few threads, and they are needed to serve those nodes. A cancelled call
            that is still in this executor's queue is dropped. Without one, the function always
            runs, so it can be used for cleanup.
        on_cancel: Asks a long function to return early, as `CancellationToken.close` does.
    """
    call = partial(copy_context().run, function, *arguments, **keywords)
    job = None if executor is None else executor.submit(call)
    loop = asyncio.get_running_loop()
    future = loop.run_in_executor(None, call) if job is None else asyncio.wrap_future(job)
    try:
        return await shield(future)
    except asyncio.CancelledError:
        if job is not None:
            job.cancel()  # has no effect once the function has started
        if on_cancel is not None:
            on_cancel()
        with CancelScope(shield=True):  # or Starlette would cancel again in every loop iteration
            while not future.done():
                with suppress(asyncio.CancelledError):  # a peer can trigger repeated cancellations
                    await asyncio.wait([future])
        if not future.cancelled():
            future.exception()  # or the loop would log it as never retrieved
        raise


async def run_in_daemon_thread[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function that may never return, in a new thread that cannot delay the process's exit.

    On cancellation the function runs on, and its result is discarded.
    """
    return await asyncio.wrap_future(start_daemon_thread(function, *arguments))


def start_daemon_thread[Result](function: Callable[..., Result], *arguments: Any) -> Future[Result]:
    """Like `run_in_daemon_thread`, for a caller that is not on the event loop."""
    future: Future[Result] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function(*arguments))
        except BaseException as error:  # noqa: BLE001 - passed to the awaiting caller
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future
