"""`siblings`: when a difference between two copies counts as lasting."""

import pytest

from node.web.health.siblings import GRACE_S, Difference, FileCopy, find_differences


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        ("ab ab", [False]),
        ("ab ab ab", [True]),
        ("ab ab ab bb", []),
        ("ab aa ab", [False]),
        ("ab ac ad", [True]),
        ("ab cd ef", [False]),
        ("a? a? a?", []),
        ("ab a? a?", [False]),
        ("ab ?b cb", [True]),
    ],
)
def test_difference_lasts_while_one_copy_stays_behind(polls: str, expected: list[bool]) -> None:
    """Each poll has the digests of both nodes, with `?` for one that is being computed."""
    differences: dict[str, Difference] = {}
    for number, poll in enumerate(polls.split()):
        own, other = ({"people": FileCopy("a.csv", None if each == "?" else each)} for each in poll)
        differences = find_differences(own, other, differences, now_s=number * GRACE_S / 2)
    assert [each.is_lasting for each in differences.values()] == expected
