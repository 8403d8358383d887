"""Random fault injection. Per-message and per-write faults are in `network` and `world`.

Each kind of fault is a method of the same name. Partitions and filters last until the network
heals, slow disks and pauses for a limited time, and crashes until the restart. A corrupted or
rolled-back node never rejoins under its key, so such faults are injected only while a quorum
remains.
"""

from collections.abc import Callable

from consensus import Role
from consensus import messages as m
from consensus.ready import TransferRefused
from ledger import store_keys
from ledger.types import NodeId
from node.replication.replica.messages import (
    BlocksRequest,
    CertificateAnnouncement,
    CertifiedBlocks,
    Cosignatures,
    Forward,
)
from node.replication.replica.replica import Replica
from simulation.replicas.disk import Disk
from simulation.replicas.options import DATA_LOSS
from simulation.replicas.world import World

FILTERED = (
    m.Heartbeat,
    m.HeartbeatReply,
    m.Append,
    m.AppendReply,
    m.AppendRefused,
    m.VoteRequest,
    m.VoteReply,
    m.PreVoteReply,
    m.SnapshotOffer,
    BlocksRequest,
    CertifiedBlocks,
    Cosignatures,
    CertificateAnnouncement,
    Forward,
)


LATE_COPIES = 9
"""Number of stale responses replayed to an old leader, two or three per election timeout."""


