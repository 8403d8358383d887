"""Export jobs: dataset exports that run in the background at the consumer's node.

    running ── file verified ──> ready ── deleted, evicted or expired ──> gone
       │                           └─ the grant is no longer valid ─> failed
       └─ refused or interrupted ─> failed

A job exists only in memory, like the key of its spooled file, so a restart ends all jobs. Its
receipt and the openings are in the vault, like those of any exchange.
"""

import asyncio
import secrets
import time
from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace

import structlog

from ledger.quotas import FairQuota
from node.gateway.exchange.consumer.client import Consumer, DataRequest, derive_owner
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import FILE_CHUNK_BYTES
from node.gateway.exchange.spool import ResultDiscarded
from node.replication.runtime.node import Node
from node.system.threads import in_thread

JOBS_MAX = 64
"""Maximum number of jobs in any state. One application may have half of them."""

RUNNING_MAX = 8
"""Maximum number of running jobs. One application may have half of them."""

RETAINED_MS = 3_600_000
"""How long a job and its file are retained after the job has ended."""

BARRIER_INTERVAL_S = 1.0
"""Maximum age of the last read barrier when a chunk is delivered.

It stops downloads from a partitioned node, which cannot learn of a revocation.
"""

log = structlog.get_logger("concordat.exchange")


class UnknownExport(Exception):
    """The caller has no such job. The message gives the possible reasons."""


class ExportKeyReused(Exception):
    """The idempotency key was already used for a different export."""


@dataclass(slots=True)
class ExportJob:
    """One export. It is running until it has a `response` or a `failure`, and never has both.

    Attributes:
        export_id: 64 hexadecimal digits.
        total_bytes: Size of the file, or None until the provider releases it.
        delivered_bytes: Sum over all downloads.
        expires_at_ms: Unix time at which the job is deleted, or None while it is running.
    """

    export_id: str
    owner: str
    request: DataRequest
    idempotency_key: str | None
    received_bytes: int = 0
    total_bytes: int | None = None
    delivered_bytes: int = 0
    response: DataResponse | None = None
    failure: ExchangeRefused | None = None
    expires_at_ms: int | None = None

    @property
    def is_evictable(self) -> bool:
        """True if the job has failed, or its file was downloaded."""
        if self.response is None:
            return self.failure is not None
        return self.response.result.is_evictable

    def record_progress(self, received_bytes: int, total_bytes: int) -> None:
        """Record how much of the file has arrived."""
        self.received_bytes = received_bytes
        self.total_bytes = total_bytes

    def complete(self, response: DataResponse) -> None:
        """Make a running job ready."""
        self.response = response
        self.record_progress(response.size_bytes, response.size_bytes)

    def fail(self, failure: ExchangeRefused) -> None:
        """Fail a running or ready job, and discard its file."""
        response, self.response = self.response, None
        self.failure = failure
        if response is not None:
            response.close()


