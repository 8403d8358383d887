"""State sync: a new node copies a snapshot of the state at a certified block and starts there.

    genesis ── voter changes ──> certificate ──> block ──> state root ──> pages ──> values
                                                   └─────> tree root ───> recent leaves

`SnapshotSource` is the serving side and reads one snapshot of a member's store. `StateSync` is the
new node's side. It trusts nothing and verifies every row against the block. Rows arrive in this
order, sorted by key within each kind:

| rows                       | needed                         | verified against                 |
|----------------------------|--------------------------------|----------------------------------|
| tiles of the tree's edge   | to append leaves               | the certified tree               |
| leaves of the last day     | to refuse reused nonces        | the certified tree, at their end |
| pages of the state tree    | to compute the next state root | the parent page, immediately     |
| state values               | by the contracts               | their page, immediately          |
| items of the state's lists | by applications                | their page, at each list's end   |

An interrupted sync starts over (`clear_ledger`). `node.replication.replica.backfill` fetches
earlier blocks.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from hashlib import sha256
from heapq import merge
from itertools import islice, takewhile
from typing import Annotated

import msgspec
from msgspec import Meta

from consensus import LogPosition
from consensus.ready import PendingWrite
from contracts.consortium import SETTINGS, genesis_voters
from contracts.state_machine import Tip, parse_tip, tip_after
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import (
    BLOCK_HEADER_BYTES_MAX,
    BlockHeader,
    VoterSets,
    parse_any_leaf,
    parse_block_header,
)
from ledger.checkpoints import (
    CERTIFICATE_BYTES_MAX,
    Certificate,
    check_signers,
    cosignature_message,
    parse_certificate,
    required_sets,
)
from ledger.codec import Decoder, Format
from ledger.errors import CertificateRefused, Malformed
from ledger.genesis import GenesisFile
from ledger.proofs import check_consistency
from ledger.quotas import GenerationalCache
from ledger.records import record_of_leaf
from ledger.state_tree import (
    Page,
    Slots,
    nibble,
    parse_page,
    path_of,
    unflushed_pages,
)
from ledger.store_keys import Get, find_header, hash_key, prefix_end, read_leaf, read_number
from ledger.tree import (
    EMPTY_LIST,
    TILE_ROOTS_MAX,
    TILE_WIDTH,
    CompactRange,
    NodeReader,
    TileRoots,
    compact_range,
    consistency_proof,
    edge_tiles,
    extend_range,
    leaf_hash,
    node_reader,
    parse_list_head,
)
from ledger.types import Hash, Height, LeafIndex, Natural, TreeSize
from node.replication.replica.chain import initial_metadata
from node.replication.replica.ports import SignatureChecker, StoreReader
from node.replication.replica.raft import RaftLog
from node.replication.replica.write_buffer import WriteBuffer

REPLAY_WINDOW_MS = SETTINGS["record-window-ms"].maximum + SETTINGS["record-skew-ms"].maximum
"""Time after which a record in a block cannot be replayed, because it has expired."""

ROWS_MAX = 10_000
ROWS_BYTES_MAX = 1024 * 1024
"""Limits on the rows in one response. A single larger row is still sent.

