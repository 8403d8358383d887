"""Clusters with lying nodes: a certified fork always convicts a liar, and never an honest node."""

import pytest
from support.factories import START_MS

from contracts.governance import Ballot, Propose
from contracts.membership import ChangeSetting, ChangeVoters
from ledger.genesis import Genesis
from ledger.types import Height
from sim.clients import EXPIRING, dataset_record
from sim.keys import record_signer
from sim.runs import run_seed
from sim.seeds import run_range
from sim.situations import divided_by_a_liar
from sim.verdicts import accused, check_verdict
from sim.world import World

PART = 10
STEPS = 1_000


@pytest.mark.parametrize("first", range(0, 10, PART))
def test_a_fork_names_a_liar_and_nobody_else(first: int) -> None:
    """A4. An auditor finds a fork and names no liar."""
    tally = run_range(range(first, first + PART), mode="byzantine", steps=STEPS)
    assert tally.failures == []
    assert tally.counts["liar-named"] >= tally.counts["certified-fork"]


def test_one_seed_with_liars_is_one_run_to_the_byte() -> None:
    runs = [run_seed(7, mode="byzantine", steps=300) for _ in range(2)]
    assert runs[0].digest() == runs[1].digest()


@pytest.mark.parametrize("seed", range(3))
def test_a_fork_whose_one_side_changes_voters_names_the_liar_alone(seed: int) -> None:
    """A11: one of five voters runs twice. Each twin has a majority with two honest voters."""
    world, honest = divided_by_a_liar(seed)
    here, there = honest[0], honest[2]
    motion = ChangeVoters((), (there,))
    decision = recorded(world, here, 0, "consortium.propose", Propose(motion, "as agreed"))
    for number in range(1, 4):
        recorded(world, here, number, "consortium.ballot", Ballot(decision, True))
    left = tuple(node for node in world.voters if node != there)
    replica, other = (world.processes[node].replica for node in (here, there))
    assert world.run(
        world.now_ms + 30_000,
        stop=lambda: (
            replica.chain.tip.voters.sets() == (left,)
            and world.certified[here] == replica.durable_height
        ),
    )
    for number in range(EXPIRING - 1):
        taken = world.submit(there, dataset_record(world, there, number))
        assert world.run(
            world.now_ms + 30_000, stop=lambda taken=taken: taken in world.acknowledged
        )
    assert world.run(
        world.now_ms + 30_000, stop=lambda: world.certified[there] == other.durable_height
    )
    assert other.chain.tip.height > replica.chain.tip.height
    check_verdict(world)
    assert world.counts["fork-over-voters"] == 1
    assert accused(world) == world.liars


@pytest.mark.parametrize(("nodes", "byzantine_voters"), [(3, 0), (3, 1), (5, 0), (5, 1)])
def test_a_liar_gets_two_certificates_for_one_height_only_if_genesis_lets_none_lie(
    nodes: int, byzantine_voters: int
) -> None:
    world, honest = divided_by_a_liar(7, nodes=nodes, byzantine_voters=byzantine_voters)
    for author, node in enumerate((honest[0], honest[-1])):
        motion = ChangeSetting("record-skew-ms", 6_000)
        recorded(world, node, author, "consortium.propose", Propose(motion, "as agreed"))
    world.run(world.now_ms + 4 * world.options.timeout_ms)
    sides = [world.processes[node].replica.chain for node in (honest[0], honest[-1])]
    assert sides[0].header(Height(2)) != sides[1].header(Height(2)), "there is one ledger"
    check_verdict(world)
    assert world.counts["certified-fork"] == (0 if byzantine_voters else 1)


@pytest.mark.parametrize("seed", [28, 51, 58])
def test_as_many_liars_as_genesis_allows_for_never_certify_a_fork(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At most two of the three to five voters lie. If genesis allows for no liars, they succeed."""
    monkeypatch.setattr(Genesis, "byzantine_voters", 2)
    assert run_seed(seed, mode="byzantine", steps=STEPS).world.counts["certified-fork"] == 0


def recorded(world: World, node: bytes, author: int, kind: str, body: Propose | Ballot) -> bytes:
    """Submit a department's record at a node, and wait until it is accepted. Returns its id."""
    department = world.consortium.departments[author]
    signer = record_signer(department, real=False)
    record = world.consortium.record(department, kind, body, created_ms=START_MS + 5_000, by=signer)
    taken = world.submit(node, record.to_bytes())
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged), kind
    assert isinstance(taken, bytes)
    return taken
