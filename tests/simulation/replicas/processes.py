"""Simulated processes: opening a replica on its disk, and the state tracked for it."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from consensus import Settings
from consensus.types import Tick
from node.replication.replica.replica import Replica, ports
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.replica.settings import MempoolLimits, QueueLimits, ReplicaSettings
from simulation.replicas.disk import Disk
from simulation.replicas.keys import NodeKeys
from simulation.replicas.options import Options

if TYPE_CHECKING:
    from simulation.replicas.world import World


@dataclass(slots=True)
class Process:
    """A running replica.

    Attributes:
        incarnation: Increases with each restart, so that events for an earlier process are ignored.
        effects_until_crash: Countdown to an injected crash, or None.
        writing: The batch being written.
        last_heard_tick: The tick of the last message from each peer.
        voters: The voter sets in force while it leads.
        voters_since: The tick at which those sets came into force.
        peers: The nodes that it connects to.
        paused: Whether inputs are queued in `inbox` instead of being processed.
        iteration_due: Whether batched inputs are waiting for the next iteration.
        idle_ticks_left: Number of upcoming ticks that the replica has declared deferrable.
        is_idle_tick: Whether the current tick is one of those.
    """

    replica: Replica
    incarnation: int
    effects_until_crash: int | None = None
    writing: ports.Batch | None = None
    writing_since_ms: int = 0
    ticks: int = 0
    last_heard_tick: dict[bytes, int] = field(default_factory=dict)
    voters: tuple[tuple[bytes, ...], ...] = ()
    voters_since: int = 0
    peers: frozenset[bytes] = frozenset()
    paused: bool = False
    iteration_due: bool = False
    idle_ticks_left: int = 0
    is_idle_tick: bool = False
    inbox: list[tuple[Callable[..., None], tuple[Any, ...]]] = field(default_factory=list)
    readers: list[int] = field(default_factory=list)


def open_process(world: World, address: bytes, disk: Disk) -> Process:
    """Open a replica on its disk, as `runtime` does. Raises NodeError or LogCorrupt."""
    node = address[:32]

    class _Clock:
        def now_ms(self) -> int:
            return world.clock_ms(address)

    def on_sign(purpose: str, statement: bytes) -> None:
        world.invariants.on_sign(address, purpose, statement)

    replica = Replica(
        genesis=world.consortium.genesis_file,
        node_id=node,
        store=disk,
        last_batch_number=disk.batch_number,
        clock=_Clock(),
        signer=NodeKeys(
            world.department_of[node],
            number=world.number_of.get(node, 0),
            real=world.options.real_keys,
            on_sign=None if node in world.byzantine else on_sign,
        ),
        is_valid_signature=world.check,
        random_ticks=world.rng.timeout_ticks,
        settings=replace(
            world.settings,
            rules_version_max=world.rules_versions.get(node, world.settings.rules_version_max),
        ),
        key_disabled=world.key_disabled_status(address, disk),
    )
    return Process(replica, world.incarnations[address], peers=frozenset(replica.members))


NONCE_FILTER_BYTES = 256
"""Size of the nonce Bloom filter, small enough to cause frequent false positives."""


def is_retired(process: Process) -> bool:
    """Return True if the consortium has retired this node, and the node knows it."""
    return process.replica.status is ReplicaStatus.RETIRED


def settings_of(options: Options) -> ReplicaSettings:
    """Return default replica settings, or limits small enough for a run to reach them."""
    timeouts = {
        "election_ticks": Tick(options.election_ticks),
        "heartbeat_ticks": Tick(options.heartbeat_ticks),
    }
    if not options.small:
        return ReplicaSettings(
            consensus=Settings(**timeouts),
            log_entries_retained=options.log_entries_retained,
            nonce_filter_bytes=NONCE_FILTER_BYTES,
        )
    return ReplicaSettings(
        consensus=Settings(
            **timeouts,
            append_bytes_max=1_000,
            in_flight_messages_max=2,
            in_flight_bytes_max=3_000,
            uncommitted_bytes_max=4_000,
            cached_bytes_max=2_000,
            committed_bytes_max=2_000,
            reads_max=4,
        ),
        block_records_max=2,
        proposals_in_flight_max=8,
        log_entries_retained=min(5, options.log_entries_retained),
        log_bytes_retained=3_000,
        mempool=MempoolLimits(
            pending=QueueLimits(records_max=16, bytes_max=128 * 1024, resend_ticks=20),
            queue=QueueLimits(records_max=8, bytes_max=64 * 1024, resend_ticks=20),
            verified_records_max=8,
        ),
        dirty_pages_max=20,
        nonce_filter_bytes=NONCE_FILTER_BYTES,
    )
