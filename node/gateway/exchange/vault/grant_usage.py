"""What a provider's node knows about the use of a grant, and the ledger does not."""

import asyncio
import json
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec
from cachetools import LRUCache

from contracts.limits import Counts
from ledger.codec import Format, encode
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
"""Maximum number of grants whose field usage, or whose subtotals, are cached in memory."""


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


class Subtotal(Format, frozen=True):
    """The sums over some receipts of one grant version. No receipt is in two owners' subtotals.

    Attributes:
        owner: Names the node that served them. Only that node adds to the subtotal.
        rounded: The amounts that the receipts state.
        exact: The rows and bytes that count against the grant's limits.
    """

    owner: str
    rounded: Counts
    exact: Counts


class SubtotalStore:
    """Stores the subtotals of all nodes of the department. Each change starts a write at once."""

    def __init__(self, storage: VaultStorage, identity: Identity) -> None:
        self._storage = storage
        self._identity = identity
        self._cache: LRUCache[bytes, tuple[Subtotal, ...]] = LRUCache(CACHED_GRANTS_MAX)

    def get(self, grant_id: bytes, version: int) -> tuple[Subtotal, ...]:
        """Return the subtotals of a grant version."""
        store_key = b"c" + self._hash(grant_id, version)
        if store_key not in self._cache:
            content = self._storage.read_decrypted(store_key) or encode(())
            self._cache[store_key] = msgspec.msgpack.decode(content, type=tuple[Subtotal, ...])
        return self._cache[store_key]

    def add(self, grant_id: bytes, version: int, added: Subtotal) -> None:
        """Add amounts to their owner's subtotal."""
        for each in self.get(grant_id, version):
            if each.owner == added.owner:
                rounded, exact = each.rounded.plus(added.rounded), each.exact.plus(added.exact)
                added = Subtotal(each.owner, rounded, exact)
        self.merge(grant_id, version, [added])

    def merge(self, grant_id: bytes, version: int, subtotals: Iterable[Subtotal]) -> None:
        """Keep the latest subtotal of each owner."""
        known = self.get(grant_id, version)
        by_age = sorted(
            (*known, *subtotals), key=lambda each: (each.rounded.exchanges, each.exact.size_bytes)
        )
        merged = tuple({each.owner: each for each in by_age}.values())
        if set(merged) != set(known):
            store_key = b"c" + self._hash(grant_id, version)
            self._cache[store_key] = merged
            changes = {store_key: self._storage.cipher.encrypt(store_key, encode(merged))}
            self._storage.writer.write_later(changes)  # unlike `write`, it survives a failure
            self._storage.writer.write({})

    def get_charges(self, grant_id: bytes, version: int) -> Counts | None:
        """Return the exact total of this node's receipts in a vault of 0.5.0, if there is one."""
        content = self._storage.read_decrypted(b"l" + self._hash(grant_id, version))
        return None if content is None else Counts(0, *json.loads(content))

    def _hash(self, grant_id: bytes, version: int) -> bytes:
        return self._identity.derive("charged", grant_id, version.to_bytes(8, "big"))