Every response but the last must reach one of the limits. Otherwise a member could stall a new node
indefinitely by sending one row at a time.
"""

VOTER_CHANGES_MAX = 10_000
"""Maximum number of voter changes between genesis and the snapshot."""

LIST_ITEM_BYTES_MAX = 4_096
"""Maximum size of a list item. Ids and names are shorter."""

LIST_PREFIX = b"list/"
"""The prefix of state keys whose values are list heads."""

_KINDS = (
    store_keys.TILE,
    store_keys.LEAF,
    store_keys.STATE_PAGE,
    store_keys.STATE_VALUE,
    store_keys.LIST_ITEM,
)

Hashes = Annotated[tuple[Hash, ...], Meta(max_length=64)]


class CoveredBlock(Format, frozen=True):
    """A block header with a proof that a certificate covers it.

    Attributes:
        before: Compact range over all leaves before the header.
        certificate: The certificate of this block or a later one.
        path: RFC 9162 consistency proof from the tree after the block to the certificate's tree.
    """

    header: Annotated[bytes, Meta(max_length=BLOCK_HEADER_BYTES_MAX)]
    before: Hashes
    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    path: Annotated[tuple[Hash, ...], Meta(max_length=128)]


class StateOffer(Format, frozen=True):
    """A state snapshot that a member offers.

    Attributes:
        block: The block at which the snapshot was taken.
        changes: The blocks that changed the voters, by ascending height.
        first_leaf: Index of the first leaf that will be sent.
        before_first: Compact range over the leaves before `first_leaf`.
    """

    block: CoveredBlock
    changes: Annotated[tuple[CoveredBlock, ...], Meta(max_length=VOTER_CHANGES_MAX)]
    first_leaf: Natural
    before_first: Hashes


class RowsRequest(Format, frozen=True):
    """A request for the next rows of a snapshot.

    Attributes:
        height: The height of the snapshot.
        after: Key of the last row received, or empty in the first request.
    """

    height: Natural
    after: Annotated[bytes, Meta(max_length=4096)]


Row = tuple[bytes, bytes]
"""A store key and its value."""

OFFER: Decoder[StateOffer] = Decoder(StateOffer, what="snapshot offer", bytes_max=16 * 1024 * 1024)
ROWS_REQUEST: Decoder[RowsRequest] = Decoder(
    RowsRequest, what="snapshot rows request", bytes_max=8192
)
ROWS: Decoder[tuple[Row, ...]] = Decoder(
    tuple[Row, ...], what="snapshot rows", bytes_max=16 * 1024 * 1024
)


class SnapshotSource:
    """Serves the state in a snapshot of a member's store, with what the next block needs."""

    def __init__(self, reader: StoreReader) -> None:
        """Recompute the state pages that were not yet written, which takes up to a second."""
        self._reader = reader
        stored = reader.get(store_keys.TIP_MARK)
        assert stored is not None, "the store holds a ledger"
        self.tip = parse_tip(stored)
        dirty = unflushed_pages(reader.get, Height(self.tip.height))
        self._dirty_pages = {store_keys.state_page_key(path): page for path, page in dirty.items()}
        self._dirty_keys = sorted(self._dirty_pages)
        self._tile_keys = [
            store_keys.tile_key(level=level, index=index)
            for level, index in edge_tiles(TreeSize(self.tip.tree_size))
        ]
        heads = store_keys.state_key(LIST_PREFIX)
        self._list_prefixes = sorted(
            store_keys.LIST_ITEM + hash_key(key[1:])
            for key, _ in reader.scan(heads, prefix_end(heads))
        )
        self._first_leaf_index = self._find_first_leaf()

    def offer(self, later: StoreReader, certificate: Certificate) -> StateOffer:
        """Return the offer for this snapshot.

        Args:
            later: A store snapshot that contains the certificate's block.
            certificate: The certificate of this snapshot's block or a later one.
        """
        tree = _Tree(later, TreeSize(certificate.tree_size))
        certificates = (
            parse_certificate(value)
            for _, value in later.scan(store_keys.CERTIFICATE, prefix_end(store_keys.CERTIFICATE))
        )
        changes = tuple(
            tree.prove_block(stored.height, stored)
            for stored in certificates
            if stored.height <= certificate.height and _changes_voters(later, stored.height)
        )
        before = tree.range(TreeSize(self._first_leaf_index)).hashes
        return StateOffer(
            tree.prove_block(self.tip.height, certificate), changes, self._first_leaf_index, before
        )

    def rows(self, after: bytes) -> tuple[Row, ...]:
        """Return the next rows after the key `after`. An empty result marks the end."""
        batch: list[Row] = []
        size = 0
        for kind in _KINDS[_KINDS.index(after[:1]) if after[:1] in _KINDS else 0 :]:
            for row in self._rows(kind, after + b"\x00" if after[:1] == kind else kind):
                batch.append(row)
                size += len(row[1])
                if len(batch) >= ROWS_MAX or size >= ROWS_BYTES_MAX:
                    return tuple(batch)
        return tuple(batch)

    def _rows(self, kind: bytes, start: bytes) -> Iterator[Row]:
        """Yield the rows of one kind, starting at the key `start`."""
        scan = self._reader.scan
        match kind:
            case store_keys.TILE:
                for key in self._tile_keys[bisect_left(self._tile_keys, start) :]:
                    tile = self._reader.get(key)
                    assert tile is not None, "the ledger holds every full tile"
                    yield key, tile
            case store_keys.LEAF:
                yield from scan(
                    max(start, store_keys.leaf_key(LeafIndex(self._first_leaf_index))),
                    prefix_end(kind),
                )
            case store_keys.STATE_PAGE:
                dirty = self._dirty_keys[bisect_left(self._dirty_keys, start) :]
                stored = (
                    row for row in scan(start, prefix_end(kind)) if row[0] not in self._dirty_pages
                )
                yield from merge(((key, self._dirty_pages[key]) for key in dirty), stored)
            case store_keys.LIST_ITEM:
                for prefix in self._list_prefixes[bisect_left(self._list_prefixes, start[:33]) :]:
                    yield from scan(max(start, prefix), prefix_end(prefix))
            case _:
                yield from scan(start, prefix_end(kind))

    def _find_first_leaf(self) -> int:
        """Return the index of the first leaf that a new node needs.

        It needs the previous block's header, the last header before the replay window, and the
        leaves after the last full tile.
        """
        tip, get = self.tip, self._reader.get
        before = find_header(get, tip.height - 1)
        recent = _first_leaf_since(get, tip.height, max(0, tip.time_ms - REPLAY_WINDOW_MS))
        return max(0, min(before or 0, recent - 1, tip.tree_size - tip.tree_size % TILE_WIDTH))


