"""What the ledger state implies about the failure of a department's nodes."""

from dataclasses import dataclass

from contracts.consortium import get_active_departments, get_member, get_serving_department
from contracts.state import View
from ledger.blocks import VoterSets
from ledger.checkpoints import signatures_needed
from ledger.types import NodeId


@dataclass(frozen=True, slots=True)
class NodeOutage:
    """The failure of all nodes that serve a department, while every other node keeps running.

    Attributes:
        operator: The department that runs these nodes: the department itself, or its host.
        departments: Those that are left without a node, sorted.
        voters_left: Running voters. During a change of voters, in the set with fewer to spare.
        voters_needed: How many of that set must sign a block.
    """

    operator: str
    node_count: int
    departments: tuple[str, ...]
    voters_left: int
    voters_needed: int

    @property
    def keeps_quorum(self) -> bool:
        """Whether blocks can still be certified, without which no node releases data."""
        return self.voters_left >= self.voters_needed


def assess_node_outage(
    view: View, department: str, voter_sets: VoterSets, *, byzantine_voters: int
) -> NodeOutage:
    """Return the consequences of losing the nodes that serve a department.

    Args:
        byzantine_voters: The value set by genesis, which raises the quorum above a majority.
    """
    failed = _get_serving_nodes(view, department)
    departments = tuple(
        name for name in get_active_departments(view) if _get_serving_nodes(view, name) <= failed
    )
    quorums = [
        (
            len(set(voters) - failed),
            signatures_needed(len(voters), byzantine_voters=byzantine_voters),
        )
        for voters in voter_sets.sets()
    ]
    left, needed = min(quorums, key=lambda quorum: quorum[0] - quorum[1])
    return NodeOutage(
        get_serving_department(view, department), len(failed), departments, left, needed
    )


def _get_serving_nodes(view: View, department: str) -> set[NodeId]:
    """Return a department's own nodes and its host's. It has both while it moves to its own."""
    members = (
        get_member(view, name) for name in (department, get_serving_department(view, department))
    )
    return {node_id for member in members if member is not None for node_id in member.nodes}
