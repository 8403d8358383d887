"""A simulated disk with atomic, synced batches and fault injection.

It models the guarantees of LevelDB, not its implementation. After a power loss, a synced batch is
either complete or absent. Corruption of acknowledged data is detected on read (paranoid checks).
The watermark, stored next to the node's keys, is written after the batch without a sync and may
lag. `tests/system/faults` checks the real store against the same guarantees.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import msgspec

from consensus import HardState, HashedEntry
from ledger import store_keys
from node.errors import Unavailable
from node.replication.replica import ports
from node.replication.replica.errors import StoreCorrupt

EMPTY_WATERMARK = ports.Watermark(batch_number=0, term=0, vote=None, signed_height=0)

_LOGGED = msgspec.msgpack.Decoder(HashedEntry)
_HARD_STATE = msgspec.msgpack.Decoder(HardState)


@dataclass(slots=True)
class Disk:
    """One node's disk.

    Attributes:
        keys: The keys of `values`, indexed by their first byte.
        failing: How the next write fails, or "".
        damaged: The fault that made this store permanently unusable, or "".
        corrupt: Keys whose values fail their checksum.
        misdirected: Keys whose reads return another key's value.
        hard_state: The durable Raft state.
        tip_height: The durable block height.
        lost: The content before a rollback.
    """

    values: dict[bytes, bytes] = field(default_factory=dict)
    keys: dict[int, dict[bytes, None]] = field(default_factory=dict)
    batch_number: int = 0
    watermark: ports.Watermark = EMPTY_WATERMARK
    watermark_before: ports.Watermark = EMPTY_WATERMARK
    failing: str = ""
    damaged: str = ""
    delay_ms: int = 0
    corrupt: set[bytes] = field(default_factory=set)
    misdirected: dict[bytes, bytes] = field(default_factory=dict)
    hard_state: HardState = HardState()
    tip_height: int = 0
    torn: ports.Batch | None = None
    lost: Disk | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None. Raises StoreCorrupt on a checksum mismatch."""
        if self.corrupt or self.misdirected:
            if key in self.corrupt:
                raise StoreCorrupt("read failed: checksum mismatch")
            key = self.misdirected.get(key, key)
        return self.values.get(key)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Return keys and values with start ≤ key < stop."""
        assert start[0] + 1 >= stop[0], "a scan is within one prefix"
        candidates = self.keys.get(start[0], ())
        keys = sorted((key for key in candidates if start <= key < stop), reverse=reverse)
        if self.corrupt and not self.corrupt.isdisjoint(keys):
            raise StoreCorrupt("read failed: checksum mismatch")
        return iter([(key, self.values[key]) for key in keys])

    def write(self, batch: ports.Batch) -> None:
        """Make a batch durable. If this raises Unavailable, the batch may or may not be durable."""
        if self.failing:
            is_durable = self.failing == "fsync-failed-kept"
            problem, self.failing = self.failing, ""
            if is_durable:
                self._apply(batch)
            raise Unavailable(f"writing failed: {problem}")
        self._apply(batch)
        self.watermark_before, self.watermark = self.watermark, batch.watermark

    def tear(self, batch: ports.Batch) -> None:
        """Simulate a torn write: the power fails with part of the batch on the disk."""
        self.torn = batch

    def recover(self) -> None:
        """Open the store after a crash, discarding a torn final batch."""
        self.torn = None

    def lose_watermark(self) -> None:
        """Revert to the previous watermark, as if the last one was lost in a power failure."""
        self.watermark = self.watermark_before

    @property
    def last_entry(self) -> int:
        """Index of the last stored Raft entry, or 0."""
        keys = self.keys.get(store_keys.ENTRY[0], {})
        return max((int.from_bytes(key[1:], "big") for key in keys), default=0)

    @property
    def last_term(self) -> int:
        """Term of the last stored Raft entry, or 0."""
        value = self.values.get(store_keys.entry_key(self.last_entry))
        return 0 if value is None else _LOGGED.decode(value).entry.term

    def roll_back(self, earlier: Disk) -> None:
        """Restore an earlier store while leaving the watermark unchanged."""
        self.lost = self.copy()
        self.values = dict(earlier.values)
        self.keys = {prefix: dict(keys) for prefix, keys in earlier.keys.items()}
        self.batch_number = earlier.batch_number
        self.hard_state, self.tip_height = earlier.hard_state, earlier.tip_height

    def copy(self) -> Disk:
        """Return a backup of the disk."""
        keys = {prefix: dict(prefix_keys) for prefix, prefix_keys in self.keys.items()}
        return replace(self, values=dict(self.values), keys=keys, corrupt=set(), misdirected={})

    def copy_store(self) -> Disk:
        """Return a healthy disk with a copy of the store, but not of the watermark."""
        disk = Disk(batch_number=self.batch_number - 1)
        disk._apply(ports.Batch(self.batch_number, self.values, (), EMPTY_WATERMARK))
        return disk

    def entry_hash(self, index: int) -> bytes | None:
        """Return the hash of the stored Raft entry at an index, or None."""
        value = self.values.get(store_keys.entry_key(index))
        return None if value is None else value[-32:]

    def holds(self, index: int, entry_hash: bytes) -> bool:
        """Return True if the entry is durable, either in the log or executed and compacted.

        A rolled-back disk is evaluated as it was before the rollback.
        """
        if self.lost is not None:
            return self.lost.holds(index, entry_hash)
        stored = self.entry_hash(index)
        return self.tip_height >= index if stored is None else stored == entry_hash

    def _apply(self, batch: ports.Batch) -> None:
        assert batch.number == self.batch_number + 1, "batches are numbered without gaps"
        self.batch_number = batch.number
        self.values.update(batch.puts)
        for key in batch.puts:
            self.keys.setdefault(key[0], {})[key] = None
        for key in batch.deletes:
            self.values.pop(key, None)
            self.keys.get(key[0], {}).pop(key, None)
        hard_state = batch.puts.get(store_keys.HARD_STATE_MARK)
        if hard_state is not None:
            self.hard_state = _HARD_STATE.decode(hard_state)
        elif store_keys.HARD_STATE_MARK in batch.deletes:
            self.hard_state = HardState()
        tip = batch.puts.get(store_keys.TIP_MARK)
        if tip is not None:
            self.tip_height = msgspec.msgpack.decode(tip)[0]
