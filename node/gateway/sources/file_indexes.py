"""Indexes a large file by its keys, so that a lookup reads only the rows that it may need.

1. An index is a DuckDB table in memory, with a copy of the published columns. DuckDB can fetch
   single rows from it, whereas it decodes a whole row group of a Parquet file.
2. It only narrows the rows to which a statement applies its conditions. So results and errors are
   those of a scan, and a file without an index is merely slower.
3. The keys are the subject fields. Other datasets declare none, so their most distinct columns of
   text or integers are taken.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import duckdb

from node.gateway.sources.file_checks import FetchRow
from node.gateway.sources.file_filters import Key, KeySearch
from node.gateway.sources.file_tables import FileTable, create_database

INDEXED_ROWS_MIN = 5_000
"""A smaller file is scanned about as fast as an index is searched."""

INDEX_BYTES_MAX = 1024 * 1024 * 1024
"""Maximum estimated size of one dataset's index. A file that needs more is scanned."""

MEMORY_BYTES_MAX = 2 * INDEX_BYTES_MAX
"""DuckDB's limit for an index together with the statements that build and read it."""

GUESSED_KEYS_MAX, ROWS_PER_KEY_MAX = 3, 100
"""How many columns rule 3 takes, and how many rows their values may have on average."""

_CELL_BYTES, _KEY_BYTES = 8, 30
"""About what DuckDB needs for a cell beside its text, and for each key of a row."""

_SAMPLE_ROWS = 10_000

_IRREGULAR = 1 << 24
"""The entry of irregular rows. Others have a hash of 24 bits, for which the tree is smallest."""


class IndexTooLarge(Exception):
    """An index would exceed `INDEX_BYTES_MAX`."""


class Relation(NamedTuple):
    """The SQL that follows FROM, its parameters, and the database that has it."""

    database: duckdb.DuckDBPyConnection
    sql: str
    parameters: Sequence[Any] = ()


@dataclass(frozen=True, slots=True)
class FileIndex:
    """The index of one edition. Thread-safe.

    Attributes:
        keys: The most selective first.
        columns: The indexes of the columns that it has.
    """

    database: duckdb.DuckDBPyConnection
    keys: Sequence[Key]
    columns: frozenset[int]

    def narrow(self, searches: Iterable[KeySearch], columns: Iterable[int]) -> Relation | None:
        """Return the rows that one of the searches finds, in file order, or None if none can."""
        usable = [each for each in searches if each.key in self.keys]
        if not usable or not self.columns.issuperset(columns):
            return None
        key, value, parameters = min(usable, key=lambda each: self.keys.index(each.key))
        hashes = f"list_transform(?, lambda operand: {_hash(value.replace('?', 'operand'))})"
        is_found = f"list_contains({hashes} || [{_IRREGULAR}], k{self.keys.index(key)})"
        # DuckDB uses an index only for a table's sole filter. OFFSET keeps the others outside.
        return Relation(self.database, f"(FROM copy WHERE {is_found} OFFSET 0)", [list(parameters)])


def guess_keys(fetch: FetchRow, candidates: Mapping[Key, int]) -> list[Key]:
    """Apply rule 3 to keys with their columns' indexes. A number is shorter than an address."""
    ranks = {}
    for key, column in candidates.items():
        cell = f"c{column}"
        measures = f"count({cell}), approx_count_distinct({cell}), avg(strlen({cell}::VARCHAR))"
        filled, distinct, length = fetch(measures)
        if filled >= INDEXED_ROWS_MIN and 0 < filled <= ROWS_PER_KEY_MAX * distinct:
            ranks[key] = round(math.log10(filled / distinct)), length
    return sorted(ranks, key=ranks.__getitem__)[:GUESSED_KEYS_MAX]


def build_index(table: FileTable, columns: Collection[int], keys: Sequence[Key]) -> FileIndex:
    """Copy the columns with these indexes, and index them. Raises IndexTooLarge or duckdb.Error."""
    prefixes = "cn" if table.has_typed_cells else "c"
    cells = [f"{prefix}{column}" for column in columns for prefix in prefixes]
    entries = [
        f"CASE WHEN {is_irregular} THEN {_IRREGULAR} WHEN {value} IS NOT NULL THEN {_hash(value)} "
        f"END AS k{position}"
        for position, (value, is_irregular) in enumerate(keys)
    ]
    database = create_database(table.handle, memory_bytes_max=MEMORY_BYTES_MAX)
    try:
        if _estimate_bytes(database, table, columns, len(keys)) > INDEX_BYTES_MAX:
            raise IndexTooLarge
        outputs = ", ".join([*cells, "number", *entries])
        database.execute(f"CREATE TABLE copy AS FROM {table.relation} SELECT {outputs}")
        for position in range(len(keys)):
            database.execute(f"CREATE INDEX by_k{position} ON copy (k{position})")
    except duckdb.OutOfMemoryException:
        raise IndexTooLarge from None
    return FileIndex(database, keys, frozenset(columns))


def _estimate_bytes(
    database: duckdb.DuckDBPyConnection, table: FileTable, columns: Collection[int], keys: int
) -> float:
    texts = ", ".join(["''", *(f"c{each}" for each in columns if table.types[each] == "VARCHAR")])
    [(text_bytes, rows)] = database.execute(
        f"FROM (FROM {table.relation} LIMIT {_SAMPLE_ROWS}) "
        f"SELECT avg(strlen(concat({texts}))), (FROM {table.relation} SELECT count(*))"
    ).fetchall()
    return float(rows * (text_bytes + _CELL_BYTES * (len(columns) + 1) + _KEY_BYTES * keys))


def _hash(value: str) -> str:
    return f"(hash({value}) % {_IRREGULAR})::INTEGER"
