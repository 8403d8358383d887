"""Joining by state: a new node copies the state at a certified block, and goes on from there.

    genesis ── changes of voters ──> certificate ──> block ──> state's root ──> pages ──> values
                                                       └─────> tree's root ──> newest leaves

`StateSource` is the side of a member. It reads one snapshot of its store. `StateSync` is the new
node's. It believes nothing: each row is checked against the block before it counts. The rows come
in this order, each kind in the order of its keys:

| rows                      | needed                           | checked against                  |
|---------------------------|----------------------------------|----------------------------------|
| tiles of the tree's edge  | to append leaves                 | the certified tree               |
| leaves of the last day    | to refuse nonces that were used  | the certified tree, at their end |
| pages of the state's tree | to compute the next state's root | the page above, each at once     |
| values of the state       | by the contracts                 | their page, each at once         |
| items of the state's lists| by apps                          | their page, each list at its end |

An interrupted copy begins anew (`clear`). `node.replica.backfill` gets the blocks before.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from hashlib import sha256
from heapq import merge
from itertools import islice, takewhile
from typing import Annotated

import msgspec
from msgspec import Meta

from consensus import EntryPoint
from consensus.ready import Unwritten
from contracts.consortium import SETTINGS, genesis_voters
from contracts.state_machine import Tip, parse_tip, tip_after
from ledger import store_keys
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
    check_form,
    cosignature_message,
    parse_certificate,
    required_sets,
)
from ledger.codec import Decoder, Format
from ledger.errors import CertificateRefused, Malformed
from ledger.genesis import GenesisFile
from ledger.proofs import check_consistency
from ledger.quotas import Recent
from ledger.records import record_of_leaf
from ledger.state_tree import (
    Page,
    Slots,
    half_byte,
    late_pages,
    parse_page,
    path_of,
)
from ledger.store_keys import Get, after, find_header, place_of, read_leaf, read_number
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
    grow,
    leaf_hash,
    node_reader,
    parse_list_head,
)
from ledger.types import Hash, Height, LeafIndex, Natural, TreeSize
from node.replica.chain import marks
from node.replica.ports import SignatureChecker, StoreReader
from node.replica.raft import RaftLog
from node.replica.write_buffer import WriteBuffer

REPLAYED_MS = SETTINGS["record-window-ms"].greatest + SETTINGS["record-skew-ms"].greatest
"""Time after which a record that a block holds cannot come again: its own window has ended."""

ROWS_MAX = 10_000
ROWS_BYTES_MAX = 1024 * 1024
"""Limits of the rows in one answer. A single larger one still goes.

