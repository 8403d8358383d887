"""Typed read access to a node's ledger: its state, lists, records and blocks.

Routes, handlers and pages read through `LedgerView`, and never see the store's key layout
(`ledger.store_keys`). All methods block. Nothing is verified again: the node validated each block
before storing it.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import groupby, islice
from typing import Any, NamedTuple

from contracts import exchanges
from contracts.application_grants import list_application_grants
from contracts.catalogue import (
    DATASET_VERSION,
    Dataset,
    DatasetVersion,
    Description,
    Field,
    parse_dataset,
    reread_description,
)
from contracts.consortium import Member, parse_member
from contracts.dataset_lifecycle import is_offered
from contracts.emergencies import EmergencyStart
from contracts.governance import Proposal, parse_proposal
from contracts.grants import Grant, GrantRequest, parse_grant
from contracts.ledger_reader import ITEM_TYPES, GrantTracker, read_item
from contracts.registry import decode_body, list_grant_ids
from contracts.state import dataset_versions_list, grant_events_list, grant_key, proposal_key
from contracts.state_machine import Tip, parse_tip
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader, block_hash, find_block_time, parse_block_header, reread_leaf
from ledger.checkpoints import Certificate, parse_certificate
from ledger.errors import Malformed
from ledger.records import Record, RecordHeader, parse_leaf, record_of_leaf
from ledger.types import Height, LeafIndex
from node.replication.replica.ports import StoreReader

SNAPSHOT_VALUES_MAX = 16_384
"""State values that a `SnapshotView` remembers. It then starts afresh."""


@dataclass(frozen=True)
class StoredRecord:
    """A record on the ledger, without its attachment.

    Attributes:
        height: Of its block.
        leaf_index: Its position in the Merkle tree, which orders all records.
    """

    signed: Record
    height: int
    leaf_index: int

    @property
    def record_id(self) -> bytes:
        """The record's ID, 32 bytes."""
        return self.signed.record_id

    @property
    def header(self) -> RecordHeader:
        """What the author signed."""
        return self.signed.header

    @cached_property
    def body(self) -> Any:
        """The decoded body, in the format that `contracts.registry` gives for the kind."""
        return decode_body(self.header)

    @property
    def grant_ids(self) -> list[bytes]:
        """The grants that the record creates or refers to. Those of denials need not exist."""
        if isinstance(self.body, GrantRequest | EmergencyStart):
            return [self.record_id]
        return list_grant_ids(self.body)


class StoredBlock(NamedTuple):
    """A block's header and its hash of 32 bytes."""

    header: BlockHeader
    hash: bytes

    @property
    def record_leaves(self) -> range:
        """The leaf indexes of the block's records. The header's own leaf follows them."""
        return range(self.header.tree_size, self.header.tree_size + self.header.record_count)


