"""Other departments' sealed copies, and how far this department has sent its own."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import count, takewhile
from typing import NamedTuple

from msgspec import msgpack

from ledger.codec import encode
from node.gateway.exchange.messages import SealedKey
from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.storage.scope_schedule import Scope

_KEYS, _PARTS = "sealed-key", "sealed-tags"


class DepositCursor(NamedTuple):
    """How far a grant's receipts have been offered to its holder.

    Attributes:
        position: The line of the next receipt, and its offset in that line.
        vaults: The node id and generation of each of the holder's vaults that have the copies.
        siblings: The ids of the provider's nodes at that time, sorted.
    """

    position: tuple[int, int]
    vaults: tuple[tuple[bytes, bytes], ...]
    siblings: tuple[bytes, ...]


_KEY = msgpack.Decoder(tuple[bytes, SealedKey])
_CURSOR = msgpack.Decoder(DepositCursor)


class SealedCopyStore:
    """Stores sealed tags by their receipt's root, and tag keys by the node that sealed them."""

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage
        self._scoped = storage.scoped

    def put_copy(self, scope: Scope, root: bytes, sealed: bytes) -> asyncio.Future[None]:
        """Store a copy that has only one part."""
        return self._storage.writer.write(self.prepare_part(scope, root, 0, sealed))

    def prepare_part(
        self, scope: Scope, root: bytes, number: int, sealed: bytes
    ) -> dict[bytes, bytes]:
        """Return the puts that store a part of a copy."""
        return self._scoped.prepare(scope, _PARTS, {root + bytes([number]): sealed})

    def prepare_key(self, scope: Scope, node_id: bytes, key: SealedKey) -> dict[bytes, bytes]:
        """Return the puts that store a node's sealed key, or none if it is unchanged."""
        name, value = key.public_key + node_id, encode((node_id, key))
        if self._scoped.get(scope, _KEYS, name) == value:
            return {}
        return self._scoped.prepare(scope, _KEYS, {name: value})

    def write(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes]) -> None:
        """Write prepared puts, and delete located keys. Blocking."""
        self._scoped.write(puts, deletes)

    def has_copy(self, scope: Scope, root: bytes) -> bool:
        """Return True if all parts of a copy are stored."""
        store_key = self._scoped.store_key(scope, _PARTS, root + bytes(1))
        return store_key is not None and self._storage.store.get(store_key) is not None

    def get_parts(self, scope: Scope, root: bytes) -> tuple[bytes, ...]:
        """Return the parts of a copy in order, or none. Blocking."""
        parts = (self._scoped.get(scope, _PARTS, root + bytes([number])) for number in count())
        return tuple(filter(None, takewhile(bool, parts)))

    def list_keys(self, scope: Scope, public_key: bytes) -> tuple[SealedKey, ...]:
        """Return a tag key as each of the provider's nodes has sealed it. Blocking."""
        return tuple(key for _, key in self._iter_keys(scope, public_key))

    def locate_keys(
        self, scope: Scope, public_key: bytes, selects_node: Callable[[bytes], bool]
    ) -> list[bytes]:
        """Return the store keys under which some nodes' copies of a tag key are. Blocking."""
        node_ids = filter(selects_node, (each for each, _ in self._iter_keys(scope, public_key)))
        located = (self._scoped.store_key(scope, _KEYS, public_key + each) for each in node_ids)
        return list(filter(None, located))

    def _iter_keys(self, scope: Scope, public_key: bytes) -> Iterator[tuple[bytes, SealedKey]]:
        stored = map(_KEY.decode, self._scoped.values(scope, _KEYS))
        return ((node_id, key) for node_id, key in stored if key.public_key == public_key)

    def get_cursor(self, ledger_id: bytes, grant_id: bytes) -> DepositCursor:
        """Return a grant's cursor, which is zero if nothing was offered."""
        stored = self._storage.store.get(b"b" + ledger_id + grant_id)
        return DepositCursor((0, 0), (), ()) if stored is None else _CURSOR.decode(stored)

    def put_cursor(
        self, ledger_id: bytes, grant_id: bytes, cursor: DepositCursor
    ) -> asyncio.Future[None]:
        """Save a grant's cursor."""
        return self._storage.writer.write({b"b" + ledger_id + grant_id: encode(cursor)})