Only the last answer reaches neither limit. Otherwise a member could keep a new node waiting for
ever, with a row at a time.
"""

CHANGES_MAX = 10_000
"""Limit of the changes of voters between genesis and the state."""

LIST_ITEM_BYTES_MAX = 4_096
"""Limit of an item of a list, in bytes. Ids and names are shorter."""

LISTS = b"list/"
"""The beginning of state keys whose values are heads of lists."""

_KINDS = (
    store_keys.TILE,
    store_keys.LEAF,
    store_keys.STATE_PAGE,
    store_keys.STATE_VALUE,
    store_keys.LIST_ITEM,
)

Hashes = Annotated[tuple[Hash, ...], Meta(max_length=64)]


class CoveredBlock(Format, frozen=True):
    """A block's header under a certificate.

    before: compact range over all leaves before the header. certificate: of this block or a later
    one. path: RFC 9162 consistency path from the tree after the block to the certificate's.
    """

    header: Annotated[bytes, Meta(max_length=BLOCK_HEADER_BYTES_MAX)]
    before: Hashes
    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    path: Annotated[tuple[Hash, ...], Meta(max_length=128)]


class Offer(Format, frozen=True):
    """A state that a member can give.

    block: whose state it is. changes: the blocks that changed the voters, by rising height.
    first_leaf: the first of the leaves that come. before_first: compact range over those before it.
    """

    block: CoveredBlock
    changes: Annotated[tuple[CoveredBlock, ...], Meta(max_length=CHANGES_MAX)]
    first_leaf: Natural
    before_first: Hashes


class RowsRequest(Format, frozen=True):
    """A request for rows of the state at `height`. after: key of the last one, empty at first."""

    height: Natural
    after: Annotated[bytes, Meta(max_length=4096)]


Row = tuple[bytes, bytes]
"""A key of a store and its value."""

OFFER: Decoder[Offer] = Decoder(Offer, what="offer of a state", bytes_max=16 * 1024 * 1024)
ROWS_WANTED: Decoder[RowsRequest] = Decoder(RowsRequest, what="request for rows", bytes_max=8192)
ROWS: Decoder[tuple[Row, ...]] = Decoder(
    tuple[Row, ...], what="rows of a state", bytes_max=16 * 1024 * 1024
)


class StateSource:
    """A member's side: the state in a snapshot of its store, and what the next block needs."""

    def __init__(self, reader: StoreReader) -> None:
        """Make again the pages that were not written yet. That takes up to a second."""
        self._reader = reader
        stored = reader.get(store_keys.TIP_MARK)
        assert stored is not None, "the store holds a ledger"
        self.tip = parse_tip(stored)
        late = late_pages(reader.get, Height(self.tip.height))
        self._late = {store_keys.state_page_key(path): page for path, page in late.items()}
        self._late_keys = sorted(self._late)
        self._tiles = [
            store_keys.tile_key(level=level, index=index)
            for level, index in edge_tiles(TreeSize(self.tip.tree_size))
        ]
        heads = store_keys.state_key(LISTS)
        self._lists = sorted(
            store_keys.LIST_ITEM + place_of(key[1:]) for key, _ in reader.scan(heads, after(heads))
        )
        self._first = self._first_leaf()

    def offer(self, later: StoreReader, certificate: Certificate) -> Offer:
        """Return the offer of this state.

        certificate: of this block or a later one. later: a snapshot with that one's block.
        """
        tree = _Tree(later, TreeSize(certificate.tree_size))
        certificates = (
            parse_certificate(value)
            for _, value in later.scan(store_keys.CERTIFICATE, after(store_keys.CERTIFICATE))
        )
        changes = tuple(
            tree.covered(each.height, each)
            for each in certificates
            if each.height <= certificate.height and _changes_voters(later, each.height)
        )
        before = tree.range(TreeSize(self._first)).hashes
        return Offer(tree.covered(self.tip.height, certificate), changes, self._first, before)

    def rows(self, after: bytes) -> tuple[Row, ...]:
        """Return the rows that follow the one at key `after`. None are left if it is empty."""
        found: list[Row] = []
        size = 0
        for kind in _KINDS[_KINDS.index(after[:1]) if after[:1] in _KINDS else 0 :]:
            for row in self._rows(kind, after + b"\x00" if after[:1] == kind else kind):
                found.append(row)
                size += len(row[1])
                if len(found) >= ROWS_MAX or size >= ROWS_BYTES_MAX:
                    return tuple(found)
        return tuple(found)

    def _rows(self, kind: bytes, start: bytes) -> Iterator[Row]:
        """Yield the rows of a kind from the key `start` on."""
        scan = self._reader.scan
        match kind:
            case store_keys.TILE:
                for key in self._tiles[bisect_left(self._tiles, start) :]:
                    tile = self._reader.get(key)
                    assert tile is not None, "the ledger holds every full tile"
                    yield key, tile
            case store_keys.LEAF:
                yield from scan(
                    max(start, store_keys.leaf_key(LeafIndex(self._first))), after(kind)
                )
            case store_keys.STATE_PAGE:
                late = self._late_keys[bisect_left(self._late_keys, start) :]
                stored = (row for row in scan(start, after(kind)) if row[0] not in self._late)
                yield from merge(((key, self._late[key]) for key in late), stored)
            case store_keys.LIST_ITEM:
                for prefix in self._lists[bisect_left(self._lists, start[:33]) :]:
                    yield from scan(max(start, prefix), prefix + b"\xff" * 9)
            case _:
                yield from scan(start, after(kind))

    def _first_leaf(self) -> int:
        """Return the first leaf that a new node needs.

        It needs the header before this block's and that before the last day, and the leaves after
        the last full tile.
        """
        tip, get = self.tip, self._reader.get
        before = find_header(get, tip.height - 1)
        recent = _first_leaf_since(get, tip.height, max(0, tip.time_ms - REPLAYED_MS))
        return max(0, min(before or 0, recent - 1, tip.tree_size - tip.tree_size % TILE_WIDTH))