class _Tree:
    """A store's Merkle tree at a given size."""

    def __init__(self, reader: StoreReader, size: TreeSize) -> None:
        self._get = reader.get
        self._size = size
        self._roots: TileRoots = GenerationalCache(TILE_ROOTS_MAX)
        self._nodes = self._nodes_of(size)

    def range(self, size: TreeSize) -> CompactRange:
        """Return the compact range over the first `size` leaves."""
        return compact_range(self._nodes, size)

    def prove_block(self, height: int, certificate: Certificate) -> CoveredBlock:
        """Return a block's header with its proof against its own or a later certificate."""
        header_index = find_header(self._get, height)
        assert header_index is not None, "the ledger holds every block up to its last"
        nodes, size = self._nodes, TreeSize(certificate.tree_size)
        if size != self._size:
            nodes = self._nodes_of(size)
        path = consistency_proof(nodes, old_size=TreeSize(header_index + 1), new_size=size)
        header = read_leaf(self._get, header_index)
        return CoveredBlock(
            header,
            compact_range(nodes, TreeSize(header_index)).hashes,
            certificate.to_bytes(),
            path,
        )

    def _nodes_of(self, size: TreeSize) -> NodeReader:
        return node_reader(size, leaf=self._leaf, tile=self._tile, roots=self._roots)

    def _leaf(self, index: LeafIndex) -> bytes:
        return read_leaf(self._get, index)

    def _tile(self, level: int, index: int) -> bytes:
        tile = self._get(store_keys.tile_key(level=level, index=index))
        assert tile is not None, "the ledger holds every full tile"
        return tile


