"""A usage index in a dictionary instead of LevelDB."""

from collections.abc import Iterator, Sequence

from contracts.usage_index_proofs import OpenedTags
from node.privacy.usage_index.tree import ReceiptBatch, has_staged, merge_staged, stage_batch

Store = dict[bytes, bytes]


def merge_step(store: Store) -> None:
    """Move the next staged accesses into the tree."""

    def scan(prefix: bytes, after: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(store):
            if key.startswith(prefix) and key > (after or b""):
                yield key, store[key]

    writes, deletes = merge_staged(store.get, scan)
    store.update(writes)
    for key in deletes:
        del store[key]


def index_batch(store: Store, batch: ReceiptBatch, openings: Sequence[OpenedTags | None]) -> Store:
    """Stage and merge a batch, and return the same store."""
    store.update(stage_batch(store.get, batch, openings))
    while has_staged(store.get):
        merge_step(store)
    return store
