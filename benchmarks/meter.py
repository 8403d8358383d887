"""Measures from outside what an action costs the nodes of a cluster."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import NamedTuple

from support.cluster import Cluster, Department
from support.write_load import wait_for

from benchmarks.machine import process_cpu_s, usage

IDLE_SAMPLE_S = 0.2
MEMORY_SAMPLE_S = 0.02

IDLE_LOAD_MAX = 0.1
"""Share of a core below which a node counts as idle."""


class Cost(NamedTuple):
    """The cost of one action.

    Attributes:
        cpu_ms: CPU time by department, less what its node uses when idle.
        peak_mb: Peak resident memory without mapped files, by department.
    """

    wall_ms: float
    cpu_ms: dict[str, float]
    peak_mb: dict[str, float]

    @property
    def total_cpu_ms(self) -> float:
        """The CPU time of all nodes."""
        return sum(self.cpu_ms.values())


def get_pid(node: Department) -> int:
    """Return the process id of a running node."""
    assert node.process is not None
    return node.process.pid


class Meter:
    """Measures actions on running nodes. Creating it waits until they are idle."""

    def __init__(self, cluster: Cluster) -> None:
        self._pids = {name: get_pid(node) for name, node in cluster.departments.items()}
        self._idle_load = dict.fromkeys(self._pids, 0.0)
        wait_for(self._is_idle, "idle nodes", timeout_s=120)
        samples = [self.measure(lambda: time.sleep(IDLE_SAMPLE_S)) for _ in range(3)]
        for name in self._pids:
            self._idle_load[name] = min(each.cpu_ms[name] / each.wall_ms for each in samples)

    def _is_idle(self) -> bool:
        cost = self.measure(lambda: time.sleep(IDLE_SAMPLE_S))
        return max(cost.cpu_ms.values()) < IDLE_LOAD_MAX * cost.wall_ms

    def measure(self, action: Callable[[], object]) -> Cost:
        """Perform an action once."""
        before_s = {name: process_cpu_s(pid) for name, pid in self._pids.items()}
        peak_mb = dict.fromkeys(self._pids, 0.0)
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(time_ms, action)
            is_done = False
            while not is_done:
                is_done = bool(wait([running], MEMORY_SAMPLE_S).done)
                for name, pid in self._pids.items():
                    peak_mb[name] = max(peak_mb[name], usage([pid]).own_max_bytes / 1e6)
        wall_ms = running.result()
        cpu_ms = {}
        for name, pid in self._pids.items():
            used_ms = 1e3 * (process_cpu_s(pid) - before_s[name])
            cpu_ms[name] = max(0.0, used_ms - self._idle_load[name] * wall_ms)
        return Cost(wall_ms, cpu_ms, peak_mb)

    def measure_median(self, action: Callable[[], object], runs: int = 5) -> Cost:
        """Perform an action several times, and return the run with the median CPU time."""
        costs = [self.measure(action) for _ in range(runs)]
        return sorted(costs, key=lambda cost: cost.total_cpu_ms)[runs // 2]


def time_ms(action: Callable[[], object]) -> float:
    """Return the wall time of an action."""
    started_s = time.perf_counter()
    action()
    return 1e3 * (time.perf_counter() - started_s)


def time_cpu_s(action: Callable[[], object]) -> float:
    """Return the CPU time that this process spends on an action."""
    started_s = time.process_time()
    action()
    return time.process_time() - started_s