def _changes_voters(reader: StoreReader, height: int) -> bool:
    """Return True if the block at `height` changed the voters. The first block cannot."""
    header_indexes = [
        find_header(reader.get, block_height) for block_height in (height - 1, height)
    ]
    before, after = (
        None if index is None else parse_block_header(read_leaf(reader.get, index)).voters
        for index in header_indexes
    )
    return before is not None and before != after


class StateSync:
    """Verifies an offered snapshot and copies it into a new node's empty store.

    Attributes:
        header: The header of the snapshot's block.
        tip: The tip after that block.
        last_key: Key of the last row received, for the next request.
    """

    def __init__(
        self,
        genesis: GenesisFile,
        buffer: WriteBuffer,
        offer: StateOffer,
        verify_signature: SignatureChecker,
        anchor: Anchor | None = None,
    ) -> None:
        """Verify the offer, raising the same errors as `verify_offer`."""
        self._genesis = genesis
        self._buffer = buffer
        self.tip, self.header, self._voter_change_height = verify_offer(
            genesis, offer, verify_signature, anchor
        )
        self.last_key = b""
        self._saw_last_response = False
        self._remaining_kinds = list(_KINDS)
        size = TreeSize(self.tip.tree_size)
        self._tiles = edge_tiles(size)
        if (
            offer.first_leaf > size - size % TILE_WIDTH
            or len(offer.before_first) != offer.first_leaf.bit_count()
        ):
            raise Malformed("snapshot offer", "leaves are missing")
        self._next_leaf_index = offer.first_leaf
        self._hashes = list(offer.before_first)
        self._complete_since_ms = 0 if offer.first_leaf == 0 else None
        self._header_count = 0
        self._pages_expected = 1
        self._values_expected = self._lists_expected = self._items_expected = 0
        self._page_cache: GenerationalCache[bytes, Slots] = GenerationalCache(4_096)
        self._list_hash, self._list_head = b"", EMPTY_LIST

    def add_rows(self, rows: Sequence[Row]) -> bool:
        """Verify and store the next rows. Returns False at the end, when the copy is complete.

        Raises:
            Malformed: The rows do not belong to the snapshot. The store must then be cleared.
        """
        try:
            return self._add_rows(rows)
        except (ValueError, IndexError):
            raise Malformed("snapshot rows", "a key has the wrong length") from None

    def _add_rows(self, rows: Sequence[Row]) -> bool:
        if rows and self._saw_last_response:
            raise Malformed("snapshot rows", "a response before the last is too small")
        size = sum(len(value) for _, value in rows)
        self._saw_last_response = len(rows) < ROWS_MAX and size < ROWS_BYTES_MAX
        for key, value in rows:
            while self._remaining_kinds and key[:1] != self._remaining_kinds[0]:
                self._end_kind()
            if not self._remaining_kinds or (key <= self.last_key and key[:1] == self.last_key[:1]):
                raise Malformed("snapshot rows", "they are out of order")
            match key[:1]:
                case store_keys.TILE:
                    self._add_tile(key)
                case store_keys.LEAF:
                    self._add_leaf(key, value)
                case store_keys.STATE_PAGE:
                    self._add_page(key[1:], value)
                case store_keys.STATE_VALUE:
                    self._add_value(key[1:], value)
                case _:
                    self._add_list_item(key, value)
            self._buffer.put(key, value)
            self.last_key = key
        if rows:
            return True
        while self._remaining_kinds:
            self._end_kind()
        self._finish()
        return False

    def _end_kind(self) -> None:
        """Check that no row of the current kind is missing."""
        match self._remaining_kinds.pop(0):
            case store_keys.TILE:
                is_incomplete = next(self._tiles, None) is not None
            case store_keys.LEAF:
                is_incomplete = not self._has_valid_leaves()
            case store_keys.STATE_PAGE:
                is_incomplete = self._pages_expected != 0
            case store_keys.STATE_VALUE:
                is_incomplete = self._values_expected != 0
            case _:
                self._end_list()
                is_incomplete = self._lists_expected != 0
        if is_incomplete:
            raise Malformed("snapshot rows", "some are missing")

    def _add_tile(self, key: bytes) -> None:
        level, index = next(self._tiles, (-1, 0))
        if level < 0 or key != store_keys.tile_key(level=level, index=index):
            raise Malformed("snapshot rows", "this is not the next tile")

    def _add_leaf(self, key: bytes, data: bytes) -> None:
        encoded_index = key[1:]
        if (
            read_number(encoded_index) != self._next_leaf_index
            or self._next_leaf_index >= self.tip.tree_size
        ):
            raise Malformed("snapshot rows", "this is not the next leaf")
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader):
            self._header_count += 1
            if self._complete_since_ms is None:
                self._complete_since_ms = leaf.time_ms
            self._buffer.put(store_keys.block_key(Height(leaf.height)), encoded_index)
        else:
            header = record_of_leaf(leaf, data).header
            self._buffer.put(store_keys.nonce_key(header.key, header.nonce), encoded_index)
        self._next_leaf_index = extend_range(
            self._hashes, size=self._next_leaf_index, leaves=(leaf_hash(data),)
        )

    def _has_valid_leaves(self) -> bool:
        """Return True if the tiles and leaves match the certified tree and go back far enough."""
        size = TreeSize(self.tip.tree_size)
        if tuple(self._hashes) != self.tip.tree_hashes or self._next_leaf_index != size:
            return False
        nodes = node_reader(
            size,
            leaf=lambda index: self._read(store_keys.leaf_key(index)),
            tile=lambda level, index: self._read(store_keys.tile_key(level=level, index=index)),
        )
        oldest_ms = self.tip.time_ms - REPLAY_WINDOW_MS
        return (
            compact_range(nodes, size).hashes == self.tip.tree_hashes
            and self._complete_since_ms is not None
            and (self._complete_since_ms == 0 or self._complete_since_ms < oldest_ms)
            and self._header_count >= min(2, self.tip.height)
        )

    def _add_page(self, path: bytes, data: bytes) -> None:
        """Verify a page against its slot in the parent page, or against the state root."""
        depth, key_hash = path[0], path[1:].ljust(32, b"\x00")
        slots = parse_page(data)
        page = Page(slots)
        expected = self.tip.state_root
        if depth:
            expected = self._slots(key_hash, depth - 1).get(nibble(key_hash, depth - 1), b"")
        leaf_slots = {number: slot for number, slot in slots.items() if len(slot) == 64}
        if (
            page.root() != expected
            or path_of(key_hash, depth) != path
            or (depth and page.keys[1] == 1)
            or any(
                nibble(slot, depth) != number or path_of(slot, depth) != path
                for number, slot in leaf_slots.items()
            )
        ):
            raise Malformed("state page", "it does not match the certified state")
        self._pages_expected += len(slots) - len(leaf_slots) - 1
        self._values_expected += len(leaf_slots)

    def _add_value(self, key: bytes, value: bytes) -> None:
        self._check_value(hash_key(key), value)
        self._values_expected -= 1
        if key.startswith(LIST_PREFIX):
            self._lists_expected += 1
            self._items_expected += parse_list_head(value).count

    def _add_list_item(self, key: bytes, item: bytes) -> None:
        if key[1:33] != self._list_hash:
            self._end_list()
            self._list_hash, self._list_head = key[1:33], EMPTY_LIST
        if read_number(key[33:]) != self._list_head.count or len(item) > LIST_ITEM_BYTES_MAX:
            raise Malformed("list item", "it is not the next item of its list")
        if not self._items_expected:  # bound the items, since a list is verified only at its end
            raise Malformed("list item", "there are more items than the state's lists contain")
        self._items_expected -= 1
        self._list_head = self._list_head.append([item])

    def _end_list(self) -> None:
        """Check that the items just received form a complete list of the state."""
        if self._list_hash:
            self._check_value(self._list_hash, self._list_head.to_bytes())
            self._lists_expected -= 1
            self._list_hash = b""

    def _check_value(self, key_hash: bytes, value: bytes) -> None:
        """Check that the key with this hash has `value` in the certified state."""
        depth = 0
        slot = b""
        while depth < 64:
            slot = self._slots(key_hash, depth).get(nibble(key_hash, depth), b"")
            if len(slot) != 32:
                break
            depth += 1
        if slot != key_hash + sha256(value).digest():
            raise Malformed("state value", "it does not match the certified state")

    def _slots(self, key_hash: bytes, depth: int) -> Slots:
        """Return the slots of the page at `depth` on the path to `key_hash`."""
        path = path_of(key_hash, depth)
        slots = self._page_cache.get(path)
        if slots is None:
            slots = parse_page(self._read(store_keys.state_page_key(path)))
            self._page_cache.put(path, slots)
        return slots

    def _read(self, key: bytes) -> bytes:
        value = self._buffer.get(key)
        if value is None:
            raise Malformed("snapshot rows", "one is missing")
        return value

    def _finish(self) -> None:
        """Write the metadata of a store that starts at this snapshot."""
        tip, buffer = self.tip, self._buffer
        for key, value in initial_metadata(
            self._genesis, tip, voter_change_height=self._voter_change_height
        ).items():
            buffer.put(key, value)
        buffer.put(store_keys.BACKFILL_MARK, tip.to_bytes())
        buffer.delete(store_keys.STATE_SYNC_MARK)
        _begin_log(buffer, LogPosition(tip.height, tip.term, self.header.entry_hash))


