"""Applies a grant's row filter while the provider reads a source."""

from collections.abc import Generator, Sequence
from contextlib import closing
from dataclasses import replace

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import Row, Source, required_fields
from node.gateway.sources.coercion import build_matchers


def stream_filtered(
    source: Source,
    row_filter: tuple[Condition, ...],
    *,
    fields: Sequence[SourceField],
    query: Query,
    rows_max: int,
    bytes_max: int,
    timeout_s: float,
) -> Generator[Row]:
    """Yield the rows that match both the row filter and the query, like `Source.stream`.

    The source receives the filter as part of the query, so that the limit counts only
    permitted rows. Each row is then checked again, so a faulty source cannot widen a grant.
    """
    filter_query = Query(row_filter)
    columns = required_fields(fields, filter_query)
    names = [column.name for column in columns]
    matchers = [(names.index(name), matches) for name, matches in build_matchers(filter_query)]
    # The filter comes first. A condition can fail on a value, which would reveal an excluded row.
    query = replace(query, conditions=row_filter + query.conditions)
    rows = source.stream(
        fields=columns, query=query, rows_max=rows_max, bytes_max=bytes_max, timeout_s=timeout_s
    )
    with closing(rows):
        for row in rows:
            if all(matches(row[index]) for index, matches in matchers):
                yield row[: len(fields)]
