"""`node.console.field_labels`: the words for the fields of an access."""

from support.service_operations import PERSONS

from node.console.field_labels import list_meanings


def test_access_to_a_service_is_described_by_the_titles_of_its_operations() -> None:
    names = ["move", "get.parents"]
    assert list_meanings(PERSONS, names) == ["Get a person (parents)", "Move a person"]
