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
    Receipt,
    ReceiptLine,
    SummaryLine,
    Void,
    parse_item,
)
from contracts.registry import decode_body
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.errors import Malformed
from ledger.records import Record, RecordLeaf, parse_leaf, record_of_leaf
from ledger.store_keys import RecordLocation, find_record, read_leaf
from ledger.types import LeafIndex
from node.gateway.exchange.vault.journals import UnfinishedExchange
from node.replication.replica import ports
from node.replication.runtime.node import Node

CACHED_RECORDS_MAX = 8
"""Maximum number of records in a `ReceiptLineCache`."""

_ITEM_RECORD_KINDS = ("exchange.receipts", "exchange.acknowledgements", "exchange.voids")


async def wait_until_certified(
    node: Node, record_id: bytes, *, timeout_s: float
) -> RecordLocation | None:
    """Wait until a record is certified at this node. Return its location, or None on timeout."""
    location = find_record(node.store.get, record_id)
    if location is not None and location.height <= node.events.certified_height:
        return location  # fast path: avoids the cost of a timer
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            async for height in node.events.heights(-1, certified=True):
                location = find_record(node.store.get, record_id)
                if location is not None and location.height <= height:
                    return location
    return None


def read_items(
    node: Node, index: int, *, kind: str, department: str
) -> Iterator[tuple[ReceiptLine | SummaryLine, Item]]:
    """Yield each item of the record at a leaf index with its line, if kind and department match."""
    for line, data in _read_raw_items(node, index, kind=kind, department=department):
        with contextlib.suppress(Malformed):
            yield line, parse_item(data)


