"""One run of one seed: faults while clients work, then calm, then convergence.

Safety phase: `steps` steps with all faults of the seed. Liveness phase: a majority is healed, and
the rest is cut off. Within 10 election timeouts there must be a leader. Within 20, every record of
clients must be answered, and every healed node must be at the same certified height. Stability
phase: the other nodes return, at first unable to hear. They must disturb nobody and catch up.
"""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec

from consensus import Logged, Role
from ledger.blocks import parse_entry
from ledger.codec import encode
from ledger.store_keys import entry_key
from node.replica.rollback_guard import ReplicaStatus
from sim.clients import Clients
from sim.council import Council
from sim.faults import Faults
from sim.hostile import Hostile
from sim.keys import consortium
from sim.ledgers import check_ledgers, is_divided
from sim.liars import Liars
from sim.options import TICK_MS, Options
from sim.tape import Recording, Tape, parse_recording
from sim.verdicts import check_nobody_is_framed, check_verdict, conflicting
from sim.world import CLOCK_MS, World

STEPS = 2_000
LEADER_TIMEOUTS = 10
CONVERGENCE_TIMEOUTS = 20

LIARS_HASTE = 8
"""Factor by which departments decide faster in runs with liars, because these are short."""

_LOGGED = msgspec.msgpack.Decoder(Logged)

TIME_MS_MAX = 10_000_000
EARLY_MS_MAX = 4_000
"""Time for which an entry from a fast clock may delay a majority that needs it (ADR 0008)."""

STRANGERS_MS_MAX = 4_000
"""Time until a voter notices that all nodes it knows have left, and finds the others."""

KEPT_WHOLE = 1_000
"""A limit of log entries that no run reaches."""


@dataclass(frozen=True, slots=True)
class Result:
    """A successful run: its world, and the tape of its choices."""

    world: World
    tape: Tape

    def digest(self) -> bytes:
        """Return one hash over all choices and everything on the disks."""
        whole = sha256(encode([list(frame) for frame in self.tape.frames]))
        for place, disk in sorted(self.world.disks.items()):
            for key, value in sorted(disk.values.items()):
                whole.update(place + key + value)
        return whole.digest()


def run_seed(seed: int, *, mode: str = "crash", steps: int = STEPS) -> Result:
    """Run a seed and check every invariant."""
    return run_tape(Tape(seed=seed), mode=mode, steps=steps)


def run_recording(recording: Recording) -> Result:
    """Run a kept tape."""
    tape = Tape(recorded=recording.frames)
    return run_tape(tape, mode=recording.mode, steps=recording.steps)


def read_recording(path: Path) -> Recording:
    """Read a tape file."""
    return parse_recording(path.read_text(encoding="ascii"))


def run_tape(tape: Tape, *, mode: str, steps: int, temper: str = "") -> Result:
    """Run a tape, drawn or replayed. temper: of the options, or "" to draw it."""
    if mode == "byzantine":
        return run_with_liars(tape, steps=steps, temper=temper)
    if mode == "hostile":
        return run_with_a_hostile_member(tape, steps=steps, temper=temper)
    world = World(tape, Options.drawn(tape, temper=temper))
    clients = Clients(world)
    council, faults = Council(world, clients), Faults(world)

    def strike() -> None:
        if tape.chance(world.options.motions):
            council.strike()
        elif tape.chance(world.options.rotations):
            clients.change_keys()
        else:
            faults.strike()

    safety_phase(world, clients, strike, steps, work=council.work)
    liveness_phase(world, clients)
    check_ledgers(world)
    check_nobody_is_framed(world)
    assert not world.watch.accusations, "evidence against an honest node"
    left = check_standings(world)
    assert not {place for place, _ in world.alarms} - world.dead.keys() - left, world.alarms
    return Result(world, tape)


