"""Parallel verification of segments, in local processes or on a Dask cluster.

Both submit `audit.verify.segments.audit_encoded_segment` to a `concurrent.futures.Executor`, so
their results are identical. Segments are sent as bytes; results are about a hundred times smaller.
"""

import gc
import logging
import multiprocessing
import os
import re
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import (
    BrokenExecutor,
    Executor,
    Future,
    ProcessPoolExecutor,
)
from contextlib import contextmanager
from importlib.metadata import version
from pkgutil import resolve_name
from ssl import SSLError
from threading import Thread
from typing import Any

from audit.verify.segments import (
    Segment,
    SegmentResult,
    audit_encoded_segment,
    audit_inline,
    decode_result,
    encode_segment,
)

INLINE_SEGMENTS = 4
"""Number of segments that are verified in this process before the pool is started."""

GC_THRESHOLD = 50_000
"""The garbage collector's generation 0 threshold during verification.

Records form no reference cycles, so collecting every 700 allocations (the default) would free
nothing and cost 1 µs per record.
"""

CLUSTER_TIMEOUT_S = 20.0
"""Timeout for connecting to the Dask scheduler, and for its first worker to appear."""

CLUSTER_POLL_INTERVAL_S = 10.0
"""How long to wait for a result before checking that the cluster still has a worker."""

_DISTRIBUTION = "concordat-ledger"

_CLUSTER_REMEDY = (
    "Start the scheduler and workers with this release, or omit --dask to use all cores of this "
    "machine."
)


class WorkersUnavailable(Exception):
    """No worker can verify segments. This says nothing about the ledger's validity."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


def _count_cores() -> int:
    """Return the number of cores that this process may use (on macOS, the total number)."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _audit_with_release(release: str, segment: bytes) -> bytes:
    """Verify a segment on a Dask worker. Workers can join at any time, so each task checks."""
    if (own := version(_DISTRIBUTION)) != release:
        raise RuntimeError(f"a worker runs Concordat {own} instead of {release}")
    return audit_encoded_segment(segment)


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


def _pool_error(error: Exception) -> WorkersUnavailable:
    if isinstance(error, OSError):
        return WorkersUnavailable(
            f"worker processes cannot be started: {error}",
            "Check the limits on processes and open files, and that /dev/shm is writable.",
        )
    return WorkersUnavailable(
        "a worker process terminated unexpectedly, possibly out of memory",
        "Free some memory, or run the command on fewer cores (on Linux, with `taskset`).",
    )


class LocalWorkerPool:
    """Verifies segments in a pool of local processes. Use as a context manager.

    The first `INLINE_SEGMENTS` segments are verified in this process, so a small ledger starts no
    pool. Workers import the main module, which therefore needs a `__name__ == "__main__"` guard.
    """

    def __init__(self, processes: int | None = None) -> None:
        """Configure a pool of `processes` workers, by default one per available core."""
        self._processes = processes or _count_cores()
        self._executor: Executor | None = None
        self._inline_remaining = INLINE_SEGMENTS
        self._previous_gc_threshold = gc.get_threshold()

    def __enter__(self) -> LocalWorkerPool:
        gc.set_threshold(GC_THRESHOLD, *self._previous_gc_threshold[1:])
        return self

    def __exit__(self, *_: object) -> None:
        gc.set_threshold(*self._previous_gc_threshold)
        if self._executor is not None:
            self._executor.shutdown(cancel_futures=True)

    def __call__(self, segment: Segment) -> Callable[[], SegmentResult]:
        """Start verifying a segment, and return a function that waits for the result.

        Raises:
            WorkersUnavailable: A worker died or cannot be started. The returned function raises it
                too.
        """
        if self._inline_remaining:
            self._inline_remaining -= 1
            return audit_inline(segment)
        try:
            if self._executor is None:
                # Not "fork": this process has threads and an open LevelDB.
                context = multiprocessing.get_context("spawn")
                self._executor = ProcessPoolExecutor(self._processes, context, _initialize_worker)
            future = self._executor.submit(audit_encoded_segment, encode_segment(segment))
        except (BrokenExecutor, OSError) as error:
            raise _pool_error(error) from None
        return lambda: decode_result(self._wait(future))

    def _wait(self, future: Future[bytes]) -> bytes:
        try:
            return future.result()
        except BrokenExecutor as error:
            raise _pool_error(error) from None


