"""Bounded model checking: invariants hold in every reachable state, and seeded bugs are found."""

from random import Random

import pytest

from simulation.exhaustive.bounds import DEEP, LARGE, NODES, PLAIN, SMALL, Bounds
from simulation.exhaustive.explore import Exploration, InvariantViolation, StateLimitExceeded
from simulation.exhaustive.states import PROPOSE, TIMEOUT, Facts, States, bits
from simulation.replicas.bugs import seeded_by_name
from simulation.scenarios import words

pytestmark = pytest.mark.slow

STATES_MAX = 60_000
"""A seeded bug must be found within this many states."""

BUGS = {
    "an entry of an earlier term is committed by counting replicas": "late writes",
    "a vote is sent before it is durable": "one term",
    "a vote is cleared by stepping down within the term": "one term",
    "a second candidate gets a vote in the same term": "one term",
    "a voter elects a candidate with an older log": "one crash",
    "a candidate leads before its own vote is durable": "one term",
    "a delayed append truncates later entries": "one entry",
    "an acknowledgement covers more than the append matched": "one crash",
    "a follower acknowledges before its copy is durable": "one term",
    "a leader counts its own copy before it is durable": "one term",
    "a rejected append lowers the match index": "one entry",
    "a new leader serves reads before it has committed in its term": "a read",
    "a leader confirms reads without a quorum": "a read",
    "a read is confirmed by responses to an older round": "a read",
    "a heartbeat commits beyond the follower's match index": "three terms and heartbeats",
}
"""Seeded bugs, each with the bounds within which the exploration finds it in seconds."""


def explore(name: str, bounds: Bounds) -> None:
    """Explore all states within the bounds, and verify that the reductions were sound."""
    exploration = Exploration(bounds)
    explored = exploration.run()
    pairs = exploration.check_obsolete() + exploration.check_equivalence()
    print(
        f"{name}: exhausted within bounds ({bounds}): {explored.states:,} states, {pairs:,} pairs"
    )
    assert explored.leaders == bounds.terms, "some path has a leader in every term"
    assert explored.decided >= 1 + bounds.entries
    assert pairs > 0


@pytest.mark.parametrize("name", SMALL)
def test_invariants_hold_within_small_bounds(name: str) -> None:
    explore(name, SMALL[name])


@pytest.mark.extended
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("name", LARGE)
def test_invariants_hold_within_large_bounds(name: str) -> None:
    explore(name, LARGE[name])


@pytest.mark.parametrize(("bug", "name"), BUGS.items(), ids=BUGS)
def test_seeded_bug_violates_invariant(bug: str, name: str) -> None:
    with seeded_by_name(bug), pytest.raises(InvariantViolation) as found:
        Exploration((SMALL | LARGE | DEEP)[name], deep=True).run(states_max=STATES_MAX)
    assert "times out" in str(found.value), "the error contains the trace"


def test_exceeding_state_limit_raises() -> None:
    with pytest.raises(StateLimitExceeded):
        Exploration(SMALL["one entry"]).run(states_max=10)


@pytest.mark.parametrize("seed", range(8))
def test_symmetry_reduction_commutes_with_steps(seed: int) -> None:
    bounds = Bounds(terms=3, entries=2, settings=PLAIN)
    assert random_walk(States(bounds), seed) == random_walk(States(bounds, symmetric=False), seed)


def random_walk(states: States, seed: int) -> list[tuple[object, ...]]:
    """Take a random walk and return the stepped node's facts after each step."""
    random = Random(seed)
    nodes = list(states.initial_states())
    in_flight: set[int] = set()
    seen = []
    for _ in range(120):
        ordered = sorted(in_flight, key=lambda each: describe_message(states, each))
        if ordered and random.random() < 0.85:
            input_id = random.choice(ordered)
            actor = states.receiver[input_id]
        else:
            actor = random.randrange(len(NODES))
            leads = states.facts[nodes[actor]].role == "leader"
            input_id = PROPOSE if leads else TIMEOUT
        step = states.step(nodes[actor], input_id)
        nodes[actor] = step.state
        in_flight |= set(bits(step.sent))
        seen.append(without_tokens(states.facts[step.state]))
    return seen


def describe_message(states: States, message_id: int) -> str:
    sender, to, message = states.messages[message_id]
    return f"{sender!r} {to!r} {words.message(message)}"


def without_tokens(facts: Facts) -> tuple[object, ...]:
    """Return the facts without hash tokens, which differ between explorations."""
    terms = tuple(each and each[0] for each in facts.log)
    match = sorted(facts.match)
    return (facts.node, facts.term, facts.role, facts.leader, facts.committed, terms, match)
