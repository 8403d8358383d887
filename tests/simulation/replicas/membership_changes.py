"""Drives a simulated cluster whose nodes join and retire by vote."""

from typing import Any

from support.factories import InMemoryConsortium

from contracts.governance import Ballot, Propose, get_proposal
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.clusters import SHORT_LOG, leader
from simulation.replicas.keys import DEPARTMENTS
from simulation.replicas.world import CLOCK_MS, Options, World


def start_cluster(seed: int, *, nodes: int = 3, byzantine_voters: int = 0, **options: Any) -> World:
    """Start a cluster and wait for a leader. `byzantine_voters` is the genesis setting."""
    base_consortium = InMemoryConsortium(
        DEPARTMENTS[:nodes], voter_count=nodes, settings=(("byzantine-voters", byzantine_voters),)
    )
    world = World(
        seed,
        Options(nodes=nodes, **options),
        settings=SHORT_LOG,
        base_consortium=base_consortium if byzantine_voters else None,
    )
    assert world.run(10_000, stop=lambda: leader(world) is not None)
    return world


def submit_and_wait(world: World, department: str, kind: str, body: Any, number: int = 0) -> bytes:
    """Submit a department's record, wait until it is acknowledged, and return its id."""
    up = alive(world)
    node = next((n for n, d in world.department_of.items() if d == department and n in up), up[0])
    record = world.consortium.record(
        department,
        kind,
        body,
        created_ms=CLOCK_MS + world.now_ms,
        nonce=number.to_bytes(16, "big") if number else None,
    )
    taken = world.submit(node, record.to_bytes())
    assert isinstance(taken, bytes)
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged), kind
    return taken


def alive(world: World) -> list[bytes]:
    return [
        node
        for node, process in world.processes.items()
        if process.replica.status is not ReplicaStatus.RETIRED
    ]


def decide(world: World, action: Any) -> None:
    first, *others = world.consortium.departments
    decision = submit_and_wait(world, first, "consortium.propose", Propose(action, "as agreed"))
    for name in others:
        if not is_decided(world, decision):
            submit_and_wait(world, name, "consortium.ballot", Ballot(decision, True))
    assert is_decided(world, decision)


def is_decided(world: World, proposal_id: bytes) -> bool:
    """Return True if any node has executed the deciding ballot."""
    known = (get_proposal(p.replica.chain.view, proposal_id) for p in world.processes.values())
    return any(each is not None and each.status == "decided" for each in known)


def settled(world: World) -> bool:
    replicas = [world.processes[node].replica for node in alive(world)]
    executed = {replica.chain.tip.height for replica in replicas}
    durable = {replica.durable_height for replica in replicas}
    certified = {world.certified[node] for node in alive(world)}
    return len(executed) == 1 and executed == durable == certified
