"""Lookup of receipts, acknowledgements and voids in this node's own ledger.

No contract reads attachments, so a member may attach anything under a grant of its own. Bytes that
are not a valid item are skipped, and the caller has to compare the grant.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from cachetools import LRUCache

from contracts.exchanges import (
    EXCHANGE_ID,
    Acknowledgement,
    Item,
    Line,
    Receipt,
    ReceiptLine,
    Void,
    parse_item,
)
from contracts.registry import CONTRACTS
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.errors import Malformed
from ledger.records import Record, RecordLeaf, parse_leaf, record_of_leaf
from ledger.store_keys import RecordLocation, find_record, read_leaf
from ledger.types import LeafIndex
from node.exchange.vault import Unfinished
from node.replica import ports
from node.runtime.node import Node

LINES_REMEMBERED_MAX = 8
"""Limit of the records whose lines `ReceiptLineCache` caches, for exchanges that ask about them
together.
"""

_HALVES = ("exchange.receipts", "exchange.acknowledgements", "exchange.voids")


async def certified_place(
    node: Node, record_id: bytes, *, timeout_s: float
) -> RecordLocation | None:
    """Wait until a record is certified here. Returns its place, or None if it takes longer."""
    place = find_record(node.store.get, record_id)
    if place is not None and place.height <= node.events.certified_height:
        return place  # as usual, and then a timer would take longer than the rest
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            async for height in node.events.heights(-1, certified=True):
                place = find_record(node.store.get, record_id)
                if place is not None and place.height <= height:
                    return place
    return None


def items_at(
    node: Node, index: int, *, kind: str, department: str
) -> Iterator[tuple[ReceiptLine | Line, Item]]:
    """Yield lines and items of a record, if it is of this kind and department."""
    for line, data in _items_at(node, index, kind=kind, department=department):
        with contextlib.suppress(Malformed):
            yield line, parse_item(data)


class ReceiptLineCache:
    """A cache of the lines of records of one kind, by item.

    Exchanges whose receipts share a record ask about it one after the other, so each record is
    parsed once. Executed leaves and their attachments never change.
    """

    def __init__(self, node: Node, *, kind: str) -> None:
        self._node = node
        self._kind = kind
        self._known: LRUCache[tuple[int, str], dict[tuple[bytes, bytes], ReceiptLine | Line]]
        self._known = LRUCache(LINES_REMEMBERED_MAX)

    def line(
        self, index: int, item: bytes, *, department: str, grant_id: bytes
    ) -> ReceiptLine | Line | None:
        """Return the grant's line with exactly this item in the record at a leaf index.

        Returns None if there is none, or if the record is not of this department or kind.
        """
        known = self._known.get((index, department))
        if known is None:
            found = _items_at(self._node, index, kind=self._kind, department=department)
            known = {(line.grant_id, data): line for line, data in found}
            self._known[index, department] = known
        return known.get((grant_id, item))


def _items_at(
    node: Node, index: int, *, kind: str, department: str
) -> Iterator[tuple[ReceiptLine | Line, bytes]]:
    record = parse_leaf(read_leaf(node.store.get, index))
    attached = node.store.get(store_keys.attached_key(LeafIndex(index)))
    if (record.header.kind, record.header.department) == (kind, department) and attached:
        yield from _lines_with_items(record, attached)


def _lines_with_items(
    record: Record, attached: bytes
) -> Iterator[tuple[ReceiptLine | Line, bytes]]:
    items = iter(parse_items(attached))
    for line in CONTRACTS[record.header.kind].body.decode(bytes(record.header.body)).lines:
        for data in itertools.islice(items, line.count):
            yield line, data


def record_of(
    reader: ports.StoreReader, item: Item, *, grant_id: bytes, department: str, since_height: int
) -> bytes | None:
    """Find this department's record that holds the item under a grant, after a height. Blocks.

    Returns None if there is none.
    """
    for record, found in _items_since(reader, since_height, {item.exchange_id: grant_id}):
        if found == item and record.header.department == department:
            return record.record_id
    return None


def is_void(
    reader: ports.StoreReader,
    exchange_id: bytes,
    *,
    grant_id: bytes,
    receipt_record: bytes,
    since_height: int,
) -> bool:
    """Return True if a grant's receipt was voided after a height. Blocks."""
    return any(
        isinstance(item, Void) and item.receipt_record == receipt_record
        for _, item in _items_since(reader, since_height, {exchange_id: grant_id})
    )


class JudgedExchanges(NamedTuple):
    """The state of interrupted exchanges. to_void: the record of the receipt by exchange id, if it
    is neither acknowledged nor voided. unseen: exchanges without a receipt so far."""

    to_void: dict[bytes, bytes]
    unseen: tuple[bytes, ...]


def judged(
    reader: ports.StoreReader, unfinished: Mapping[bytes, Unfinished], *, department: str
) -> JudgedExchanges:
    """Find out from this node's ledger how exchanges stand whose provider's node ended meanwhile.

    A restart closes every release window (promise P2). So the node searches for each exchange from
    the height at which it was prepared:

    - There is no receipt. The record may be under way, or in a block that this node lacks still.
    - The consumer has acknowledged it. The data arrived.
    - It was voided before. Nothing is left to do.
    - Otherwise the node has to void the receipt.
    """
    if not unfinished:
        return JudgedExchanges({}, ())
    since = min(each.since_height for each in unfinished.values())
    found: dict[bytes, bytes] = {}
    seen: set[bytes] = set()
    wanted = {exchange_id: each.grant_id for exchange_id, each in unfinished.items()}
    for record, item in _items_since(reader, since, wanted):
        if isinstance(item, Receipt) and record.header.department == department:
            found[item.exchange_id] = record.record_id
            seen.add(item.exchange_id)
        elif isinstance(item, Acknowledgement):
            if found.get(item.exchange_id) == item.receipt_record:
                del found[item.exchange_id]
        elif isinstance(item, Void) and record.header.department == department:
            found.pop(item.exchange_id, None)
    return JudgedExchanges(found, tuple(each for each in unfinished if each not in seen))


def _items_since(
    reader: ports.StoreReader, height: int, wanted: Mapping[bytes, bytes]
) -> Iterator[tuple[Record, Item]]:
    """Yield the items of exchanges after a height, in order, each with its record.

    wanted: the grant of each exchange. A record's department is a party to that grant. Others write
    most of the ledger, so a leaf is parsed only if a wanted grant is in it, and an item only if it
    has a wanted exchange.
    """
    start = store_keys.find_header(reader.get, height) or 0
    grants = sorted(set(wanted.values()))
    for key, leaf in reader.scan(store_keys.leaf_key(LeafIndex(start)), b"m"):
        if not any(grant_id in leaf for grant_id in grants):
            continue
        parsed = parse_any_leaf(leaf)
        if not isinstance(parsed, RecordLeaf):
            continue
        record = record_of_leaf(parsed, leaf)
        if record.header.kind not in _HALVES:
            continue
        attached = reader.get(store_keys.attached_key(LeafIndex(store_keys.read_number(key[1:]))))
        for line, data in () if attached is None else _lines_with_items(record, attached):
            if wanted.get(data[EXCHANGE_ID]) == line.grant_id:
                with contextlib.suppress(Malformed):
                    yield record, parse_item(data)