class _Tree:
    """The Merkle tree of a store at one size."""

    def __init__(self, reader: StoreReader, size: TreeSize) -> None:
        self._get = reader.get
        self._size = size
        self._roots: TileRoots = Recent(TILE_ROOTS_MAX)
        self._nodes = self._nodes_of(size)

    def range(self, size: TreeSize) -> CompactRange:
        """Return the compact range over the first `size` leaves."""
        return compact_range(self._nodes, size)

    def covered(self, height: int, certificate: Certificate) -> CoveredBlock:
        """Return a block under a certificate of it or a later one."""
        place = find_header(self._get, height)
        assert place is not None, "the ledger holds every block up to its last"
        nodes, size = self._nodes, TreeSize(certificate.tree_size)
        if size != self._size:
            nodes = self._nodes_of(size)
        path = consistency_proof(nodes, old_size=TreeSize(place + 1), new_size=size)
        header = read_leaf(self._get, place)
        return CoveredBlock(
            header, compact_range(nodes, TreeSize(place)).hashes, certificate.to_bytes(), path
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
    """Return True if the block at a height changed the voters. The first block cannot."""
    places = [find_header(reader.get, each) for each in (height - 1, height)]
    before, after = (
        None if place is None else parse_block_header(read_leaf(reader.get, place)).voters
        for place in places
    )
    return before is not None and before != after


class StateSync:
    """The new node's side: the copy of one offered state into an empty store.

    header, tip: of the block whose state it is. after: key of the last row, for the next request.
    """

    def __init__(
        self, genesis: GenesisFile, buffer: WriteBuffer, offer: Offer, check: SignatureChecker
    ) -> None:
        """Check the offer. Raises Malformed, ProofMismatch or CertificateRefused."""
        self._genesis = genesis
        self._buffer = buffer
        self.tip, self.header, self._changed = check_offer(genesis, offer, check)
        self.after = b""
        self._is_last = False
        self._kinds = list(_KINDS)
        size = TreeSize(self.tip.tree_size)
        self._tiles = edge_tiles(size)
        if (
            offer.first_leaf > size - size % TILE_WIDTH
            or len(offer.before_first) != offer.first_leaf.bit_count()
        ):
            raise Malformed("offer of a state", "leaves are missing")
        self._leaves = offer.first_leaf
        self._hashes = list(offer.before_first)
        self._whole_since = 0 if offer.first_leaf == 0 else None
        self._headers = 0
        self._forks = 1
        self._keys = self._lists = self._items = 0
        self._parents: Recent[bytes, Slots] = Recent(4_096)
        self._list, self._head = b"", EMPTY_LIST

    def take(self, rows: Sequence[Row]) -> bool:
        """Take the rows after the last one. Returns False at their end: the store is then whole.

        Raises Malformed if they are not those of the state. Then clear the store.
        """
        try:
            return self._take(rows)
        except (ValueError, IndexError):
            raise Malformed("rows of a state", "a key has another length") from None

    def _take(self, rows: Sequence[Row]) -> bool:
        if rows and self._is_last:
            raise Malformed("rows of a state", "they come in smaller answers than they have to")
        size = sum(len(value) for _, value in rows)
        self._is_last = len(rows) < ROWS_MAX and size < ROWS_BYTES_MAX
        for key, value in rows:
            while self._kinds and key[:1] != self._kinds[0]:
                self._end_kind()
            if not self._kinds or (key <= self.after and key[:1] == self.after[:1]):
                raise Malformed("rows of a state", "they are out of order")
            match key[:1]:
                case store_keys.TILE:
                    self._take_tile(key)
                case store_keys.LEAF:
                    self._take_leaf(key, value)
                case store_keys.STATE_PAGE:
                    self._take_page(key[1:], value)
                case store_keys.STATE_VALUE:
                    self._take_value(key[1:], value)
                case _:
                    self._take_item(key, value)
            self._buffer.put(key, value)
            self.after = key
        if rows:
            return True
        while self._kinds:
            self._end_kind()
        self._finish()
        return False

    def _end_kind(self) -> None:
        """Check that no row of the present kind is missing."""
        match self._kinds.pop(0):
            case store_keys.TILE:
                missing = next(self._tiles, None) is not None
            case store_keys.LEAF:
                missing = not self._has_leaves()
            case store_keys.STATE_PAGE:
                missing = self._forks != 0
            case store_keys.STATE_VALUE:
                missing = self._keys != 0
            case _:
                self._end_list()
                missing = self._lists != 0
        if missing:
            raise Malformed("rows of a state", "some are missing")

    def _take_tile(self, key: bytes) -> None:
        level, index = next(self._tiles, (-1, 0))
        if level < 0 or key != store_keys.tile_key(level=level, index=index):
            raise Malformed("rows of a state", "this is not the next tile")

    def _take_leaf(self, key: bytes, data: bytes) -> None:
        place = key[1:]
        if read_number(place) != self._leaves or self._leaves >= self.tip.tree_size:
            raise Malformed("rows of a state", "this is not the next leaf")
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader):
            self._headers += 1
            if self._whole_since is None:
                self._whole_since = leaf.time_ms
            self._buffer.put(store_keys.block_key(Height(leaf.height)), place)
        else:
            header = record_of_leaf(leaf, data).header
            self._buffer.put(store_keys.nonce_key(header.key, header.nonce), place)
        self._leaves = grow(self._hashes, size=self._leaves, leaves=(leaf_hash(data),))

    def _has_leaves(self) -> bool:
        """Return True if tiles and leaves are the certified tree's, and enough of them."""
        size = TreeSize(self.tip.tree_size)
        if tuple(self._hashes) != self.tip.tree_hashes or self._leaves != size:
            return False
        nodes = node_reader(
            size,
            leaf=lambda index: self._read(store_keys.leaf_key(index)),
            tile=lambda level, index: self._read(store_keys.tile_key(level=level, index=index)),
        )
        oldest_ms = self.tip.time_ms - REPLAYED_MS
        return (
            compact_range(nodes, size).hashes == self.tip.tree_hashes
            and self._whole_since is not None
            and (self._whole_since == 0 or self._whole_since < oldest_ms)
            and self._headers >= min(2, self.tip.height)
        )

    def _take_page(self, path: bytes, data: bytes) -> None:
        """Check a page against its slot in the page above, or against the root."""
        depth, place = path[0], path[1:].ljust(32, b"\x00")
        slots = parse_page(data)
        page = Page(slots)
        expected = self.tip.state_root
        if depth:
            expected = self._slots(place, depth - 1).get(half_byte(place, depth - 1), b"")
        singles = {number: slot for number, slot in slots.items() if len(slot) == 64}
        if (
            page.root() != expected
            or path_of(place, depth) != path
            or (depth and page.keys[1] == 1)
            or any(
                half_byte(slot, depth) != number or path_of(slot, depth) != path
                for number, slot in singles.items()
            )
        ):
            raise Malformed("state page", "it is not that of the certified state")
        self._forks += len(slots) - len(singles) - 1
        self._keys += len(singles)

    def _take_value(self, key: bytes, value: bytes) -> None:
        self._check_value(place_of(key), value)
        self._keys -= 1
        if key.startswith(LISTS):
            self._lists += 1
            self._items += parse_list_head(value).count

    def _take_item(self, key: bytes, item: bytes) -> None:
        if key[1:33] != self._list:
            self._end_list()
            self._list, self._head = key[1:33], EMPTY_LIST
        if read_number(key[33:]) != self._head.count or len(item) > LIST_ITEM_BYTES_MAX:
            raise Malformed("list item", "this is not the list's next one")
        if not self._items:  # a list is only checked at its end
            raise Malformed("list item", "the state's lists have fewer")
        self._items -= 1
        self._head = self._head.append([item])

    def _end_list(self) -> None:
        """Check that the items since the last end are a list of the state, and all of it."""
        if self._list:
            self._check_value(self._list, self._head.to_bytes())
            self._lists -= 1
            self._list = b""

    def _check_value(self, place: bytes, value: bytes) -> None:
        """Check that the key at this place has the value in the certified state."""
        depth = 0
        slot = b""
        while depth < 64:
            slot = self._slots(place, depth).get(half_byte(place, depth), b"")
            if len(slot) != 32:
                break
            depth += 1
        if slot != place + sha256(value).digest():
            raise Malformed("state value", "it is not that of the certified state")

    def _slots(self, place: bytes, depth: int) -> Slots:
        """Return the slots of the page at a depth on the way to a place."""
        path = path_of(place, depth)
        slots = self._parents.get(path)
        if slots is None:
            slots = parse_page(self._read(store_keys.state_page_key(path)))
            self._parents.put(path, slots)
        return slots

    def _read(self, key: bytes) -> bytes:
        value = self._buffer.get(key)
        if value is None:
            raise Malformed("rows of a state", "one is missing")
        return value

    def _finish(self) -> None:
        """Write the marks of a store that begins with this state."""
        tip, buffer = self.tip, self._buffer
        for key, value in marks(self._genesis, tip, changed=self._changed).items():
            buffer.put(key, value)
        buffer.put(store_keys.JOINED_MARK, tip.to_bytes())
        buffer.delete(store_keys.JOINING_MARK)
        _begin_log(buffer, EntryPoint(tip.height, tip.term, self.header.entry_hash))


