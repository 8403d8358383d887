"""`outages`: who loses their node, and whether the ledger keeps its quorum."""

import msgspec
import pytest

from contracts.consortium import get_member
from contracts.state import department_key
from ledger.blocks import VoterSets
from ledger.codec import encode
from ledger.types import NodeId
from node.web.console.outages import NodeOutage, assess_node_outage
from unit.contracts.governance_harness import GovernanceScenario


@pytest.fixture
def city() -> GovernanceScenario:
    """Provide five voters. Health hosts Housing, which also has its own node."""
    scenario = GovernanceScenario()
    scenario.accept(scenario.key_add("housing", host="health"))
    return scenario


def assess(city: GovernanceScenario, name: str, byzantine_voters: int = 0) -> NodeOutage:
    return assess_node_outage(city.state, name, city.tip.voters, byzantine_voters=byzantine_voters)


def test_hosted_department_fails_with_its_host_unless_it_has_a_node(
    city: GovernanceScenario,
) -> None:
    assert assess(city, "health").departments == ("health",)
    assert assess(city, "housing") == NodeOutage("health", 2, ("health", "housing"), 3, 3)
    housing = get_member(city.state, "housing")
    assert housing is not None
    city.state[department_key("housing")] = encode(msgspec.structs.replace(housing, nodes=()))
    for name in ("health", "housing"):
        assert assess(city, name) == NodeOutage("health", 1, ("health", "housing"), 4, 3)
    assert assess(city, "tourism").departments == ("tourism",)


def test_quorum_is_the_number_of_signatures_that_genesis_requires(city: GovernanceScenario) -> None:
    assert assess(city, "housing").keeps_quorum
    assert assess(city, "tourism", byzantine_voters=1).keeps_quorum
    assert not assess(city, "housing", byzantine_voters=1).keeps_quorum


def test_both_voter_sets_need_a_quorum_during_a_change(city: GovernanceScenario) -> None:
    incoming = tuple(sorted(NodeId(city.node_of(name)) for name in ("health", "tourism")))
    voters = VoterSets(city.tip.voters.voters, incoming)
    outage = assess_node_outage(city.state, "tourism", voters, byzantine_voters=0)
    assert (outage.voters_left, outage.voters_needed, outage.keeps_quorum) == (1, 2, False)