def verify_offer(
    genesis: GenesisFile,
    offer: StateOffer,
    verify_signature: SignatureChecker,
    anchor: Anchor | None = None,
) -> tuple[Tip, BlockHeader, int]:
    """Verify the chain of voter changes from genesis to the offered snapshot's certificate.

    Args:
        anchor: The trust anchor from which the certificate must follow. None means the genesis.

    Returns:
        The snapshot's tip and header, and the height of the last voter change up to it.

    Raises:
        Malformed, ProofMismatch, CertificateRefused: The offer is invalid.
    """
    initial_voters = genesis_voters(genesis.genesis)
    voter_history = [(0, initial_voters)]

    def verify_certificate(certificate: Certificate, sets: Sequence[Sequence[bytes]]) -> None:
        byzantine_voters = genesis.genesis.byzantine_voters
        check_signers(
            certificate,
            ledger_id=genesis.ledger_id,
            voter_sets=sets,
            byzantine_voters=byzantine_voters,
        )
        for entry in certificate.signers:
            message = cosignature_message(certificate.checkpoint, entry.timestamp_s)
            if not verify_signature(entry.node_id, message, entry.signature):
                raise CertificateRefused("certificate", "a signature is invalid")

    for change in offer.changes:
        header, _, certificate = _verify_covered(genesis.ledger_id, change)
        height, voters = voter_history[-1]
        if not height < header.height == certificate.height or header.voters == voters:
            raise Malformed("snapshot offer", "a listed block does not change the voters")
        verify_certificate(certificate, required_sets(voters, header.voters))
        voter_history.append((header.height, header.voters))
    header, tree, certificate = _verify_covered(genesis.ledger_id, offer.block)
    verify_certificate(
        certificate, _last_voter_change(voter_history, certificate.height - 1)[1].sets()
    )
    if anchor is not None and not anchor.is_followed_by(certificate.checkpoint, voter_history):
        raise CertificateRefused(
            "snapshot offer", "it is unconfirmed: it does not follow from the trust anchor's voters"
        )
    voter_change_height, voters = _last_voter_change(voter_history, header.height)
    if header.voters != voters:
        raise Malformed("snapshot offer", "a voter change is missing")
    return tip_after(header, offer.block.header, tree), header, voter_change_height


