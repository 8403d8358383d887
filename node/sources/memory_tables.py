"""Passes rows that Python has parsed to an in-memory DuckDB table.

They travel as JSON, which is far faster than a parameter for each value and needs no file.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import duckdb
import msgspec

TABLE = "loaded"

BATCH_ROWS = 10_000
"""Number of rows passed to DuckDB per statement."""

_BATCH_TYPE = '[{"number": "BIGINT", "cells": ["VARCHAR"], "is_typed": ["BOOLEAN"]}]'


class TextRow(msgspec.Struct):
    """A row whose values are spelled as strings. Missing cells at its end are null.

    Attributes:
        number: Its position in the file, from 1.
        is_typed: For each cell, whether the file stores it as something other than a string.
    """

    number: int
    cells: Sequence[str | None]
    is_typed: Sequence[bool]


def encode_batches(rows: Iterator[TextRow]) -> Iterator[bytes]:
    """Encode rows for `create_table`."""
    while batch := list(islice(rows, BATCH_ROWS)):
        yield msgspec.json.encode(batch)


def create_table(
    connection: duckdb.DuckDBPyConnection, cell_indexes: Sequence[int], batches: Iterable[bytes]
) -> None:
    """Create `TABLE` as the relation of a `FileTable` with typed cells.

    Args:
        cell_indexes: For each column, the index of its cell in a row, from 0.
    """
    columns = ", ".join(
        f"cells[{cell + 1}] AS c{column}, is_typed[{cell + 1}] AS n{column}"
        for column, cell in enumerate(cell_indexes)
    )
    rows = f"SELECT unnest(from_json(?, '{_BATCH_TYPE}'), max_depth := 2)"
    select = f"FROM ({rows}) SELECT {columns}, number"
    connection.execute(f"CREATE TABLE {TABLE} AS {select}", ["[]"])
    for batch in batches:
        connection.execute(f"INSERT INTO {TABLE} {select}", [batch.decode()])
