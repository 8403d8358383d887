"""Scripted scenarios for seeded bugs that random seeds rarely trigger.

The seed determines message and write latencies; the script injects the faults. Scenarios rely on
the general invariants (`invariants`) and on liveness: a connected majority
elects a leader in time. If a seed does not reach the intended state, the scenario returns early and
checks nothing more.
"""

from collections.abc import Callable, Iterable

from support.factories import InMemoryConsortium, joining_enrolment

from consensus import Role, Settings
from consensus.messages import AppendReply
from consensus.types import Tick
from contracts.governance import Ballot, Propose
from contracts.membership import Action, AdmitNode, ChangeVoters, ReplaceNode
from ledger.blocks import parse_entry
from node.replication.replica.messages import (
    CertificateAnnouncement,
    CertifiedBlocks,
    Cosignatures,
    PeerMessage,
)
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.replica.settings import ReplicaSettings
from simulation.replicas.accountability import check_accountability, check_no_accusations
from simulation.replicas.byzantine import ByzantineNodes
from simulation.replicas.clients import dataset_record
from simulation.replicas.keys import DEPARTMENTS
from simulation.replicas.world import CLOCK_MS, Options, World

LEADER_TIMEOUTS = 10
WAIT_MS_MAX = 30_000


def run_scenario(name: str, seed: int) -> None:
    """Run the named scenario. Raises AssertionError if an invariant fails."""
    SCENARIOS[name](seed)


def _world(seed: int, *, nodes: int, log_entries_retained: int = 1_000) -> World:
    settings = ReplicaSettings(
        consensus=Settings(election_ticks=Tick(10)), log_entries_retained=log_entries_retained
    )
    world = World(seed, Options(nodes=nodes, voters=nodes, disk_ms=(0, 5)), settings=settings)
    assert _wait(world, lambda: _settled(world)), "no leader in time"
    return world


def _wait(world: World, stop: Callable[[], bool]) -> bool:
    return stop() or world.run(world.now_ms + WAIT_MS_MAX, stop=stop)


def _leader(world: World, among: Iterable[bytes] = ()) -> bytes | None:
    """Return the leader with the highest term, optionally among the given nodes."""
    wanted = set(among) or set(world.nodes)
    leading = [
        (process.replica.raft.term, node)
        for node, process in world.processes.items()
        if node in wanted and process.replica.raft.role is Role.LEADER
    ]
    return max(leading)[1] if leading else None


def _check_leader_elected(world: World, among: Iterable[bytes]) -> None:
    """Check that one of these nodes becomes leader in time."""
    among = list(among)
    within_ms = world.now_ms + LEADER_TIMEOUTS * world.options.timeout_ms
    has_leader = world.run(within_ms, stop=lambda: _leader(world, among) is not None)
    assert has_leader, "no leader in time"


def _partition(world: World, *groups: Iterable[bytes]) -> None:
    """Partition the nodes into groups. Nodes in no group are isolated."""
    group_of = {node: number for number, group in enumerate(groups) for node in group}
    world.network.cuts = {
        (one, other)
        for one in world.nodes
        for other in world.nodes
        if one != other and group_of.get(one, -1) != group_of.get(other, -2)
    }
    for one in world.nodes:
        for other in world.nodes:
            if one < other and (one, other) not in world.network.cuts:
                world.network.connect(one, other)


def _settled(world: World) -> bool:
    heights = {process.replica.durable_height for process in world.processes.values()}
    certified = {world.certified[node] for node in world.processes}
    return len(heights) == 1 and certified == heights != {0}


def _write(world: World, node: bytes, number: int) -> bool:
    """Submit a record and return True if it is acknowledged."""
    result = world.submit(node, dataset_record(world, node, number))
    return isinstance(result, bytes) and _wait(world, lambda: result in world.acknowledged)


def _submit_and_wait(world: World, department: str, kind: str, body: Propose | Ballot) -> bytes:
    department_nodes = (node for node, name in world.department_of.items() if name == department)
    node = next(node for node in department_nodes if world.is_viable(node))
    record = world.consortium.record(
        department, kind, body, created_ms=CLOCK_MS + world.now_ms, nonce=None
    )
    result = world.submit(node, record.to_bytes())
    assert isinstance(result, bytes)
    assert _wait(world, lambda: result in world.acknowledged), "a record is never accepted"
    return result


