"""A ledger's records, block by block, and the items of its exchanges. Pure.

Items are attachments, which a source may withhold. So each reader of items has to report how
many were missing.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import msgspec

from audit.evidence.forks import KeyValueReader, iter_all_leaves
from audit.verify.segment_reader import with_attachment
from contracts.exchanges import (
    Acknowledgement,
    Denial,
    Item,
    Line,
    Receipt,
    ReceiptLine,
    Void,
    parse_item,
)
from contracts.grants import GrantRequest, intersect_approval
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from ledger import store_keys
from ledger.attachments import attachment_error, parse_items
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.errors import Malformed
from ledger.records import Record, parse_leaf
from ledger.types import LeafIndex

ITEM_OF: dict[str, type[Item]] = {
    "exchange.receipts": Receipt,
    "exchange.acknowledgements": Acknowledgement,
    "exchange.voids": Void,
    "exchange.denials": Denial,
}
"""The item of each kind of record. The contracts check authors by the kind, but no items."""


@dataclass(frozen=True, slots=True)
class ItemPlace:
    """The place of an item in the ledger."""

    record_id: bytes
    grant_id: bytes
    height: int
    time_ms: int


_LEARNT = (
    "dataset.publish",
    "grant.request",
    "emergency.start",
    "grant.amend",
    "grant.approve",
    "subjects.key",
)


class Grants:
    """The requests for each grant, by version, and the keys of its subject tags."""

    def __init__(self) -> None:
        self._consumers: dict[bytes, str] = {}
        self._versions: dict[bytes, list[GrantRequest]] = {}
        self._keys: dict[tuple[bytes, int], bytes] = {}
        self._elsewhere: set[tuple[str, str]] = set()

    def learn(self, record: Record) -> None:
        """Take a record of the ledger. Only publications, requests for a version, approvals of a
        part, and keys of subject tags count.

        A receipt follows the last approval of its version, so earlier ones are judged in full.
        """
        kind = record.header.kind
        if kind not in _LEARNT:
            return
        body = CONTRACTS[kind].body.decode(bytes(record.header.body))
        if kind == "dataset.publish":
            if body.delivery == "external":
                self._elsewhere.add((record.header.department, body.name))
            return
        if kind == "subjects.key":
            self._keys[body.grant_id, body.epoch] = body.key
            return
        if kind == "grant.approve":
            versions = self._versions.get(body.grant_id, [])
            if body.part is not None and 1 <= body.version <= len(versions):
                left = intersect_approval(versions[body.version - 1], body.part)
                if not isinstance(left, str):
                    versions[body.version - 1] = left
            return
        if kind == "grant.amend":
            self._versions.setdefault(body.grant_id, []).append(body.request)
            return
        self._consumers[record.record_id] = record.header.department
        self._versions[record.record_id] = [body if kind == "grant.request" else body.request]

    def of(self, grant_id: bytes) -> tuple[str, str]:
        """Return consumer and provider, each "?" if unknown."""
        versions = self._versions.get(grant_id)
        return self._consumers.get(grant_id, "?"), versions[0].provider if versions else "?"

    def version(self, grant_id: bytes, version: int) -> GrantRequest | None:
        """Return the request for a version of a grant, or None."""
        versions = self._versions.get(grant_id, [])
        return versions[version - 1] if 1 <= version <= len(versions) else None

    def subjects_key(self, line: ReceiptLine) -> bytes | None:
        """Return the public key of a line's subject tags, or None."""
        return self._keys.get((line.grant_id, line.subjects_epoch))

    def limits_subjects(self, grant_id: bytes) -> bool:
        """Return True if any version of a grant limits data subjects or requires their names."""
        limits = [version.limits for version in self._versions.get(grant_id, ())]
        return any(each.subjects_max or each.subjects_named for each in limits)

    def limits(self, line: ReceiptLine) -> Limits:
        """Return the limits of the version that a line names, or no limits if there is none.

        They have no hours if the data is carried elsewhere: the ledger does not judge them.
        """
        version = self.version(line.grant_id, line.version)
        if version is None:
            return Limits()
        if (version.provider, version.dataset) in self._elsewhere:
            return msgspec.structs.replace(version.limits, hours=None)
        return version.limits


def blocks(source: KeyValueReader) -> Iterator[tuple[BlockHeader, list[tuple[int, Record]]]]:
    """Yield each block's header and its records with their leaf indexes, in the ledger's order.

    Raises Malformed if the ledger lacks a block.
    """
    records: list[tuple[int, Record]] = []
    for index, data in enumerate(iter_all_leaves(source)):
        leaf = parse_any_leaf(data)
        if isinstance(leaf, BlockHeader):
            yield leaf, records
            records = []
        else:
            records.append((index, parse_leaf(data)))


def whole_blocks(source: KeyValueReader) -> Iterator[tuple[BlockHeader, list[Record]]]:
    """Yield each block's header and its records, with the attachments that the ledger has.

    Raises Malformed if the ledger lacks a block.
    """
    for header, records in blocks(source):
        whole = []
        for index, record in records:
            attached = source.get(store_keys.attached_key(LeafIndex(index)))
            whole.append(record if attached is None else with_attachment(record, attached))
        yield header, whole


def read_item(data: bytes) -> Item | None:
    """Read an item. Returns None for anything else: contracts read no items."""
    try:
        return parse_item(data)
    except Malformed:
        return None


def lines(record: Record) -> Sequence[ReceiptLine | Line]:
    """Return the lines of a record of exchanges."""
    body = CONTRACTS[record.header.kind].body.decode(bytes(record.header.body))
    found: Sequence[ReceiptLine | Line] = body.lines
    return found


def attachment(source: KeyValueReader, index: int, record: Record) -> bytes | None:
    """Return a record's attachment, or None if it is missing or does not match its header."""
    attached = source.get(store_keys.attached_key(LeafIndex(index)))
    announced = record.header.attached
    if attached is None or announced is None or attachment_error(announced, attached) is not None:
        return None
    return attached


def items_of(
    source: KeyValueReader, index: int, record: Record
) -> list[tuple[ReceiptLine | Line, Sequence[bytes]]] | None:
    """Return the record's items by line, or None if they are missing or do not match its header."""
    attached = attachment(source, index, record)
    if attached is None:
        return None
    items = parse_items(attached)
    parts: list[tuple[ReceiptLine | Line, Sequence[bytes]]] = []
    start = 0
    for line in lines(record):
        parts.append((line, items[start : start + line.count]))
        start += line.count
    return parts
