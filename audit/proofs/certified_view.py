"""Verifies the records, items and state values from which every kind of statement is composed."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from audit.proofs.format import BlockPart, InvalidProof, ItemPart, RecordPart, StatePart
from audit.proofs.trust import verify_state_value
from contracts.exchanges import parse_item
from contracts.grants import Grant, parse_grant
from contracts.ledger_reader import ITEM_TYPES, get_lines
from contracts.registry import CONTRACTS
from contracts.state import grant_key
from ledger.blocks import BlockHeader, parse_block_header
from ledger.checkpoints import Checkpoint
from ledger.codec import parse_known_fields
from ledger.errors import BadSignature, NewerFormatVersion, NewerVersion
from ledger.proofs import check_inclusion
from ledger.records import Record, parse_leaf
from ledger.signatures import is_valid_signature
from ledger.tree import EMPTY_LIST, ListHead, hashes_of, leaf_hash, parse_list_head
from ledger.types import LeafIndex, TreeSize

Description = tuple[tuple[str, ...], dict[str, Any]]
"""A verified statement as English sentences and as JSON values."""


class CertifiedView:
    """Verifies the parts of a proof against the certified block's tree root and state root.

    It also serves as a contract view of the state values that it has verified.

    Attributes:
        ledger_ids: The ids of the ledger and its predecessors, oldest first.
        signed_ms: The median of the signers' clocks when they certified the block, in Unix time.
    """

    def __init__(
        self,
        checkpoint: Checkpoint,
        header: BlockHeader,
        ledger_ids: Sequence[bytes],
        *,
        signed_ms: int,
    ) -> None:
        self.checkpoint = checkpoint
        self.ledger_ids = ledger_ids
        self.first_ledger_id = ledger_ids[0]
        self.header = header
        self.signed_ms = signed_ms
        self._values: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return a verified state value. Raises KeyError if `key` has not been verified."""
        return self._values[key]

    def verify_record(self, part: RecordPart) -> Record:
        """Verify that a record is in the tree and signed by its author."""
        return verify_signed_inclusion(self.checkpoint, part, self.ledger_ids)

    def verify_item(self, part: ItemPart, kind: str) -> tuple[Record, Any, Any]:
        """Verify an item of an exchange record of this kind. Return its record, line and value."""
        record = self.verify_record(part.record)
        if record.header.kind != kind:
            raise InvalidProof("record", f"it is a {record.header.kind} record, not {kind}")
        lines, name = get_lines(record), ITEM_TYPES[kind].__name__.lower()
        if part.line >= len(lines):
            raise InvalidProof(name, f"its record has no line {part.line}")
        line = lines[part.line]
        check_inclusion(
            leaf_hash=leaf_hash(part.item),
            leaf_index=LeafIndex(part.item_index),
            tree_size=TreeSize(line.count),
            proof=hashes_of(part.path),
            root=line.items_root,
        )
        item = parse_item(part.item)
        if not isinstance(item, ITEM_TYPES[kind]):
            raise InvalidProof(name, "its item is of another type")
        return record, line, item

    def verify_header(self, part: BlockPart) -> BlockHeader:
        """Verify that a block header is in the tree, and return it."""
        header = parse_known_fields(parse_block_header, part.header)
        check_inclusion(
            leaf_hash=leaf_hash(part.header),
            leaf_index=LeafIndex(header.tree_size + header.record_count),
            tree_size=TreeSize(self.checkpoint.tree_size),
            proof=hashes_of(part.path),
            root=self.checkpoint.root,
        )
        return parse_block_header(part.header)  # only a certified header counts as newer

    def verify_part(self, part: RecordPart | BlockPart | StatePart) -> None:
        """Verify that a part is certified, even if this version cannot read it."""
        with suppress(NewerVersion):
            match part:
                case RecordPart():
                    self.verify_record(part)
                case BlockPart():
                    self.verify_header(part)
                case StatePart():
                    self.verify_state(part.key, part)

    def verify_state(self, key: bytes, part: StatePart) -> bytes | None:
        """Verify a state proof, and return the value, or None if it proves that `key` is absent."""
        value = verify_state_value(self.header, key, part)
        self._values[key] = value
        return value

    def verify_grant(self, grant_id: bytes, part: StatePart) -> Grant:
        """Verify and return a grant's state. Raises InvalidProof if the grant does not exist."""
        value = self.verify_state(grant_key(grant_id), part)
        if value is None:
            raise InvalidProof("grant", "the proof shows that no grant has this id")
        return parse_grant(value)

    def verify_list_head(self, key: bytes, part: StatePart) -> ListHead:
        """Verify and return the head of an append-only list. An absent list is empty."""
        value = self.verify_state(key, part)
        return EMPTY_LIST if value is None else parse_list_head(value)


def verify_signed_inclusion(
    checkpoint: Checkpoint, part: RecordPart, ledger_ids: Sequence[bytes]
) -> Record:
    """Verify that a record is in the checkpoint's tree and signed by its author.

    Args:
        ledger_ids: The ids of the ledger and its predecessors.
    """
    check_inclusion(
        leaf_hash=leaf_hash(part.leaf),
        leaf_index=LeafIndex(part.leaf_index),
        tree_size=TreeSize(checkpoint.tree_size),
        proof=hashes_of(part.path),
        root=checkpoint.root,
    )
    record = parse_leaf(part.leaf)
    if not is_valid_signature(record.header.key, record.statement(), record.signature):
        raise BadSignature("record", f"{record.header.department} did not sign it")
    if record.header.ledger_id not in ledger_ids:
        raise InvalidProof("record", "it belongs to a different ledger")
    if record.header.kind not in CONTRACTS:
        raise NewerFormatVersion("record", f"kind {record.header.kind}")
    return record
