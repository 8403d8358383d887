"""Buffers writes until they are durable, and overlays them on store reads."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from node.replica.ports import Batch, StoreReader, Watermark


@dataclass(slots=True)
class _Layer:
    """Writes for one batch: each key's newest value, and keys to delete. No key is in both."""

    puts: dict[bytes, bytes] = field(default_factory=dict)
    deletes: dict[bytes, None] = field(default_factory=dict)
    bytes_total: int = 0
    due: bool = False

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

    Invariant: a key's newest value is in the gathering layer, else in the flying one, else stored.
    """

    __slots__ = ("_flying", "_gathering", "_number", "_store")

    def __init__(self, store: StoreReader, *, last_batch_number: int) -> None:
        self._store = store
        self._gathering = _Layer()
        self._flying: _Layer | None = None
        self._number = last_batch_number

    @property
    def in_flight(self) -> bool:
        """True while a batch is being written."""
        return self._flying is not None

    @property
    def empty(self) -> bool:
        """True if no write waits for the next batch."""
        return not self._gathering.puts and not self._gathering.deletes

    @property
    def due(self) -> bool:
        """True if a waiting write is worth a batch of its own."""
        return self._gathering.due

    @property
    def gathered_bytes(self) -> int:
        """Size of the values that wait for the next batch, in bytes. Overwritten values count."""
        return self._gathering.bytes_total

    def get(self, key: bytes) -> bytes | None:
        """Return the newest value at `key`, durable or not, or None."""
        for layer in (self._gathering, self._flying):
            if layer is not None:
                value = layer.puts.get(key)
                if value is not None or key in layer.deletes:
                    return value
        return self._store.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key` with the next batch."""
        self._gathering.put(key, value)
        self._gathering.due = True

    def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """Write each value at its key with the next batch."""
        layer = self._gathering
        layer.puts.update(values)
        layer.bytes_total += sum(map(len, values.values()))
        layer.due = True
        for key in layer.deletes.keys() & values.keys():
            del layer.deletes[key]

    def delete(self, key: bytes) -> None:
        """Remove `key` with the next batch."""
        self._gathering.delete(key)
        self._gathering.due = True

    def put_later(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key` with the next batch that others cause, or after `hurry`."""
        self._gathering.put(key, value)

    def delete_later(self, key: bytes) -> None:
        """Remove `key` in the way of `put_later`."""
        self._gathering.delete(key)

    def hurry(self) -> None:
        """Let the waiting writes cause a batch."""
        self._gathering.due = not self.empty

    def take(self, *, term: int, vote: bytes | None, signed_height: int) -> Batch:
        """Return all waiting writes as the next batch, which is in flight from now on.

        The batch before must be durable. term, vote, signed_height: for the batch's watermark.
        """
        assert self._flying is None, "a second batch was taken while one is in flight"
        layer = self._gathering
        self._flying, self._gathering = layer, _Layer()
        self._number += 1
        return Batch(
            number=self._number,
            puts=layer.puts,
            deletes=tuple(layer.deletes),
            watermark=Watermark(
                batch_number=self._number, term=term, vote=vote, signed_height=signed_height
            ),
        )

    def landed(self, number: int) -> None:
        """Record that the batch in flight is durable. `number` must be its number."""
        assert self._flying is not None and number == self._number, "no such batch is in flight"
        self._flying = None


class StoreView(Protocol):
    """The values that a chain reads and writes: a `WriteBuffer`, or a view of one."""

    def get(self, key: bytes) -> bytes | None:
        """Return the newest value at `key`, or None."""

    def put(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key`."""

    def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """Write each value at its key."""

    def delete(self, key: bytes) -> None:
        """Remove `key`."""
