"""One node's copy of the ledger. It executes entries in order and writes the results.

Everything written here is derived from the blocks (`ledger.store_keys` has the layout), so an
auditor can derive each key and value again. Full tiles of the Merkle tree are written once, when
they are full. The unfinished right edge stays in memory, and is rebuilt from leaves at start.
"""

from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Any

import msgspec

from contracts.consortium import RULES_KNOWN, genesis_state, genesis_voters
from contracts.refusals import Refusal
from contracts.state_machine import (
    BlockExecution,
    Candidate,
    ExecutedBlock,
    Tip,
    continued_tip,
    execute_entry,
    genesis_tip,
    parse_tip,
)
from contracts.successor_ledger import carried_state
from ledger import store_keys
from ledger.blocks import BlockHeader, Entry, VoterSets, parse_block_header
from ledger.checkpoints import Checkpoint
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record, parse_leaf
from ledger.state_tree import StateTree, changed_keys, late_pages
from ledger.store_keys import RecordLocation, find_record, place_of
from ledger.tree import RightEdge
from ledger.types import Height, LeafIndex, TreeSize
from node.replica.errors import StoreCorrupt, StoreTooNew
from node.replica.nonce_filter import NonceFilter
from node.replica.ports import (
    Clock,
)
from node.replica.write_buffer import StoreView

# A filter that shows that a nonce is new, so that a new record costs no read of the store.
#
# It is a Bloom filter over all used nonces. It may take a new nonce for a used one, and then the
# store is read. It never takes a used one for new. A nonce that somebody chose with care sets three
# bits, like any other. A nonce's bits are the same in every process: Python hashes a number to its
# remainder by a prime.


# Writes that are not durable yet. The replica reads them before it reads the store.
#
# One batch is in flight at a time. Writes that come meanwhile gather for the next batch. So a turn
# costs one synced write, however much happens in it.


# Effects of the replica. Each goes to the shell in order, once all that it depends on is durable.
#
#     now ────────────────────────────────────────> effects
#     later: gathering ── batch taken ──> flying ── batch durable ──> effects
#
# A certificate is reported as soon as it is assembled, if its block is durable here, and so is this
# node's own signature in it. It can be assembled again after any loss, because each signer made its
# signature durable before it sent it. The certificate itself is written with the next batch. A
# certificate of a change of voters waits for that batch, because this node's later actions depend
# on it.


# Pages of the state tree are written long after they changed, and a few at a time.
#
# `ledger.state_tree` says why, and computes again the pages that a node lost with its memory. Once
# `late_max` pages and blocks wait, their pages begin to leave. Each block then writes four times as
# many pages as it changed. So no block has to write them all, and they are written before as many
# wait again.
#
# The deepest pages leave first. So after a crash no page in the store is newer than one below it. A
# slot that says "a fork" then has its page, with every key that was there. To make the tree whole,
# it is enough to set again the keys that changed since.

LEAVING = 4
"""Pages that a block writes for each page that it changed, and if it changed none."""

_path = itemgetter(0)
"""Return the path of a (path, page) pair. A path begins with its depth."""


