"""A certified fork is always attributed to a Byzantine node, and never to an honest one."""

import pytest
from support.factories import START_MS

from contracts.governance import Ballot, Propose
from contracts.membership import ChangeSetting, ChangeVoters
from ledger.genesis import Genesis
from ledger.types import Height
from simulation.replicas.accountability import accused, check_accountability
from simulation.replicas.clients import SHORT_LIVED_EVERY, dataset_record
from simulation.replicas.keys import record_signer
from simulation.replicas.runs import run_seed
from simulation.replicas.scenarios import split_by_twins
from simulation.replicas.seeds import run_range
from simulation.replicas.world import World

BATCH_SIZE = 10
STEPS = 1_000


@pytest.mark.parametrize("first", range(0, 10, BATCH_SIZE))
@pytest.mark.slow
def test_fork_is_attributed_only_to_byzantine_nodes(first: int) -> None:
    """A4. An auditor finds a fork but cannot attribute it to any node."""
    stats = run_range(range(first, first + BATCH_SIZE), mode="byzantine", steps=STEPS)
    assert stats.failures == []
    assert stats.counts["byzantine-accused"] >= stats.counts["certified-fork"]


def test_byzantine_run_is_deterministic() -> None:
    runs = [run_seed(7, mode="byzantine", steps=300) for _ in range(2)]
    assert runs[0].digest() == runs[1].digest()


@pytest.mark.parametrize("seed", range(3))
def test_fork_with_voter_change_is_attributed_only_to_byzantine_node(seed: int) -> None:
    """One of five voters runs twice. Each twin has a majority with two honest voters."""
    world, honest = split_by_twins(seed)
    here, there = honest[0], honest[2]
    motion = ChangeVoters((), (there,))
    decision = submit_and_wait(world, here, 0, "consortium.propose", Propose(motion, "as agreed"))
    for number in range(1, 4):
        submit_and_wait(world, here, number, "consortium.ballot", Ballot(decision, True))
    left = tuple(node for node in world.voters if node != there)
    replica, other = (world.processes[node].replica for node in (here, there))
    assert world.run(
        world.now_ms + 30_000,
        stop=lambda: (
            replica.chain.tip.voters.sets() == (left,)
            and world.certified[here] == replica.durable_height
        ),
    )
    for number in range(SHORT_LIVED_EVERY - 1):
        taken = world.submit(there, dataset_record(world, there, number))
        assert world.run(
            world.now_ms + 30_000, stop=lambda taken=taken: taken in world.acknowledged
        )
    assert world.run(
        world.now_ms + 30_000, stop=lambda: world.certified[there] == other.durable_height
    )
    assert other.chain.tip.height > replica.chain.tip.height
    check_accountability(world)
    assert world.counts["fork-over-voters"] == 1
    assert accused(world) == world.byzantine


@pytest.mark.parametrize(("nodes", "byzantine_voters"), [(3, 0), (3, 1), (5, 0), (5, 1)])
def test_twins_certify_fork_only_if_genesis_tolerates_no_byzantine_voter(
    nodes: int, byzantine_voters: int
) -> None:
    world, honest = split_by_twins(7, nodes=nodes, byzantine_voters=byzantine_voters)
    for author, node in enumerate((honest[0], honest[-1])):
        motion = ChangeSetting("record-skew-ms", 6_000)
        submit_and_wait(world, node, author, "consortium.propose", Propose(motion, "as agreed"))
    world.run(world.now_ms + 4 * world.options.timeout_ms)
    sides = [world.processes[node].replica.chain for node in (honest[0], honest[-1])]
    assert sides[0].header(Height(2)) != sides[1].header(Height(2)), "there is one ledger"
    check_accountability(world)
    assert world.counts["certified-fork"] == (0 if byzantine_voters else 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [28, 51, 58])
def test_tolerated_number_of_byzantine_voters_cannot_certify_fork(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At most two voters are Byzantine. These seeds fork if genesis tolerates none."""
    monkeypatch.setattr(Genesis, "byzantine_voters", 2)
    assert run_seed(seed, mode="byzantine", steps=STEPS).world.counts["certified-fork"] == 0


def submit_and_wait(
    world: World, node: bytes, author: int, kind: str, body: Propose | Ballot
) -> bytes:
    """Submit a department's record, wait until it is accepted, and return its id."""
    department = world.consortium.departments[author]
    signer = record_signer(department, real=False)
    record = world.consortium.record(department, kind, body, created_ms=START_MS + 5_000, by=signer)
    taken = world.submit(node, record.to_bytes())
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged), kind
    assert isinstance(taken, bytes)
    return taken
