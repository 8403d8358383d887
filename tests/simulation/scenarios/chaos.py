"""Seeded random faults for a cluster of cores: loss, duplication, delay, partitions and crashes."""

from dataclasses import dataclass
from random import Random

from consensus import Configuration, NodeId, ProposalRefused, Role, Settings
from simulation.scenarios.cluster import Cluster

RETAINED_ENTRIES = 50
"""Number of applied entries that a node retains in its log."""


@dataclass(slots=True)
class EventRates:
    """The probability of each event per step."""

    loss: float = 0.03
    duplicate: float = 0.03
    crash: float = 0.000_5
    cut: float = 0.000_5
    heal: float = 0.005
    tick: float = 0.05
    propose: float = 0.05


class ChaosRun:
    """Drives a cluster through random events. `delivered` counts the messages that arrived."""

    def __init__(self, nodes: int, seed: int, rates: EventRates) -> None:
        self.random = Random(seed)
        self.rates = rates
        self.delivered = 0
        self.names = tuple(b"n%d" % number for number in range(1, nodes + 1))
        self.cluster = Cluster(
            Configuration(self.names), Settings(), lambda node, below: self.random.randrange(below)
        )

    def step(self) -> None:
        """Deliver, delay, drop or duplicate one message, and occasionally tick, propose or inject a
        fault.
        """
        cluster, random, rates = self.cluster, self.random, self.rates
        if cluster.in_flight:
            envelope = cluster.in_flight.popleft()
            roll = random.random()
            if roll < 0.3:
                cluster.in_flight.append(envelope)
            elif roll > rates.loss + 0.3:
                if roll > 1 - rates.duplicate:
                    cluster.in_flight.append(envelope)
                self.delivered += envelope.to not in cluster.down
                cluster.deliver(envelope)
        if not cluster.in_flight or random.random() < rates.tick:
            for node in self.names:
                if node not in cluster.down:
                    cluster.tick(node)
        if random.random() < rates.propose:
            self._propose()
        if random.random() < rates.crash + rates.cut + rates.heal:
            self._inject_or_heal()

    def _propose(self) -> None:
        for driver in self.cluster.alive:
            if driver.raft.role is Role.LEADER:
                refused = isinstance(driver.propose(b"x" * 100), ProposalRefused)
                if not refused:
                    self.cluster.process_ready(driver.node_id)

    def _inject_or_heal(self) -> None:
        cluster, random = self.cluster, self.random
        node: NodeId = random.choice(self.names)
        roll = random.random() * (self.rates.crash + self.rates.cut + self.rates.heal)
        if roll < self.rates.crash and not cluster.down:
            cluster.crash(node)
        elif roll < self.rates.crash + self.rates.cut:
            cluster.cut |= {(node, random.choice(self.names)), (random.choice(self.names), node)}
        else:
            cluster.cut.clear()
            for each in sorted(cluster.down):
                cluster.restart(each)
            for driver in cluster.alive:
                self._recover(driver.node_id)

    def _recover(self, node: NodeId) -> None:
        """Do a driver's periodic work: install a requested snapshot and compact the log."""
        cluster = self.cluster
        driver = cluster.nodes[node]
        request = cluster.snapshot_requests.pop(node, None)
        if request is not None and request.leader not in cluster.down:
            cluster.install(node, request.leader)
        index = driver.raft.applied_index - RETAINED_ENTRIES
        if index > driver.raft.compacted_index:
            driver.raft.compact(index)
            cluster.process_ready(node)

    def converge(self, rounds_max: int) -> None:
        """Heal all faults and run until all nodes have the same log.

        Raises AssertionError after `rounds_max` rounds, each of one tick and its messages.
        """
        cluster = self.cluster
        cluster.cut.clear()
        for node in sorted(cluster.down):
            cluster.restart(node)
        for _ in range(rounds_max):
            for node in self.names:
                cluster.tick(node)
                self._recover(node)
            cluster.settle()
            ends = {(driver.raft.last_index, driver.raft.commit_index) for driver in cluster.alive}
            leads = any(driver.raft.role is Role.LEADER for driver in cluster.alive)
            if leads and len(ends) == 1:
                cluster.check()
                return
        raise AssertionError(f"no agreement after {rounds_max} fault-free rounds")
