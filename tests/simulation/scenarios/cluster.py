"""A cluster of drivers in which the caller decides to deliver, drop or duplicate each message."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from consensus import Configuration, LogEntry, NodeId, Settings, SnapshotRequest
from consensus.messages import AnyMessage
from consensus.ready import Evidence, ReadState
from simulation.scenarios.driver import Driver, Output
from simulation.scenarios.invariants import Invariants

ROUNDS_MAX = 1_000
"""Maximum number of delivery rounds. A cluster that is still busy then counts as livelocked."""


def digest(entry: LogEntry, previous_hash: Any) -> bytes:
    """Return an entry's hash, chained to the previous one."""
    text = b"%b %d %d %b %b" % (previous_hash, entry.term, entry.index, entry.proposer, entry.data)
    return sha256(text).digest()


@dataclass(frozen=True, slots=True)
class Envelope:
    """A message in flight."""

    sender: NodeId
    to: NodeId
    message: AnyMessage


class Cluster:
    """The nodes and the messages in flight between them.

    `draw(node, n)` supplies a node's random numbers, 0 ≤ x < n.

    Attributes:
        cut: Links (sender, receiver) that drop every message.
    """

    def __init__(
        self,
        configuration: Configuration,
        settings: Settings,
        draw: Callable[[NodeId, int], int],
    ) -> None:
        self.in_flight: deque[Envelope] = deque()
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.down: set[NodeId] = set()
        self.reads: dict[NodeId, list[ReadState]] = {}
        self.snapshot_requests: dict[NodeId, SnapshotRequest] = {}
        self.evidence: dict[NodeId, list[Evidence]] = {}
        self.invariants = Invariants()
        self.nodes: dict[NodeId, Driver] = {}
        for node in configuration.members:
            self.nodes[node] = self._create_driver(node, configuration, settings, draw)

    def _create_driver(
        self,
        node: NodeId,
        configuration: Configuration,
        settings: Settings,
        draw: Callable[[NodeId, int], int],
    ) -> Driver:
        return Driver(
            node, configuration, settings, lambda below: draw(node, below), entry_hash=digest
        )

    @property
    def alive(self) -> list[Driver]:
        """The running drivers, ordered by name."""
        return [each for node, each in self.nodes.items() if node not in self.down]

    def process_ready(self, node: NodeId) -> None:
        """Process a node's output after an input: check the invariants and queue its messages."""
        driver = self.nodes[node]
        output = driver.process_ready()
        self.invariants.observe(driver, output)
        self.reads.setdefault(node, []).extend(output.reads)
        if output.snapshot is not None:
            self.snapshot_requests[node] = output.snapshot
        self.evidence.setdefault(node, []).extend(output.evidence)
        self._post(node, output)

    def _post(self, sender: NodeId, output: Output) -> None:
        for outgoing in output.messages:
            if (sender, outgoing.to) not in self.cut:
                self.in_flight.append(Envelope(sender, outgoing.to, outgoing.message))

    def tick(self, node: NodeId) -> None:
        """Advance one node by one tick."""
        self.nodes[node].raft.tick()
        self.process_ready(node)

    def expire_leader_contact(self, node: NodeId) -> None:
        """Simulate an election timeout without contact from a leader or a quorum."""
        raft = self.nodes[node].raft
        raft.step_down()
        raft._timer.elapsed = max(raft._timer.elapsed, self.nodes[node].settings.election_ticks)
        self.process_ready(node)

    def deliver(self, envelope: Envelope) -> None:
        """Deliver a message. It is lost if the receiver is down."""
        if envelope.to in self.nodes and envelope.to not in self.down:
            self.nodes[envelope.to].raft.step(envelope.sender, envelope.message)
            self.process_ready(envelope.to)

    def settle(self, on_delivery: Callable[[Envelope], None] | None = None) -> None:
        """Deliver messages, including those that they trigger, until none is in flight."""
        for _ in range(ROUNDS_MAX):
            for _ in range(len(self.in_flight)):
                envelope = self.in_flight.popleft()
                if on_delivery is not None:
                    on_delivery(envelope)
                self.deliver(envelope)
            if not self.in_flight:
                return
        raise AssertionError(f"messages are still in flight after {ROUNDS_MAX} rounds")

    def crash(self, node: NodeId) -> None:
        """Stop a node, losing its in-flight write and its connections."""
        self.down.add(node)
        self.nodes[node].pending_write = None

    def restart(self, node: NodeId) -> None:
        """Restart a node from its disk."""
        self.down.discard(node)
        self.nodes[node].start()
        self.invariants.restarted(self.nodes[node])
        self.process_ready(node)

    def install(self, node: NodeId, source: NodeId) -> bool:
        """Install a trusted snapshot of `source`, and return whether it was newer."""
        newer = self.nodes[node].install(self.nodes[source])
        self.invariants.restarted(self.nodes[node])
        self.process_ready(node)
        return newer

    def check(self) -> None:
        """Check all invariants between the running nodes."""
        self.invariants.check(self.alive)

    def partition(self, groups: Iterable[Iterable[NodeId]]) -> None:
        """Cut all links between the groups, in both directions."""
        sets = [set(group) for group in groups]
        for one in sets:
            for other in sets:
                if one is not other:
                    self.cut |= {(a, b) for a in one for b in other}