def check_offer(
    genesis: GenesisFile, offer: Offer, check: SignatureChecker
) -> tuple[Tip, BlockHeader, int]:
    """Follow the voters from genesis to the certificate of the offered state.

    Returns its tip and header, and the last height up to there that changed the voters. Raises
    Malformed, ProofMismatch or CertificateRefused.
    """
    first = genesis_voters(genesis.genesis)
    known = [(0, first)]

    def judge(certificate: Certificate, sets: Sequence[Sequence[bytes]]) -> None:
        lying_voters = genesis.genesis.lying_voters
        check_form(
            certificate,
            ledger_id=genesis.ledger_id,
            voter_sets=sets,
            lying_voters=lying_voters,
        )
        for entry in certificate.signers:
            message = cosignature_message(certificate.checkpoint, entry.timestamp_s)
            if not check(entry.node_id, message, entry.signature):
                raise CertificateRefused("certificate", "a signature does not fit")

    for change in offer.changes:
        header, _, certificate = _covered(genesis.ledger_id, change)
        height, voters = known[-1]
        if not height < header.height == certificate.height or header.voters == voters:
            raise Malformed("offer of a state", "a block changes no voters")
        judge(certificate, required_sets(voters, header.voters))
        known.append((header.height, header.voters))
    header, tree, certificate = _covered(genesis.ledger_id, offer.block)
    judge(certificate, _last(known, certificate.height - 1)[1].sets())
    changed, voters = _last(known, header.height)
    if header.voters != voters:
        raise Malformed("offer of a state", "a change of voters is missing")
    return tip_after(header, offer.block.header, tree), header, changed


