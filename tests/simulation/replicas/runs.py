"""A single simulation run in three phases.

1. Safety: clients work for `steps` steps while the seed's faults are injected.
2. Liveness: a majority is healed and the rest is isolated. A leader must emerge within 10 election
   timeouts. Within 20, every record must have an outcome and all healed nodes must be at the same
   certified height.
3. Stability: the other nodes return, at first able to send but not to receive. They must catch up
   without disrupting the leader.
"""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec

from consensus import HashedEntry, Role
from ledger.blocks import parse_entry
from ledger.codec import encode
from ledger.store_keys import entry_key
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.accountability import (
    check_accountability,
    check_no_accusations,
    has_conflicting_certificates,
)
from simulation.replicas.byzantine import ByzantineNodes
from simulation.replicas.clients import Clients
from simulation.replicas.faults import Faults
from simulation.replicas.governance import Governance
from simulation.replicas.hostile import HostileMember
from simulation.replicas.keys import consortium
from simulation.replicas.ledger_checks import check_ledgers, has_diverged
from simulation.replicas.options import TICK_MS, Options
from simulation.replicas.randomness import RandomSource, Trace, parse_trace
from simulation.replicas.world import CLOCK_MS, World

STEPS = 2_000
LEADER_TIMEOUTS = 10
CONVERGENCE_TIMEOUTS = 20

BYZANTINE_GOVERNANCE_SPEEDUP = 8
"""Factor that speeds up governance in Byzantine runs, which are short."""

_LOGGED = msgspec.msgpack.Decoder(HashedEntry)

TIME_MS_MAX = 10_000_000
EARLY_MS_MAX = 4_000
"""How long an entry from a fast clock may delay a majority that needs it (ADR 0008)."""

DISCOVERY_MS_MAX = 4_000
"""How long a voter may take to find the cluster after all its known peers have left."""

NO_COMPACTION = 1_000
"""A log retention limit that no run reaches."""


@dataclass(frozen=True, slots=True)
class Result:
    """A successful run: its final world and its recorded random choices."""

    world: World
    rng: RandomSource

    def digest(self) -> bytes:
        """Return a hash of all random choices and all disk contents."""
        hasher = sha256(encode([list(frame) for frame in self.rng.frames]))
        for address, disk in sorted(self.world.disks.items()):
            for key, value in sorted(disk.values.items()):
                hasher.update(address + key + value)
        return hasher.digest()


def run_seed(seed: int, *, mode: str = "crash", steps: int = STEPS) -> Result:
    """Run a seed and check every invariant."""
    return run_simulation(RandomSource(seed=seed), mode=mode, steps=steps)


def run_trace(trace: Trace) -> Result:
    """Replay a trace."""
    rng = RandomSource(recorded=trace.frames)
    return run_simulation(rng, mode=trace.mode, steps=trace.steps)


def read_trace(path: Path) -> Trace:
    """Read a trace file."""
    return parse_trace(path.read_text(encoding="ascii"))


def run_simulation(rng: RandomSource, *, mode: str, steps: int, profile: str = "") -> Result:
    """Run with a seeded or replaying random source. An empty `profile` selects a random one."""
    if mode == "byzantine":
        return run_byzantine(rng, steps=steps, profile=profile)
    if mode == "hostile":
        return run_hostile(rng, steps=steps, profile=profile)
    world = World(rng, Options.draw(rng, profile=profile))
    clients = Clients(world)
    governance, faults = Governance(world, clients), Faults(world)

    def inject() -> None:
        if rng.chance(world.options.membership_share):
            governance.inject()
        elif rng.chance(world.options.rotation_share):
            clients.change_keys()
        else:
            faults.inject()

    safety_phase(world, clients, inject, steps, govern=governance.govern)
    liveness_phase(world, clients)
    check_ledgers(world)
    check_no_accusations(world)
    assert not world.invariants.accusations, "evidence against an honest node"
    retired = check_statuses(world)
    assert not {address for address, _ in world.alarms} - world.dead.keys() - retired, world.alarms
    return Result(world, rng)


