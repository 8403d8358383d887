"""Orders rows by their values, since the stored order may be that of a withheld column.

1. Rows are compared field by field, the requested fields first. Nulls come first, and text is in
   the order of its code points. Rows that differ in a value never tie.
2. The node sorts every result of a query. So the source need not sort for a lookup.
3. A limited result is the start of the unlimited one. Invalid cells come last, so that they fail
   only a search that reaches them. A file is sorted by its values (`casts`). A database sorts as
   far as its order is the node's (`sql_search_order`), and `select_first` does the rest. An API
   cannot sort, so the node reads all of its matches.
4. An export is sorted by its database, by DuckDB if it is a file, or in memory if it is an API's.
"""

import time
from bisect import insort
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from decimal import Decimal
from itertools import islice, takewhile
from operator import itemgetter
from typing import Any

from contracts.access_modes import naming_conditions
from contracts.catalogue import Query, QueryRefused, SourceField, Value
from node.gateway.sources.base import (
    UNLIMITED,
    Notations,
    Row,
    RowLimiter,
    SourceNotReached,
    SourceUnavailable,
    TooManyBytes,
    TooManyRows,
    check_deadline,
    measure_row,
)
from node.gateway.sources.coercion import CoercionError

SPARE_ROWS = 100
"""Rows that a source provides beyond a limit, because the node's conditions may reject some."""

_NULL, _VALID, _INVALID = range(3)

_Key = list[tuple[Any, ...]]


def _rank(field: SourceField, value: Value) -> tuple[Any, ...]:
    if value is None:
        return _NULL, None
    return (_VALID, Decimal(value), value) if field.type == "decimal" else (_VALID, value)


def rank_row(fields: Sequence[SourceField], row: Row) -> _Key:
    """Return the sort key of canonical values. Dates and times sort correctly as strings."""
    return list(map(_rank, fields, row, strict=False))


def select_first(
    fields: Sequence[SourceField],
    raw: Iterable[Sequence[Any]],
    *,
    count: int,
    is_relevant: Callable[[Sequence[Any]], bool],
    notations: Notations,
    is_in_order: bool,
    row_limit: int | None,
    bytes_max: int,
    deadline_s: float,
) -> list[Sequence[Any]]:
    """Return the first `count` relevant rows in order, and keep no others in memory.

    Args:
        raw: Cells of at least `fields`, followed by the row's depth. No row that the source sorts
            later has smaller values in that many leading fields.
        is_in_order: Whether the rows arrive as they were sorted, so that reading can stop early.
        row_limit: The number of rows at which the source has cut `raw` off.

    Raises:
        QueryRefused: The result is too large, or may need rows beyond `row_limit`.
        SourceUnavailable: The deadline has passed.
    """

    def rank_cell(field: SourceField, cell: object) -> tuple[Any, ...]:
        try:
            return _rank(field, notations.convert(field, cell))
        except CoercionError as error:
            return _INVALID, str(error)

    first: list[tuple[_Key, int, Sequence[Any]]] = []
    floor: _Key = []  # no unread row is smaller
    ceiling: _Key = [(_INVALID + 1,)]  # only smaller rows are still needed
    size = number = 0
    for number, row in enumerate(raw, 1):  # noqa: B007 - it is used after the loop
        check_deadline(deadline_s)
        depth, is_full = row[-1], len(first) == count
        if is_full and not depth and rank_cell(fields[0], row[0]) > ceiling[0]:
            continue
        if not (is_needed := is_relevant(row)) and not is_full:
            continue
        key = list(map(rank_cell, fields, row, strict=False))
        if is_needed and key < ceiling:
            row_size = measure_row(rank[-1] for rank in key)
            insort(first, (key, row_size, row), key=itemgetter(0))
            size += row_size
            while len(first) > count or size > bytes_max:
                ceiling, row_size, _ = first.pop()
                size -= row_size
            if len(first) == count:
                ceiling = first[-1][0]
        floor = max(floor, list(takewhile(lambda rank: rank[0] != _INVALID, key[:depth])))
        if is_in_order and ceiling <= floor:
            break
    if number == row_limit and floor < ceiling:
        raise TooManyRows(number)
    if len(first) < count and ceiling[0][0] <= _INVALID:
        raise TooManyBytes(bytes_max)
    return [row[:-1] for _, _, row in first]


def read_in_order(
    stream: Callable[[Query, float], Generator[Row]],
    sort: Callable[[Iterable[Row]], Iterator[Row]],
    query: Query,
    *,
    can_sort: bool,
    rows_max: int,
    bytes_max: int,
    timeout_s: float,
) -> Iterator[Row]:
    """Return the first rows that match a query, up to its limit. Raises like `Source.read`.

    Args:
        stream: Yields rows, given a query and a timeout in seconds.
        sort: Reads all rows at once, and returns them in the order of `rank_row`.
        can_sort: See `Source`.
    """
    deadline_s = time.monotonic() + timeout_s

    def read(sent: Query) -> Iterator[Row]:
        with closing(stream(sent, deadline_s - time.monotonic())) as rows:
            limited = RowLimiter(rows, rows_max=rows_max, bytes_max=bytes_max)
            return islice(sort(limited), min(query.limit or rows_max, rows_max))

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
