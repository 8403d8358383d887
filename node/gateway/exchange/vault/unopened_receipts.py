"""The provider's receipts whose tags it has lost, so that it can keep looking for them."""

from collections.abc import Iterable, Iterator
from itertools import batched

from msgspec import msgpack

from contracts.usage_index_proofs import PendingReceipt
from ledger.codec import encode
from ledger.types import HASH_BYTES
from node.replication.storage.kv_store import PAGE_KEYS, KeyValueStore

_LOST, _REGAINED = b"g", b"k"
_RECEIPT = msgpack.Decoder(PendingReceipt)


class UnopenedReceipts:
    """Lists receipts by period and grant. It has only what the ledger shows. All methods block.

    Args:
        ledger_id: A successor ledger may lack the latest receipts, so it starts a new list.
    """

    def __init__(self, store: KeyValueStore, ledger_id: bytes) -> None:
        self._store = store
        self._ledger_id = ledger_id

    def add(self, period: int, receipts: Iterable[PendingReceipt]) -> None:
        """List receipts as lost."""
        self._store.write({self._lost_key(period, each): encode(each) for each in receipts})

    def mark_regained(self, period: int, receipts: list[PendingReceipt]) -> None:
        """Remove receipts whose tags were found, and remember that they were lost."""
        puts = {
            self._prefix(_REGAINED, period) + each.grant_id + each.receipt.exchange_id: each.access
            for each in receipts
        }
        self._store.write(puts, [self._lost_key(period, each) for each in receipts])

    def get_regained(self, period: int, grant_id: bytes, exchange_id: bytes) -> bytes | None:
        """Return the access id of a receipt that was lost and found, or None."""
        return self._store.get(self._prefix(_REGAINED, period) + grant_id + exchange_id)

    def has_regained(self, period: int, grant_id: bytes) -> bool:
        """Return True if one of a grant's receipts was lost and found."""
        return any(self._store.keys(self._prefix(_REGAINED, period) + grant_id, page_keys=1))

    def iter_receipts(
        self, period: int, grant_id: bytes, *, after: bytes = b""
    ) -> Iterator[PendingReceipt]:
        """Yield a grant's lost receipts by access id, starting after `after`."""
        prefix = self._prefix(_LOST, period) + grant_id
        return (_RECEIPT.decode(value) for _, value in self._store.scan(prefix, prefix + after))

    def list_grants(self) -> list[tuple[int, bytes]]:
        """Return the periods and grant ids that have lost receipts."""
        prefix = _LOST + self._ledger_id
        return [
            (int.from_bytes(each[:8]), each[8:]) for each in self._iter_next(prefix, 8 + HASH_BYTES)
        ]

    def remove_expired(self, retained: Iterable[int]) -> None:
        """Remove the receipts of all periods except these."""
        kept = {each.to_bytes(8) for each in retained}
        for prefix in (_LOST + self._ledger_id, _REGAINED + self._ledger_id):
            for period in set(self._iter_next(prefix, 8)) - kept:
                for page in batched(self._store.keys(prefix + period), PAGE_KEYS, strict=False):
                    self._store.write({}, page)

    def _iter_next(self, prefix: bytes, size_bytes: int) -> Iterator[bytes]:
        """Yield the distinct bytes that follow a prefix, without reading all keys."""
        after = None
        while key := next(self._store.keys(prefix, after=after, page_keys=1), None):
            yield key[len(prefix) :][:size_bytes]
            after = key[: len(prefix) + size_bytes] + b"\xff" * 3 * HASH_BYTES

    def _lost_key(self, period: int, pending: PendingReceipt) -> bytes:
        return self._prefix(_LOST, period) + pending.grant_id + pending.access

    def _prefix(self, kind: bytes, period: int) -> bytes:
        return kind + self._ledger_id + period.to_bytes(8)
