"""Closed-loop load driver that records the latency of each operation."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Run:
    """The results of one run. `times_ms` holds the sorted latencies."""

    operations: int
    seconds: float
    times_ms: list[float]

    @property
    def rate(self) -> float:
        """Operations per second."""
        return self.operations / self.seconds

    def percentile_ms(self, quantile: float) -> float:
        """Return the latency at `quantile` (0 to 1)."""
        return self.times_ms[min(int(len(self.times_ms) * quantile), len(self.times_ms) - 1)]


async def drive(
    clients: int,
    operation: Callable[[int], Awaitable[int]],
    *,
    seconds: float,
) -> Run:
    """Have each client call `operation(client)` repeatedly for `seconds`.

    `operation` returns the number of operations it performed. An error in any client aborts the
    run.
    """
    deadline = time.perf_counter() + seconds
    times_ms: list[float] = []
    operations = 0

    async def client(number: int) -> None:
        nonlocal operations
        while True:
            started = time.perf_counter()
            if started >= deadline:
                return
            completed = await operation(number)
            operations += completed  # separate from the await, during which other clients add to it
            times_ms.append((time.perf_counter() - started) * 1e3)

    started = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for number in range(clients):
            group.create_task(client(number))
    return Run(operations, time.perf_counter() - started, sorted(times_ms))
