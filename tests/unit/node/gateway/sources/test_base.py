"""`base`: filtering the rows that a source returns beyond those that match."""

import json
import math

import pytest

from contracts.catalogue import QueryRefused, SourceField, parse_query
from node.gateway.sources.base import Row, SourceDataError, convert_and_filter

FIELDS = (SourceField("person", "text", "local"), SourceField("seen", "timestamp"))


@pytest.mark.parametrize(
    ("seen", "error"), [("2024-03-05T10:00:00Z", QueryRefused), ("yesterday", SourceDataError)]
)
def test_row_of_another_person_cannot_fail_a_lookup(seen: str, error: type[Exception]) -> None:
    """A time without a zone is refused only near a stored time, which would reveal that time."""

    def look_up(person: str) -> list[Row]:
        text = json.dumps({"where": {"seen": "2024-03-05T09:00:00", "person": person}})
        query = parse_query(text.encode(), FIELDS, published=FIELDS)
        rows = convert_and_filter(FIELDS, [("A", seen)], query=query, deadline_s=math.inf)
        return list(rows)

    assert look_up("B") == []
    with pytest.raises(error):
        look_up("A")
