"""Buffers writes until they are durable, and overlays them on store reads.

This implements group commit: one batch is in flight at a time, and writes that arrive meanwhile
accumulate for the next one. An iteration of the replica thus costs one fsynced write, however much
it does.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from node.replication.replica.ports import Batch, StoreReader, Watermark


@dataclass(slots=True)
class _Layer:
    """The writes of one batch: the latest value per key, and keys to delete. No key is in both."""

    puts: dict[bytes, bytes] = field(default_factory=dict)
    deletes: dict[bytes, None] = field(default_factory=dict)
    bytes_total: int = 0
    needs_flush: bool = False

    def put(self, key: bytes, value: bytes) -> None:
        self.puts[key] = value
        self.bytes_total += len(value)
        if self.deletes:
            self.deletes.pop(key, None)

    def delete(self, key: bytes) -> None:
        self.puts.pop(key, None)
        self.deletes[key] = None


class WriteBuffer:
    """The store's content as it will be once every write is durable.

    Invariant: a key's latest value is in the pending layer, else in the in-flight layer, else in
    the store.
    """

    __slots__ = ("_batch_number", "_in_flight", "_pending", "_store")

    def __init__(self, store: StoreReader, *, last_batch_number: int) -> None:
        self._store = store
        self._pending = _Layer()
        self._in_flight: _Layer | None = None
        self._batch_number = last_batch_number

    @property
    def in_flight(self) -> bool:
        """True while a batch is being written."""
        return self._in_flight is not None

    @property
    def is_empty(self) -> bool:
        """True if no write is pending."""
        return not self._pending.puts and not self._pending.deletes

    @property
    def needs_flush(self) -> bool:
        """True if a pending write justifies a batch of its own."""
        return self._pending.needs_flush

    @property
    def pending_bytes(self) -> int:
        """Size in bytes of the values pending for the next batch, including overwritten ones."""
        return self._pending.bytes_total

    def get(self, key: bytes) -> bytes | None:
        """Return the latest value at `key`, durable or not, or None."""
        for layer in (self._pending, self._in_flight):
            if layer is not None:
                value = layer.puts.get(key)
                if value is not None or key in layer.deletes:
                    return value
        return self._store.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key` with the next batch."""
        self._pending.put(key, value)
        self._pending.needs_flush = True

    def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """Write each value at its key with the next batch."""
        layer = self._pending
        layer.puts.update(values)
        layer.bytes_total += sum(map(len, values.values()))
        layer.needs_flush = True
        for key in layer.deletes.keys() & values.keys():
            del layer.deletes[key]

    def delete(self, key: bytes) -> None:
        """Remove `key` with the next batch."""
        self._pending.delete(key)
        self._pending.needs_flush = True

    def put_lazily(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key` without triggering a batch until `request_flush` is called."""
        self._pending.put(key, value)

    def delete_lazily(self, key: bytes) -> None:
        """Remove `key` without triggering a batch, like `put_lazily`."""
        self._pending.delete(key)

    def request_flush(self) -> None:
        """Make all pending writes, including lazy ones, trigger a batch."""
        self._pending.needs_flush = not self.is_empty

    def take_batch(self, *, term: int, vote: bytes | None, signed_height: int) -> Batch:
        """Return all pending writes as the next batch, which is now in flight.

        The previous batch must be durable. The arguments form the batch's watermark.
        """
        assert self._in_flight is None, "a second batch was taken while one is in flight"
        layer = self._pending
        self._in_flight, self._pending = layer, _Layer()
        self._batch_number += 1
        return Batch(
            number=self._batch_number,
            puts=layer.puts,
            deletes=tuple(layer.deletes),
            watermark=Watermark(
                batch_number=self._batch_number, term=term, vote=vote, signed_height=signed_height
            ),
        )

    def on_persisted(self, number: int) -> None:
        """Record that the batch in flight is durable. `number` must be its number."""
        assert self._in_flight is not None and number == self._batch_number, (
            "no such batch is in flight"
        )
        self._in_flight = None