def _last(known: Sequence[tuple[int, VoterSets]], height: int) -> tuple[int, VoterSets]:
    """Return the last change of voters up to a height, and these voters."""
    return list(takewhile(lambda each: each[0] <= height, known))[-1]


def _covered(
    ledger_id: bytes, block: CoveredBlock
) -> tuple[BlockHeader, CompactRange, Certificate]:
    """Check that a certificate covers a block. The certificate itself is still to be judged."""
    header = parse_block_header(block.header)
    certificate = parse_certificate(block.certificate)
    place = header.tree_size + header.record_count
    if header.ledger_id != ledger_id or len(block.before) != place.bit_count():
        raise Malformed("offer of a state", "a block is another ledger's, or its tree does not fit")
    tree = CompactRange(TreeSize(place), block.before).append(leaf_hash(block.header))
    check_consistency(
        old_size=tree.size,
        old_root=tree.root(),
        new_size=TreeSize(certificate.tree_size),
        new_root=certificate.root,
        proof=block.path,
    )
    return header, tree, certificate


# A store without a finished state: everything in it that follows from blocks goes before a new try.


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


CLEARED_AT_ONCE = 50_000
"""Keys that one call of `clear` removes."""

_CLEARED = b"abcdehilnprstv"

_OF_BLOCKS = (
    store_keys.TIP_MARK,
    store_keys.VOTERS_MARK,
    store_keys.JOINED_MARK,
)


def clear(store: StoreReader, buffer: WriteBuffer, *, ledger_id: bytes, joins: bool) -> bool:
    """Remove what follows from blocks. Votes, promises and evidence stay.

    Returns False at the end. Until then, write the buffer and call this again. joins: a state is to
    be copied into the store now. Otherwise the ledger can begin from genesis in it.
    """
    for kind in _CLEARED:
        prefix = bytes([kind])
        keys = [key for key, _ in islice(store.scan(prefix, after(prefix)), CLEARED_AT_ONCE)]
        for key in keys:
            buffer.delete(key)
        if keys:
            buffer.put(store_keys.JOINING_MARK, b"")
            return True
    for mark in _OF_BLOCKS:
        buffer.delete(mark)
    _begin_log(buffer, EntryPoint(0, 0, ledger_id))
    if joins:
        buffer.put(store_keys.JOINING_MARK, b"")
    else:
        buffer.delete(store_keys.JOINING_MARK)
    return False


def _begin_log(buffer: WriteBuffer, start: EntryPoint) -> None:
    """Let the Raft log begin after `start`. Term and vote stay."""
    log = RaftLog(buffer, _NoEntries(), ledger_id=start.hash)
    hard_state = msgspec.structs.replace(log.hard_state(), commit=start.index)
    log.write(Unwritten(hard_state, start, (), last_index=start.index))


class _NoEntries:
    """A store without a Raft log."""

    def get(self, key: bytes) -> bytes | None:
        """Return None."""

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[Row]:
        """Yield nothing."""
        return iter(())
