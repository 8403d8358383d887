"""Iterates over a ledger's blocks, records and exchange items.

Items are stored in attachments, which a source may withhold. Any analysis that reads items must
therefore state how many were missing.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from contracts.access_modes import TABLE_MODES
from contracts.exchanges import (
    EXCHANGE_ID,
    Acknowledgement,
    Denial,
    Item,
    Receipt,
    ReceiptLine,
    SummaryLine,
    Void,
    parse_item,
)
from contracts.grants import Grant, GrantRequest, intersect_approval
from contracts.limits import Limits
from contracts.registry import decode_body
from contracts.retention import RetentionExpire
from contracts.state import receipts_list
from contracts.subjects import SubjectsKey
from ledger import store_keys
from ledger.attachments import attachment_error, parse_items
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.errors import Malformed
from ledger.records import Record, parse_leaf
from ledger.store_keys import KeyValueReader
from ledger.types import LeafIndex

ITEM_TYPES: dict[str, type[Item]] = {
    "exchange.receipts": Receipt,
    "exchange.acknowledgements": Acknowledgement,
    "exchange.voids": Void,
    "exchange.denials": Denial,
}
"""The item type for each record kind. The contracts authorize by kind and do not parse items."""


@dataclass(frozen=True, slots=True)
class ItemLocation:
    """The record, grant and block that an exchange item belongs to."""

    record_id: bytes
    grant_id: bytes
    height: int
    time_ms: int


TRACKED_KINDS = (
    "dataset.publish",
    "grant.request",
    "emergency.start",
    "grant.amend",
    "grant.approve",
    "subjects.key",
    "retention.expire",
)


class GrantTracker:
    """Tracks the versions and subject tag keys of every grant while a ledger is read in order."""

    def __init__(self) -> None:
        self._consumers: dict[bytes, str] = {}
        self._versions: dict[bytes, list[GrantRequest]] = {}
        self._tag_keys: dict[tuple[bytes, int], SubjectsKey] = {}
        self._expiries: dict[bytes, RetentionExpire] = {}
        self._external_datasets: set[tuple[str, str]] = set()

    def apply(self, record: Record) -> None:
        """Update the tracker with the next record. Irrelevant kinds are ignored.

        A partial approval narrows its version in place. That is safe because receipts for a version
        only appear after its last approval.
        """
        kind = record.header.kind
        if kind not in TRACKED_KINDS:
            return
        body = decode_body(record.header)
        if kind == "dataset.publish":
            if body.delivery == "external":
                self._external_datasets.add((record.header.department, body.name))
            return
        if kind == "subjects.key":
            self._tag_keys[body.grant_id, body.epoch] = body
            return
        if kind == "retention.expire":
            self._expiries[body.grant_id] = body
            return
        if kind == "grant.approve":
            versions = self._versions.get(body.grant_id, [])
            if body.part is not None and 1 <= body.version <= len(versions):
                narrowed = intersect_approval(versions[body.version - 1], body.part)
                if not isinstance(narrowed, str):  # a string is an error message
                    versions[body.version - 1] = narrowed
            return
        if kind == "grant.amend":
            self._versions.setdefault(body.grant_id, []).append(body.request)
            return
        self._consumers[record.record_id] = record.header.department
        self._versions[record.record_id] = [body if kind == "grant.request" else body.request]

    def get_parties(self, grant_id: bytes) -> tuple[str, str]:
        """Return a grant's consumer and provider, or "?" for each if the grant is unknown."""
        versions = self._versions.get(grant_id)
        return self._consumers.get(grant_id, "?"), versions[0].provider if versions else "?"

    def get_version(self, grant_id: bytes, version: int) -> GrantRequest | None:
        """Return the terms of a grant version (1-based), or None if it does not exist."""
        versions = self._versions.get(grant_id, [])
        return versions[version - 1] if 1 <= version <= len(versions) else None

    def get_latest_version(self, grant_id: bytes) -> GrantRequest:
        """Return the most recently requested terms. Raises KeyError if the grant is unknown."""
        return self._versions[grant_id][-1]

    def get_subject_tag_key(self, line: ReceiptLine) -> bytes | None:
        """Return the public key for a receipt line's subject tags, or None."""
        key = self._tag_keys.get((line.grant_id, line.subjects_epoch))
        return None if key is None else key.key

    def get_key_period(self, grant_id: bytes, epoch: int) -> int | None:
        """Return the retention period of a grant's tag key, or None if there is no such key."""
        key = self._tag_keys.get((grant_id, epoch))
        return None if key is None else key.period

    def is_expired(self, line: ReceiptLine, time_ms: int) -> bool:
        """Return True if the receipts of a line in a block with this Unix time have expired."""
        expiry = self._expiries.get(line.grant_id)
        if expiry is None:
            return False
        period = self.get_key_period(line.grant_id, line.subjects_epoch)
        return time_ms < expiry.until_ms if period is None else period <= expiry.period

    def limits_subjects(self, grant_id: bytes) -> bool:
        """Return True if any version of a grant limits data subjects or lacks a mode of tables."""
        return any(
            version.limits.subjects_max or version.modes != TABLE_MODES
            for version in self._versions.get(grant_id, ())
        )

    def has_external_delivery(self, terms: GrantRequest) -> bool:
        """Return True if a grant is for a dataset with external delivery."""
        return (terms.provider, terms.dataset) in self._external_datasets

    def get_limits(self, line: ReceiptLine) -> Limits:
        """Return the limits of a receipt line's grant version, or no limits if it is unknown.

        Permitted hours are dropped for datasets with external delivery, because the ledger does not
        enforce them there.
        """
        version = self.get_version(line.grant_id, line.version)
        if version is None:
            return Limits()
        if self.has_external_delivery(version):
            return msgspec.structs.replace(version.limits, hours=None)
        return version.limits