@dataclass(frozen=True, slots=True)
class KeyRange[Item]:
    """The values under one key prefix, which are read and parsed lazily in key order."""

    reader: StoreReader
    prefix: bytes
    parse: Callable[[bytes], Item]

    def __iter__(self) -> Iterator[Item]:
        return (self.parse(value) for _, value in self.scan())

    def __reversed__(self) -> Iterator[Item]:
        return (self.parse(value) for _, value in self.scan(reverse=True))

    def latest(self, count: int) -> Iterator[Item]:
        """Yield at most `count` items, starting with the last."""
        return islice(reversed(self), count)

    def scan(self, after: bytes = b"", *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys that are greater than `after`, each with its encoded value."""
        start = max(self.prefix, after + b"\x00")
        return self.reader.scan(start, store_keys.prefix_end(self.prefix), reverse=reverse)


class LedgerView:
    """The ledger in a store or in one of its snapshots. It is also a `contracts.state.View`."""

    __slots__ = ("reader",)

    def __init__(self, reader: StoreReader) -> None:
        self.reader = reader

    # The state.

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        return self.reader.get(store_keys.state_key(key))

    def grants(self) -> KeyRange[Grant]:
        """Return the grants of any status, ordered by ID."""
        return self._state(grant_key(b""), parse_grant)

    def proposals(self) -> KeyRange[Proposal]:
        """Return the proposals of any status, ordered by ID."""
        return self._state(proposal_key(b""), parse_proposal)

    def datasets(self, publisher: str | None = None) -> KeyRange[Dataset]:
        """Return the datasets of any status, ordered by publisher and name."""
        prefix = "dataset/" if publisher is None else f"dataset/{publisher}/"
        return self._state(prefix.encode(), parse_dataset)

    def iter_offered_datasets(self, *, after: str = "") -> Iterator[Dataset]:
        """Yield the offered datasets in order, starting after the "publisher/name" `after`."""
        datasets = self.datasets()
        for _, value in datasets.scan(datasets.prefix + after.encode()):
            dataset = datasets.parse(value)
            if is_offered(self, dataset):
                yield dataset

    def iter_application_grants(self, consumer: str) -> Iterator[Grant]:
        """Yield the grants in the indexes of a consumer's applications, some more than once."""
        indexes = self._state(f"app-grants/{consumer}/".encode(), bytes)
        for key, _ in indexes.scan():
            provider, name, application = key.removeprefix(indexes.prefix).decode().split("/", 2)
            entries = list_application_grants(self, consumer, f"{provider}/{name}", application)
            yield from (grant for grant, _ in entries)

    def read_members(self) -> dict[str, Member]:
        """Return every department that is or was a member, ordered by name."""
        members = self._state(b"department/", parse_member)
        return {
            key.removeprefix(members.prefix).decode("ascii"): members.parse(value)
            for key, value in members.scan()
        }

    def read_description(self, dataset: Dataset | DatasetVersion) -> Description:
        """Return the description that a dataset was published with."""
        return reread_description(store_keys.read_document(self.reader.get, dataset.document))

    def find_document(self, digest: bytes) -> bytes | None:
        """Return a record's document by its SHA-256, or None if the store lacks that record."""
        if self.reader.get(store_keys.document_key(digest)) is None:
            return None
        return store_keys.read_document(self.reader.get, digest)

    def read_removed_fields(self, dataset: Dataset) -> tuple[Field, ...]:
        """Return a dataset's removed fields as they were last described, oldest first."""
        fields: list[Field] = []
        for document, removed in groupby(dataset.removed, lambda each: each.document):
            description = reread_description(store_keys.read_document(self.reader.get, document))
            by_name = description.fields_by_name
            fields += (by_name[each.name] for each in removed)
        return tuple(fields)

    def _state[Item](self, prefix: bytes, parse: Callable[[bytes], Item]) -> KeyRange[Item]:
        return KeyRange(self.reader, store_keys.state_key(prefix), parse)

    # Append-only lists. `contracts.state` defines their names.

    def list_items(self, name: bytes) -> KeyRange[bytes]:
        """Return the items of a list, oldest first."""
        return KeyRange(self.reader, store_keys.LIST_ITEM + store_keys.hash_key(name), bytes)

    def dataset_versions(self, publisher: str, name: str) -> KeyRange[DatasetVersion]:
        """Return the versions of a dataset, oldest first."""
        items = self.list_items(dataset_versions_list(publisher, name))
        return KeyRange(self.reader, items.prefix, DATASET_VERSION.decode)

    def listed_records(self, name: bytes) -> KeyRange[StoredRecord]:
        """Return the records of a list whose items start with a record ID, oldest first."""

        def load(item: bytes) -> StoredRecord:
            record = self.find_record(item[:32])
            assert record is not None, "a list item is stored together with its record"
            return record

        return KeyRange(self.reader, self.list_items(name).prefix, load)

    def read_grant_terms(self, grant: Grant, version: int) -> GrantRequest:
        """Return the terms of one of a grant's approved versions."""
        if version == grant.version:
            return grant.request
        tracker = GrantTracker()
        for record in self.listed_records(grant_events_list(grant.grant_id)):
            tracker.apply(record.signed)
        terms = tracker.get_version(grant.grant_id, version)
        assert terms is not None, "an approved version was requested"
        return terms

    def read_listed_record(self, name: bytes, number: int) -> StoredRecord:
        """Return one of `listed_records`, counting from 0. The store must have it."""
        item = self.reader.get(store_keys.list_item_key(store_keys.hash_key(name), number=number))
        assert item is not None, "the store has the list item"
        return self.listed_records(name).parse(item)

    # Records.

    def find_record(self, record_id: bytes) -> StoredRecord | None:
        """Return the record with this ID, or None."""
        location = store_keys.find_record(self.reader.get, record_id)
        if location is None:
            return None
        signed = parse_leaf(self.read_leaf(location.leaf_index))
        return StoredRecord(signed, location.height, location.leaf_index)

    def iter_records(
        self,
        leaves: range,
        *,
        kinds: Collection[str] = (),
        containing: bytes = b"",
        reverse: bool = False,
    ) -> Iterator[StoredRecord]:
        """Yield the records in a range of leaf indexes, in ledger order or in reverse.

        Args:
            kinds: Only records whose kind starts with one of these, such as "grant.". Most other
                leaves are skipped without parsing. Empty for all kinds.
            containing: Only records whose leaf contains these bytes, such as a grant's ID.
        """
        prefixes = tuple(kinds) or ("",)
        encoded_prefixes = [prefix.encode() for prefix in prefixes]
        start, stop = (store_keys.leaf_key(LeafIndex(i)) for i in (leaves.start, leaves.stop))
        for _, data in self.reader.scan(start, stop, reverse=reverse):
            if containing not in data or not any(prefix in data for prefix in encoded_prefixes):
                continue
            leaf = reread_leaf(data)
            if isinstance(leaf, BlockHeader):
                continue
            signed = record_of_leaf(leaf, data)
            if signed.header.kind.startswith(prefixes):
                location = store_keys.find_record(self.reader.get, signed.record_id)
                assert location is not None, "a record is stored together with its location"
                yield StoredRecord(signed, location.height, location.leaf_index)

    def count_records(self, leaves: range) -> int:
        """Return the number of records among leaves that the store has, by reading two of them."""
        if not leaves:
            return 0
        # Each block ends with one header, and all its other leaves are records.
        first_height, _ = self._locate_leaf(leaves[0])
        last_height, ends_with_header = self._locate_leaf(leaves[-1])
        return len(leaves) - (last_height - first_height + ends_with_header)

    def _locate_leaf(self, index: int) -> tuple[int, bool]:
        """Return the height of a leaf's block, and whether the leaf is its header."""
        for record in self.iter_records(range(index, index + 1)):
            return record.height, False
        return parse_block_header(self.read_leaf(index)).height, True

    def find_attachment(self, record: StoredRecord) -> bytes | None:
        """Return a record's attachment (`ledger.attachments`), or None if the store has none."""
        return self.reader.get(store_keys.attached_key(LeafIndex(record.leaf_index)))

    def iter_lines(
        self, record: StoredRecord
    ) -> Iterator[tuple[Any, dict[int, exchanges.Item | None]]]:
        """Yield each line of an exchange record with its items, by their index in the attachment.

        The contracts do not validate items. One that is missing, malformed or of another kind is
        None. Records of other kinds have no lines.
        """
        expected = ITEM_TYPES.get(record.header.kind)
        if expected is None:
            return
        try:
            encoded = parse_items(self.find_attachment(record) or b"")
        except Malformed:
            encoded = ()

        def parse(index: int) -> exchanges.Item | None:
            item = read_item(encoded[index]) if index < len(encoded) else None
            return item if type(item) is expected else None

        start = 0
        for line in record.body.lines:
            yield line, {index: parse(index) for index in range(start, start + line.count)}
            start += line.count

    def read_leaf(self, index: int) -> bytes:
        """Return the encoded record or block header at a leaf index that the store has."""
        return store_keys.read_leaf(self.reader.get, index)

    # Blocks.

    def find_block(self, height: int) -> StoredBlock | None:
        """Return the block at a height, or None. The genesis, at height 0, is not a block."""
        index = store_keys.find_header(self.reader.get, height)
        if index is None:
            return None
        leaf = self.read_leaf(index)
        return StoredBlock(parse_block_header(leaf), block_hash(leaf))

    def find_block_time(self, height: int) -> int | None:
        """Return a block's Unix time in milliseconds, or None."""
        return find_block_time(self.reader.get, height)

    def read_block_header(self, height: int) -> BlockHeader:
        """Return the header of a block that the store has."""
        block = self.find_block(height)
        assert block is not None, "the store has the block"
        return block.header

    def read_leaf_time(self, index: int) -> int:
        """Return the Unix time of the block with a leaf that the store has."""
        height, _ = self._locate_leaf(index)
        return self.read_block_header(height).time_ms

    def count_leaves_before(self, time_ms: int) -> int:
        """Return the number of leaves in blocks before a Unix time."""
        tip = self.find_tip()
        if tip is None or tip.height == 0:
            return 0
        if time_ms > self.read_block_header(tip.height).time_ms:
            return tip.tree_size
        heights = range(1, tip.height + 1)
        index = bisect_left(heights, time_ms, key=lambda each: self.read_block_header(each).time_ms)
        return self.read_block_header(heights[index]).tree_size

    def find_certificate(self, height: int) -> Certificate | None:
        """Return the earliest stored certificate that covers the block at a height, or None.

        A certificate covers all blocks up to its own, so a node keeps only about one for each day.
        """
        start = store_keys.certificate_key(Height(height))
        for _, value in self.reader.scan(start, store_keys.prefix_end(store_keys.CERTIFICATE)):
            return parse_certificate(value)
        return None

    def find_tip(self) -> Tip | None:
        """Return the position of the latest executed block, or None in an empty store."""
        encoded = self.reader.get(store_keys.TIP_MARK)
        return None if encoded is None else parse_tip(encoded)

    def count_leaves(self) -> int:
        """Return the size of the Merkle tree after the latest block."""
        tip = self.find_tip()
        return 0 if tip is None else tip.tree_size


class SnapshotView(LedgerView):
    """A view of a snapshot, which never changes, so that a state value is read only once.

    Evaluating thousands of grants reads the same few departments, datasets and settings for each.
    Use it on one thread at a time.
    """

    __slots__ = ("_values",)

    def __init__(self, snapshot: StoreReader) -> None:
        super().__init__(snapshot)
        self._values: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        values = self._values
        if key not in values:
            if len(values) >= SNAPSHOT_VALUES_MAX:
                values.clear()
            values[key] = super().get(key)
        return values[key]

    def prefetch(self, state: KeyRange[Any]) -> None:
        """Read a range of the state, up to half of the free capacity, faster than by seeks."""
        count, offset = (SNAPSHOT_VALUES_MAX - len(self._values)) // 2, len(store_keys.STATE_VALUE)
        self._values.update((key[offset:], value) for key, value in islice(state.scan(), count))