def _last_voter_change(
    voter_history: Sequence[tuple[int, VoterSets]], height: int
) -> tuple[int, VoterSets]:
    """Return the height and the resulting voters of the last voter change up to `height`."""
    return list(takewhile(lambda change: change[0] <= height, voter_history))[-1]


def _verify_covered(
    ledger_id: bytes, block: CoveredBlock
) -> tuple[BlockHeader, CompactRange, Certificate]:
    """Verify that a certificate covers a block. The caller must validate the certificate."""
    header = parse_block_header(block.header)
    certificate = parse_certificate(block.certificate)
    header_index = header.tree_size + header.record_count
    if header.ledger_id != ledger_id or len(block.before) != header_index.bit_count():
        raise Malformed(
            "snapshot offer", "a block belongs to a different ledger or does not match its tree"
        )
    tree = CompactRange(TreeSize(header_index), block.before).append(leaf_hash(block.header))
    check_consistency(
        old_size=tree.size,
        old_root=tree.root(),
        new_size=TreeSize(certificate.tree_size),
        new_root=certificate.root,
        proof=block.path,
    )
    return header, tree, certificate


def _first_leaf_since(get: Get, height: int, time_ms: int) -> LeafIndex:
    """Return the first leaf of the first block whose time is at least `time_ms`.

    If all blocks up to `height` are older, return the index of the next leaf to be appended.
    """

    def header_index(block: int) -> LeafIndex:
        index = find_header(get, block)
        assert index is not None, "the ledger holds every block up to its last"
        return index

    def block_time_ms(block: int) -> int:
        return parse_block_header(read_leaf(get, header_index(block))).time_ms

    older = bisect_left(range(1, height + 1), time_ms, key=block_time_ms)
    return LeafIndex(header_index(older) + 1 if older else 0)