class Faults:
    """Injects random faults into a world."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._backups: dict[bytes, Disk] = {}
        injectors: list[tuple[str, Callable[[bytes], bool]]] = [
            (kind, getattr(self, "_" + kind.replace("-", "_"))) for kind in world.options.kinds
        ]
        self._kinds = [entry for entry in injectors if entry[0] not in DATA_LOSS]
        self._data_loss_kinds = [entry for entry in injectors if entry[0] in DATA_LOSS]

    def inject(self) -> None:
        """Inject one fault, or heal the network."""
        world, rng = self._world, self._world.rng
        if not self._kinds and not self._data_loss_kinds:
            return
        if (world.network.cuts or world.network.filters) and not rng.below(1_000) >= int(
            1_000 * world.options.heal_share
        ):
            self.heal()
            world.count("heal")
            return
        data_loss = self._data_loss_kinds if rng.chance(world.options.data_loss_share) else ()
        kind, inject = rng.choice(data_loss or self._kinds or self._data_loss_kinds)
        address = rng.choice(world.nodes)
        if inject(address):
            world.count(kind)

    # Network faults.

    def heal(self) -> None:
        """Repair every link and reconnect all processes."""
        world = self._world
        world.network.cuts.clear()
        world.network.filters.clear()
        addresses = list(world.processes)
        for index, one in enumerate(addresses):
            for other in addresses[index + 1 :]:
                if one[:32] != other[:32]:
                    world.network.connect(one, other)

    def _cut(self, is_cut: Callable[[bytes, bytes], bool]) -> bool:
        nodes = self._world.nodes
        self._world.network.cuts = {
            (one, other) for one in nodes for other in nodes if one != other and is_cut(one, other)
        }
        return bool(self._world.network.cuts)

    def _partition(self, _: bytes) -> bool:
        rng = self._world.rng
        side = {node for node in self._world.nodes if rng.below(2)}
        return self._cut(lambda one, other: (one in side) != (other in side))

    def _isolation(self, address: bytes) -> bool:
        return self._cut(lambda one, other: address in (one, other))

    def _one_way(self, address: bytes) -> bool:
        """Drop all messages in one direction of a link."""
        other = self._world.rng.choice(self._world.nodes)
        if other == address:
            return False
        self._world.network.cuts.add((address, other))
        return True

    def _deaf(self, address: bytes) -> bool:
        """Drop all messages to a node."""
        return self._cut(lambda _, other: other == address)

    def _mute(self, address: bytes) -> bool:
        """Drop all messages from a node."""
        return self._cut(lambda one, _: one == address)

    def _stale_leader(self, address: bytes) -> bool:
        """Isolate the leader and replay old heartbeat replies to it.

        The replies arrive often enough that it does not notice the partition.
        """
        world = self._world
        leader = self._leader()
        if leader is None or not self._isolation(leader):
            return False
        others = [
            node
            for node in world.nodes
            if (node, leader, m.HeartbeatReply) in world.network.responses
        ]
        for _ in range(len(others) - len(world.nodes) // 2):
            others.remove(world.rng.choice(others))
        for node in others:
            newest = world.network.responses[(node, leader, m.HeartbeatReply)][-1]
            for copy in range(LATE_COPIES):
                delay_ms = (copy + 1) * world.options.timeout_ms // 3
                world.schedule(delay_ms, world.network.deliver_late, node, leader, *newest)
        return True

    def _mute_leader(self, _: bytes) -> bool:
        """Drop the leader's outgoing messages, so only it learns what is committed."""
        leader = self._leader()
        return leader is not None and self._mute(leader)

    def _leader_in_minority(self, _: bytes) -> bool:
        """Partition the leader into a minority.

        The minority's replies are replayed if the node leads again in a later term.
        """
        world = self._world
        leader = self._leader()
        if leader is None:
            return False
        others = [node for node in world.nodes if node != leader]
        side = {leader, *(world.rng.choice(others) for _ in range(max(0, len(others) // 2 - 1)))}
        if not self._cut(lambda one, other: (one in side) != (other in side)):
            return False
        world.schedule(world.options.timeout_ms // 2, self._schedule_replay, leader, sorted(side))
        return True

    def _schedule_replay(self, leader: bytes, side: list[bytes]) -> None:
        responses = [
            (node, message, number)
            for node in side
            for message, number in self._world.network.responses.get(
                (node, leader, m.AppendReply), ()
            )
        ]
        for copy in range(LATE_COPIES):
            self._world.schedule(
                copy * self._world.options.timeout_ms // 2,
                self._replay_responses,
                leader,
                responses,
            )

    def _replay_responses(
        self, leader: bytes, responses: list[tuple[bytes, m.AppendReply, int]]
    ) -> None:
        for node, message, number in responses:
            process = self._world.processes.get(leader)
            raft = None if process is None else process.replica.raft
            if raft is not None and raft.role is Role.LEADER and message.term < raft.term:
                self._world.network.deliver_late(node, leader, message, number)

    def _leader(self) -> bytes | None:
        """Return the leader. If several nodes claim to lead, return the one started last."""
        for node, process in reversed(self._world.processes.items()):
            if process.replica.raft.role is Role.LEADER:
                return node
        return None

    def _partial(self, address: bytes) -> bool:
        """Leave a node connected to one peer while the others stay fully connected."""
        neighbour = self._world.rng.choice(self._world.nodes)
        return self._cut(
            lambda one, other: address in (one, other) and neighbour not in (one, other)
        )

    def _filter(self, address: bytes) -> bool:
        """Drop one message type from a node to one peer or to all."""
        rng, nodes = self._world.rng, self._world.nodes
        kind = rng.choice(FILTERED)
        targets = nodes if rng.below(2) else (rng.choice(nodes),)
        for other in targets:
            if other != address:
                self._world.network.filters[(address, other)] = kind
        return True

    def _reconnect(self, address: bytes) -> bool:
        other = self._world.rng.choice(self._world.nodes)
        if other == address:
            return False
        self._world.network.connect(address, other)
        return True

    # Process faults.

    def _crash(self, address: bytes) -> bool:
        if address not in self._world.processes:
            return False
        self._world.crash(address)
        self._world.restart_later(address)
        return True

    def _crash_between_effects(self, address: bytes) -> bool:
        """Schedule a crash between upcoming effects. Counted when it happens."""
        process = self._world.processes.get(address)
        if process is not None and process.effects_until_crash is None:
            process.effects_until_crash = self._world.rng.below(12)
        return False

    def _restart_all(self, _: bytes) -> bool:
        """Cut the power of all nodes. Usually skipped, so that runs still make progress."""
        world = self._world
        if not world.rng.chance(0.2):
            return False
        for address in list(world.processes):
            world.crash(address)
            world.restart_later(address)
        return True

    def _pause(self, address: bytes) -> bool:
        """Pause a process. On resuming, it receives all queued inputs at once."""
        world = self._world
        process = world.processes.get(address)
        if process is None or process.paused:
            return False
        process.paused = True
        duration_ms = world.rng.below(6 * world.options.timeout_ms) + 1
        world.schedule(duration_ms, world.resume, address, process.incarnation)
        return True

    def _transfer(self, _: bytes) -> bool:
        """Start a leadership transfer to a random node."""
        world = self._world
        for address, process in world.processes.items():
            raft = process.replica.raft
            if raft.role is Role.LEADER and not process.paused and raft.transferee is None:
                target = world.rng.choice(world.nodes)
                return world.apply_input(address, start_transfer, process.replica, target) is None
        return False

    # Disk faults.

    def _fail_next(self, address: bytes, kind: str) -> bool:
        """Make the next write fail. Counted when it happens."""
        disk = self._world.disks[address]
        if disk.failing or disk.damaged:
            return False
        disk.failing = kind
        return False

    def _fsync_failed(self, address: bytes) -> bool:
        return self._fail_next(address, "fsync-failed")

    def _fsync_failed_kept(self, address: bytes) -> bool:
        return self._fail_next(address, "fsync-failed-kept")

    def _disk_full(self, address: bytes) -> bool:
        return self._fail_next(address, "disk-full")

    def _slow_disk(self, address: bytes) -> bool:
        """Temporarily make writes slower than an election timeout."""
        world = self._world
        disk = world.disks[address]
        disk.delay_ms = world.rng.below(3 * world.options.timeout_ms)
        world.schedule(4 * world.options.timeout_ms, self._restore_disk_speed, address)
        return True

    def _restore_disk_speed(self, address: bytes) -> None:
        self._world.disks[address].delay_ms = 0

    # Data loss, which permanently disables the node's key.

    def _may_lose(self, address: bytes) -> bool:
        world = self._world
        return not world.disks[address].damaged and world.voter_tracker.can_spare(address)

    def _lose(self, address: bytes, cause: str) -> None:
        world = self._world
        if address in world.processes:
            world.crash(address)
        world.disks[address].damaged = cause
        world.restart_later(address)

    def _bit_rot(self, address: bytes) -> bool:
        """Corrupt stored values. Reading one terminates the node; there is no repair."""
        disk = self._world.disks[address]
        if not disk.tip_height or not self._may_lose(address):
            return False
        last = disk.last_entry
        if last > disk.tip_height:
            disk.corrupt = {store_keys.entry_key(last)}
        else:
            disk.corrupt = {store_keys.TIP_MARK, store_keys.entry_key(disk.tip_height)}
        self._lose(address, "bit-rot")
        return True

    def _misdirected_read(self, address: bytes) -> bool:
        """Make a read return a different log entry with a valid checksum."""
        disk = self._world.disks[address]
        last = disk.last_entry
        if last < 2 or not self._may_lose(address):
            return False
        read, instead = last, last - 1 - self._world.rng.below(min(3, last - 1))
        disk.misdirected = {store_keys.entry_key(read): store_keys.entry_key(instead)}
        self._lose(address, "misdirected-read")
        return True

    def _store_rollback(self, address: bytes) -> bool:
        """Restore the store from a backup, which excludes the keys and the watermark.

        If the node has no backup yet, back up every store that has none instead.
        """
        backup = self._backups.get(address)
        if backup is None:
            for node, disk in self._world.disks.items():
                self._backups.setdefault(node, disk.copy())
            return False
        return self._may_lose(address) and self._roll_back(address, backup, "store-rollback")

    def _lost_disk(self, address: bytes) -> bool:
        """Replace the store with an empty one."""
        return self._may_lose(address) and self._roll_back(address, Disk(), "lost-disk")

    def _roll_back(self, address: bytes, earlier: Disk, cause: str) -> bool:
        """Cut the power and replace the store with an earlier one.

        The store is left alone if the watermark, which may lag, could not detect the rollback.
        """
        world, disk = self._world, self._world.disks[address]
        if address in world.processes:
            world.crash(address)
        if earlier.batch_number < disk.watermark.batch_number:
            disk.damaged = cause
            disk.roll_back(earlier)
        world.restart_later(address)
        return bool(disk.damaged)

    # Clock faults.

    def _clock_jump(self, address: bytes) -> bool:
        """Move a clock forward or back, or correct it."""
        world = self._world
        jump_ms_max = world.options.clock_jump_ms
        world.set_skew(address, world.rng.choice((0, 1, -1)) * world.rng.below(jump_ms_max + 1))
        return True


def start_transfer(replica: Replica, target: bytes) -> TransferRefused | None:
    """Start a leadership transfer, as a replica does on shutdown."""
    refused = replica.raft.transfer(NodeId(target))
    replica._iterate()
    return refused
