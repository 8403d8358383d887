"""Lists a vault's scopes in the order in which they may fall due (`retention.enforcer`).

| LevelDB key         | value                                                             |
|---------------------|-------------------------------------------------------------------|
| `g` scope           | empty: a grant's period                                           |
| `q` end time, scope | empty: a consent. The time is `UNKNOWN` after a write             |

A scope may be queued under several times, even after its destruction: an entry only prompts a
check. Entries are deleted but not erased, so they contain only ids and times from the ledger.
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import NamedTuple, Self

from node.replication.storage.kv_store import KeyValueStore

SCOPE_BYTES = 40

UNKNOWN = 0
"""The end time of a scope that has not ended yet, or has changed since its last check."""


class Scope(NamedTuple):
    """The unit of destruction.

    Attributes:
        owner: The 32-byte id of a grant or a consent.
        period: A grant's retention period, or 0 for other owners.
    """

    owner: bytes
    period: int

    def to_bytes(self) -> bytes:
        """Return the 40-byte encoding."""
        return self.owner + self.period.to_bytes(8, "big")

    @classmethod
    def from_bytes(cls, encoded: bytes) -> Self:
        """Parse bytes that start with the result of `to_bytes`."""
        return cls(encoded[:32], int.from_bytes(encoded[32:SCOPE_BYTES], "big"))


class QueueEntry(NamedTuple):
    """A scope without a period, and the Unix time from which its retention is expected to count."""

    scope: Scope
    end_ms: int = UNKNOWN


class ScopeSchedule:
    """Reads and reorders the schedule, to which `ScopedStore` adds each scope. Methods block."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def iter_oldest_periods(self) -> Iterator[Scope]:
        """Yield the oldest scope of each grant, without reading the others."""
        after = None
        while key := next(self._store.keys(b"g", after=after, page_keys=1), None):
            scope = Scope.from_bytes(key[1:])
            yield scope
            after = b"g" + scope.owner + b"\xff" * 8

    def get_next_period(self, scope: Scope) -> Scope | None:
        """Return the next scope of the same grant, or None."""
        keys = self._store.keys(b"g" + scope.owner, after=b"g" + scope.to_bytes(), page_keys=1)
        return next((Scope.from_bytes(key[1:]) for key in keys), None)

    def iter_queue(self, *, from_ms: int = UNKNOWN, until_ms: int) -> Iterator[QueueEntry]:
        """Yield the entries with `from_ms <= end_ms <= until_ms`, earliest first."""
        keys = self._store.keys(b"q", after=b"q" + from_ms.to_bytes(8, "big"), page_keys=16)
        entries = (
            QueueEntry(Scope.from_bytes(key[9:]), int.from_bytes(key[1:9], "big")) for key in keys
        )
        return takewhile(lambda entry: entry.end_ms <= until_ms, entries)

    def update_queue(self, add: Iterable[QueueEntry], remove: Iterable[QueueEntry] = ()) -> None:
        """Add and remove entries atomically. An entry that is in both is left as it is."""
        added = {schedule_key(*entry) for entry in add}
        removed = {schedule_key(*entry) for entry in remove}
        if added != removed:
            self._store.write(dict.fromkeys(added - removed, b""), removed - added)


def schedule_key(scope: Scope, end_ms: int = UNKNOWN) -> bytes:
    """Return the LevelDB key that puts a scope on the schedule."""
    if scope.period:
        return b"g" + scope.to_bytes()
    return b"q" + end_ms.to_bytes(8, "big") + scope.to_bytes()