def run_with_liars(tape: Tape, *, steps: int, temper: str = "") -> Result:
    """Run with liars. Honest nodes must keep their own rules, and a fork must convict a liar."""
    options = Options.drawn_for_liars(tape, temper=temper)
    world = World(tape, options, liars=1 + tape.below(options.nodes // 2))
    lying, faults = Liars(world), Faults(world)
    world.start_twins(lying)
    clients = Clients(world)
    council = Council(world, clients)

    def strike() -> None:
        if tape.below(3) == 0:
            lying.choose_sides()
        else:
            faults.strike()

    def work() -> None:
        council.work()
        if tape.chance(options.motions):
            council.strike()
        if tape.chance(options.rotations):
            clients.change_keys()

    safety_phase(
        world, clients, strike, steps, work=work, work_gap_ms=options.timeout_ms // LIARS_HASTE
    )
    world.safety_steps = world.steps
    world.calm, lying.split = True, False
    faults.heal()
    world.run(world.now_ms + 4 * options.timeout_ms)
    check_verdict(world)
    return Result(world, tape)


def run_with_a_hostile_member(tape: Tape, *, steps: int, temper: str = "") -> Result:
    """Run with one attacking member (`sim.hostile`). The others must go on.

    A member without a vote attacks to the end, and every rule for honest clusters must hold. A
    voter may become leader, and then claim that uncommitted entries are committed
    (`docs/internals/threat-model.md`). Otherwise the others go on as soon as it is cut off. With an
    even number of voters, there is never a second certificate for a height.
    """
    votes = bool(tape.below(2))
    options = Options.drawn_for_a_hostile_member(tape, votes=votes, temper=temper)
    founded = consortium(options.nodes, options.voters)
    voters = founded.genesis_file.genesis.voters
    among = voters if votes else sorted(set(founded.node_ids).difference(voters))
    world = World(tape, options, hostile=tape.choice(among))
    world.lying = hostile = Hostile(world)
    faults, clients = Faults(world), Clients(world)
    council = Council(world, clients)

    def strike() -> None:
        if tape.chance(options.motions):
            council.strike()
        else:
            faults.strike()

    safety_phase(world, clients, strike, steps, work=council.work)
    world.safety_steps = world.steps
    if votes:
        hostile.end()
        faults.heal()
        world.run(world.now_ms + 4 * options.timeout_ms)
    try:
        liveness_phase(world, clients)
        check_ledgers(world)
        check_standings(world)
    except AssertionError:
        if not votes or not (
            is_divided(world) or ReplicaStatus.CONTRADICTED in world.spent.values()
        ):
            raise
        world.count("honest-divided", step=False)
        assert len(voters) % 2 or not conflicting(world), "a certified block is contradicted"
    check_verdict(world)
    return Result(world, tape)


def check_standings(world: World) -> set[bytes]:
    """Check that no node stands apart without a cause. Returns those that have left for ever."""
    left = {node for node, why in world.spent.items() if why is ReplicaStatus.RETIRED}
    assert not world.spent.keys() - world.dead.keys() - left, "a key was spent without a cause"
    for node in world.electorate.members:
        if world.may_live(node):
            standing = world.processes[node].replica.status
            assert standing is ReplicaStatus.ACTIVE, f"a node is {standing.value} at the end"
    return left


def safety_phase(
    world: World,
    clients: Clients,
    strike: Callable[[], None],
    steps: int,
    work: Callable[[], None] = lambda: None,
    work_gap_ms: int = 0,
) -> None:
    """Run faults, clients and departments for so many steps.

    work_gap_ms: the longest time between two actions of the departments; 0: an election timeout.
    """
    work_gap_ms = work_gap_ms or world.options.timeout_ms
    options, tape = world.options, world.tape

    def disturb() -> None:
        if not world.calm:
            strike()
            world.at(1 + tape.below(2 * options.fault_gap_ms), disturb)

    def use() -> None:
        if not world.calm:
            clients.act()
            world.at(1 + tape.below(2 * options.client_gap_ms), use)

    def decide() -> None:
        if not world.calm:
            work()
            world.at(1 + tape.below(work_gap_ms), decide)

    world.at(options.timeout_ms, disturb)
    world.at(1, use)
    if options.motions or options.rotations:
        world.at(work_gap_ms, decide)
    world.run(TIME_MS_MAX, stop=lambda: world.steps >= steps or tape.ended)
    if not tape.ended:
        assert world.steps >= steps, "the run came to a halt"
    for process in world.processes.values():
        world.counts["log-trimmed"] += process.replica.raft.compacted_index > 0


def liveness_phase(world: World, clients: Clients) -> None:
    """Heal a majority, and check that it has a leader and converges in time."""
    wrong_clocks = any(world.skew_max.values())
    healed = heal_majority(world)
    timeout_ms = world.options.timeout_ms

    started_ms = world.now_ms + (EARLY_MS_MAX if wrong_clocks else 0)
    if not know_each_other(world, healed):
        started_ms += STRANGERS_MS_MAX
    led = world.run(
        started_ms + LEADER_TIMEOUTS * timeout_ms,
        stop=lambda: any(is_leader(world, node) for node in healed),
    )
    assert led, "no leader in time"
    clients.write(next(node for node in healed if node in world.electorate.members))

    def resend(tries: int) -> None:
        if not world.settled:
            clients.resend_unanswered(healed[tries % len(healed)])
            world.at(2 * TICK_MS, resend, tries + 1)

    resend(0)

    def answered() -> int:
        return len(world.history.acknowledged) + len(world.history.refused)

    # Small limits let in a few records at a time, so each one has its own deadline.
    within_ms = CONVERGENCE_TIMEOUTS * timeout_ms
    while answered() < len(clients.sent) or not world.electorate.has_its_target:
        before = answered(), world.electorate.has_its_target
        progressed = world.run(
            max(started_ms, world.now_ms) + within_ms,
            stop=lambda before=before: (answered(), world.electorate.has_its_target) != before,
        )
        assert progressed, "records or ballots wait for too long"
    # The last ballot may have admitted a node that begins with the first block only now.
    done = world.run(
        max(started_ms, world.now_ms) + within_ms, stop=lambda: at_one_height(world, healed)
    )
    assert done, "the healed majority did not converge in time"
    world.settled = True
    stability_phase(world, [node for node in healed if world.may_live(node)])


def stability_phase(world: World, healed: list[bytes]) -> None:
    """Let the other nodes return, at first deaf, and check that the leader stays (R8, R9, R12).

    Skipped if a node has been in a later term, which the leader must follow; if nodes campaign
    without a pre-vote; if voters are still to change; and if a clock has jumped.
    """
    leader = next((node for node in healed if is_leader(world, node)), healed[0])
    raft = world.processes[leader].replica.raft
    term = raft.term
    outsiders = [node for node in world.nodes if node not in healed and world.may_live(node)]
    if not outsiders:
        return
    make_well(world, outsiders)
    durable = (disk.hard_state.term for disk in world.disks.values())
    running = (process.replica.raft.term for process in world.processes.values())
    stable = (
        is_leader(world, leader)
        and not world.older
        and max(world.watch.highest_term, *durable, *running) <= term
        and world.electorate.is_settled
        and not world.leapt
    )
    world.wires.cuts = {(one, other) for one in world.nodes for other in outsiders if one != other}
    world.run(world.now_ms + 3 * world.options.timeout_ms)
    world.wires.cuts.clear()
    for node in outsiders:
        for other in world.nodes:
            if other != node:
                world.wires.connect(node, other)

    def converged() -> bool:
        return at_one_height(world, healed + outsiders)

    within_ms = world.now_ms + CONVERGENCE_TIMEOUTS * world.options.timeout_ms
    assert world.run(within_ms, stop=converged), "those who came back did not converge in time"
    if stable:
        world.run(world.now_ms + 2 * world.options.timeout_ms)
        assert is_leader(world, leader) and raft.term == term, "a stable leader was disturbed"


def know_each_other(world: World, healed: list[bytes]) -> bool:
    """Return True if the healed voters name each other as members, so that they can connect."""
    voters = {node for voters in world.electorate.in_force for node in voters}.intersection(healed)
    return all(voters <= world.processes[node].peers for node in sorted(voters))


def at_one_height(world: World, nodes: list[bytes]) -> bool:
    """Return True if all participating nodes are at one height that is fully certified.

    A retired node stays at the height that certified its retirement. A stranger knows nothing.
    """
    members = [node for node in nodes if node in world.electorate.members and world.may_live(node)]
    gone = [node for node in nodes if world.electorate.has_left(node)]
    heights = {world.processes[node].replica.durable_height for node in members}
    certified = {world.certified[node] for node in members}
    return (
        len(heights) == 1
        and certified == heights
        and all(world.spent.get(node) is ReplicaStatus.RETIRED for node in gone)
    )


def is_leader(world: World, node: bytes) -> bool:
    """Return True if a node runs and leads."""
    process = world.processes.get(node)
    return process is not None and process.replica.raft.role is Role.LEADER


def newest_time_ms(world: World) -> int:
    """Return the time of the newest block. If clocks have jumped, log entries count too."""
    times = [world.electorate.time_ms]
    if world.leapt:
        newest = (disk.values.get(entry_key(disk.last_entry)) for disk in world.disks.values())
        times += [
            parse_entry(_LOGGED.decode(value).entry.data).time_ms for value in newest if value
        ]
    return max(times)


def make_well(world: World, nodes: list[bytes]) -> None:
    """Let these nodes run, with working disks and right clocks.

    If a majority's clocks have jumped ahead, the time that they accepted is the right time from
    then on. Clients here do not date their records by the ledger, and an entry on one node alone
    would wait until that time comes (docs/internals/decisions/0017).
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
            process.fuse = None
            if process.paused:
                world.resume(node, process.life)


def finish_upgrade(world: World) -> None:
    """End a rolling upgrade, if older nodes could not catch up without this."""
    has_to = world.options.motions or world.settings.log_entries_retained < KEPT_WHOLE
    if has_to or world.tape.below(2):
        for node in sorted(world.older):
            if node in world.processes:
                world.crash(node)
        world.older.clear()


def heal_majority(world: World) -> list[bytes]:
    """End all faults for a majority of the voters. Returns these nodes. The others are cut off."""
    tape, options = world.tape, world.options
    world.calm = True
    world.safety_steps = world.steps
    healed = [node for node in world.nodes if world.may_live(node)]
    for _ in range(tape.below(len(healed))):
        out = tape.choice(healed)
        rest = [node for node in healed if node != out]
        if world.electorate.majority_of_all(rest):
            healed = rest
    finish_upgrade(world)
    options.loss = options.duplication = options.long_delay = options.late_copy = 0.0
    options.crash_at_write = options.watermark_lag = 0.0
    options.delay_ms = options.disk_ms = options.verify_ms = (0, 3)
    options.turn_ms = min(options.turn_ms, 2)
    apart = set(healed)
    world.wires.filters.clear()
    world.wires.cuts = {
        (one, other)
        for one in world.nodes
        for other in world.nodes
        if (one in apart) != (other in apart)
    }
    make_well(world, healed)
    if tape.below(2):
        for at, one in enumerate(healed):
            for other in healed[at + 1 :]:
                world.wires.connect(one, other)
    return healed
