"""The scans of a department's identifier columns, which lookups need right after a restart."""

from collections.abc import Iterable

from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.credentials.identity import Identity
from node.replication.storage.guard_keys import add_guards


class SourceScanStore:
    """Implements `node.gateway.sources.base.ScanStore`. Each scan replaces the one before."""

    def __init__(self, storage: VaultStorage, identity: Identity) -> None:
        self._storage = storage
        self._identity = identity

    def get(self, source: str) -> bytes | None:
        """Return what was stored for a source, or None. Blocking."""
        return self._storage.read_decrypted(self._store_key(source))

    def put(self, source: str, content: bytes) -> None:
        """Replace what is stored for a source. Blocking."""
        if content != self.get(source):
            key = self._store_key(source)
            self._storage.store.write(add_guards(key, self._storage.cipher.encrypt(key, content)))

    def keep_only(self, sources: Iterable[str]) -> None:
        """Delete what is stored for any other source. Blocking."""
        kept = tuple(self._store_key(each)[:-1] for each in sources)  # with their guards
        if removed := [key for key in self._storage.store.keys(b"m") if not key.startswith(kept)]:
            self._storage.store.write({}, removed)

    def _store_key(self, source: str) -> bytes:
        return b"m" + self._identity.derive("source-scan", source.encode())
