"""The fields that were published before anybody could ask whether they hold resident numbers."""

import asyncio
from collections.abc import Set

import msgspec

from node.gateway.exchange.vault.storage import VaultStorage


class UncheckedFieldStore:
    """Stores the names of each dataset's unchecked fields."""

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage

    def get(self, dataset: str) -> frozenset[str]:
        """Return the unchecked fields of one of the department's datasets. Blocking."""
        stored = self._storage.store.get(b"h" + dataset.encode())
        return frozenset(() if stored is None else msgspec.msgpack.decode(stored, type=list[str]))

    def put(self, dataset: str, fields: Set[str]) -> asyncio.Future[None]:
        """Replace a dataset's unchecked fields."""
        value = msgspec.msgpack.encode(sorted(fields)) if fields else None
        return self._storage.writer.write({b"h" + dataset.encode(): value})
