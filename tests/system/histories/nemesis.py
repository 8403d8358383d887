"""Injects network, process and disk faults, one at a time, with a quiet period after each.

Each fault is a context manager that is undone on exit. The target node is chosen from a seed. Half
of the time it is the leader, if one is known.
"""

import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from random import Random

import httpx2
from support.cluster import Cluster, Department
from support.write_load import wait_for

from system.faults.injection import inject_fault
from system.faults.network import Network

FAULT_DURATION_S = (1.5, 3.5)
"""Range of a fault's duration."""

QUIET_DURATION_S = (0.5, 2.0)
"""Range of the quiet period between two faults."""


class Nemesis:
    """Injects faults one after another. `log` records the name and times of each."""

    def __init__(self, network: Network, cluster: Cluster, seed: int) -> None:
        self._network = network
        self._cluster = cluster
        self._random = Random(seed)
        self.log: list[dict[str, object]] = []
        self.kinds: dict[str, Callable[[Department], AbstractContextManager[None]]] = {
            "isolated": lambda node: self._network_fault(lambda: network.isolate(node.name)),
            "deaf": lambda node: self._network_fault(lambda: network.drop_inbound(node.name)),
            "mute": lambda node: self._network_fault(lambda: network.drop_outbound(node.name)),
            "minority cut off": lambda node: self._network_fault(
                lambda: network.split(self._pair_with(node))
            ),
            "partly connected": lambda node: self._network_fault(lambda: self._form_ring(node)),
            "lossy": lambda _: self._network_fault(lambda: network.between_all(loss=15)),
            "delayed": lambda _: self._network_fault(
                lambda: network.between_all(delay_ms=20, jitter_ms=60)
            ),
            "narrow": lambda _: self._network_fault(
                lambda: network.between_all(bytes_per_s=250_000)
            ),
            "paused": self._paused,
            "killed": self._killed,
            "all killed": self._all_killed,
            "slow disk": self._slow_disk,
            "failed disk": self._failed_disk,
        }

    def inject(self, kind: str) -> None:
        """Inject one fault, then wait for a quiet period."""
        node = self._victim()
        start_ns = time.monotonic_ns()
        with self.kinds[kind](node):
            self._wait(*FAULT_DURATION_S)
        end_ns = time.monotonic_ns()
        entry = {"fault": kind, "node": node.name, "start_ns": start_ns, "end_ns": end_ns}
        self.log.append(entry)
        self._wait(*QUIET_DURATION_S)

    def _wait(self, min_s: float, max_s: float) -> None:
        threading.Event().wait(self._random.uniform(min_s, max_s))

    def _victim(self) -> Department:
        drawn = self._random.choice(sorted(self._cluster.departments))
        wants_leader = self._random.random() < 0.5
        leader = find_leader(self._cluster) if wants_leader else None
        return self._cluster[drawn] if leader is None else leader

    def _pair_with(self, node: Department) -> list[str]:
        """Return the names of this node and one other at random."""
        others = sorted(set(self._cluster.departments) - {node.name})
        return [node.name, self._random.choice(others)]

    def _form_ring(self, node: Department) -> None:
        """Connect the five hosts in a ring, so that each reaches only its two neighbours: a
        majority.
        """
        ring = sorted(self._cluster.departments, key=lambda name: (name != node.name, name))
        self._network.keep_only(zip(ring, [*ring[1:], ring[0]], strict=True))

    @contextmanager
    def _network_fault(self, cut: Callable[[], None]) -> Iterator[None]:
        cut()
        try:
            yield
        finally:
            self._network.heal()

    @contextmanager
    def _paused(self, node: Department) -> Iterator[None]:
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            node.process.send_signal(signal.SIGCONT)

    @contextmanager
    def _killed(self, node: Department) -> Iterator[None]:
        node.kill()
        yield
        self._start([node])

    @contextmanager
    def _all_killed(self, _: Department) -> Iterator[None]:
        nodes = list(self._cluster.departments.values())
        for node in nodes:
            node.kill()
        self._start(nodes)
        yield

    @contextmanager
    def _slow_disk(self, node: Department) -> Iterator[None]:
        """Delay every fsync by 0.3 s."""
        with inject_fault(node, "inject=fdatasync,fsync:delay_enter=300000"):
            yield

    @contextmanager
    def _failed_disk(self, node: Department) -> Iterator[None]:
        """Make an fsync fail, which terminates the node."""
        process = node.process
        assert process is not None
        with inject_fault(node, "inject=fdatasync,fsync:error=EIO:when=3+"):
            wait_for(lambda: process.poll() is not None, "the node with the failed disk to exit")
            yield
        assert process.returncode == 1
        node.process = None
        self._start([node])

    def _start(self, nodes: list[Department]) -> None:
        for node in nodes:
            node.start()
        for node in nodes:
            self._cluster.wait_ready(node)


def find_leader(cluster: Cluster) -> Department | None:
    """Return the first node that reports being the leader within a second, if any."""
    for node in cluster.departments.values():
        headers = {"Authorization": f"Bearer {node.tokens['operator']}"}
        with suppress(httpx2.HTTPError):
            response = httpx2.get(
                f"{node.url}/v1/status", headers=headers, timeout=1, trust_env=False, verify=False
            )
            if response.is_success and response.json()["role"] == "leader":
                return node
    return None
