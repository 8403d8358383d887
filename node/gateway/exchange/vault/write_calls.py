"""The calls of a consumer's writes, which their proofs of filing need."""

import asyncio

from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.storage.scope_schedule import Scope


class WriteCallStore:
    """Stores calls by their commitment on the ledger."""

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage

    def put(self, commitment: bytes, call: bytes, *, scope: Scope) -> asyncio.Future[None]:
        """Store the call of a write under its commitment."""
        puts = self._storage.scoped.prepare(scope, "write-call", {commitment: call})
        return self._storage.writer.write(puts | {b"o" + commitment: scope.to_bytes()})

    def get(self, commitment: bytes) -> bytes | None:
        """Return the call of a write, or None if this node has not seen it or it has expired."""
        scope = self._storage.read_scope(b"o" + commitment)
        if scope is None:
            return None
        return self._storage.scoped.get(scope, "write-call", commitment)