def _decide(world: World, action: Action) -> None:
    """Pass a proposal with the votes of two of the three departments."""
    first, second, *_ = world.consortium.departments
    decision = _submit_and_wait(world, first, "consortium.propose", Propose(action, "as agreed"))
    _submit_and_wait(world, second, "consortium.ballot", Ballot(decision, True))


def _unaware_voter(seed: int) -> None:
    """Promote a learner without its knowledge, then make its vote necessary.

    Block sync responses to it are dropped, since they would reveal the promotion.
    """
    world = _world(seed, nodes=3)
    founders = world.nodes
    learner = world.join("health", 1)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    _decide(world, AdmitNode(enrolment.signed()))
    assert _wait(world, lambda: _settled(world))
    _decide(world, ChangeVoters((learner,), ()))
    if not _wait(world, lambda: _is_config_change_proposed(world)):
        return
    _partition(world, founders)
    for node in founders:
        world.network.filters[node, learner] = CertifiedBlocks
    wanted = tuple(sorted(world.nodes))
    if not _wait(
        world,
        lambda: all(
            world.processes[node].replica.chain.tip.voters.sets() == (wanted,) for node in founders
        ),
    ):
        return
    leader = _leader(world)
    if leader is None or not _wait(world, lambda: _settled_among(world, founders)):
        return
    world.crash(leader)
    _partition(world, [node for node in wanted if node != leader])
    _check_leader_elected(world, wanted)


def _settled_among(world: World, nodes: Iterable[bytes]) -> bool:
    return len({world.processes[node].replica.durable_height for node in nodes}) == 1


def _is_config_change_proposed(world: World) -> bool:
    """Return True if the last entry of the leader's log is a configuration change."""
    leader = _leader(world)
    if leader is None:
        return False
    raft = world.processes[leader].replica.raft
    return parse_entry(raft.entry(raft.last_index).entry.data).step is not None


