"""The vault's table of accesses by subject tag (`node.privacy.usage_index.unindexed_accesses`).

A tag's rows are numbered from zero, in the scope of its tag key. Tag and number are hashed
together, and no row is ever overwritten. Once the scope is destroyed, what remains on disk
therefore does not even show which rows concerned the same person.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import count
from typing import NamedTuple

from msgspec import msgpack

from contracts.usage_index import AccessTerms
from ledger.codec import encode
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.scoped_store import Scope, ScopedStore

_TABLE = "tagged-access"


class AccessRow(NamedTuple):
    """An access to one person's data.

    Attributes:
        line: Zero-based position of its line in the grant's list of receipt lines.
        access: The 34-byte id of its receipt.
        time_ms: The Unix time of its block.
    """

    line: int
    access: bytes
    time_ms: int
    terms: AccessTerms


class AccessCursor(NamedTuple):
    """How far a grant's receipts of one period are in the table.

    Attributes:
        position: The line of the next receipt, and its offset in that line.
        local_position: The same for this node's own receipts. It is ahead while a node is down.
        complete_from_line: Receipts in earlier lines may be missing.
        unopened: Number of receipts before `position` that no node could open, indexed or not.
    """

    position: tuple[int, int] = (0, 0)
    local_position: tuple[int, int] = (0, 0)
    complete_from_line: int = 0
    unopened: int = 0


_ROW = msgpack.Decoder(AccessRow)
_CURSOR = msgpack.Decoder(AccessCursor)


class AccessTable:
    """The accesses of one period. All methods block. Appends for one grant must not overlap.

    Args:
        ledger_id: A successor ledger may lack the latest receipts, so it starts a new table.
    """

    def __init__(
        self, store: KeyValueStore, scoped: ScopedStore, ledger_id: bytes, period: int
    ) -> None:
        self._store = store
        self._scoped = scoped
        self._prefix = ledger_id + period.to_bytes(8, "big")

    def get_cursor(self, grant_id: bytes) -> AccessCursor:
        """Return a grant's cursor, which is zero if nothing was added."""
        stored = self._store.get(self._cursor_key(grant_id))
        return AccessCursor() if stored is None else _CURSOR.decode(stored)

    def append(
        self, rows: Iterable[tuple[Scope, bytes, AccessRow]], cursors: Mapping[bytes, AccessCursor]
    ) -> None:
        """Add rows, each with its scope and tag, and set cursors by grant id, in one write."""
        puts = {self._cursor_key(key): encode(value) for key, value in cursors.items()}
        counts: dict[tuple[Scope, bytes], int] = {}
        values: dict[Scope, dict[bytes, bytes]] = {}
        for scope, tag, row in rows:
            number = counts.get((scope, tag)) or self._count(scope, tag)
            counts[scope, tag] = number + 1
            values.setdefault(scope, {})[self._row_name(tag, number)] = encode(row)
        for scope, encoded in values.items():
            puts |= self._scoped.prepare(scope, _TABLE, encoded)
        self._scoped.write(puts)

    def find(self, scope: Scope, tag: bytes) -> list[AccessRow]:
        """Return a tag's rows in ledger order. One that was added twice is returned once."""
        rows = set()
        for number in count():
            stored = self._scoped.get(scope, _TABLE, self._row_name(tag, number))
            if stored is None:
                break
            rows.add(_ROW.decode(stored))
        return sorted(rows)

    def find_last(self, scope: Scope, tag: bytes, limit: int) -> list[AccessRow]:
        """Return the `limit` rows of a tag that were added last, including any duplicates."""
        names = (self._row_name(tag, number) for number in range(self._count(scope, tag))[-limit:])
        values = (self._scoped.get(scope, _TABLE, name) for name in names)
        return [_ROW.decode(value) for value in values if value is not None]

    def _count(self, scope: Scope, tag: bytes) -> int:
        """Return the number of a tag's rows, by exponential search."""

        def is_free(number: int) -> bool:
            return self._scoped.get(scope, _TABLE, self._row_name(tag, number)) is None

        low = high = 0
        while not is_free(high):
            low, high = high + 1, 2 * high + 1
        return bisect_left(range(high), True, lo=low, key=is_free)

    def _row_name(self, tag: bytes, number: int) -> bytes:
        return self._prefix + tag + number.to_bytes(8, "big")

    def _cursor_key(self, grant_id: bytes) -> bytes:
        return b"a" + self._prefix + grant_id
