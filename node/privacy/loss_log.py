"""Remembers the requests or consents of which no copy remains, until their retention ends."""

from typing import NamedTuple

from node.exchange.vault import Listing, Scope, Vault

_TIME_MS_MAX = 2**63


class TimeRange(NamedTuple):
    """Two Unix times, both inclusive."""

    from_ms: int
    until_ms: int


class LossLog:
    """Stores a marker in place of each lost document, which is destroyed with the same scope."""

    def __init__(self, vault: Vault, kind: str) -> None:
        self._vault = vault
        self._kind = f"lost-{kind}"
        self._oldest_first = f"{self._kind}-ascending"
        self._newest_first = f"{self._kind}-descending"

    async def add(self, document_id: bytes, *, scope: Scope, recorded_ms: int | None) -> None:
        """Mark a document as lost. It counts towards `find_range` unless `recorded_ms` is None."""
        content, listings = b"", []
        if recorded_ms is not None:
            content = recorded_ms.to_bytes(8, "big")
            listings = [
                Listing(self._oldest_first, recorded_ms),
                Listing(self._newest_first, _TIME_MS_MAX - recorded_ms),
            ]
        await self._vault.put_document(
            self._kind, document_id, content, scope=scope, listings=listings
        )

    def contains(self, document_id: bytes) -> bool:
        """Return True if a document is marked as lost. Blocking."""
        return self._vault.get_document(self._kind, document_id) is not None

    def find_range(self) -> TimeRange | None:
        """Return when the first and the last lost document were recorded, or None. Blocking."""
        first = next(self._vault.iter_documents(self._oldest_first), None)
        last = next(self._vault.iter_documents(self._newest_first), None)
        if first is None or last is None:
            return None
        return TimeRange(int.from_bytes(first, "big"), int.from_bytes(last, "big"))