def _forged_blocks(seed: int) -> None:
    """Serve an unsigned block to a node that needs entries the others have compacted."""
    world = _world(seed, nodes=3, log_entries_retained=5)
    lagging = next(node for node in world.nodes if node != _leader(world))
    world.crash(lagging)
    others = [node for node in world.nodes if node != lagging]
    for number in range(14, 24):
        assert _write(world, others[0], number), "a record is never accepted"
    adversary, deliver = ByzantineNodes(world), world.network.deliver

    def forged(address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        if peer == lagging and isinstance(message, CertifiedBlocks):
            message = adversary._serve(address, message)
        deliver(address, peer, message, number)

    world.network.deliver = forged  # type: ignore[method-assign]
    world.start(lagging)
    world.run(world.now_ms + 10 * world.options.timeout_ms)
    world.network.deliver = deliver  # type: ignore[method-assign]
    assert _write(world, others[0], 30), "a record is never accepted"
    assert _wait(world, lambda: _settled(world)), "the nodes did not converge in time"


def _leads_again(seed: int) -> None:
    """Re-elect a leader after a peer has lost an entry that it acknowledged (Raft §5.3).

    The old leader replicates an entry to one peer. A second leader overwrites it on that peer only.
    Nodes that have neither entry re-elect the old leader. The peer's stale acknowledgement then
    arrives, and the peer reconnects.
    """
    world = _world(seed, nodes=5)
    old = _leader(world)
    assert old is not None
    peer, *rest = (node for node in world.nodes if node != old)
    raft = world.processes[old].replica.raft
    before = raft.last_index
    _partition(world, (old, peer))
    world.network.filters[peer, old] = AppendReply
    world.submit(old, dataset_record(world, old, 1))
    if not _wait(world, lambda: world.disks[peer].last_entry > before):
        return
    world.run(world.now_ms + 10)
    written = world.disks[peer].last_entry
    responses = [
        (m, n) for m, n in world.network.responses[peer, old, AppendReply] if m.index == written
    ]
    _partition(world, rest)
    if not responses or not _wait(world, lambda: _leader(world, rest) is not None):
        return
    other = _leader(world, rest)
    assert other is not None
    _partition(world, (other, peer))
    term = world.processes[other].replica.raft.term
    if not _wait(world, lambda: world.disks[peer].last_term == term):
        return
    world.network.filters.clear()
    _partition(world, (old, *(node for node in rest if node != other)))
    if not _wait(world, lambda: _leader(world) == old and raft.term > term):
        return
    world.network.deliver_late(peer, old, *responses[-1])
    _partition(world, [node for node in world.nodes if node != other])
    world.run(world.now_ms + 4 * world.options.timeout_ms)
    _partition(world, world.nodes)
    assert _wait(world, lambda: _settled(world)), "the nodes did not converge in time"


def _uncertified_leave(seed: int) -> None:
    """Replace a node while withholding the certificate of the block that removes it."""
    world = _world(seed, nodes=3)
    old = world.consortium.checkpoint_signer("health").public_key
    if _leader(world) == old:
        return
    deliver = world.network.deliver

    def uncertified(address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        if peer != old or not isinstance(message, Cosignatures | CertificateAnnouncement):
            deliver(address, peer, message, number)

    world.network.deliver = uncertified  # type: ignore[method-assign]
    world.join("health", 1)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    _decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
    assert _wait(world, lambda: world.voter_tracker.has_reached_target), "voters never change"
    world.run(world.now_ms + 2_000)
    world.network.deliver = deliver  # type: ignore[method-assign]
    assert _wait(world, lambda: world.disabled_keys.get(old) is ReplicaStatus.RETIRED), (
        "the node never retires"
    )
    check_no_accusations(world)


def _left_alone(seed: int) -> None:
    """Isolate a voter until all nodes that it knows have been replaced."""
    world = _world(seed, nodes=3)
    first, second, lagging = world.consortium.node_ids
    others = [first, second]
    for old in (first, second):
        department = world.department_of[old]
        new_node = world.join(department, 1)
        others.append(new_node)
        _partition(world, others, (lagging,))
        enrolment = joining_enrolment(world.consortium.ledger_id, department, 1)
        _decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
        assert _wait(
            world, lambda old=old: world.disabled_keys.get(old) is ReplicaStatus.RETIRED
        ), "the node never retires"
    _partition(world, world.nodes)
    isolated = world.processes[lagging].replica
    assert _wait(world, lambda: others[2] in isolated.members), "the node finds no current member"
    world.crash(new_node)
    _check_leader_elected(world, (others[2], lagging))


def split_by_twins(
    seed: int, *, nodes: int = 5, byzantine_voters: int = 0
) -> tuple[World, list[bytes]]:
    """Run one voter as twins, each connected to half of the honest voters.

    Args:
        byzantine_voters: The genesis setting of that name.

    Returns:
        The world, and the honest nodes ordered by side.
    """
    base_consortium = InMemoryConsortium(
        DEPARTMENTS[:nodes], voter_count=nodes, settings=(("byzantine-voters", byzantine_voters),)
    )
    options = Options(nodes=nodes, voters=nodes)
    world = World(
        seed, options, byzantine=1, base_consortium=base_consortium if byzantine_voters else None
    )
    adversary = ByzantineNodes(world)
    adversary._tamper_rate, adversary.split = 0.0, True
    honest = [node for node in world.nodes if node not in world.byzantine]
    adversary.sides = {node: 2 * index // len(honest) for index, node in enumerate(honest)}
    world.start_twins(adversary)
    return world, honest


def _uneven_fork(seed: int) -> None:
    """Fork five voters so that no two conflicting signatures cover the same tree size."""
    world, honest = split_by_twins(seed)
    for side, records in enumerate((1, 5)):
        for number in range(records):
            assert _write(world, honest[2 * side], number), "a record is never accepted"
    world.run(world.now_ms + 4 * world.options.timeout_ms)
    check_accountability(world)
    assert world.counts["certified-fork"], "there is no fork"


SCENARIOS: dict[str, Callable[[int], None]] = {
    "unaware voter": _unaware_voter,
    "forged blocks": _forged_blocks,
    "leads again": _leads_again,
    "uncertified leave": _uncertified_leave,
    "left alone": _left_alone,
    "uneven fork": _uneven_fork,
}
