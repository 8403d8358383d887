"""How many more voters may fail."""

import pytest

from ledger.blocks import VoterSets
from ledger.types import NodeId
from node.web.health.voters import count_spare_voters


def to_ids(letters: str) -> tuple[NodeId, ...]:
    return tuple(NodeId(letter.encode() * 32) for letter in letters)


@pytest.mark.parametrize(
    ("voters", "incoming", "working", "byzantine", "spare"),
    [
        ("a", "", "a", 0, 0),
        ("abc", "", "abc", 0, 1),
        ("abc", "", "axy", 0, -1),
        ("abcde", "", "abcde", 0, 2),
        ("abcde", "", "abcde", 1, 1),
        ("abcde", "", "abc", 1, -1),
        ("abc", "abd", "abc", 0, 0),
        ("abc", "abd", "ad", 0, -1),
    ],
)
def test_every_voter_set_needs_a_certificate_quorum(
    voters: str, incoming: str, working: str, byzantine: int, spare: int
) -> None:
    sets = VoterSets(to_ids(voters), to_ids(incoming))
    assert count_spare_voters(sets, to_ids(working), byzantine_voters=byzantine) == spare
