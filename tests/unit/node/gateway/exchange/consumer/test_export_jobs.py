"""Export jobs: limits, retention and ownership, with a scripted consumer."""

import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.event_loop import run

from node.gateway.exchange.consumer import export_jobs
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.consumer.export_jobs import (
    JOBS_MAX,
    RUNNING_MAX,
    ExportJob,
    ExportJobs,
    ExportKeyReused,
    UnknownExport,
)
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import FILE_CHUNK_BYTES
from node.gateway.exchange.spool import Spool
from unit.node.gateway.exchange.consumer.responses import build_response

ZERO = bytes(32)
REQUEST = DataRequest(ZERO, "dpv:Research", "A-1", {}, None, "token-1", application="nightly")


class Harness:
    """Export jobs whose consumer and node are this object."""

    def __init__(self, directory: Path, chunks: tuple[bytes, ...] = (b"file",)) -> None:
        self.spool = Spool(directory, bytes_max=2**30)
        self.chunks = chunks
        self.has_leader = True
        self.config = SimpleNamespace(http=SimpleNamespace(wait_timeout_ms=100))
        self.clock = SimpleNamespace(now_ms=lambda: 0)
        self.jobs = ExportJobs(cast("Any", self), cast("Any", self))

    async def export(self, request: DataRequest, **_: object) -> DataResponse:
        if request.case == "hangs":
            await asyncio.Event().wait()
        if request.case == "fails":
            raise ExchangeRefused("source-unavailable", "down")
        result = self.spool.begin(owner=(request.actor,))
        for chunk in self.chunks:
            result.add(chunk)
        result.finish()
        return build_response(ZERO, result)

    def check_grant_locally(self, *_: object) -> None:
        pass

    async def check_grant_valid(self, *_: object, timeout_s: float) -> None:
        if not self.has_leader:
            raise ExchangeRefused("no-leader", "partitioned")

    async def start(self, key: str | None = None, **changes: Any) -> ExportJob:
        job = self.jobs.start(replace(REQUEST, **changes), key)
        await asyncio.sleep(0)
        return job

    async def download(self, job: ExportJob, span: range) -> bytes:
        return b"".join([part async for part in self.jobs.read(job, span)])


def test_job_is_visible_only_to_its_application_until_a_restart(tmp_path: Path) -> None:
    async def main() -> None:
        harness = Harness(tmp_path)
        job = await harness.start("key")
        assert await harness.start("key", actor="rotated-token") is job
        other = await harness.start("key", application="other")
        assert harness.jobs.get(job.export_id, job.owner) is job and other is not job
        with pytest.raises(UnknownExport) as hidden:
            harness.jobs.get(job.export_id, other.owner)
        with pytest.raises(UnknownExport, match="has restarted"):
            Harness(tmp_path).jobs.get(job.export_id, job.owner)
        await harness.jobs.stop()
        with pytest.raises(UnknownExport) as gone:
            harness.jobs.get(job.export_id, other.owner)
        assert str(hidden.value) == str(gone.value)

    run(main())


def test_key_belongs_to_one_request_and_a_failed_job_is_run_again(tmp_path: Path) -> None:
    async def main() -> None:
        harness = Harness(tmp_path)
        failed = await harness.start("key", case="fails")
        with pytest.raises(ExportKeyReused):
            await harness.start("key")
        assert failed.failure and await harness.start("key", case="fails") is not failed
        await harness.jobs.stop()

    run(main())


def test_application_cannot_take_all_running_slots(tmp_path: Path) -> None:
    async def main() -> None:
        harness = Harness(tmp_path)
        running = [await harness.start(case="hangs") for _ in range(RUNNING_MAX // 2)]
        with pytest.raises(ExchangeRefused, match="busy: too many exports are running"):
            await harness.start()
        assert (await harness.start(application="other")).response
        harness.jobs.delete(running[0])
        assert (await harness.start()).response
        await harness.jobs.stop()

    run(main())


def test_only_downloaded_files_are_evicted_for_new_jobs(tmp_path: Path) -> None:
    async def main() -> None:
        harness = Harness(tmp_path)
        ready = [await harness.start() for _ in range(JOBS_MAX // 2)]
        assert await harness.download(ready[5], range(1, 3)) == b"il"
        with pytest.raises(ExchangeRefused, match="busy: too many exports are retained"):
            await harness.start()
        assert await harness.download(ready[5], range(4)) == b"file"
        await harness.start()
        with pytest.raises(UnknownExport):
            harness.jobs.get(ready[5].export_id, ready[5].owner)
        await harness.jobs.stop()

    run(main())


def test_expired_job_frees_its_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export_jobs, "RETAINED_MS", 0)

    async def main() -> None:
        harness = Harness(tmp_path)
        job = await harness.start()
        await asyncio.sleep(0)
        assert job.response and job.response.result.is_discarded
        with pytest.raises(UnknownExport, match="expired"):
            harness.jobs.get(job.export_id, job.owner)

    run(main())


def test_download_stops_when_no_leader_confirms_the_grant(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export_jobs, "BARRIER_INTERVAL_S", 0.0)

    async def main() -> None:
        harness = Harness(tmp_path, (b"a" * FILE_CHUNK_BYTES, b"bcd"))
        job, span = await harness.start(), range(FILE_CHUNK_BYTES - 1, FILE_CHUNK_BYTES + 2)
        parts = harness.jobs.read(job, span)
        assert await anext(parts) == b"a"
        harness.has_leader = False
        with pytest.raises(ExchangeRefused, match="no-leader"):
            await anext(parts)
        harness.has_leader = True
        assert await harness.download(job, span) == b"abc"
        await harness.jobs.stop()

    run(main())
