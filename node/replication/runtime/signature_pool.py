"""Verifies signatures and attachments for the replica, on the event loop and in a thread pool.

libsodium releases the GIL, so threads can use other cores. But a thread must take the GIL back from
the loop after each signature, and for a typical block that costs more than it saves. For small
workloads the loop therefore verifies one part itself and then blocks on the threads, which saves 10
% of CPU time per record.

Larger workloads run asynchronously in batches. Results are delivered per batch, so execution does
not have to wait for the last one.

Scheduling is fair: a batch takes the node's own requests first (cosignatures, entries, receipts),
then serves the other senders round-robin, so that no sender waits behind another's whole queue.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from contracts.state_machine import find_attachment_error
from ledger.attachments import ITEMS_MAX
from ledger.signatures import is_valid_signature
from node.replication.replica import ports

BATCH_SIGNATURES_PER_THREAD = 256
"""Signatures per thread in one batch. A larger request forms a batch of its own."""

INLINE_SIGNATURES_MAX = 256
"""Maximum signatures that the loop verifies synchronously: 26 ms of work, spread over the cores."""

PART_SIGNATURES_MIN = 8
"""Minimum signatures per thread. For fewer, the loop is faster than a thread."""

ITEMS_PER_SIGNATURE = 10
"""Number of attached items that take as long to hash as one signature takes to verify."""

BYTES_PER_SIGNATURE = 50_000
"""Number of attached bytes that take as long to hash as one signature takes to verify."""

BATCHES_IN_FLIGHT_MAX = 2
"""Maximum batches in the thread pool: one being verified, and the next."""

Results = list[tuple[ports.Verify, list[bool]]]
"""Verification requests, each with one result per job."""


class SignaturePool:
    """The signature verification queue and thread pool of one replica.

    Args:
        on_results: Called on the event loop with the results of each asynchronous batch.
        on_error: Called if a batch raises an exception. Its requests never get a result.
    """

    def __init__(
        self, on_results: Callable[[Results], None], *, on_error: Callable[[Exception], None]
    ) -> None:
        self._on_results = on_results
        self._on_error = on_error
        self._threads = max(1, (os.cpu_count() or 2) - 1)
        self._executor = ThreadPoolExecutor(self._threads, thread_name_prefix="verify")
        self._queues: dict[ports.Sender, deque[ports.Verify]] = {}
        self._queued_cost = 0
        self._batches_in_flight = 0

    @property
    def has_pending(self) -> bool:
        """True if requests are waiting for `dispatch`."""
        return bool(self._queues)

    def enqueue(self, effect: ports.Verify) -> None:
        """Queue a request until the next `dispatch`."""
        self._queues.setdefault(effect.sender, deque()).append(effect)
        self._queued_cost += _estimate_cost(effect)

    def dispatch(self) -> Results:
        """Process the queued requests, and return their results if the workload is small.

        Otherwise hand them to the threads and return an empty list. While the threads are busy,
        only workloads of up to `PART_SIGNATURES_MIN` are verified synchronously.
        """
        if not self._queues:
            return []
        if self._queued_cost <= (
            PART_SIGNATURES_MIN if self._batches_in_flight else INLINE_SIGNATURES_MAX
        ):
            effects = self._take_batch()
            inline_part, *thread_parts = _split_jobs(effects, self._threads + 1)
            futures = [self._executor.submit(run_jobs, part) for part in thread_parts]
            results = run_jobs(inline_part)
            for future in futures:
                results += future.result()
            return _group_by_request(effects, results)
        self._fill_pool()
        return []

    def close(self) -> None:
        """Shut down the thread pool, and drop the requests that have not started."""
        self._queues.clear()
        self._executor.shutdown(cancel_futures=True)

    def _fill_pool(self) -> None:
        while self._queues and self._batches_in_flight < BATCHES_IN_FLIGHT_MAX:
            self._batches_in_flight += 1
            self._submit_batch(self._take_batch())

    def _take_batch(self) -> list[ports.Verify]:
        """Dequeue the next batch: as much as the threads verify at once, or one large request."""
        batch: list[ports.Verify] = []
        size = 0
        while self._queues:
            sender = "" if "" in self._queues else next(iter(self._queues))
            queued = self._queues[sender]
            if (
                batch
                and size + _estimate_cost(queued[0]) > BATCH_SIGNATURES_PER_THREAD * self._threads
            ):
                break
            batch.append(queued.popleft())
            size += _estimate_cost(batch[-1])
            del self._queues[sender]
            if queued:
                self._queues[sender] = queued  # moves the sender to the back of the queue
        self._queued_cost -= size
        return batch

    def _submit_batch(self, effects: Sequence[ports.Verify]) -> None:
        """Split a batch among the threads, and deliver its results when all have finished."""
        loop = asyncio.get_running_loop()
        parts = _split_jobs(effects, self._threads)
        gathered = asyncio.gather(
            *(loop.run_in_executor(self._executor, run_jobs, part) for part in parts)
        )

        def on_done(results: asyncio.Future[list[list[bool]]]) -> None:
            try:
                valid = [result for part in results.result() for result in part]
            except asyncio.CancelledError:
                return  # the pool was closed
            except Exception as error:  # noqa: BLE001 - reported to the owner
                self._on_error(error)
                return
            self._batches_in_flight -= 1
            self._fill_pool()
            self._on_results(_group_by_request(effects, valid))

        gathered.add_done_callback(on_done)


def run_jobs(
    jobs: Sequence[ports.Job], is_valid: ports.SignatureChecker = is_valid_signature
) -> list[bool]:
    """Run the jobs in order. A result is True if the signature or attachment is valid."""
    return [
        find_attachment_error(job.record, job.attached) is None
        if isinstance(job, ports.AttachmentJob)
        else is_valid(*job)
        for job in jobs
    ]


def _split_jobs(effects: Sequence[ports.Verify], count: int) -> list[list[ports.Job]]:
    """Split a batch's jobs, in order, into at most `count` parts of similar length.

    Returns fewer parts, but at least one, if they would be shorter than `PART_SIGNATURES_MIN`.
    """
    jobs = [job for effect in effects for job in effect.jobs]
    count = max(1, min(count, len(jobs) // PART_SIGNATURES_MIN))
    size = -(-len(jobs) // count)
    return [jobs[:size], *(jobs[start : start + size] for start in range(size, len(jobs), size))]


def _estimate_cost(effect: ports.Verify) -> int:
    """Estimate the cost of a request, in signature verifications."""
    cost = len(effect.jobs)
    for job in effect.jobs:
        if isinstance(job, ports.AttachmentJob):
            attachment_ref = job.record.header.attached
            items = 0 if attachment_ref is None else min(attachment_ref.count, ITEMS_MAX)
            cost += items // ITEMS_PER_SIGNATURE + len(job.attached) // BYTES_PER_SIGNATURE
    return cost


def _group_by_request(effects: Sequence[ports.Verify], results: list[bool]) -> Results:
    grouped: Results = []
    start = 0
    for effect in effects:
        end = start + len(effect.jobs)
        grouped.append((effect, results[start:end]))
        start = end
    return grouped