def run_byzantine(rng: RandomSource, *, steps: int, profile: str = "") -> Result:
    """Run with Byzantine twins. Honest nodes keep their invariants; forks are attributed."""
    options = Options.draw_byzantine(rng, profile=profile)
    world = World(rng, options, byzantine=1 + rng.below(options.nodes // 2))
    adversary, faults = ByzantineNodes(world), Faults(world)
    world.start_twins(adversary)
    clients = Clients(world)
    governance = Governance(world, clients)

    def inject() -> None:
        if rng.below(3) == 0:
            adversary.choose_sides()
        else:
            faults.inject()

    def govern() -> None:
        governance.govern()
        if rng.chance(options.membership_share):
            governance.inject()
        if rng.chance(options.rotation_share):
            clients.change_keys()

    safety_phase(
        world,
        clients,
        inject,
        steps,
        govern=govern,
        govern_gap_ms=options.timeout_ms // BYZANTINE_GOVERNANCE_SPEEDUP,
    )
    world.safety_steps = world.steps
    world.faults_stopped, adversary.split = True, False
    faults.heal()
    world.run(world.now_ms + 4 * options.timeout_ms)
    check_accountability(world)
    return Result(world, rng)


def run_hostile(rng: RandomSource, *, steps: int, profile: str = "") -> Result:
    """Run with one hostile member (`hostile`) and check that the others make progress.

    A hostile learner attacks until the end, and all invariants of an honest cluster must hold. A
    hostile voter may become leader and claim that uncommitted entries are committed
    (`docs/concepts/consensus-and-trust.md`). Unless it does, the others must make progress once
    it is disconnected. With an even number of voters, no height ever gets two conflicting
    certificates.
    """
    votes = bool(rng.below(2))
    options = Options.draw_hostile(rng, votes=votes, profile=profile)
    base_consortium = consortium(options.nodes, options.voters)
    voters = base_consortium.genesis_file.genesis.voters
    candidates = voters if votes else sorted(set(base_consortium.node_ids).difference(voters))
    world = World(rng, options, hostile=rng.choice(candidates))
    world.adversary = hostile = HostileMember(world)
    faults, clients = Faults(world), Clients(world)
    governance = Governance(world, clients)

    def inject() -> None:
        if rng.chance(options.membership_share):
            governance.inject()
        else:
            faults.inject()

    safety_phase(world, clients, inject, steps, govern=governance.govern)
    world.safety_steps = world.steps
    if votes:
        hostile.end()
        faults.heal()
        world.run(world.now_ms + 4 * options.timeout_ms)
    try:
        liveness_phase(world, clients)
        check_ledgers(world)
        check_statuses(world)
    except AssertionError:
        if not votes or not (
            has_diverged(world) or ReplicaStatus.CONTRADICTED in world.disabled_keys.values()
        ):
            raise
        world.count("honest-diverged", step=False)
        assert len(voters) % 2 or not has_conflicting_certificates(world), (
            "a certified block is contradicted"
        )
    check_accountability(world)
    return Result(world, rng)


def check_statuses(world: World) -> set[bytes]:
    """Check that no node is inactive without a cause, and return the retired nodes."""
    retired = {
        node for node, status in world.disabled_keys.items() if status is ReplicaStatus.RETIRED
    }
    assert not world.disabled_keys.keys() - world.dead.keys() - retired, (
        "a key was disabled without a cause"
    )
    for node in world.voter_tracker.members:
        if world.is_viable(node):
            status = world.processes[node].replica.status
            assert status is ReplicaStatus.ACTIVE, f"a node is {status.value} at the end"
    return retired


def safety_phase(
    world: World,
    clients: Clients,
    inject: Callable[[], None],
    steps: int,
    govern: Callable[[], None] = lambda: None,
    govern_gap_ms: int = 0,
) -> None:
    """Run faults, clients and governance for `steps` steps.

    Args:
        govern_gap_ms: Maximum interval between calls of `govern`; 0 means one election timeout.
    """
    govern_gap_ms = govern_gap_ms or world.options.timeout_ms
    options, rng = world.options, world.rng

    def disturb() -> None:
        if not world.faults_stopped:
            inject()
            world.schedule(1 + rng.below(2 * options.fault_gap_ms), disturb)

    def run_client() -> None:
        if not world.faults_stopped:
            clients.act()
            world.schedule(1 + rng.below(2 * options.client_gap_ms), run_client)

    def decide() -> None:
        if not world.faults_stopped:
            govern()
            world.schedule(1 + rng.below(govern_gap_ms), decide)

    world.schedule(options.timeout_ms, disturb)
    world.schedule(1, run_client)
    if options.membership_share or options.rotation_share:
        world.schedule(govern_gap_ms, decide)
    world.run(TIME_MS_MAX, stop=lambda: world.steps >= steps or rng.ended)
    if not rng.ended:
        assert world.steps >= steps, "the run came to a halt"
    for process in world.processes.values():
        world.counts["log-compacted"] += process.replica.raft.compacted_index > 0


def liveness_phase(world: World, clients: Clients) -> None:
    """Heal a majority and check that it elects a leader and converges in time."""
    had_skew = any(world.skew_max.values())
    healed = heal_majority(world)
    timeout_ms = world.options.timeout_ms

    started_ms = world.now_ms + (EARLY_MS_MAX if had_skew else 0)
    if not can_connect(world, healed):
        started_ms += DISCOVERY_MS_MAX
    has_leader = world.run(
        started_ms + LEADER_TIMEOUTS * timeout_ms,
        stop=lambda: any(is_leader(world, node) for node in healed),
    )
    assert has_leader, "no leader in time"
    clients.write(next(node for node in healed if node in world.voter_tracker.members))

    def resend(tries: int) -> None:
        if not world.settled:
            clients.resend_pending(healed[tries % len(healed)])
            world.schedule(2 * TICK_MS, resend, tries + 1)

    resend(0)

    def answered() -> int:
        return len(world.history.acknowledged) + len(world.history.refused)

    def has_final_voters() -> bool:
        tracker = world.voter_tracker
        return tracker.has_reached_target or tracker.awaits_absent_learners(healed)

    # Small limits admit only a few records at a time, so the deadline restarts on any progress.
    within_ms = CONVERGENCE_TIMEOUTS * timeout_ms
    while answered() < len(clients.sent) or not has_final_voters():
        before = answered(), has_final_voters()
        progressed = world.run(
            max(started_ms, world.now_ms) + within_ms,
            stop=lambda before=before: (answered(), has_final_voters()) != before,
        )
        assert progressed, "records or ballots wait for too long"
    # The last ballot may have admitted a node that is only now syncing from the first block.
    done = world.run(
        max(started_ms, world.now_ms) + within_ms, stop=lambda: has_converged(world, healed)
    )
    assert done, "the healed majority did not converge in time"
    world.settled = True
    stability_phase(world, [node for node in healed if world.is_viable(node)])


def stability_phase(world: World, healed: list[bytes]) -> None:
    """Bring back the other nodes, at first deaf, and check that the leader survives.

    The leader check is skipped if a node has reached a later term, if older nodes campaign without
    pre-vote, if a voter change is pending, or if a clock has jumped.
    """
    leader = next((node for node in healed if is_leader(world, node)), healed[0])
    raft = world.processes[leader].replica.raft
    term = raft.term
    outsiders = [node for node in world.nodes if node not in healed and world.is_viable(node)]
    if not outsiders:
        return
    restore_nodes(world, outsiders)
    durable = (disk.hard_state.term for disk in world.disks.values())
    running = (process.replica.raft.term for process in world.processes.values())
    stable = (
        is_leader(world, leader)
        and max(world.invariants.highest_term, *durable, *running) <= term
        and world.voter_tracker.is_settled
        and not world.clock_jumped
    )
    world.network.cuts = {
        (one, other) for one in world.nodes for other in outsiders if one != other
    }
    world.run(world.now_ms + 3 * world.options.timeout_ms)
    world.network.cuts.clear()
    for node in outsiders:
        for other in world.nodes:
            if other != node:
                world.network.connect(node, other)

    def converged() -> bool:
        return has_converged(world, healed + outsiders)

    within_ms = world.now_ms + CONVERGENCE_TIMEOUTS * world.options.timeout_ms
    assert world.run(within_ms, stop=converged), "the returning nodes did not converge in time"
    if stable:
        world.run(world.now_ms + 2 * world.options.timeout_ms)
        assert is_leader(world, leader) and raft.term == term, "a stable leader was disturbed"


def can_connect(world: World, healed: list[bytes]) -> bool:
    """Return True if the healed voters list each other as members and can therefore connect."""
    voters = {node for voters in world.voter_tracker.in_force for node in voters}.intersection(
        healed
    )
    return all(voters <= world.processes[node].peers for node in sorted(voters))


def has_converged(world: World, nodes: list[bytes]) -> bool:
    """Return True if all live members are at the same, fully certified height.

    Former members must have retired. Nodes that were never admitted are ignored.
    """
    members = [
        node for node in nodes if node in world.voter_tracker.members and world.is_viable(node)
    ]
    gone = [node for node in nodes if world.voter_tracker.has_left(node)]
    if world.voter_tracker.awaits_absent_learners(members):
        gone = [node for node in gone if node not in world.voter_tracker.in_force[0]]
    heights = {world.processes[node].replica.durable_height for node in members}
    certified = {world.certified[node] for node in members}
    return (
        len(heights) == 1
        and certified == heights
        and all(world.disabled_keys.get(node) is ReplicaStatus.RETIRED for node in gone)
    )


def is_leader(world: World, node: bytes) -> bool:
    """Return True if the node is running and is the leader."""
    process = world.processes.get(node)
    return process is not None and process.replica.raft.role is Role.LEADER


def newest_time_ms(world: World) -> int:
    """Return the latest block time. After a clock jump, include the times of log entries."""
    times = [world.voter_tracker.time_ms]
    if world.clock_jumped:
        newest = (disk.values.get(entry_key(disk.last_entry)) for disk in world.disks.values())
        times += [
            parse_entry(_LOGGED.decode(value).entry.data).time_ms for value in newest if value
        ]
    return max(times)


def restore_nodes(world: World, nodes: list[bytes]) -> None:
    """Get these nodes running, with working disks and synchronized clocks.

    If a majority's clocks jumped ahead, the time that they accepted becomes the correct time.
    Simulated clients do not date their records by the ledger, and an entry stored on a single node
    would otherwise wait until that time arrives (docs/internals/decisions/0017).
    """
    ahead_ms = max(0, newest_time_ms(world) - CLOCK_MS - world.now_ms)
    for node in nodes:
        world.disks[node].failing = ""
        world.disks[node].delay_ms = 0
        world.set_skew(node, ahead_ms)
        process = world.processes.get(node)
        if process is None:
            world.start(node)
        else:
            process.effects_until_crash = None
            if process.paused:
                world.resume(node, process.incarnation)


def heal_majority(world: World) -> list[bytes]:
    """End all faults for a quorum of the voters, isolate the rest, and return the healed nodes."""
    rng, options = world.rng, world.options
    world.faults_stopped = True
    world.safety_steps = world.steps
    healed = [node for node in world.nodes if world.is_viable(node)]
    for _ in range(rng.below(len(healed))):
        excluded = rng.choice(healed)
        rest = [node for node in healed if node != excluded]
        if world.voter_tracker.is_quorum_everywhere(rest):
            healed = rest
    options.loss = options.duplication = options.long_delay = options.late_copy = 0.0
    options.crash_at_write = options.watermark_lag = 0.0
    options.delay_ms = options.disk_ms = options.verify_ms = (0, 3)
    options.batching_ms = min(options.batching_ms, 2)
    healed_set = set(healed)
    world.network.filters.clear()
    world.network.cuts = {
        (one, other)
        for one in world.nodes
        for other in world.nodes
        if (one in healed_set) != (other in healed_set)
    }
    restore_nodes(world, healed)
    if rng.below(2):
        for index, one in enumerate(healed):
            for other in healed[index + 1 :]:
                world.network.connect(one, other)
    return healed
