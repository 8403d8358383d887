"""Workload `reads`: reads, proofs and event streams under a concurrent write load.

`WRITERS` clients continuously post one signed record per request. Meanwhile `READERS` clients read
records by ID, fetch inclusion proofs or follow event streams. For a stream, one operation is one
record, timed from its submission to its arrival. The writers' result comes from the runs with event
streams.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from benchmarks.cluster import BenchCluster, run_cluster
from benchmarks.driver import Run, drive
from benchmarks.figures import Result, summarize
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.records import build_grant_request, post_record, publish
from benchmarks.settings import Settings
from contracts.state_machine import parse_candidate

WRITERS, READERS = 16, 8

LAG = 20 * WRITERS
"""Number of recent records that may not be certified yet on nodes other than the writer's."""


class BackgroundWriters:
    """The concurrent write load.

    Attributes:
        posted: Submission time of each record, by hex ID.
        known: IDs of certified records, in order.
    """

    def __init__(self, cluster: BenchCluster) -> None:
        self.posted: dict[str, float] = {}
        self.known: list[str] = []
        self.runs: list[Run] = []
        self._cluster = cluster
        self.connections = [cluster.connection(number) for number in range(WRITERS)]

    async def write(self, number: int) -> int:
        """Post one record as writer `number`."""
        raw = build_grant_request(self._cluster.authors, number)
        record = parse_candidate(raw).record
        assert record is not None, "it was made by the rules"
        record_id = record.record_id.hex()
        self.posted[record_id] = time.perf_counter()
        await post_record(self.connections[number], raw)
        self.known.append(record_id)
        return 1

    async def run(self, seconds: float, reads: Awaitable[Run]) -> Run:
        """Run the writers concurrently with `reads` and return the readers' run."""
        write_run, read_run = await asyncio.gather(
            drive(WRITERS, self.write, seconds=seconds), reads
        )
        self.runs.append(write_run)
        return read_run


def reads(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Reads, proofs and event streams with 16 concurrent writers."""
    with run_cluster(directory, settings) as cluster:
        publish(cluster)
        return asyncio.run(_measure_all(cluster, settings))


async def _measure_all(cluster: BenchCluster, settings: Settings) -> list[Result]:
    writers = BackgroundWriters(cluster)
    await drive(WRITERS, writers.write, seconds=settings.warm_up_s)
    results = []
    for label, path in (
        ("records by id", "/v1/records/{}"),
        ("proofs", "/v1/records/{}/inclusion"),
    ):
        results.append(await _measure_lookups(cluster, settings, writers, label, path))
    results.append(await _measure_streams(cluster, settings, writers))
    counted = writers.runs[-settings.runs :]
    results.append(Result("reads", f"{WRITERS} writers beside the streams", **summarize(counted)))
    for connection in writers.connections:
        connection.close()
    return results


async def _measure_lookups(
    cluster: BenchCluster, settings: Settings, writers: BackgroundWriters, label: str, path: str
) -> Result:
    readers = [cluster.connection(number) for number in range(READERS)]
    index = 0

    async def operation(number: int) -> int:
        nonlocal index
        index = (index + 7_919) % max(1, len(writers.known) - LAG)
        response = await readers[number].request("GET", path.format(writers.known[index]))
        if response.status != 200:
            raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
        return 1

    return await _measure_with_writers(
        cluster,
        settings,
        writers,
        label,
        lambda seconds: drive(READERS, operation, seconds=seconds),
        [reader.close for reader in readers],
    )


async def _measure_streams(
    cluster: BenchCluster, settings: Settings, writers: BackgroundWriters
) -> Result:
    return await _measure_with_writers(
        cluster,
        settings,
        writers,
        "event streams",
        lambda seconds: _follow(cluster, writers, seconds),
        [],
    )


async def _measure_with_writers(
    cluster: BenchCluster,
    settings: Settings,
    writers: BackgroundWriters,
    label: str,
    reading: Callable[[float], Awaitable[Run]],
    closers: list[Callable[[], None]],
) -> Result:
    result = await measure(
        cluster,
        settings,
        workload="reads",
        setting=f"{READERS} readers, {label}, {WRITERS} writers beside",
        run=lambda seconds: writers.run(seconds, reading(seconds)),
        connections=[],
    )
    for close in closers:
        close()
    # Resource usage cannot be attributed to readers and writers separately.
    return replace(
        result,
        cpu_s_per_1000=None,
        disk_bytes_per_operation=None,
        wire_bytes_per_operation=None,
    )


async def _follow(cluster: BenchCluster, writers: BackgroundWriters, seconds: float) -> Run:
    """Follow one event stream per reader for `seconds` and return the delivery latencies."""
    times_ms: list[float] = []
    started = time.perf_counter()

    async def follow(number: int) -> None:
        connection = cluster.connection(number)
        height = (await connection.request("GET", "/v1/status")).json()["height"]
        try:
            async with asyncio.timeout(seconds):
                async for record in connection.records(height):
                    posted = writers.posted.get(record["record_id"], 0.0)
                    if posted >= started:
                        times_ms.append((time.perf_counter() - posted) * 1e3)
        except TimeoutError:
            pass  # the run is over
        finally:
            connection.close()

    async with asyncio.TaskGroup() as group:
        for number in range(READERS):
            group.create_task(follow(number))
    return Run(len(times_ms), time.perf_counter() - started, sorted(times_ms))
