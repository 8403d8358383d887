"""One node's copy of the ledger: executes entries in order and stores the results.

Everything written here is derived from the blocks (see `ledger.store_keys` for the layout), so an
auditor can recompute every key and value. A Merkle tile is written once, when it is full. The
tree's incomplete right edge stays in memory and is rebuilt from the leaves at startup.
"""

from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Any

import msgspec

from contracts.consortium import RULES_SUPPORTED, genesis_state, genesis_voters
from contracts.refusals import Refusal
from contracts.state_machine import (
    BlockExecution,
    Candidate,
    ExecutedBlock,
    Tip,
    execute_entry,
    genesis_tip,
    parse_tip,
    successor_tip,
)
from contracts.successor_ledger import successor_state_writes
from ledger import store_keys
from ledger.blocks import BlockHeader, Entry, VoterSets, parse_block_header
from ledger.checkpoints import Checkpoint
from ledger.codec import encode
from ledger.errors import Malformed, check_version
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.state_tree import StateTree, changed_keys, unflushed_pages
from ledger.store_keys import STORE_VERSION, RecordLocation, find_record, hash_key
from ledger.tree import RightEdge
from ledger.types import Height, LeafIndex, TreeSize
from node.errors import UnsupportedVersion
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.ports import Clock
from node.replication.replica.write_buffer import WriteBuffer

FLUSH_FACTOR = 4
"""Pages that a block flushes per page that it changed, or in total if it changed none."""

_by_path = itemgetter(0)
"""Sort key for (path, page) pairs. A path starts with its depth."""


class DirtyPages:
    """A write-back cache for pages of the state tree.

    Pages are written long after they change, a few at a time. `ledger.state_tree` explains why, and
    recomputes the pages that a crash loses. A flush starts once dirty pages and unflushed blocks
    together reach `dirty_pages_max`. Each block then writes four times as many pages as it changed,
    so no block writes them all, and the flush ends before the limit is reached again.

    The deepest pages are flushed first, so after a crash no stored page is newer than a page below
    it. A branch slot thus always has its child page, with every key that was there.
    Recovery only has to reapply the keys that changed since.

    Invariants: the latest version of a page is in `_dirty`, else in `_flushing`, else in the
    buffer. The buffer has every page as of `_flushed_height` or later. `_flushing` holds pages as
    of `_flushing_height`.
    """

    __slots__ = (
        "_buffer",
        "_dirty",
        "_dirty_pages_max",
        "_flushed_height",
        "_flushing",
        "_flushing_height",
    )

    def __init__(self, buffer: WriteBuffer, *, dirty_pages_max: int) -> None:
        self._buffer = buffer
        self._dirty: dict[bytes, bytes] = {}
        self._flushing: dict[bytes, bytes] = {}
        self._dirty_pages_max = dirty_pages_max
        self._flushed_height = self._flushing_height = Height(0)

    def get(self, path: bytes) -> bytes | None:
        """Return the page at a path, or None."""
        return (
            self._dirty.get(path)
            or self._flushing.get(path)
            or self._buffer.get(store_keys.state_page_key(path))
        )

    def restore(self, height: Height) -> None:
        """Recompute the pages that were still unwritten at `height`. May raise Malformed."""
        self._dirty = unflushed_pages(self._buffer.get, height)
        while self._buffer.get(store_keys.changed_key(height)) is not None:
            height = Height(height - 1)
        self._flushed_height = self._flushing_height = height

    def update(
        self, height: Height, pages: Mapping[bytes, bytes], writes: dict[bytes, bytes]
    ) -> None:
        """Record the `pages` that the block at `height` changed by applying `writes`."""
        self._dirty.update(pages)
        if (
            not self._flushing
            and len(self._dirty) + height - self._flushed_height >= self._dirty_pages_max
        ):
            self._flushing = dict(sorted(self._dirty.items(), key=_by_path))
            self._dirty, self._flushing_height = {}, height
        puts = {store_keys.changed_key(height): changed_keys(writes)}
        for _ in range(min(FLUSH_FACTOR * max(1, len(pages)), len(self._flushing))):
            path, page = self._flushing.popitem()
            puts[store_keys.state_page_key(path)] = page
        self._buffer.put_all(puts)
        if not self._flushing:
            self._mark_flushed(self._flushing_height)

    def flush_all(self, height: Height, pages: Mapping[bytes, bytes]) -> None:
        """Write all dirty pages and `pages`, as of the latest block at `height`."""
        for path, page in (self._flushing | self._dirty | dict(pages)).items():
            self._buffer.put(store_keys.state_page_key(path), page)
        self._dirty, self._flushing, self._flushing_height = {}, {}, height
        self._mark_flushed(height)

    def _mark_flushed(self, height: Height) -> None:
        """Record that the buffer has every page as of the block at `height`."""
        for flushed_height in range(self._flushed_height + 1, height + 1):
            self._buffer.delete(store_keys.changed_key(Height(flushed_height)))
        self._flushed_height = height


