"""Adoption: turns a copy of any node's store into the store of a node with new keys.

1. A copy is used only with keys that have never been used. The old identity has made promises since
   the copy was taken, and would break them (`rollback_guard`). A new one has made none.
2. Executed blocks are committed, so they stay even if their certificate is not in the copy. Raft
   entries after them may have been overwritten since, so the log restarts at the last block.
3. The new node signs only later blocks, because it was not a member before. Like any new node, it
   starts in term 0, and learns the current term together with the consents that prove it.
4. Evidence stays. It consists of other nodes' signatures, and is valid whoever holds it.
5. A copy is refused if the consortium is known to have continued from different blocks. One of
   another ledger, such as the ledger before a disaster recovery, is refused by `Chain`.
"""

from typing import Protocol

import msgspec

from consensus import LogPosition
from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.blocks import parse_block_header
from node.replication.replica.chain import check_store_version
from node.replication.replica.errors import AdoptionRefused
from node.replication.replica.ports import Batch, StoreReader
from node.replication.replica.rollback_guard import ReplicaStatus, initial_status
from node.replication.replica.write_buffer import WriteBuffer

IDENTITY_PREFIXES = (
    store_keys.ENTRY,
    store_keys.OWN_SIGNATURE,
    store_keys.PROMISE,
    store_keys.CAUGHT_UP_MARK,
    store_keys.FIRST_ENTRY_MARK,
    store_keys.HARD_STATE_MARK,
    store_keys.KEY_DISABLED_MARK,
    store_keys.SIGNED_MARK,
)
"""The keys that belong to the node that wrote the store, rather than to the ledger."""


class WritableStore(StoreReader, Protocol):
    """A store that no replica is using. `batch_number` is the number of its latest batch."""

    batch_number: int

    def write(self, batch: Batch) -> None:
        """Write a batch atomically and durably."""


def check_adoptable(store: StoreReader) -> None:
    """Check that a new node could continue from this store, if it is of the node's ledger.

    Raises:
        AdoptionRefused: The store is empty, contradicted or superseded.
        StoreCorrupt: The store is damaged.
        UnsupportedVersion: Another version wrote the store.
    """
    if store.get(store_keys.TIP_MARK) is None:
        raise AdoptionRefused("the store holds no ledger")
    check_store_version(store.get)
    status = initial_status(store.get(store_keys.KEY_DISABLED_MARK), key_disabled=None)
    if status in (ReplicaStatus.CONTRADICTED, ReplicaStatus.SUPERSEDED):
        raise AdoptionRefused(
            f"the store is marked as {status.value}, so its blocks may not be the consortium's"
        )


def adopt_store(store: WritableStore) -> None:
    """Remove the old identity from a copy of a store, in one atomic batch.

    Raises:
        NodeError: As for `check_adoptable`, which leaves the store unchanged, or the write failed.
    """
    check_adoptable(store)
    buffer = WriteBuffer(store, last_batch_number=store.batch_number)
    for prefix in IDENTITY_PREFIXES:
        for key, _ in store.scan(prefix, store_keys.prefix_end(prefix)):
            buffer.delete(key)
    tip = parse_tip(store.get(store_keys.TIP_MARK) or b"")
    if tip.height:
        header = parse_block_header(store_keys.read_leaf(store.get, tip.tree_size - 1))
        # The term is the tip's and not the header's, because a successor ledger restarts at 0.
        log_start = LogPosition(tip.height, tip.term, header.entry_hash)
        buffer.put(store_keys.FIRST_ENTRY_MARK, msgspec.msgpack.encode(log_start))
        buffer.put(store_keys.SIGNED_MARK, tip.height.to_bytes(8, "big"))
    store.write(buffer.take_batch(term=0, vote=None, signed_height=tip.height))