def read_header(source: KeyValueReader, height: int) -> BlockHeader:
    """Return the header of a block that a node's or a mirror's store has."""
    index = store_keys.find_header(source.get, height)
    assert index is not None, "the store has the block"
    header = parse_any_leaf(store_keys.read_leaf(source.get, index))
    assert isinstance(header, BlockHeader)
    return header


def iter_grant_receipts(
    source: KeyValueReader, grant: Grant, *, from_ms: int, to_ms: int
) -> Iterator[Receipt]:
    """Yield a grant's receipts in the blocks of the period [from_ms, to_ms), in ledger order.

    The period is found by binary search in the grant's list of receipt lines.

    Args:
        source: A node's store that has all blocks. Its attachments are not verified again.
    """
    list_hash = store_keys.hash_key(receipts_list(grant.grant_id))

    def locate(number: int) -> tuple[store_keys.RecordLocation, int]:
        item = source.get(store_keys.list_item_key(list_hash, number=number))
        assert item is not None, "the store has every item of a list"
        location = store_keys.find_record(source.get, item[:32])
        assert location is not None, "the store has all blocks"
        return location, int.from_bytes(item[32:], "big")

    def read_time_ms(number: int) -> int:
        location, _ = locate(number)
        return read_header(source, location.height).time_ms

    numbers = range(grant.receipts.count)
    first = bisect_left(numbers, from_ms, key=read_time_ms)
    stop = bisect_left(numbers, to_ms, first, key=read_time_ms)
    for location, line_index in map(locate, range(first, stop)):
        lines = get_lines(parse_leaf(store_keys.read_leaf(source.get, location.leaf_index)))
        attached = source.get(store_keys.attached_key(location.leaf_index))
        items = () if attached is None else parse_items(attached)
        start = sum(line.count for line in lines[:line_index])
        for item in map(read_item, items[start : start + lines[line_index].count]):
            if isinstance(item, Receipt):
                yield item


def read_item(data: bytes) -> Item | None:
    """Parse an item, or return None if it is malformed. The contracts do not validate items."""
    try:
        return parse_item(data)
    except Malformed:
        return None


def get_lines(record: Record) -> Sequence[ReceiptLine | SummaryLine]:
    """Return the per-grant lines of an exchange record."""
    body = decode_body(record.header)
    lines: Sequence[ReceiptLine | SummaryLine] = body.lines
    return lines


def read_attachment(source: KeyValueReader, index: int, record: Record) -> bytes | None:
    """Return a record's attachment, or None if it is missing or does not match its header."""
    attached = source.get(store_keys.attached_key(LeafIndex(index)))
    declared = record.header.attached
    if attached is None or declared is None or attachment_error(declared, attached) is not None:
        return None
    return attached


def read_items_by_line(
    source: KeyValueReader, index: int, record: Record
) -> list[tuple[ReceiptLine | SummaryLine, Sequence[bytes]]] | None:
    """Group a record's items by line. Return None if the attachment is missing or invalid."""
    attached = read_attachment(source, index, record)
    if attached is None:
        return None
    items = parse_items(attached)
    groups: list[tuple[ReceiptLine | SummaryLine, Sequence[bytes]]] = []
    start = 0
    for line in get_lines(record):
        groups.append((line, items[start : start + line.count]))
        start += line.count
    return groups


def was_sent_in_full(receipt: Receipt, void: Void) -> bool:
    """Return whether a release was stopped after its last byte, so that it can be acknowledged."""
    return 0 < receipt.size_bytes <= void.delivered_bytes


def with_attachment(record: Record, attached: bytes) -> Record:
    """Return a copy of the record that includes its attachment."""
    return msgspec.structs.replace(record, attached=attached)


class IndexedLeaves(NamedTuple):
    """What an index knows about an exchange id.

    Attributes:
        leaves: The indexes of the leaves that may mention the id, ascending.
        indexed_count: The index covers this many leaves. The others have to be scanned.
    """

    leaves: Sequence[int]
    indexed_count: int


NOT_INDEXED = IndexedLeaves((), 0)


def list_exchange_ids(attachment: bytes) -> list[bytes]:
    """Return the exchange id of each item in an attachment, without validating the items."""
    try:
        return [item[EXCHANGE_ID] for item in parse_items(attachment)]
    except Malformed:  # a document
        return []
