"""Parallel verification of segments, in local processes or on a Dask cluster.

Both submit `audit.verify.segments.judge_bytes` to a `concurrent.futures.Executor`, so both give the
same result. Segments are sent as bytes; the results are about a hundred times smaller.
"""

import gc
import logging
import multiprocessing
import os
import re
import signal
from collections.abc import Callable
from concurrent.futures import (
    BrokenExecutor,
    CancelledError,
    Executor,
    Future,
    ProcessPoolExecutor,
)
from threading import Thread
from typing import Any

from audit.verify.segments import (
    JudgedSegment,
    Segment,
    judge_at_once,
    judge_bytes,
    parse_judged,
    segment_bytes,
)

SEGMENTS_ALONE = 4
"""Number of segments that this process checks itself before it starts others."""

GARBAGE_ALLOCATIONS = 50_000
"""Number of new objects after which the garbage collector runs while cores check.

Records form no cycles, so a run after every 700 objects, the default, would find nothing and take 1
µs a record.
"""

CLUSTER_TIMEOUT_S = 20.0
"""Time that the scheduler of a cluster and its first worker may take to answer at first."""

CLUSTER_PAUSE_S = 10.0
"""Time to wait for a segment before asking whether any worker is left."""

_CLUSTER_REMEDY = (
    "Start the scheduler and workers with this release, or leave --dask out: "
    "all cores of this machine are used then."
)


class WorkersUnavailable(Exception):
    """No process can check segments. This says nothing about the ledger. remedy: what to do now."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


def _cores() -> int:
    """Return the number of cores that this process may use. macOS only tells how many there are."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _submit(executor: Executor, segment: Segment) -> Future[bytes]:
    return executor.submit(judge_bytes, segment_bytes(segment))


def _initialize_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C
    Thread(target=_exit_with_parent, daemon=True).start()
    gc.freeze()


def _exit_with_parent() -> None:
    # A pool's workers would otherwise wait forever after their parent is killed.
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _pool_failed(error: Exception) -> WorkersUnavailable:
    if isinstance(error, OSError):
        return WorkersUnavailable(
            f"worker processes cannot be started: {error}",
            "Check the limits on processes and open files, and that /dev/shm is writable.",
        )
    return WorkersUnavailable(
        "a worker process terminated unexpectedly, possibly out of memory",
        "Free some memory, or let the command run on fewer cores (on Linux: `taskset`).",
    )


class Cores:
    """Verifies segments in a pool of local processes. Use as a context manager.

    The first `SEGMENTS_ALONE` segments are verified in this process, so a small ledger starts no
    pool. Workers import the main module, which therefore needs a `__name__ == "__main__"` guard.
    """

    def __init__(self, processes: int | None = None) -> None:
        """processes: ≥ 1, by default one for each core that this process may use."""
        self._processes = processes or _cores()
        self._executor: Executor | None = None
        self._alone = SEGMENTS_ALONE
        self._garbage = gc.get_threshold()

    def __enter__(self) -> "Cores":
        gc.set_threshold(GARBAGE_ALLOCATIONS, *self._garbage[1:])
        return self

    def __exit__(self, *_: object) -> None:
        gc.set_threshold(*self._garbage)
        if self._executor is not None:
            self._executor.shutdown(cancel_futures=True)

    def __call__(self, segment: Segment) -> Callable[[], JudgedSegment]:
        """Start verifying a segment, and return a function that waits for the result.

        Raises:
            WorkersUnavailable: A worker died or cannot be started. The returned function raises it
                too.
        """
        if self._alone:
            self._alone -= 1
            return judge_at_once(segment)
        try:
            if self._executor is None:
                # Not "fork": this process has threads and an open LevelDB.
                context = multiprocessing.get_context("spawn")
                self._executor = ProcessPoolExecutor(self._processes, context, _initialize_worker)
            future = _submit(self._executor, segment)
        except (BrokenExecutor, OSError) as error:
            raise _pool_failed(error) from None
        return lambda: parse_judged(self._result(future))

    def _result(self, future: Future[bytes]) -> bytes:
        try:
            return future.result()
        except BrokenExecutor as error:
            raise _pool_failed(error) from None


class DaskCluster:
    """Checker of segments on a running Dask cluster. Use as a context manager.

    Its workers need this exact release, and are trusted like this machine.
    """

    def __init__(self, address: str) -> None:
        """Connect to the scheduler. address: `tcp://host:port`. Raises WorkersUnavailable."""
        try:
            import distributed
        except ImportError:
            raise WorkersUnavailable(
                "Dask is not installed here", "Install concordat-ledger[dask], or leave --dask out."
            ) from None
        if not re.fullmatch(r"(tcp|tls)://\S+:[0-9]{1,5}", address):
            raise WorkersUnavailable(
                f"{address} is no scheduler's address", "Write tcp://HOST:PORT."
            )
        self._address = address
        logging.getLogger("distributed.client").setLevel(logging.CRITICAL)
        self._lost: tuple[type[BaseException], ...] = (
            *(OSError, CancelledError, ImportError, AttributeError),
            distributed.scheduler.KilledWorker,
        )
        try:
            client: Any = distributed.Client
            self._client: Any = client(address, timeout=CLUSTER_TIMEOUT_S, set_as_default=False)
        except (OSError, TimeoutError, ValueError) as error:
            raise WorkersUnavailable(
                f"no Dask scheduler answers at {address}: {error}", _CLUSTER_REMEDY
            ) from None
        try:
            self._client.wait_for_workers(1, timeout=CLUSTER_TIMEOUT_S)
        except TimeoutError:
            self._client.close()
            raise WorkersUnavailable(
                f"the Dask scheduler at {address} has no worker", _CLUSTER_REMEDY
            ) from None
        self._executor: Executor = self._client.get_executor(pure=False)

    def __enter__(self) -> "DaskCluster":
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def __call__(self, segment: Segment) -> Callable[[], JudgedSegment]:
        """Start the check of a segment."""
        future = _submit(self._executor, segment)
        return lambda: parse_judged(self._result(future))

    def _result(self, future: Future[bytes]) -> bytes:
        """Wait for a worker's result. Raises WorkersUnavailable if no worker is left."""
        try:
            while True:
                try:
                    return future.result(timeout=CLUSTER_PAUSE_S)
                except TimeoutError:
                    if not self._client.nthreads():
                        raise WorkersUnavailable(
                            f"no worker of the Dask cluster at {self._address} is left",
                            _CLUSTER_REMEDY,
                        ) from None
        except self._lost as error:
            raise WorkersUnavailable(
                f"the Dask cluster at {self._address} failed: {error or type(error).__name__}",
                _CLUSTER_REMEDY,
            ) from None