class ReceiptLineCache:
    """LRU cache that maps the items of recent receipt records to their lines.

    Exchanges whose receipts share a record look it up in quick succession, so it is parsed only
    once. Executed leaves and their attachments never change, so entries need no invalidation.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._cache: LRUCache[tuple[int, str], dict[tuple[bytes, bytes], ReceiptLine | SummaryLine]]
        self._cache = LRUCache(CACHED_RECORDS_MAX)
        self._attachments: LRUCache[int, bytes] = LRUCache(CACHED_RECORDS_MAX)

    def find_line(
        self, index: int, item: bytes, *, department: str, grant_id: bytes
    ) -> ReceiptLine | SummaryLine | None:
        """Return the grant's line that contains exactly this item, in the record at a leaf index.

        Returns None if there is no such line, or if the record has another department or kind.
        """
        lines = self._cache.get((index, department))
        if lines is None:
            items = _read_raw_items(
                self._node, index, kind="exchange.receipts", department=department
            )
            lines = {(line.grant_id, data): line for line, data in items}
            self._cache[index, department] = lines
        return lines.get((grant_id, item))

    def count_occurrences(self, index: int, exchange_id: bytes) -> int:
        """Count an exchange id in the attachment at a leaf index, even within malformed items."""
        if index not in self._attachments:
            key = store_keys.attached_key(LeafIndex(index))
            self._attachments[index] = self._node.store.get(key) or b""
        return self._attachments[index].count(exchange_id)


def _read_raw_items(
    node: Node, index: int, *, kind: str, department: str
) -> Iterator[tuple[ReceiptLine | SummaryLine, bytes]]:
    record = parse_leaf(read_leaf(node.store.get, index))
    attached = node.store.get(store_keys.attached_key(LeafIndex(index)))
    if (record.header.kind, record.header.department) == (kind, department) and attached:
        yield from _lines_with_items(record, attached)


def _lines_with_items(
    record: Record, attached: bytes
) -> Iterator[tuple[ReceiptLine | SummaryLine, bytes]]:
    items = iter(parse_items(attached))
    for line in decode_body(record.header).lines:
        for data in itertools.islice(items, line.count):
            yield line, data


def find_unrecorded(
    reader: ports.StoreReader, grant_ids: Mapping[Acknowledgement, bytes]
) -> set[Acknowledgement]:
    """Return the acknowledgements that the ledger lacks, although it has their receipts. Blocking.

    Args:
        grant_ids: The grant of each acknowledgement to search for.
    """
    locations = {item: find_record(reader.get, item.receipt_record) for item in grant_ids}
    heights = {item: found.height for item, found in locations.items() if found is not None}
    if not heights:
        return set()
    grant_by_exchange = {item.exchange_id: grant_ids[item] for item in heights}
    for record, item in _items_since(reader, min(heights.values()), grant_by_exchange):
        if record.header.kind == "exchange.acknowledgements" and isinstance(item, Acknowledgement):
            heights.pop(item, None)
        if not heights:
            break
    return set(heights)


def is_voided(
    reader: ports.StoreReader,
    exchange_id: bytes,
    *,
    grant_id: bytes,
    receipt_record: bytes,
    since_height: int,
) -> bool:
    """Return True if a receipt was voided after a height. Blocking."""
    return any(
        isinstance(item, Void) and item.receipt_record == receipt_record
        for _, item in _items_since(reader, since_height, {exchange_id: grant_id})
    )


class RecoveryPlan(NamedTuple):
    """What recovery has to do about interrupted exchanges.

    Attributes:
        to_void: Receipts that are neither acknowledged nor voided: record id by exchange id.
        without_receipt: Ids of the exchanges that have no receipt so far.
    """

    to_void: dict[bytes, bytes]
    without_receipt: tuple[bytes, ...]


def plan_recovery(
    reader: ports.StoreReader, unfinished: Mapping[bytes, UnfinishedExchange], *, department: str
) -> RecoveryPlan:
    """Look up in the local ledger the exchanges that a provider's shutdown interrupted.

    A restart closes every release window. Each exchange is searched for from the height at which it
    was prepared, with one of these results:

    - No receipt: its record may be in flight, or in a block that this node does not have yet.
    - Acknowledged by the consumer: the data was delivered.
    - Already voided: there is nothing to do.
    - Otherwise, the node has to void the receipt.
    """
    if not unfinished:
        return RecoveryPlan({}, ())
    since_height = min(each.since_height for each in unfinished.values())
    to_void: dict[bytes, bytes] = {}
    seen: set[bytes] = set()
    grant_by_exchange = {exchange_id: each.grant_id for exchange_id, each in unfinished.items()}
    for record, item in _items_since(reader, since_height, grant_by_exchange):
        if isinstance(item, Receipt) and record.header.department == department:
            to_void[item.exchange_id] = record.record_id
            seen.add(item.exchange_id)
        elif isinstance(item, Acknowledgement):
            if to_void.get(item.exchange_id) == item.receipt_record:
                del to_void[item.exchange_id]
        elif isinstance(item, Void) and record.header.department == department:
            to_void.pop(item.exchange_id, None)
    return RecoveryPlan(to_void, tuple(each for each in unfinished if each not in seen))


def _items_since(
    reader: ports.StoreReader, height: int, grant_by_exchange: Mapping[bytes, bytes]
) -> Iterator[tuple[Record, Item]]:
    """Yield the items of the given exchanges after a height, in order, each with its record.

    A yielded record always comes from a party to the grant. Most of the ledger is unrelated, so a
    leaf is parsed only if it contains one of the grant ids, and an item only if its id matches.

    Args:
        grant_by_exchange: The grant id of each exchange to search for.
    """
    start = store_keys.find_header(reader.get, height) or 0
    grants = sorted(set(grant_by_exchange.values()))
    end_of_leaves = b"m"  # the prefix after that of leaf keys
    for key, leaf in reader.scan(store_keys.leaf_key(LeafIndex(start)), end_of_leaves):
        if not any(grant_id in leaf for grant_id in grants):
            continue
        parsed = parse_any_leaf(leaf)
        if not isinstance(parsed, RecordLeaf):
            continue
        record = record_of_leaf(parsed, leaf)
        if record.header.kind not in _ITEM_RECORD_KINDS:
            continue
        attached = reader.get(store_keys.attached_key(LeafIndex(store_keys.read_number(key[1:]))))
        if attached is None:
            continue
        for line, data in _lines_with_items(record, attached):
            if grant_by_exchange.get(data[EXCHANGE_ID]) == line.grant_id:
                with contextlib.suppress(Malformed):
                    yield record, parse_item(data)
