"""Ledgers that were continued by others: which one a source holds, and what was certified later.

Voters that were lost may come back, and certify blocks of the old ledger until they learn of the
new one. These blocks are genuine, and not part of the new ledger.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from audit.evidence.forks import Readable
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Checkpoint
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.types import LeafIndex

_LEAVES_END = bytes([store_keys.LEAF[0] + 1])


@dataclass(frozen=True, slots=True)
class OrphanedRecord:
    """A record that the old ledger certified after its continuation had begun."""

    height: int
    record_id: str
    department: str
    kind: str


def ledger_in(source: Readable, genesis: GenesisFile) -> GenesisFile:
    """Return the genesis file of the ledger in a source: this one, or one that it continues."""
    while genesis.before is not None:
        found = next((each.ledger_id for each, _ in _blocks_since(source, genesis)), None)
        if found is None:
            stored = source.get(store_keys.GENESIS_MARK)
            if stored in (None, genesis.genesis_bytes):
                return genesis
        elif found == genesis.ledger_id:
            return genesis
        genesis = genesis.before
    return genesis


def certified_later(
    source: Readable, genesis: GenesisFile, certified: Checkpoint | None
) -> tuple[OrphanedRecord, ...]:
    """Return the records that a continued ledger certified after its end.

    certified: the source's newest certified checkpoint. genesis: of the ledger that continues it.
    """
    for before, after in pairwise(genesis.lineage):
        if certified is not None and certified.ledger_id == before.ledger_id:
            return tuple(
                OrphanedRecord(
                    header.height,
                    record.record_id.hex(),
                    record.header.department,
                    record.header.kind,
                )
                for header, leaves in _blocks_since(source, after)
                if header.height <= certified.height
                for record in map(parse_leaf, leaves)
            )
    return ()


def _blocks_since(
    source: Readable, genesis: GenesisFile
) -> Iterator[tuple[BlockHeader, list[bytes]]]:
    """Yield the blocks after the place at which a ledger begins that continues another one.

    Each comes with its records' leaves. Ends at a leaf that cannot be read.
    """
    continued = genesis.genesis.continues
    assert continued is not None, "it continues a ledger"
    start = store_keys.leaf_key(LeafIndex(continued.certificate.tree_size))
    leaves: list[bytes] = []
    for _, leaf in source.scan(start, _LEAVES_END):
        try:
            parsed = parse_any_leaf(leaf)
        except Malformed:
            return
        if isinstance(parsed, BlockHeader):
            yield parsed, leaves
            leaves = []
        else:
            leaves.append(leaf)