class DirtyPages:
    """Pages of the state tree over a write buffer, each as its last block left it.

    Invariant: the newest page at a path is in `_late`, else in `_leaving`, else in the buffer. The
    buffer has every page as of block `_paged` or newer. `_leaving` are as of block `_left_at`.
    """

    __slots__ = ("_buffer", "_late", "_late_max", "_leaving", "_left_at", "_paged")

    def __init__(self, buffer: StoreView, *, late_max: int) -> None:
        self._buffer = buffer
        self._late: dict[bytes, bytes] = {}
        self._leaving: dict[bytes, bytes] = {}
        self._late_max = late_max
        self._paged = self._left_at = Height(0)

    def get(self, path: bytes) -> bytes | None:
        """Return the page at a path, or None."""
        return (
            self._late.get(path)
            or self._leaving.get(path)
            or self._buffer.get(store_keys.state_page_key(path))
        )

    def restore(self, height: Height) -> None:
        """Compute again the pages that were not written by block `height`. Raises Malformed."""
        self._late = late_pages(self._buffer.get, height)
        while self._buffer.get(store_keys.changed_key(height)) is not None:
            height = Height(height - 1)
        self._paged = self._left_at = height

    def change(
        self, height: Height, pages: Mapping[bytes, bytes], writes: dict[bytes, bytes]
    ) -> None:
        """Take the `pages` that the block at `height` changed when it set the state to `writes`."""
        self._late.update(pages)
        if not self._leaving and len(self._late) + height - self._paged >= self._late_max:
            self._leaving = dict(sorted(self._late.items(), key=_path))
            self._late, self._left_at = {}, height
        puts = {store_keys.changed_key(height): changed_keys(writes)}
        for _ in range(min(LEAVING * max(1, len(pages)), len(self._leaving))):
            path, page = self._leaving.popitem()
            puts[store_keys.state_page_key(path)] = page
        self._buffer.put_all(puts)
        if not self._leaving:
            self._whole_at(self._left_at)

    def write_all(self, height: Height, pages: Mapping[bytes, bytes]) -> None:
        """Write every page that waits, and these `pages`. height: of the newest block."""
        for path, page in (self._leaving | self._late | dict(pages)).items():
            self._buffer.put(store_keys.state_page_key(path), page)
        self._late, self._leaving, self._left_at = {}, {}, height
        self._whole_at(height)

    def _whole_at(self, height: Height) -> None:
        """Record that the buffer has every page as of a block."""
        for written in range(self._paged + 1, height + 1):
            self._buffer.delete(store_keys.changed_key(Height(written)))
        self._paged = height


STORE_NAME, STORE_VERSION = b"concordat-store/", 5
"""The layout of all stores of a node: `ledger.store_keys`, and the formats of its other stores."""


def marks(genesis: GenesisFile, tip: Tip, *, changed: int) -> dict[bytes, bytes]:
    """Return the marks of a store that begins at `tip`.

    changed: the last height up to there that may have changed the voters.
    """
    return {
        store_keys.FORMAT_MARK: b"%b%d" % (STORE_NAME, STORE_VERSION),
        store_keys.GENESIS_MARK: genesis.genesis_bytes,
        store_keys.TIP_MARK: tip.to_bytes(),
        store_keys.VOTERS_MARK: changed.to_bytes(8, "big") + tip.height.to_bytes(8, "big"),
    }


KNOWN_VALUES_MAX = 4_096
"""Limit of state values that stay in memory: every block reads settings and nodes."""


class Appended(msgspec.Struct, frozen=True):
    """The result of executing one entry: the block, its checkpoint and the voters before it."""

    block: ExecutedBlock
    checkpoint: Checkpoint
    voters_before: VoterSets


REQUESTING = ("grant.request", "grant.amend")
"""Kinds of records that wait for a decision."""


