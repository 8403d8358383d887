"""What a vault must do because it is a backup, or was restored from one."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256

import msgspec

from node.gateway.exchange.vault.storage import VaultStorage


@dataclass(frozen=True, slots=True)
class VaultGap:
    """The Unix times of a backup and of its restore. What the node stored in between is lost."""

    from_ms: int
    until_ms: int


UNLOCK_TIMEOUT_S = 10.0
"""How long `Vault.ready` waits for a restored vault to be unlocked."""


class RestoreState:
    """Marks a copy, records what its restore has lost, and locks it until it has caught up."""

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage
        self._unlocked = asyncio.Event()

    def mark_as_copy(self, now_ms: int) -> None:
        """Mark a backup's snapshot, and delete the contents of its `journals`. Blocking.

        A copy of the vault never learns their outcome. A node that started from the copy would
        otherwise void receipts whose data was delivered, suspend grants again, and report writes
        as never sent that were sent later.
        """
        store = self._storage.store
        markers = [key for prefix in (b"u", b"w", b"e") for key in store.keys(prefix)]
        store.write({b"r": store.get(b"r") or now_ms.to_bytes(8, "big")}, markers)

    def erase_orphans(self) -> None:
        """Erase the keys and search terms that a backup has without their data. Blocking."""
        self._storage.scoped.erase_orphans()

    def record_gap(self, now_ms: int) -> None:
        """Record that a copy has been restored. Do nothing if this is no copy. Blocking."""
        if copied := self._storage.store.get(b"r"):
            gap = VaultGap(int.from_bytes(copied, "big"), now_ms)
            earlier = [each for each in self.list_gaps() if each.from_ms != gap.from_ms]
            self._storage.store.write({b"i": msgspec.msgpack.encode([*earlier, gap])})

    def list_gaps(self) -> list[VaultGap]:
        """Return what each restore has lost, oldest first. Blocking."""
        stored = self._storage.store.get(b"i")
        return [] if stored is None else msgspec.msgpack.decode(stored, type=list[VaultGap])

    def get_generation(self) -> bytes:
        """Return a hash that is unique to this vault, and changes with each restore. Blocking."""
        store = self._storage.store
        return sha256((store.get(b"v") or b"") + (store.get(b"i") or b"")).digest()

    @property
    def is_locked(self) -> bool:
        """True while the scopes of a restored vault cannot be used, only listed and destroyed."""
        return self._storage.scoped.is_locked

    def lock_if_restored(self) -> None:
        """Lock the vault if it comes from a backup and has not been unlocked since."""
        self._storage.scoped.is_locked = self._storage.store.get(b"r") is not None

    def unlock(self) -> None:
        """Unlock a restored vault, once the scopes that expired after the backup are destroyed."""
        self._storage.scoped.is_locked = False
        self._unlocked.set()
        self._storage.writer.write_later({b"r": None})

    async def wait_until_unlocked(self) -> None:
        """Wait while the vault is locked, for at most `UNLOCK_TIMEOUT_S`."""
        if self.is_locked:
            with suppress(TimeoutError):  # reads then raise `VaultLocked`
                await asyncio.wait_for(self._unlocked.wait(), UNLOCK_TIMEOUT_S)