CLEAR_BATCH_SIZE = 50_000
"""Maximum number of keys that one call of `clear_ledger` deletes."""

_DERIVED_PREFIXES = b"abcdehilnprstv"
"""The key prefixes (`ledger.store_keys`) that `clear_ledger` deletes, including the Raft log."""

_DERIVED_MARKS = (
    store_keys.TIP_MARK,
    store_keys.VOTERS_MARK,
    store_keys.BACKFILL_MARK,
)


def clear_ledger(
    store: StoreReader, buffer: WriteBuffer, *, ledger_id: bytes, for_state_sync: bool
) -> bool:
    """Delete everything derived from blocks before a retry. Votes, promises and evidence stay.

    Args:
        for_state_sync: A snapshot will be copied into the store next. Otherwise the store is left
            ready to start from genesis.

    Returns:
        True if more remains. The caller then writes the buffer and calls this again.
    """
    for kind in _DERIVED_PREFIXES:
        prefix = bytes([kind])
        keys = [key for key, _ in islice(store.scan(prefix, prefix_end(prefix)), CLEAR_BATCH_SIZE)]
        for key in keys:
            buffer.delete(key)
        if keys:
            buffer.put(store_keys.STATE_SYNC_MARK, b"")
            return True
    for mark in _DERIVED_MARKS:
        buffer.delete(mark)
    _begin_log(buffer, LogPosition(0, 0, ledger_id))
    if for_state_sync:
        buffer.put(store_keys.STATE_SYNC_MARK, b"")
    else:
        buffer.delete(store_keys.STATE_SYNC_MARK)
    return False


def _begin_log(buffer: WriteBuffer, start: LogPosition) -> None:
    """Make the Raft log start after `start`, preserving term and vote."""
    log = RaftLog(buffer, _NoEntries(), ledger_id=start.hash)
    hard_state = msgspec.structs.replace(log.hard_state(), commit=start.index)
    log.write(PendingWrite(hard_state, start, (), last_index=start.index))


class _NoEntries:
    """A store without a Raft log."""

    def get(self, key: bytes) -> bytes | None:
        """Return None."""

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Yield nothing."""
        return iter(())
