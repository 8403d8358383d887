"""Orders rows by their values, since the stored order may be that of a withheld column.

1. Rows are compared field by field, the requested fields first. Nulls come first, and text is in
   the order of its code points. Rows that differ in a value never tie.
2. The node sorts every result of a query in memory. So the source need not sort for a lookup.
3. For a limited search, a database or file sorts its rows (`sql_ordering`, `casts`) and provides
   the first ones. An API cannot, so the node reads all of its matches.
4. An export is sorted by its database, by DuckDB if it is a file, or in memory if it is an API's.
"""

import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from decimal import Decimal

from contracts.access_modes import naming_conditions
from contracts.catalogue import Query, QueryRefused, SourceField
from node.gateway.sources.base import (
    UNLIMITED,
    Row,
    RowLimiter,
    SourceNotReached,
    SourceUnavailable,
)

SPARE_ROWS = 100
"""Rows that a source provides beyond a limit, because the node's conditions may reject some."""


def sort_rows(fields: Sequence[SourceField], rows: Iterable[Row]) -> list[Row]:
    """Sort rows of canonical values. Those of dates and times sort correctly as strings."""
    is_decimal = [field.type == "decimal" for field in fields]

    def build_key(row: Row) -> list[tuple[object, ...]]:
        return [
            () if value is None else (Decimal(value), value) if as_number else (value,)
            for value, as_number in zip(row, is_decimal, strict=True)
        ]

    return sorted(rows, key=build_key)


def read_in_order(
    stream: Callable[[Query, float], Generator[Row, None, None]],
    fields: Sequence[SourceField],
    query: Query,
    *,
    can_sort: bool,
    rows_max: int,
    bytes_max: int,
    timeout_s: float,
) -> list[Row]:
    """Return the first rows that match a query, up to its limit. Raises like `Source.read`.

    Args:
        stream: Yields the values of `fields`, given a query and a timeout in seconds.
        can_sort: See `Source`.
    """
    deadline_s = time.monotonic() + timeout_s

    def read(sent: Query) -> list[Row]:
        with closing(stream(sent, deadline_s - time.monotonic())) as rows:
            limited = RowLimiter(rows, rows_max=rows_max, bytes_max=bytes_max)
            return sort_rows(fields, limited)[: query.limit]

    if query.limit is None or query.limit > rows_max or not can_sort:
        return read(replace(query, limit=None))
    # Two shortcuts nearly always suffice: a person has few rows, and a database finds its first
    # rows much faster than it sorts all.
    first_rows = replace(query, sorted_rows_max=query.limit + SPARE_ROWS)
    with suppress(QueryRefused):
        return read(replace(query, limit=None) if naming_conditions(query) else first_rows)
    try:
        return read(replace(query, sorted_rows_max=UNLIMITED))
    except SourceNotReached as error:  # the first read did reach it, and so needs a receipt
        raise SourceUnavailable(str(error), cause=error.cause) from None
