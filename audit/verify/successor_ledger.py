"""Identification of predecessor ledgers, and of the records that disaster recovery orphaned.

Lost voters may come back and keep certifying blocks of the predecessor until they learn of its
successor. Those blocks are genuine, but are not part of the successor ledger.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Checkpoint
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.store_keys import KeyValueReader
from ledger.types import LeafIndex


@dataclass(frozen=True, slots=True)
class OrphanedRecord:
    """A record that the predecessor certified after the point where its successor starts."""

    height: int
    record_id: str
    department: str
    kind: str


def identify_ledger(source: KeyValueReader, genesis: GenesisFile) -> GenesisFile:
    """Return the genesis file of the ledger in `source`: `genesis` or one of its predecessors."""
    while genesis.predecessor is not None:
        ledger_id = next(
            (header.ledger_id for header, _ in _read_blocks_since(source, genesis)), None
        )
        if ledger_id is None:
            stored = source.get(store_keys.GENESIS_MARK)
            if stored in (None, genesis.genesis_bytes):
                return genesis
        elif ledger_id == genesis.ledger_id:
            return genesis
        genesis = genesis.predecessor
    return genesis


def find_orphaned_records(
    source: KeyValueReader, genesis: GenesisFile, certified: Checkpoint | None
) -> tuple[OrphanedRecord, ...]:
    """Return the records that a predecessor certified after the point where its successor starts.

    Args:
        genesis: The genesis file of the successor ledger.
        certified: The newest certified checkpoint in `source`.
    """
    for predecessor, successor in pairwise(genesis.lineage):
        if certified is not None and certified.ledger_id == predecessor.ledger_id:
            return tuple(
                OrphanedRecord(
                    header.height,
                    record.record_id.hex(),
                    record.header.department,
                    record.header.kind,
                )
                for header, leaves in _read_blocks_since(source, successor)
                if header.height <= certified.height
                for record in map(parse_leaf, leaves)
            )
    return ()


def _read_blocks_since(
    source: KeyValueReader, genesis: GenesisFile
) -> Iterator[tuple[BlockHeader, list[bytes]]]:
    """Yield each block after the start of a successor ledger, as its header and record leaves.

    Iteration stops at the first malformed leaf.
    """
    predecessor = genesis.genesis.continues
    assert predecessor is not None, "the genesis must be that of a successor ledger"
    start = store_keys.leaf_key(LeafIndex(predecessor.certificate.tree_size))
    leaves: list[bytes] = []
    for _, leaf in source.scan(start, store_keys.prefix_end(store_keys.LEAF)):
        try:
            parsed = parse_any_leaf(leaf)
        except Malformed:
            return
        if isinstance(parsed, BlockHeader):
            yield parsed, leaves
            leaves = []
        else:
            leaves.append(leaf)
