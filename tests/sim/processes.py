"""Simulated processes: how a replica is opened on its disk, and its state in the world."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from consensus import Settings
from consensus.messages import PROTOCOL_VERSION, PROTOCOL_VERSIONS
from consensus.types import Tick
from node.replica.replica import Replica, ports
from node.replica.rollback_guard import ReplicaStatus
from node.replica.settings import MempoolLimits, QueueLimits, ReplicaSettings
from sim.disk import Disk
from sim.keys import NodeKeys
from sim.options import Options

if TYPE_CHECKING:
    from sim.world import World


@dataclass(slots=True)
class Process:
    """A running replica. life: a number that identifies completions for an earlier process.

    fuse: number of effects before it crashes, or None. writing: the batch that the disk is writing.
    ticks: its ticks so far. heard: the tick at which it last heard each peer. voters, voters_since:
    those in force while it leads, and the tick at which they came into force. peers: the nodes to
    which it connects. version: the newest protocol version that it speaks. paused: it gets no turn,
    and all inputs wait. turn_due: inputs wait for their turn. rest_ticks: its next ticks that may
    come late, as it has said. rests: this is one of them.
    """

    replica: Replica
    life: int
    version: int = PROTOCOL_VERSION
    fuse: int | None = None
    writing: ports.Batch | None = None
    writing_since_ms: int = 0
    ticks: int = 0
    heard: dict[bytes, int] = field(default_factory=dict)
    voters: tuple[tuple[bytes, ...], ...] = ()
    voters_since: int = 0
    peers: frozenset[bytes] = frozenset()
    paused: bool = False
    turn_due: bool = False
    rest_ticks: int = 0
    rests: bool = False
    inbox: list[tuple[Callable[..., None], tuple[Any, ...]]] = field(default_factory=list)
    readers: list[int] = field(default_factory=list)


def open_process(world: "World", place: bytes, disk: Disk) -> Process:
    """Open a replica on its disk, as `node.runtime` does. Raises NodeError or LogBroken."""
    node = place[:32]

    class _Clock:
        def now_ms(self) -> int:
            return world.clock_ms(place)

    def seen(what: str, text: bytes) -> None:
        world.watch.signed(place, what, text)

    is_old = node in world.older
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
            seen=None if node in world.liars else seen,
        ),
        check=world.check,
        random_ticks=world.tape.fair,
        settings=replace(
            world.settings,
            rules_version_max=world.rules_known.get(node, world.settings.rules_version_max),
        ),
        key_disabled=world.key_spent(place, disk),
    )
    return Process(
        replica,
        world.lives[place],
        version=PROTOCOL_VERSIONS[0] if is_old else PROTOCOL_VERSION,
        peers=frozenset(replica.members),
    )


NONCE_FILTER_BYTES = 256
"""Size of the nonce filter: so small that it is often wrong."""


def is_retired(process: Process) -> bool:
    """Return True if the consortium has retired this node, and the node knows it."""
    return process.replica.status is ReplicaStatus.RETIRED


def settings_of(options: Options) -> ReplicaSettings:
    """Return the replica's settings: defaults, or small limits so that runs reach them."""
    patience = {
        "election_ticks": Tick(options.election_ticks),
        "heartbeat_ticks": Tick(options.heartbeat_ticks),
    }
    if not options.small:
        return ReplicaSettings(
            consensus=Settings(**patience),
            log_entries_retained=options.log_entries_retained,
            nonce_filter_bytes=NONCE_FILTER_BYTES,
        )
    return ReplicaSettings(
        consensus=Settings(
            **patience,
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