class Chain:
    """The executed ledger over a write buffer.

    view: the state as of the tip. begins: 0 if the blocks are whole. Else this node has joined with
    the state at this height, and earlier blocks may be missing (`node.replica.backfill`).

    Invariants: the buffer holds exactly genesis and the blocks 1 … tip.height, or those from
    `begins` on. No block above `unchanged_above` changed the voters. No block above
    `requested_height` requests or amends a grant.
    """

    __slots__ = (
        "_buffer",
        "_decoded",
        "_edge",
        "_genesis",
        "_known",
        "_ledger_id",
        "_nonces",
        "_pages",
        "_rules_known",
        "_state_tree",
        "begins",
        "requested_height",
        "tip",
        "unchanged_above",
        "view",
    )

    def __init__(
        self,
        genesis: GenesisFile,
        buffer: StoreView,
        *,
        nonces: NonceFilter,
        late_max: int,
        rules_known: int = RULES_KNOWN,
    ) -> None:
        """Open the ledger in the buffer's store, or start it from genesis.

        nonces: over the same store. late_max, rules_known: of `node.replica.settings`.
        Raises StoreCorrupt if the store holds another ledger or an older layout, StoreTooNew.
        """
        self._genesis = genesis
        self._ledger_id = genesis.ledger_id
        self._buffer = buffer
        self._nonces = nonces
        self._rules_known = rules_known
        self._pages = DirtyPages(buffer, late_max=late_max)
        self._state_tree = StateTree(self._pages.get)
        self._decoded: dict[bytes, Any] = {}
        self._known: dict[bytes, bytes | None] = {}
        self.view = _StateView(buffer, self._known)
        stored = buffer.get(store_keys.TIP_MARK)
        if stored is None:
            self.tip = self._found()
        else:
            self._check_marks()
            self.tip = parse_tip(stored)
            self._restore_pages()
        joined = buffer.get(store_keys.JOINED_MARK)
        self.begins = 0 if joined is None else parse_tip(joined).height
        self.unchanged_above = self._last_change()
        self.requested_height = self.tip.height
        self._edge = RightEdge.rebuild(TreeSize(self.tip.tree_size), leaf=self.leaf, tile=self.tile)

    def nonce_used(self, key: bytes, nonce: bytes) -> bool:
        """Return True if a record with this key and nonce is in the ledger."""
        stored = store_keys.nonce_key(key, nonce)
        return not self._nonces.is_new(stored) and self._buffer.get(stored) is not None

    def find(self, record: Record) -> RecordLocation | None:
        """Return the place of a record as `place_of` does, but faster if the record is new."""
        nonce = store_keys.nonce_key(record.header.key, record.header.nonce)
        return None if self._nonces.is_new(nonce) else self.place_of(record.record_id)

    def repeats_expired(self, record: Record) -> bool:
        """Return True if a record with the same key and nonce is in the ledger, and has expired.

        Nodes that joined by state may not know such a nonce (`node.replica.state_sync`).
        """
        nonce = store_keys.nonce_key(record.header.key, record.header.nonce)
        place = None if self._nonces.is_new(nonce) else self._buffer.get(nonce)
        if place is None:
            return False
        first = parse_leaf(self.leaf(LeafIndex(store_keys.read_number(place))))
        return first.header.valid_until_ms <= self.tip.time_ms

    def place_of(self, record_id: bytes) -> RecordLocation | None:
        """Return the place of a record, or None if it is not in the ledger."""
        return find_record(self._buffer.get, record_id)

    def execute(
        self,
        *,
        term: int,
        entry_hash: bytes,
        entry: Entry,
        candidates: Sequence[Candidate],
    ) -> Appended:
        """Execute the entry after the tip. Its block, leaves and state go to the buffer.

        Raises RulesUnknown, and changes nothing, if the block needs later rules.
        """
        before = self.tip
        block = execute_entry(
            ledger_id=self._ledger_id,
            tip=before,
            term=term,
            entry_hash=entry_hash,
            entry=entry,
            candidates=candidates,
            view=self.view,
            state_tree=self._state_tree,
            nonce_used=self.nonce_used,
            decoded=self._decoded,
            rules_known=self._rules_known,
        )
        if block.tip.voters != before.voters:
            self.unchanged_above = block.tip.height
        if any(record.header.kind in REQUESTING for record in block.accepted):
            self.requested_height = block.tip.height
        self._write(block)
        self.tip = block.tip
        return Appended(block, self.checkpoint(), before.voters)

    @property
    def lying_voters(self) -> int:
        """Number of voters that may lie, as genesis says (`ledger.checkpoints`)."""
        return self._genesis.genesis.lying_voters

    def checkpoint(self) -> Checkpoint:
        """Return the checkpoint at the end of the tip's block."""
        return Checkpoint(
            self._ledger_id, self.tip.height, self.tip.tree_size, self.tip.tree().root()
        )

    def checkpoint_at(self, height: Height) -> Checkpoint | None:
        """Return the checkpoint at the end of a block. None: it is not here, or `height` is 0."""
        if not max(1, self.begins) <= height <= self.tip.height:
            return None
        if height == self.tip.height:
            return self.checkpoint()
        after = self.header(Height(height + 1))
        return Checkpoint(self._ledger_id, height, after.tree_size, after.tree_root)

    def voters_at(self, height: Height) -> VoterSets:
        """Return the voters after the block at 0 ≤ height ≤ tip, or those of genesis before it."""
        if height == self.tip.height:
            return self.tip.voters
        if height <= self._genesis.genesis.height:
            return genesis_voters(self._genesis.genesis)
        return self.header(height).voters

    def changes_voters(self, height: Height) -> bool:
        """Return True if the block at 1 ≤ height ≤ tip changed the voters."""
        if height > self.unchanged_above:
            return False
        return self.voters_at(Height(height - 1)) != self.voters_at(height)

    def header(self, height: Height) -> BlockHeader:
        """Return the header of the block at 1 ≤ height ≤ tip. Raises StoreCorrupt if missing."""
        place = self._required(store_keys.block_key(height), f"block {height}")
        return parse_block_header(self.leaf(LeafIndex(store_keys.read_number(place))))

    def leaf(self, leaf_index: LeafIndex) -> bytes:
        """Return a leaf's data. Raises StoreCorrupt if it is missing."""
        return self._required(store_keys.leaf_key(leaf_index), f"leaf {leaf_index}")

    def tile(self, level: int, index: int) -> bytes:
        """Return a full tile. Raises StoreCorrupt if it is missing."""
        key = store_keys.tile_key(level=level, index=index)
        return self._required(key, f"tile {level}/{index}")

    def would_refuse(self, candidate: Candidate, *, time_ms: int) -> Refusal | None:
        """Return why the next block, at `time_ms` or later, would refuse this record, or None."""
        return self.trial(time_ms=time_ms).judge(candidate)

    def trial(self, *, time_ms: int) -> BlockExecution:
        """Return an execution of the next block, at `time_ms` or later, that is never written."""
        return BlockExecution(
            ledger_id=self._ledger_id,
            height=Height(self.tip.height + 1),
            time_ms=max(time_ms, self.tip.time_ms),
            view=self.view,
            voters=self.tip.voters,
            nonce_used=self.nonce_used,
            decoded=self._decoded.copy(),  # the trial's own writes must not reach the next block
        )

    def carry_over(self, genesis: GenesisFile) -> None:
        """Let the ledger that `genesis` founds begin at this one's tip, in the same buffer.

        This chain is of no use afterwards. Raises Malformed if the genesis does not follow from the
        state.
        """
        state = carried_state(genesis, self.view)
        update = self._state_tree.update(state)
        for key, value in state.items():
            self._buffer.put(store_keys.state_key(key), value)
        height = Height(self.tip.height)
        self._pages.write_all(height, update.pages)
        start = (height, 0, self.header(height).entry_hash)
        self._buffer.put(store_keys.FIRST_ENTRY_MARK, encode(start))
        self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
        self._mark(genesis, continued_tip(self.tip, genesis, state_root=update.root))

    def _write(self, block: ExecutedBlock) -> None:
        height = block.header.height.to_bytes(8, "big")
        puts: dict[bytes, bytes] = {}
        index = block.first_leaf_index
        for record in block.accepted:
            place = index.to_bytes(8, "big")
            header = record.header
            puts[store_keys.LEAF + place] = record.leaf_bytes
            puts[store_keys.record_key(record.record_id)] = place + height
            nonce = store_keys.nonce_key(header.key, header.nonce)
            puts[nonce] = place
            self._nonces.add(nonce)
            if record.attached is not None and header.attached is not None:
                puts[store_keys.ATTACHED + place] = record.attached
                if header.attached.form == "document":
                    key = store_keys.document_key(header.attached.digest)
                    if key not in puts and self._buffer.get(key) is None:
                        puts[key] = place
            index = LeafIndex(index + 1)
        puts[store_keys.leaf_key(index)] = block.header_bytes
        puts[store_keys.BLOCK + height] = index.to_bytes(8, "big")
        for key, value in block.writes.items():
            puts[store_keys.state_key(key)] = value
            self._known.pop(key, None)
        lists: dict[bytes, bytes] = {}
        for list_key, number, item in block.list_items:
            list_place = lists.get(list_key)
            if list_place is None:
                list_place = lists[list_key] = place_of(list_key)
            puts[store_keys.list_item_key(list_place, number=number)] = item
        for level, tile_index, tile in self._edge.extend(block.leaf_hashes):
            puts[store_keys.tile_key(level=level, index=tile_index)] = tile
        puts[store_keys.TIP_MARK] = block.tip.to_bytes()
        puts[store_keys.VOTERS_MARK] = self.unchanged_above.to_bytes(8, "big") + height
        self._buffer.put_all(puts)
        self._pages.change(block.height, block.pages, block.writes)

    def _restore_pages(self) -> None:
        """Compute again the pages that had not been written. Raises StoreCorrupt."""
        try:
            self._pages.restore(Height(self.tip.height))
            root = self._state_tree.root()
        except Malformed as error:
            raise StoreCorrupt(str(error)) from None
        if root != self.tip.state_root:
            raise StoreCorrupt("the state tree has another root than the tip's")

    def _found(self) -> Tip:
        if self._buffer.get(store_keys.JOINING_MARK) is not None:
            raise StoreCorrupt(
                "the store has a part of a state, whose copy was interrupted",
                remedy="Start the node: it begins the copy anew.",
            )
        if self._genesis.before is not None:
            raise StoreCorrupt(
                "this ledger continues an older one, which is not in the store",
                remedy="`concordat-node continue genesis.json --from URL --token TOKEN` fetches it "
                "from the node of any member.",
            )
        state = genesis_state(self._genesis.genesis)
        update = self._state_tree.update(state)
        for key, value in state.items():
            self._buffer.put(store_keys.state_key(key), value)
        for path, page in update.pages.items():
            self._buffer.put(store_keys.state_page_key(path), page)
        return self._mark(self._genesis, genesis_tip(self._genesis, state_root=update.root))

    def _mark(self, genesis: GenesisFile, tip: Tip) -> Tip:
        """Write the marks of a ledger that begins at `tip`. Returns the tip."""
        self._buffer.put_all(marks(genesis, tip, changed=tip.height))
        return tip

    def _last_change(self) -> int:
        """Return a height above which no block changed the voters. The default is the tip's."""
        mark = self._buffer.get(store_keys.VOTERS_MARK) or b""
        is_newest = mark[8:] == self.tip.height.to_bytes(8, "big")
        return store_keys.read_number(mark[:8]) if is_newest else self.tip.height

    def _check_marks(self) -> None:
        name, _, number = (self._buffer.get(store_keys.FORMAT_MARK) or b"").rpartition(b"/")
        if name + b"/" != STORE_NAME or not number.isdigit():
            raise StoreCorrupt("the store does not say which version wrote it")
        if int(number) > STORE_VERSION:
            raise StoreTooNew(int(number), known=STORE_VERSION)
        if int(number) < STORE_VERSION:
            raise StoreCorrupt(
                f"the store has layout {int(number)}, and this version reads {STORE_VERSION}",
                remedy="It was written before 0.1.0. Use the version that wrote it, or found a new "
                "ledger.",
            )
        if self._buffer.get(store_keys.GENESIS_MARK) != self._genesis.genesis_bytes:
            raise StoreCorrupt(
                "the store holds another ledger than this genesis starts",
                remedy="Is this the right genesis file, and the right data folder? Correct "
                "node.genesis or node.data; the node's key is as good as before.",
            )

    def _required(self, key: bytes, what: str) -> bytes:
        value = self._buffer.get(key)
        if value is None:
            raise StoreCorrupt(f"{what} is missing")
        return value


class LedgerClock:
    """This node's clock, but never before the newest block: the earliest time of the next block.

    It dates records and judges grants. If clocks that were ahead are set right, the ledger's time
    stands still until they have caught up with it (docs/internals/decisions/0017).
    """

    def __init__(self, clock: Clock, chain: Chain) -> None:
        self._clock = clock
        self._chain = chain

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""
        return max(self._clock.now_ms(), self._chain.tip.time_ms)

    @property
    def ahead_ms(self) -> int:
        """Milliseconds by which the newest block is ahead of this node's clock, 0 if it is not."""
        return max(0, self._chain.tip.time_ms - self._clock.now_ms())


class _StateView:
    """The contracts' view of the state over the buffer.

    known: values that were read already, None for keys without one. The chain removes what a block
    changes.
    """

    __slots__ = ("_buffer", "_known")

    def __init__(self, buffer: StoreView, known: dict[bytes, bytes | None]) -> None:
        self._buffer = buffer
        self._known = known

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        if key not in self._known:
            if len(self._known) >= KNOWN_VALUES_MAX:
                self._known.clear()
            self._known[key] = self._buffer.get(store_keys.state_key(key))
        return self._known[key]
