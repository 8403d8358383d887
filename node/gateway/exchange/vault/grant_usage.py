"""What a provider's node knows about the use of a grant, and the ledger does not."""

import asyncio
import json
from collections.abc import Mapping
from typing import NamedTuple

from cachetools import LRUCache

from contracts.limits import Counts
from node.gateway.exchange.vault.entries import ProviderEntry
from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.credentials.identity import Identity


class FieldUsage(NamedTuple):
    """Which fields were requested under a grant. Covers this node only, not the provider's others.

    Attributes:
        exchanges: Number of exchanges that this node started.
        first: For each field, the Unix time of its first request and the number of exchanges before
            that one.
    """

    exchanges: int
    first: Mapping[str, tuple[int, int]]


CACHED_GRANTS_MAX = 4_096
"""Maximum number of grants whose field usage, or whose charged amounts, are cached in memory."""


class FieldUsageStore:
    """Records when each field of a grant was first requested."""

    def __init__(self, storage: VaultStorage, identity: Identity) -> None:
        self._storage = storage
        self._identity = identity
        self._cache: LRUCache[bytes, FieldUsage] = LRUCache(CACHED_GRANTS_MAX)

    def get(self, grant_id: bytes) -> FieldUsage | None:
        """Return which fields were requested under a grant, or None if there are none. Blocking."""
        content = self._storage.read_decrypted(self._store_key(grant_id))
        if content is None:
            return None
        exchanges, first = json.loads(content)
        return FieldUsage(
            exchanges, {field: (time_ms, number) for field, (time_ms, number) in first.items()}
        )

    def count(self, entry: ProviderEntry, requested_ms: int) -> FieldUsage:
        """Count an exchange and its new fields in the cache. Return the usage for `prepare`."""
        grant_id = entry.grant_id
        usage = self._cache.get(grant_id)
        if usage is None:
            usage = self.get(grant_id)
        if usage is None:
            usage = FieldUsage(0, {})
        first_use = (requested_ms, usage.exchanges)
        first = {**dict.fromkeys(entry.fields, first_use), **usage.first}
        usage = FieldUsage(usage.exchanges + 1, first)
        self._cache[grant_id] = usage
        return usage

    def prepare(self, grant_id: bytes, usage: FieldUsage) -> dict[bytes, bytes]:
        """Return the puts that store a grant's usage, to be written with its exchanges."""
        store_key = self._store_key(grant_id)
        return {store_key: self._storage.cipher.encrypt(store_key, json.dumps(usage).encode())}

    def invalidate_on_failure(self, written: asyncio.Future[None]) -> None:
        """Forget what was counted if the write of its puts failed."""
        if not written.cancelled() and written.exception() is not None:
            self._cache.clear()

    def _store_key(self, grant_id: bytes) -> bytes:
        return b"f" + self._identity.derive("fields", grant_id)


class ChargeStore:
    """Stores the exact amounts that count against a grant's limits. Receipts are rounded."""

    def __init__(self, storage: VaultStorage, identity: Identity) -> None:
        self._storage = storage
        self._identity = identity
        self._cache: LRUCache[bytes, Counts] = LRUCache(CACHED_GRANTS_MAX)

    def get(self, grant_id: bytes, version: int) -> Counts:
        """Return the exact rows and bytes that this node has charged to a grant version."""
        store_key = self._store_key(grant_id, version)
        if store_key not in self._cache:
            content = self._storage.read_decrypted(store_key)
            rows, size_bytes = (0, 0) if content is None else json.loads(content)
            self._cache[store_key] = Counts(0, rows, size_bytes)
        return self._cache[store_key]

    def put(self, grant_id: bytes, version: int, total: Counts) -> None:
        """Replace the charged amounts. They are on disk once any later write has succeeded."""
        store_key = self._store_key(grant_id, version)
        self._cache[store_key] = total
        content = json.dumps([total.rows, total.size_bytes]).encode()
        self._storage.writer.write_later(
            {store_key: self._storage.cipher.encrypt(store_key, content)}
        )

    def _store_key(self, grant_id: bytes, version: int) -> bytes:
        return b"l" + self._identity.derive("charged", grant_id, version.to_bytes(8, "big"))
