"""The subject tags of a department's exchanges, whichever of its nodes served them."""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from contracts.usage_index_proofs import OpenedTags
from ledger.codec import encode
from node.gateway.exchange.vault.entries import EntryStore, ProviderEntry
from node.gateway.exchange.vault.storage import VaultStorage
from node.replication.storage.scope_schedule import Scope


class ExchangeTags(NamedTuple):
    """The opening of a receipt's subject tags, with the grant and the epoch of their key.

    Attributes:
        named: In a copy, the tags of the persons whom the request named. None if this node served
            the exchange, and so has the query itself.
    """

    grant_id: bytes
    epoch: int
    opening: OpenedTags
    named: tuple[bytes, ...] | None = None


class ExchangeTagStore:
    """Reads tags from this node's entries, and stores copies of tags from other nodes.

    Attributes:
        recoveries: How often sealed copies have brought back lost tags since the node started.
    """

    def __init__(self, storage: VaultStorage, entries: EntryStore) -> None:
        self._storage = storage
        self._entries = entries
        self.recoveries = 0

    def get(self, exchange_id: bytes) -> ExchangeTags | None:
        """Return the tags of an exchange that this node served or has copied, or None."""
        entry = self._entries.get(exchange_id)
        if isinstance(entry, ProviderEntry):
            opening = OpenedTags(entry.subjects_blinding, entry.subjects)
            return ExchangeTags(entry.grant_id, entry.subjects_epoch, opening)
        scope = self._storage.read_scope(b"y" + exchange_id)
        if scope is None:
            return None
        stored = self._storage.scoped.get(scope, "copied-tags", exchange_id)
        return None if stored is None else msgspec.msgpack.decode(stored, type=ExchangeTags)

    def put_copies(self, copies: Iterable[tuple[Scope, bytes, ExchangeTags]]) -> None:
        """Store tags from a sibling or a sealed copy, by scope and exchange id. Blocking."""
        puts: dict[bytes, bytes] = {}
        for scope, exchange_id, tags in copies:
            values = {exchange_id: encode(tags)}
            puts |= self._storage.scoped.prepare(scope, "copied-tags", values)
            puts[b"y" + exchange_id] = scope.to_bytes()
        if puts:
            self._storage.scoped.write(puts)