CACHED_VALUES_MAX = 4_096
"""Maximum number of cached state values. Every block reads the settings and the nodes."""


class AppendedBlock(msgspec.Struct, frozen=True):
    """The result of executing one entry: the block, its checkpoint and the voters before it."""

    block: ExecutedBlock
    checkpoint: Checkpoint
    voters_before: VoterSets


GRANT_REQUEST_KINDS = ("grant.request", "grant.amend", "policy.publish")
"""Record kinds after which a policy may have a grant request to decide."""


class Chain:
    """The executed ledger, stored through a write buffer.

    Invariant: the buffer holds exactly genesis and the blocks 1 … tip.height.

    Attributes:
        view: The state as of the tip.
        voter_change_height: No block above this height changed the voters.
        grant_request_height: No block above this height requests or amends a grant.
    """

    __slots__ = (
        "_buffer",
        "_decoded",
        "_genesis",
        "_ledger_id",
        "_nonces",
        "_pages",
        "_right_edge",
        "_rules_version_max",
        "_state_cache",
        "_state_tree",
        "grant_request_height",
        "tip",
        "view",
        "voter_change_height",
    )

    def __init__(
        self,
        genesis: GenesisFile,
        buffer: WriteBuffer,
        *,
        nonces: NonceFilter,
        dirty_pages_max: int,
        rules_version_max: int = RULES_SUPPORTED,
    ) -> None:
        """Open the ledger in the buffer's store, or initialize it from genesis.

        Args:
            nonces: A filter over the same store.
            dirty_pages_max: See `ReplicaSettings`.
            rules_version_max: See `ReplicaSettings`.

        Raises:
            StoreCorrupt: The store holds a different ledger.
            UnsupportedVersion: Another version wrote the store.
        """
        self._genesis = genesis
        self._ledger_id = genesis.ledger_id
        self._buffer = buffer
        self._nonces = nonces
        self._rules_version_max = rules_version_max
        self._pages = DirtyPages(buffer, dirty_pages_max=dirty_pages_max)
        self._state_tree = StateTree(self._pages.get)
        self._decoded: dict[bytes, Any] = {}
        self._state_cache: dict[bytes, bytes | None] = {}
        self.view = _StateView(buffer, self._state_cache)
        stored = buffer.get(store_keys.TIP_MARK)
        if stored is None:
            self.tip = self._init_from_genesis()
        else:
            self._check_metadata()
            self.tip = parse_tip(stored)
            self._restore_pages()
        self.voter_change_height = self._load_voter_change_height()
        self.grant_request_height = self.tip.height
        self._right_edge = RightEdge.rebuild(
            TreeSize(self.tip.tree_size), leaf=self.leaf, tile=self.tile
        )

    def nonce_used(self, key: bytes, nonce: bytes) -> bool:
        """Return True if a record with this key and nonce is in the ledger."""
        nonce_key = store_keys.nonce_key(key, nonce)
        return not self._nonces.is_new(nonce_key) and self._buffer.get(nonce_key) is not None

    def find(self, record: Record) -> RecordLocation | None:
        """Like `locate`, but uses the nonce filter to skip the store lookup for a new record."""
        nonce = store_keys.nonce_key(record.header.key, record.header.nonce)
        return None if self._nonces.is_new(nonce) else self.locate(record.record_id)

    def locate(self, record_id: bytes) -> RecordLocation | None:
        """Return the location of a record, or None if it is not in the ledger."""
        return find_record(self._buffer.get, record_id)

    def execute(
        self,
        *,
        term: int,
        entry_hash: bytes,
        entry: Entry,
        candidates: Sequence[Candidate],
    ) -> AppendedBlock:
        """Execute the entry after the tip, and write its block, leaves and state to the buffer.

        Raises:
            UnsupportedRules: The block needs a later rules version. Nothing was changed.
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
            rules_supported=self._rules_version_max,
        )
        if block.tip.voters != before.voters:
            self.voter_change_height = block.tip.height
        if any(record.header.kind in GRANT_REQUEST_KINDS for record in block.accepted):
            self.grant_request_height = block.tip.height
        self._write(block)
        self.tip = block.tip
        return AppendedBlock(block, self.checkpoint(), before.voters)

    @property
    def byzantine_voters(self) -> int:
        """Number of Byzantine voters to tolerate, as set in genesis (`ledger.checkpoints`)."""
        return self._genesis.genesis.byzantine_voters

    def checkpoint(self) -> Checkpoint:
        """Return the checkpoint at the end of the tip's block."""
        return Checkpoint(
            self._ledger_id, self.tip.height, self.tip.tree_size, self.tip.tree().root()
        )

    def checkpoint_at(self, height: Height) -> Checkpoint | None:
        """Return the checkpoint after a block, or None if `height` is 0 or above the tip."""
        if not 1 <= height <= self.tip.height:
            return None
        if height == self.tip.height:
            return self.checkpoint()
        next_header = self.header(Height(height + 1))
        return Checkpoint(self._ledger_id, height, next_header.tree_size, next_header.tree_root)

    def voters_at(self, height: Height) -> VoterSets:
        """Return the voters after the block at 0 ≤ height ≤ tip, or else the genesis voters."""
        if height == self.tip.height:
            return self.tip.voters
        if height <= self._genesis.genesis.height:
            return genesis_voters(self._genesis.genesis)
        return self.header(height).voters

    def changes_voters(self, height: Height) -> bool:
        """Return True if the block at 1 ≤ height ≤ tip changed the voters."""
        if height > self.voter_change_height:
            return False
        return self.voters_at(Height(height - 1)) != self.voters_at(height)

    def header(self, height: Height) -> BlockHeader:
        """Return the header of the block at 1 ≤ height ≤ tip. Raises StoreCorrupt if missing."""
        encoded_index = self._get_required(store_keys.block_key(height), f"block {height}")
        return parse_block_header(self.leaf(LeafIndex(store_keys.read_number(encoded_index))))

    def leaf(self, leaf_index: LeafIndex) -> bytes:
        """Return a leaf's data. Raises StoreCorrupt if it is missing."""
        return self._get_required(store_keys.leaf_key(leaf_index), f"leaf {leaf_index}")

    def tile(self, level: int, index: int) -> bytes:
        """Return a full tile. Raises StoreCorrupt if it is missing."""
        key = store_keys.tile_key(level=level, index=index)
        return self._get_required(key, f"tile {level}/{index}")

    def find_record_refusal(self, candidate: Candidate, *, time_ms: int) -> Refusal | None:
        """Return why the next block, at `time_ms` or later, would refuse this record, or None."""
        return self.dry_run(time_ms=time_ms).execute_record(candidate)

    def dry_run(self, *, time_ms: int) -> BlockExecution:
        """Return a dry run of the next block, at `time_ms` or later. It is never stored."""
        return BlockExecution(
            ledger_id=self._ledger_id,
            height=Height(self.tip.height + 1),
            time_ms=max(time_ms, self.tip.time_ms),
            view=self.view,
            voters=self.tip.voters,
            nonce_used=self.nonce_used,
            decoded=self._decoded.copy(),  # isolate the dry run's writes from the next block
        )

    def start_successor(self, genesis: GenesisFile) -> None:
        """Start the successor ledger `genesis` at this ledger's tip, in the same buffer.

        This chain must not be used afterwards.

        Raises:
            Malformed: The genesis does not follow from the current state.
        """
        state = successor_state_writes(genesis, self.view)
        update = self._state_tree.update(state)
        for key, value in state.items():
            self._buffer.put(store_keys.state_key(key), value)
        height = Height(self.tip.height)
        self._pages.flush_all(height, update.pages)
        start = (height, 0, self.header(height).entry_hash)
        self._buffer.put(store_keys.FIRST_ENTRY_MARK, encode(start))
        self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
        self._write_metadata(genesis, successor_tip(self.tip, genesis, state_root=update.root))

    def _write(self, block: ExecutedBlock) -> None:
        height = block.header.height.to_bytes(8, "big")
        puts: dict[bytes, bytes] = {}
        index = block.first_leaf_index
        for record in block.accepted:
            encoded_index = index.to_bytes(8, "big")
            header = record.header
            puts[store_keys.LEAF + encoded_index] = record.leaf_bytes
            puts[store_keys.record_key(record.record_id)] = encoded_index + height
            nonce = store_keys.nonce_key(header.key, header.nonce)
            puts[nonce] = encoded_index
            self._nonces.add(nonce)
            if record.attached is not None and header.attached is not None:
                puts[store_keys.ATTACHED + encoded_index] = record.attached
                if header.attached.form == "document":
                    key = store_keys.document_key(header.attached.digest)
                    if key not in puts and self._buffer.get(key) is None:
                        puts[key] = encoded_index
            index = LeafIndex(index + 1)
        puts[store_keys.leaf_key(index)] = block.header_bytes
        puts[store_keys.BLOCK + height] = index.to_bytes(8, "big")
        for key, value in block.writes.items():
            puts[store_keys.state_key(key)] = value
            self._state_cache.pop(key, None)
        list_hashes: dict[bytes, bytes] = {}
        for list_key, number, item in block.list_items:
            list_hash = list_hashes.get(list_key)
            if list_hash is None:
                list_hash = list_hashes[list_key] = hash_key(list_key)
            puts[store_keys.list_item_key(list_hash, number=number)] = item
        for level, tile_index, tile in self._right_edge.extend(block.leaf_hashes):
            puts[store_keys.tile_key(level=level, index=tile_index)] = tile
        puts[store_keys.TIP_MARK] = block.tip.to_bytes()
        puts[store_keys.VOTERS_MARK] = self.voter_change_height.to_bytes(8, "big")
        self._buffer.put_all(puts)
        self._pages.update(block.height, block.pages, block.writes)

    def _restore_pages(self) -> None:
        """Recompute the unwritten state pages. Raises StoreCorrupt if that fails."""
        try:
            self._pages.restore(Height(self.tip.height))
            root = self._state_tree.root()
        except Malformed as error:
            raise StoreCorrupt(str(error)) from None
        if root != self.tip.state_root:
            raise StoreCorrupt("the root of the state tree does not match the tip")

    def _init_from_genesis(self) -> Tip:
        if self._genesis.predecessor is not None:
            raise StoreCorrupt(
                "this is a successor ledger, and its predecessor is not in the store",
                remedy=(
                    "Fetch it from any member's node with `concordat-node recover-ledger "
                    "genesis.json --from URL --token TOKEN`."
                ),
            )
        state = genesis_state(self._genesis.genesis)
        update = self._state_tree.update(state)
        for key, value in state.items():
            self._buffer.put(store_keys.state_key(key), value)
        for path, page in update.pages.items():
            self._buffer.put(store_keys.state_page_key(path), page)
        return self._write_metadata(
            self._genesis, genesis_tip(self._genesis, state_root=update.root)
        )

    def _write_metadata(self, genesis: GenesisFile, tip: Tip) -> Tip:
        self._buffer.put_all(
            {
                store_keys.FORMAT_MARK: store_keys.encode_store_version(STORE_VERSION),
                store_keys.GENESIS_MARK: genesis.genesis_bytes,
                store_keys.TIP_MARK: tip.to_bytes(),
                store_keys.VOTERS_MARK: tip.height.to_bytes(8, "big"),
            }
        )
        return tip

    def _load_voter_change_height(self) -> int:
        """Return a height above which no block changed the voters, by default the tip's."""
        mark = self._buffer.get(store_keys.VOTERS_MARK)
        return self.tip.height if mark is None else store_keys.read_number(mark)

    def _check_metadata(self) -> None:
        check_store_version(self._buffer.get)
        if self._buffer.get(store_keys.GENESIS_MARK) != self._genesis.genesis_bytes:
            raise StoreCorrupt(
                "the store holds a different ledger than this genesis file defines",
                remedy=(
                    "Check that node.genesis and node.data point to the right genesis file and "
                    "data directory. The node's key is still usable."
                ),
            )

    def _get_required(self, key: bytes, what: str) -> bytes:
        value = self._buffer.get(key)
        if value is None:
            raise StoreCorrupt(f"{what} is missing")
        return value


