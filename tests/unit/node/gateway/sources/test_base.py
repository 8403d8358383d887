"""`base`: filtering the rows that a source returns beyond those that match."""

import json
import math
from collections.abc import Sequence
from decimal import Decimal
from unittest.mock import Mock

import pytest

from contracts.catalogue import Query, QueryRefused, SourceField, parse_query
from node.gateway.sources import base
from node.gateway.sources.base import Row, SourceDataError, convert_and_filter
from node.gateway.sources.coercion import UnconvertibleText, to_value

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


def convert(kind: str, cells: Sequence[object]) -> list[object]:
    fields, raw = [SourceField("value", kind)], [(cell,) for cell in cells]
    return [row[0] for row in convert_and_filter(fields, raw, query=Query(), deadline_s=math.inf)]


@pytest.mark.parametrize(
    ("kind", "cells", "conversions"),
    [
        ("date", ["2024-03-05", None], 2),
        ("decimal", [Decimal("1.5"), 2.5], 2),
        ("integer", [1, 2, 3], 2 + 50),  # The cache is full.
        ("integer", ["1".rjust(base.CACHED_LENGTH_MAX + 1)], 50),
    ],
)
def test_repeated_value_is_converted_once_within_the_limits(
    monkeypatch: pytest.MonkeyPatch, kind: str, cells: list[object], conversions: int
) -> None:
    expected = convert(kind, cells) * 50
    monkeypatch.setattr(base, "CACHED_VALUES_MAX", 2)
    monkeypatch.setattr(base, "to_value", spy := Mock(wraps=to_value))
    assert convert(kind, cells * 50) == expected
    assert spy.call_count == conversions


def test_equal_values_keep_their_own_results() -> None:
    cells = [1, 1.0, Decimal("1.00"), Decimal("1.0"), 0.0, -0.0]
    assert convert("decimal", cells) == ["1", "1.0", "1.00", "1.0", "0.0", "-0.0"]
    for valid, invalid in [(1, True), (1.234, "1.234"), ("1", UnconvertibleText("1")), (1, [1])]:
        with pytest.raises(SourceDataError, match="row 2 of the result"):
            convert("decimal", [valid, invalid])
