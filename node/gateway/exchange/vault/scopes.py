"""The life cycle of the vault's scopes."""

from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.storage.scope_schedule import Scope
from node.replication.storage.scoped_store import Cipher


class ScopeRegistry:
    """Creates and destroys scopes. `schedule` has the order in which they may fall due."""

    def __init__(self, storage: VaultStorage) -> None:
        self._scoped = storage.scoped
        self._writer = storage.writer
        self.schedule = storage.scoped.schedule

    async def create(self, scope: Scope) -> None:
        """Ensure that a scope's key is on disk, for `get_cipher`. Raises `Unavailable`."""
        if not self._scoped.is_saved(scope):
            await self._writer.write(self._scoped.prepare(scope, "exchange", {}))

    def get_cipher(self, scope: Scope) -> Cipher | None:
        """Return the cipher with which other stores expire with a scope, or None if it has none."""
        return self._scoped.get_cipher(scope)

    def is_used(self, scope: Scope) -> bool:
        """Return True if the scope has been written to, and is not yet completely destroyed."""
        return self._scoped.is_used(scope)

    def is_destroyed(self, scope: Scope) -> bool:
        """Return True if the scope has been destroyed."""
        return self._scoped.is_destroyed(scope)

    def destroy(self, scope: Scope) -> None:
        """Erase everything in a scope, irreversibly. Idempotent and crash-safe. Blocking.

        The scope then reads as empty, and later writes to it are discarded.
        """
        self._scoped.destroy(scope)

    def get_first_seen_ms(self, scope: Scope) -> int | None:
        """Return the Unix time at which a sweep found a scope without its document, or None."""
        stored = self._scoped.get(scope, "first-seen", b"")
        return None if stored is None else int.from_bytes(stored, "big")

    def put_first_seen_ms(self, scope: Scope, time_ms: int) -> None:
        """Save the time for `get_first_seen_ms`. It is destroyed with the scope. Blocking."""
        values = {b"": time_ms.to_bytes(8, "big")}
        self._scoped.write(self._scoped.prepare(scope, "first-seen", values))
