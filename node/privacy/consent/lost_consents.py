"""Remembers the consents of which no copy remains, until their retention ends."""

from typing import NamedTuple

from node.gateway.exchange.vault.documents import DocumentStore, Listing
from node.replication.storage.scope_schedule import Scope

_KIND = "lost-consent"
_OLDEST_FIRST = "lost-consent-ascending"
_NEWEST_FIRST = "lost-consent-descending"
_TIME_MS_MAX = 2**63


class TimeRange(NamedTuple):
    """Two Unix times, both inclusive."""

    from_ms: int
    until_ms: int


class LostConsents:
    """Stores a marker in place of each lost consent, which is destroyed with the same scope."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents

    async def add(self, consent_id: bytes, *, recorded_ms: int | None) -> None:
        """Mark a consent as lost. It counts towards `find_range` unless `recorded_ms` is None."""
        content, listings = b"", []
        if recorded_ms is not None:
            content = recorded_ms.to_bytes(8, "big")
            listings = [
                Listing(_OLDEST_FIRST, recorded_ms),
                Listing(_NEWEST_FIRST, _TIME_MS_MAX - recorded_ms),
            ]
        await self._documents.put(
            _KIND, consent_id, content, scope=Scope(consent_id, 0), listings=listings
        )

    def contains(self, consent_id: bytes) -> bool:
        """Return True if a consent is marked as lost. Blocking."""
        return self._documents.get(_KIND, consent_id) is not None

    def find_range(self) -> TimeRange | None:
        """Return when the first and the last lost consent were recorded, or None. Blocking."""
        first = next(self._documents.iter_list(_OLDEST_FIRST), None)
        last = next(self._documents.iter_list(_NEWEST_FIRST), None)
        if first is None or last is None:
            return None
        return TimeRange(int.from_bytes(first, "big"), int.from_bytes(last, "big"))