def check_store_version(get: store_keys.Get) -> None:
    """Raise UnsupportedVersion or StoreCorrupt unless the store has this version's layout."""
    version = store_keys.read_store_version(get)
    if version is None:
        raise StoreCorrupt("the store does not record which version wrote it")
    check_version("this node's store", version, STORE_VERSION, UnsupportedVersion)


class LedgerClock:
    """The earliest possible time of the next block: the local clock, but never before the tip.

    Used to timestamp records and evaluate grants. After fast clocks are corrected, ledger time does
    not advance until they have caught up with it (docs/internals/decisions/0017).
    """

    def __init__(self, clock: Clock, chain: Chain) -> None:
        self._clock = clock
        self._chain = chain

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""
        return max(self._clock.now_ms(), self._chain.tip.time_ms)

    @property
    def ahead_ms(self) -> int:
        """Milliseconds by which the latest block is ahead of this node's clock, or 0."""
        return max(0, self._chain.tip.time_ms - self._clock.now_ms())


class _StateView:
    """The contracts' view of the state, with a read-through cache over the buffer.

    The cache holds None for absent keys. The chain invalidates the keys that a block changes.
    """

    __slots__ = ("_buffer", "_cache")

    def __init__(self, buffer: WriteBuffer, cache: dict[bytes, bytes | None]) -> None:
        self._buffer = buffer
        self._cache = cache

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        if key not in self._cache:
            if len(self._cache) >= CACHED_VALUES_MAX:
                self._cache.clear()
            self._cache[key] = self._buffer.get(store_keys.state_key(key))
        return self._cache[key]