class ExportJobs:
    """Runs a department's export jobs, and retains their files for download."""

    def __init__(self, node: Node, consumer: Consumer) -> None:
        self._node = node
        self._consumer = consumer
        self._id_prefix = secrets.token_hex(8)  # identifies the jobs of this process
        self._jobs: dict[str, ExportJob] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._job_quota: FairQuota[str] = FairQuota(JOBS_MAX)
        self._running_quota: FairQuota[str] = FairQuota(RUNNING_MAX)

    async def stop(self) -> None:
        """Cancel and delete all jobs."""
        tasks = list(self._tasks.values())
        for job in list(self._jobs.values()):
            self.delete(job)
        await asyncio.gather(*tasks, return_exceptions=True)

    def find_grant_id(self, owner: str, key: str | None) -> bytes | None:
        """Return the grant of the owner's job with this idempotency key, or None."""
        for job in self._jobs.values():
            if key is not None and (job.owner, job.idempotency_key) == (owner, key):
                return job.request.grant_id
        return None

    def start(self, request: DataRequest, idempotency_key: str | None) -> ExportJob:
        """Start a job, or return the owner's job with this key unless it has failed.

        Raises:
            ExchangeRefused: `busy`, because the owner or the node has too many jobs.
            ExportKeyReused: The key was used for a different request.
        """
        owner = derive_owner(request.application, request.actor)
        for job in [job for job in self._jobs.values() if job.owner == owner]:
            if idempotency_key is not None and job.idempotency_key == idempotency_key:
                if replace(job.request, actor=request.actor) != request:
                    raise ExportKeyReused
                self._refresh(job)
                if job.export_id in self._jobs and job.failure is None:
                    return job
        if not self._running_quota.has_capacity(owner):
            raise ExchangeRefused("busy", "too many exports are running; wait for one to end")
        while not self._job_quota.acquire(owner):
            evictable = [job for job in self._jobs.values() if job.is_evictable]
            if not evictable:
                raise ExchangeRefused("busy", "too many exports are retained; delete one")
            self.delete(min(evictable, key=lambda job: job.owner != owner))
        self._running_quota.acquire(owner)
        job = ExportJob(self._id_prefix + secrets.token_hex(24), owner, request, idempotency_key)
        self._jobs[job.export_id] = job
        self._tasks[job.export_id] = asyncio.create_task(self._run(job))
        return job

    def get(self, export_id: str, owner: str) -> ExportJob:
        """Return a job. Raises the same `UnknownExport` if it is gone and if it is another's."""
        if not export_id.startswith(self._id_prefix):
            raise UnknownExport("this node has restarted since the export began, or never ran it")
        job = self._jobs.get(export_id)
        if job is not None and job.owner == owner:
            self._refresh(job)
            if export_id in self._jobs:
                return job
        raise UnknownExport("the export has expired, was deleted, or is another application's")

    def delete(self, job: ExportJob) -> None:
        """Cancel a job if it is running, and discard its file. Idempotent."""
        if self._jobs.pop(job.export_id, None) is None:
            return
        self._job_quota.release(job.owner)
        self._tasks.pop(job.export_id).cancel()
        if job.expires_at_ms is None:
            self._running_quota.release(job.owner)
            job.fail(ExchangeRefused("cancelled", "the export was deleted"))
        if job.response is not None:
            job.response.close()

    async def read(self, job: ExportJob, span: range) -> AsyncGenerator[bytes]:
        """Yield a ready job's bytes at the offsets in `span`, for as long as its grant is valid.

        Yields at least once, and at most `FILE_CHUNK_BYTES` at a time.

        Raises:
            ExchangeRefused: The grant is no longer valid, or no leader can confirm that it is.
            ResultDiscarded: The job was deleted or evicted.
            Unavailable: The spool file is corrupt.
        """
        response = job.response
        assert response is not None, "the job is ready"
        timeout_s = self._node.config.http.wait_timeout_ms / 1000
        barrier_due_s = 0.0
        first = span.start // FILE_CHUNK_BYTES
        last = max(span.stop - 1, 0) // FILE_CHUNK_BYTES
        for number in range(first, last + 1):
            try:
                chunk = await in_thread(response.result.chunk, number)
            except ResultDiscarded as error:
                raise job.failure or error from None
            if time.monotonic() >= barrier_due_s:
                barrier_due_s = time.monotonic() + BARRIER_INTERVAL_S
                await self._consumer.check_grant_valid(response.authorization, timeout_s=timeout_s)
            self._refresh(job)
            if job.failure is not None:
                raise job.failure
            offset = number * FILE_CHUNK_BYTES
            part = chunk[max(span.start - offset, 0) : span.stop - offset]
            yield part
            job.delivered_bytes += len(part)
        if job.delivered_bytes >= response.size_bytes and not response.result.is_discarded:
            response.result.mark_evictable()

    def _refresh(self, job: ExportJob) -> None:
        """Fail a ready job if its grant is no longer valid, or delete it if it was evicted."""
        response = job.response
        if response is None:
            return
        if response.result.is_discarded:
            self.delete(job)
            return
        try:
            self._consumer.check_grant_locally(response.authorization)
        except ExchangeRefused as error:
            job.fail(error)

    async def _run(self, job: ExportJob) -> None:
        """Run the export, then retain the job until it expires. `delete` cancels this task."""
        try:
            job.complete(await self._consumer.export(job.request, progress=job.record_progress))
        except ExchangeRefused as error:
            job.fail(error)
        except Exception:
            log.exception("an export failed", export_id=job.export_id)
            job.fail(ExchangeRefused("cancelled", "an internal error; see this node's log"))
        if job.export_id not in self._jobs:  # the export outlived its cancellation
            if job.response is not None:
                job.response.close()
            return
        self._running_quota.release(job.owner)
        job.expires_at_ms = self._node.clock.now_ms() + RETAINED_MS
        await asyncio.sleep(RETAINED_MS / 1000)
        self.delete(job)
