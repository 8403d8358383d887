"""Lets drafts and checks query a file's raw cells, and cache the results for its edition."""

import threading
from collections.abc import Hashable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from cachetools import LRUCache

from node.gateway.sources.file_tables import FileTable

MEMO_ITEMS_MAX = 200_000
"""Total length of an edition's cached results. Beyond it, the least recently used are dropped."""


class EditionMemo:
    """Results about the columns of one edition."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.results = LRUCache[Hashable, Sequence[Any]](
            MEMO_ITEMS_MAX, getsizeof=lambda items: len(items) + 1
        )


class ColumnMemo(NamedTuple):
    """The part of an `EditionMemo` for one column. Thread-safe.

    Sources share editions, so a key must include every setting on which its result depends.
    """

    edition: EditionMemo
    column: int

    def get(self, key: Hashable) -> Sequence[Any] | None:
        """Return a result, or None."""
        with self.edition.lock:
            return self.edition.results.get((self.column, key))

    def put(self, key: Hashable, result: Sequence[Any]) -> None:
        """Cache a result, unless it is too long."""
        with self.edition.lock, suppress(ValueError):
            self.edition.results[self.column, key] = result


def select_cells(table: FileTable, indexes: Sequence[int]) -> str:
    """Return the statement for the table `cells` of `FileSource.query_columns`."""
    outputs = {
        "field": list(map(str, range(len(indexes)))),
        "value": [f"c{each}::VARCHAR" for each in indexes],
        "is_typed": [f"n{each}" if table.has_typed_cells else "false" for each in indexes],
    }
    # A single column is not wrapped, which would copy each of its cells twice.
    template = "{} AS {}" if len(indexes) == 1 else "unnest([{}]) AS {}"
    selected = (template.format(", ".join(items), name) for name, items in outputs.items())
    return f"FROM {table.relation} SELECT {', '.join(selected)}, number"