class DaskCluster:
    """Verifies segments on a running Dask cluster. Use as a context manager.

    The scheduler and the workers must run exactly this release, and are trusted as much as this
    machine. The scheduler reassigns the segments of a worker that dies.
    """

    def __init__(self, address: str) -> None:
        """Connect to the scheduler at `tcp://host:port` or `tls://host:port`.

        Raises:
            WorkersUnavailable: Dask is not installed, or the cluster is unreachable or has no
                worker.
        """
        try:
            import distributed
        except ImportError:
            raise WorkersUnavailable(
                "Dask is not installed",
                "Run `pip install '.[dask]'` in Concordat's source directory, or omit --dask.",
            ) from None
        if not re.fullmatch(r"(tcp|tls)://\S+:[0-9]{1,5}", address):
            raise WorkersUnavailable(
                f"{address} is not a valid scheduler address",
                "Use the format tcp://HOST:PORT or tls://HOST:PORT.",
            )
        self._address = address
        logging.getLogger("distributed.client").setLevel(logging.CRITICAL)
        self._release = version(_DISTRIBUTION)
        try:
            client: Any = distributed.Client
            self._client: Any = client(address, timeout=CLUSTER_TIMEOUT_S, set_as_default=False)
        except (TypeError, RuntimeError, FileNotFoundError, PermissionError, SSLError) as error:
            raise WorkersUnavailable(
                f"Dask's TLS configuration does not suit {address}: {error}",
                "Use a tls:// address, and set the certificates under `distributed.comm.tls` as in "
                "docs/guides/routine-audits.md.",
            ) from None
        except (OSError, TimeoutError, ValueError) as error:
            raise WorkersUnavailable(
                f"no Dask scheduler responds at {address}: {error}", _CLUSTER_REMEDY
            ) from None
        try:
            with self._reporting_failure():
                self._check_cluster()
        except WorkersUnavailable:
            self._client.close()
            raise
        self._executor: Executor = self._client.get_executor(pure=False)

    def _check_cluster(self) -> None:
        try:
            self._client.wait_for_workers(1, timeout=CLUSTER_TIMEOUT_S)
        except TimeoutError:
            raise WorkersUnavailable(
                f"the Dask scheduler at {self._address} has no worker", _CLUSTER_REMEDY
            ) from None
        try:  # Dask would only report a task that cannot be deserialized
            self._client.run_on_scheduler(resolve_name, f"{__name__}:INLINE_SEGMENTS")
            self._client.run(resolve_name, f"{__name__}:INLINE_SEGMENTS")
        except ImportError as error:
            raise WorkersUnavailable(
                f"the Dask scheduler or a worker cannot import Concordat: {error}", _CLUSTER_REMEDY
            ) from None
        except OSError:
            pass  # a worker has just died, and the others can do its work

    def __enter__(self) -> DaskCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def __call__(self, segment: Segment) -> Callable[[], SegmentResult]:
        """Start verifying a segment, and return a function that waits for the result."""
        data = encode_segment(segment)
        with self._reporting_failure():
            future = self._executor.submit(_audit_with_release, self._release, data)
        return lambda: decode_result(self._wait(future))

    def _wait(self, future: Future[bytes]) -> bytes:
        """Wait for a worker's result. Raises WorkersUnavailable if no worker is left."""
        with self._reporting_failure():
            while True:
                try:
                    return future.result(timeout=CLUSTER_POLL_INTERVAL_S)
                except TimeoutError:
                    if not self._client.nthreads():
                        raise WorkersUnavailable(
                            f"the Dask cluster at {self._address} has no workers left",
                            _CLUSTER_REMEDY,
                        ) from None

    @contextmanager
    def _reporting_failure(self) -> Iterator[None]:
        try:
            yield
        except WorkersUnavailable:
            raise
        except Exception as error:  # noqa: BLE001 (Dask passes on any remote exception)
            raise WorkersUnavailable(
                f"the Dask cluster at {self._address} failed: {str(error) or type(error).__name__}",
                _CLUSTER_REMEDY,
            ) from None
