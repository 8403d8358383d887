"""The simulated network, which drops, delays, duplicates and reorders messages.

Messages flow only between nodes that list each other as members, as with mutual TLS and pinned keys
(`node.replication.peers`).
"""

from collections import deque
from typing import TYPE_CHECKING, Any

from consensus.messages import AppendReply, HeartbeatReply
from ledger.codec import encode
from node.replication.replica.messages import PEER_MESSAGE, CertifiedBlocks
from simulation.replicas.processes import Process

if TYPE_CHECKING:
    from simulation.replicas.world import World

RESPONSES_RETAINED = 24
"""Number of recent responses retained per link and type for replay."""


class Network:
    """The directed links between all processes.

    Attributes:
        cuts: Links, as (sender, receiver), that drop all messages.
        filters: The message type that each link drops.
        responses: Recent responses by link and type, which faults can replay.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.cuts: set[tuple[bytes, bytes]] = set()
        self.filters: dict[tuple[bytes, bytes], type] = {}
        self.responses: dict[tuple[bytes, bytes, type], deque[tuple[Any, int]]] = {}
        self._sent = 0
        self._latest_delivered: dict[tuple[bytes, bytes], int] = {}

    def connect(self, one: bytes, other: bytes) -> None:
        """Connect two processes if each lists the other as a member, and notify both."""
        processes = self._world.processes
        first, second = processes.get(one), processes.get(other)
        if first is None or second is None:
            return
        if other[:32] not in first.peers or one[:32] not in second.peers:
            return
        self._world.apply_input(one, first.replica.on_connected, other[:32])
        if processes.get(one) is first and processes.get(other) is second:
            self._world.apply_input(other, second.replica.on_connected, one[:32])

    def members_changed(self, address: bytes, process: Process) -> None:
        """Update a process's peers and connect it to the new ones."""
        before, process.peers = process.peers, frozenset(process.replica.members)
        new_peers = process.peers - before
        for other in list(self._world.processes):
            if other[:32] in new_peers and other[:32] != address[:32]:
                self._world.schedule(5, self.connect, address, other)

    def fetch(self, address: bytes, process: Process) -> None:
        """Request blocks from a random node if no voter responds (`sync.block_fetcher`)."""
        world = self._world
        request = process.replica.fallback_blocks_request()
        if request is None:
            return
        other = world.rng.choice(world.nodes)
        server = world.processes.get(other)
        cut = (address, other) in self.cuts or (other, address) in self.cuts
        cut = cut or self.filters.get((other, address)) is CertifiedBlocks
        if (
            other == address
            or server is None
            or server.paused
            or cut
            or address not in server.peers
        ):
            return
        response = server.replica.blocks_for(address, request)
        if response is not None and world.adversary is not None and other in world.byzantine:
            response = world.adversary.on_send(other, response)
        if isinstance(response, CertifiedBlocks) and response.blocks:
            delay = world.rng.between(*world.options.delay_ms)
            world.schedule(delay, self._on_fetched, address, process.incarnation, response)

    def _on_fetched(self, address: bytes, incarnation: int, response: CertifiedBlocks) -> None:
        process = self._world.alive(address, incarnation)
        if process is not None and not process.paused:
            self._world.count("fallback-sync")
            self._world.apply_input(address, process.replica.on_blocks_fetched, response)

    def send(self, address: bytes, process: Process, peer: bytes, message: Any) -> None:
        """Send a replica's message."""
        world = self._world
        if peer not in process.peers:
            return
        if address[:32] not in world.byzantine:
            world.invariants.on_send(address, peer, message)
        if world.options.wire:
            message = PEER_MESSAGE.decode(encode(message))
        if world.adversary is None:
            self._post(address, peer, message)
            return
        if address[:32] in world.byzantine:
            message = world.adversary.on_send(address, message)
        for target in world.adversary.addresses_of(peer):
            if message is not None and world.adversary.can_reach(address, target):
                self._post(address, target, message)

    def _post(self, address: bytes, peer: bytes, message: Any) -> None:
        world, options, rng = self._world, self._world.options, self._world.rng
        self._sent += 1
        number = self._sent
        if type(message) in (HeartbeatReply, AppendReply):
            recent = self.responses.setdefault(
                (address, peer, type(message)), deque(maxlen=RESPONSES_RETAINED)
            )
            recent.append((message, number))
        if rng.chance(options.loss):
            world.count("loss", step=False)
        else:
            delay = rng.between(*options.delay_ms)
            if rng.chance(options.long_delay):
                delay += rng.below(10 * options.timeout_ms)
                world.count("long-delay", step=False)
            world.schedule(delay, self.deliver, address, peer, message, number)
            if rng.chance(options.duplication):
                world.count("duplication", step=False)
                delay = rng.between(*options.delay_ms)
                world.schedule(delay, self.deliver, address, peer, message, number)
        if rng.chance(options.late_copy):
            world.count("late-copy", step=False)
            delay = rng.below(10 * options.timeout_ms)
            world.schedule(delay, self.deliver, address, peer, message, number)

    def deliver(self, address: bytes, peer: bytes, message: Any, number: int) -> None:
        """Deliver a message unless a cut or a filter drops it."""
        process = self._world.processes.get(peer)
        if process is None or address[:32] not in process.peers:
            return
        link = (address[:32], peer[:32])
        if link not in self.cuts and self.filters.get(link) is not type(message):
            self._receive(address, peer, message, number)

    def deliver_late(self, address: bytes, peer: bytes, message: Any, number: int) -> None:
        """Deliver a duplicate of an old message, ignoring cuts."""
        process = self._world.processes.get(peer)
        if process is not None and address[:32] in process.peers:
            self._world.count("late-copy", step=False)
            self._receive(address, peer, message, number)

    def force_deliver(self, address: bytes, peer: bytes, message: Any) -> None:
        """Deliver a hostile node's message, ignoring cuts."""
        self._sent += 1
        self._receive(address, peer, message, self._sent)

    def _receive(self, address: bytes, peer: bytes, message: Any, number: int) -> None:
        world = self._world
        process = world.processes[peer]
        if process.paused:
            process.inbox.append((self._receive, (address, peer, message, number)))
            return
        link = (address, peer)
        if number < self._latest_delivered.get(link, 0):
            world.counts["reordering"] += 1
        else:
            self._latest_delivered[link] = number
        world.steps += address != world.hostile
        world.counts["delivery"] += 1
        if type(message) is CertifiedBlocks and message.blocks:
            world.counts["block-sync"] += 1
        process.last_heard_tick[address[:32]] = process.ticks
        if peer[:32] in world.byzantine:
            world.apply_input(peer, process.replica.receive, address[:32], message)
            if world.adversary is not None:
                world.adversary.on_receive(address[:32], message)
            return
        before = world.invariants.before_receive(process.replica, address[:32], message)
        world.apply_input(peer, process.replica.receive, address[:32], message)
        if before is not None and world.processes.get(peer) is process:
            world.invariants.after_receive(process.replica, message, before)
