"""A second execution of a ledger from its leaves, with everything that a store derives from it.

It does not trust the store. State, state tree, lists, indexes and tiles are made anew from the
leaves alone, in memory or in a scratch store (`audit.verify.spill`). Only then are they compared.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from audit.verify.resume import ProgressRefused
from audit.verify.resume import ReplayState as Known
from audit.verify.spill import Nonces, Scratch, ScratchTable
from contracts.consortium import genesis_state, step_between
from contracts.state import View
from contracts.state_machine import (
    Candidate,
    ExecutedBlock,
    Tip,
    continued_tip,
    execute_entry,
    genesis_tip,
)
from contracts.successor_ledger import carried_state
from ledger import store_keys
from ledger.blocks import BlockHeader, Entry
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.state_tree import StateTree
from ledger.store_keys import place_of
from ledger.tree import LEVELS_MAX, RightEdge, hashes_of
from ledger.types import Height, LeafIndex, TreeSize


@dataclass(frozen=True, slots=True)
class Replayed:
    """One block executed again.

    stored: the derived keys and values that never change after the block, if they were requested.
    """

    block: ExecutedBlock
    stored: tuple[tuple[bytes, bytes], ...]


RESTORED_VALUES = 4_096
"""Number of state values per batch when the state tree is rebuilt to continue a replay."""


class Replay:
    """The replayed ledger so far. If it continues others, their blocks come first.

    state, pages: the state's values by key, and its tree's pages by path. counts: how many keys of
    each kind (`ledger.store_keys`) a store has by now.
    """

    def __init__(
        self, genesis: GenesisFile, *, derive: bool = True, scratch: Scratch | None = None
    ) -> None:
        """Start at genesis. derive: whether to make the keys that a store derives from blocks.

        scratch: an empty store for data that outgrows memory.
        """
        self._derive = derive
        self._scratch = scratch
        self._lineage = genesis.lineage
        first = self._lineage[0]
        self._ledger_id = first.ledger_id
        self.state = ScratchTable(scratch, store_keys.STATE_VALUE)
        self.pages = ScratchTable(scratch, store_keys.STATE_PAGE)
        self._tree = StateTree(self.pages.get)
        founded = genesis_state(first.genesis)
        self.state.update(founded)
        update = self._tree.update(founded)
        self.pages.update(update.pages)
        self.tip: Tip = genesis_tip(first, state_root=update.root)
        self._edge = RightEdge(TreeSize(0), [])
        self._decoded: dict[bytes, Any] = {}
        self._nonces = Nonces(scratch, store_keys.NONCE)
        self._documents: set[bytes] = set()
        self.counts: dict[bytes, int] = {}

    def view(self) -> View:
        """Return the state as the contracts see it."""
        return self.state

    def execute(self, header: BlockHeader, records: Sequence[Record]) -> Replayed:
        """Execute the next block's records in order, with time, term and voters of its header.

        Their signatures are not checked.
        """
        candidates = [Candidate(record, "", signature_valid=True) for record in records]
        return self.execute_judged(header, candidates, attachments_judged=False)

    def execute_judged(
        self, header: BlockHeader, candidates: Sequence[Candidate], *, attachments_judged: bool
    ) -> Replayed:
        """Execute the next block from candidates.

        attachments_judged: whether attachments were checked.

        The configuration step is not in the leaves. If the header's voters differ from those before
        it, only one step can have caused this, and it counts only if it was due. If the ledger is
        wrong, the result has refused records or another header.
        """
        block = execute_entry(
            ledger_id=self._ledger_id,
            tip=self.tip,
            term=header.term,
            entry_hash=header.entry_hash,
            entry=Entry(header.time_ms, step_between(self.tip.voters, header.voters), ()),
            candidates=candidates,
            view=self.state,
            state_tree=self._tree,
            nonce_used=self._nonces.seen,
            attachments_may_be_missing=True,
            attachments_judged=attachments_judged,
            decoded=self._decoded,
        )
        self.state.update(block.writes)
        self.pages.update(block.pages)
        self.tip = block.tip
        stored = tuple(self._stored(block)) if self._derive else ()
        for key, _ in stored:
            self.counts[key[:1]] = self.counts.get(key[:1], 0) + 1
        for index, record in enumerate(block.accepted, start=block.first_leaf_index):
            self._nonces.add(record.header.key, record.header.nonce, index)
        for genesis in self._lineage[1:]:
            if genesis.genesis.height == self.tip.height:
                self._carry_over(genesis)
        return Replayed(block, stored)

    def _carry_over(self, genesis: GenesisFile) -> None:
        """Begin the ledger that continues the one so far. Raises Malformed if it does not."""
        state = carried_state(genesis, self.state)
        self.state.update(state)
        update = self._tree.update(state)
        self.pages.update(update.pages)
        self.tip = continued_tip(self.tip, genesis, state_root=update.root)
        self._ledger_id = genesis.ledger_id
        self._decoded.clear()

    @property
    def is_full(self) -> bool:
        """True if the values in memory should be written to the scratch store."""
        return self.state.is_full or self.pages.is_full or self._nonces.is_full

    def unsaved(self) -> dict[bytes, bytes]:
        """Return the values to write to the scratch store, and count them as written."""
        return self.state.unsaved() | self.pages.unsaved() | self._nonces.unsaved()

    def progress(self) -> Known:
        """Return the replay's state beside the tables that `unsaved` returns for writing."""
        return Known(
            tip=self.tip,
            runs=tuple(self._nonces.runs),
            edge=tuple(self._edge.partial(level) for level in range(LEVELS_MAX)),
            documents=tuple(sorted(self._documents)),
            counts=tuple(sorted(self.counts.items())),
        )

    def restore(self, known: Known) -> None:
        """Continue an earlier replay whose tables are in the scratch store.

        Rebuilds the state tree from its values. Raises ProgressRefused if the result differs from
        the state of the earlier replay.
        """
        assert self._scratch is not None
        self._scratch.clear(store_keys.STATE_PAGE)
        self.state = ScratchTable(self._scratch, store_keys.STATE_VALUE)
        self.pages = ScratchTable(self._scratch, store_keys.STATE_PAGE)
        self._tree = StateTree(self.pages.get)
        values = self.state.items()
        while batch := dict(islice(values, RESTORED_VALUES)):
            self.pages.update(self._tree.update(batch).pages)
            self._scratch.write(self.pages.unsaved())
        if self._tree.root() != known.tip.state_root or not self._nonces.restore(known.runs):
            raise ProgressRefused("the scratch store holds another state than the progress says")
        self.tip = known.tip
        self._ledger_id = next(
            each.ledger_id
            for each in reversed(self._lineage)
            if each.genesis.height <= self.tip.height
        )
        self._edge = RightEdge(
            TreeSize(known.tip.tree_size), [hashes_of(level) for level in known.edge]
        )
        self._documents = set(known.documents)
        self.counts = dict(known.counts)

    def repeated_nonces(self) -> Iterator[int]:
        """Yield leaf indexes of records that repeat an old nonce, which `execute` does not find."""
        return self._nonces.repeated()

    def _stored(self, block: ExecutedBlock) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values that a store keeps of the block for ever."""
        height = block.height
        index = block.first_leaf_index
        for record in block.accepted:
            header = record.header
            place = index.to_bytes(8, "big")
            yield store_keys.leaf_key(index), record.leaf_bytes
            yield store_keys.record_key(record.record_id), place + height.to_bytes(8, "big")
            yield store_keys.nonce_key(header.key, header.nonce), place
            if record.attached is not None and header.attached is not None:
                yield store_keys.attached_key(index), record.attached
                digest = header.attached.digest
                if header.attached.form == "document" and digest not in self._documents:
                    self._documents.add(digest)
                    yield store_keys.document_key(digest), place
            index = LeafIndex(index + 1)
        yield store_keys.leaf_key(index), block.header_bytes
        yield store_keys.block_key(Height(height)), index.to_bytes(8, "big")
        for list_key, number, item in block.list_items:
            yield store_keys.list_item_key(place_of(list_key), number=number), item
        for level, tile, hashes in self._edge.extend(block.leaf_hashes):
            yield store_keys.tile_key(level=level, index=tile), hashes
