"""The provider enforces a grant's row filter, whatever the source does."""

from collections.abc import Iterator, Sequence
from typing import Any
from unittest.mock import Mock

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.exchange.provider.row_filter import stream_filtered
from node.gateway.sources.base import Row, Source, convert_and_filter, required_fields

NAME, DISTRICT = SourceField("name", "text"), SourceField("district", "text")
SEEN = SourceField("seen", "timestamp")
TABLE = [
    {"name": "Ada", "district": "Lake", "seen": "2024-01-31T09:00:00"},
    {"name": "Bo", "district": "Hill", "seen": "2020-01-01T09:00:00"},
    {"name": "Cy", "district": None, "seen": "2020-01-01T09:00:00"},
    {"name": "Di", "district": "Hill", "seen": "2020-01-01T09:00:00"},
]


def ignore_query(*, fields: Sequence[SourceField], **_: Any) -> Iterator[Row]:
    yield from (tuple(row[field.name] for field in fields) for row in TABLE)


def evaluate_query(*, fields: Sequence[SourceField], query: Query, **_: Any) -> Iterator[Row]:
    raw = ignore_query(fields=required_fields(fields, query))
    yield from convert_and_filter(fields, raw, query=query, deadline_s=float("inf"))


def read_hill(stream: Any, query: Query) -> list[Row]:
    source, row_filter = Mock(Source, stream=stream), (Condition(DISTRICT, "=", "Hill"),)
    limits: dict[str, Any] = {"rows_max": 10, "bytes_max": 1_000, "timeout_s": 1.0}
    return list(stream_filtered(source, row_filter, fields=[NAME], query=query, **limits))


def test_source_that_ignores_the_filter_releases_no_other_rows() -> None:
    assert read_hill(ignore_query, Query()) == [("Bo",), ("Di",)]


def test_limit_counts_only_permitted_rows() -> None:
    assert read_hill(evaluate_query, Query(limit=2)) == [("Bo",), ("Di",)]


def test_query_cannot_replace_the_filter() -> None:
    assert read_hill(evaluate_query, Query((Condition(DISTRICT, "=", "Lake"),))) == []


def test_excluded_row_cannot_make_a_condition_fail() -> None:
    near_excluded_row = Condition(SEEN, ">", "2024-01-31T10:00:00+00:00")
    assert read_hill(evaluate_query, Query((near_excluded_row,))) == []
