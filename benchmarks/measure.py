"""Measures one result: a warm-up, several runs and the resource usage."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from benchmarks.driver import Run
from benchmarks.figures import Result, summarize
from benchmarks.http_client import Connection
from benchmarks.machine import Usage
from benchmarks.settings import Settings


class System(Protocol):
    """A system under test.

    `begin` is called once, after the warm-up. `fsyncs` and `wire_bytes` return running totals, or
    None if unknown.
    """

    def begin(self) -> None: ...
    def usage(self) -> Usage: ...
    def fsyncs(self) -> float | None: ...
    def wire_bytes(self) -> int | None: ...


async def measure(
    system: System,
    settings: Settings,
    *,
    workload: str,
    setting: str,
    run: Callable[[float], Awaitable[Run]],
    connections: Sequence[Connection],
    before_run: Callable[[], None] = lambda: None,
    limit_rate: float | None = None,
) -> Result:
    """Warm up and measure several runs.

    `run(seconds)` performs one run. `before_run` prepares its requests and is not timed.
    """
    before_run()
    await run(settings.warm_up_s)
    system.begin()
    runs: list[Run] = []
    cpu_s, written, wire, fsyncs = 0.0, 0, 0, 0.0
    has_fsync_count = system.fsyncs() is not None
    for _ in range(settings.runs):
        before_run()
        before, fsynced, sent = system.usage(), system.fsyncs(), system.wire_bytes()
        runs.append(await run(settings.seconds))
        after = system.usage()
        cpu_s += after.cpu_s - before.cpu_s
        written += after.written_bytes - before.written_bytes
        fsyncs += (system.fsyncs() or 0) - (fsynced or 0)
        wire += (system.wire_bytes() or 0) - (sent or 0)
    operations = sum(each.operations for each in runs)
    for connection in connections:
        connection.close()
    final_usage = system.usage()
    return Result(
        workload=workload,
        setting=setting,
        cpu_s_per_1000=cpu_s / operations * 1000,
        rss_max_mb=final_usage.rss_max_bytes / 1e6,
        own_max_mb=final_usage.own_max_bytes / 1e6,
        syncs_per_s=fsyncs / sum(each.seconds for each in runs) if has_fsync_count else None,
        disk_bytes_per_operation=written / operations,
        wire_bytes_per_operation=None if sent is None else wire / operations,
        limit_rate=limit_rate,
        **summarize(runs),
    )
