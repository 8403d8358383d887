"""The database that all parts of the vault share."""

from node.replication.storage.group_commit import GroupCommitWriter
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.scope_schedule import Scope
from node.replication.storage.scoped_store import ScopedStore


class VaultStorage:
    """One database and one write queue, so that writes are ordered and atomic across parts.

    Attributes:
        store: The keys and values as they are on disk.
        scoped: The values in `store` that are encrypted under the key of a scope.
        cipher: Encrypts other values, under the node's secret.
        writer: The group commit for writes from the event loop.
    """

    def __init__(self, store: KeyValueStore, secret: bytes, *, corruption_remedy: str) -> None:
        self.store = store
        self.scoped = ScopedStore(store, secret, corruption_remedy=corruption_remedy)
        self.cipher = self.scoped.cipher
        self.writer = GroupCommitWriter(self.scoped.write)

    def read_scope(self, store_key: bytes) -> Scope | None:
        """Return the scope that a key points to, or None."""
        stored = self.store.get(store_key)
        return None if stored is None else Scope.from_bytes(stored)

    def read_decrypted(self, store_key: bytes) -> bytes | None:
        """Return a value that was encrypted with `cipher`, or None."""
        ciphertext = self.store.get(store_key)
        return None if ciphertext is None else self.cipher.decrypt(store_key, ciphertext)
