"""Verifies the records, items and state values from which every kind of statement is composed."""

from typing import Any

from . import formats
from .encoding import Validator, unpack
from .errors import InvalidProof
from .hashing import is_valid_signature, verify_inclusion
from .trust import Checkpoint, TrustRoot, verify_state_value


def verify_record_signature(leaf: bytes, *ledger_ids: bytes) -> dict[str, Any]:
    """Parse a record leaf, and verify that its author signed it for one of these ledgers."""
    record = formats.parse_record(leaf)
    message = b"concordat/record/v1\x00" + record["ledger_id"] + record["header"]
    if record["ledger_id"] not in ledger_ids:
        raise InvalidProof("a record belongs to another ledger")
    if not is_valid_signature(record["key"], message, record["signature"]):
        raise InvalidProof(f"{record['department']} did not sign a record")
    return record


class CertifiedBlock:
    """Verifies records and state values against the roots of a certified block."""

    def __init__(self, trust: TrustRoot, header: Any, checkpoint: Checkpoint) -> None:
        self.first_ledger_id = trust.ledger_ids[-1]
        self._ledger_ids = trust.ledger_ids
        self._header = header
        self._checkpoint = checkpoint

    def verify_record(self, part: Any) -> dict[str, Any]:
        """Verify a record's inclusion and signature, and return it with its `leaf_index`."""
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        verify_inclusion(part["leaf"], part["leaf_index"], size, part["path"], root)
        return verify_record_signature(part["leaf"], *self._ledger_ids) | {
            "leaf_index": part["leaf_index"]
        }

    def verify_item(self, part: Any, kind: str, body: Validator) -> tuple[Any, Any]:
        """Verify that an item is in an exchange record of this kind. Return the record and line."""
        record = self.verify_record(part["record"])
        if record["kind"] != kind:
            raise InvalidProof(f"a record is of the kind {record['kind']}, not {kind}")
        lines = unpack(record["body"], body)["lines"]
        if part["line"] >= len(lines):
            raise InvalidProof("its record has no such line")
        line, index = lines[part["line"]], part["item_index"]
        verify_inclusion(part["item"], index, line["count"], part["path"], line["items_root"])
        return record, line

    def verify_header(self, part: Any) -> Any:
        """Verify that a block header is in the tree, and return it."""
        header = unpack(part["header"], formats.BLOCK_HEADER, bytes_max=8192)
        index = header["tree_size"] + header["record_count"]
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        verify_inclusion(part["header"], index, size, part["path"], root)
        return header

    def verify_state(self, key: bytes, part: Any) -> bytes:
        """Verify a state proof, and return the value at `key`, which must exist."""
        return verify_state_value(self._header, key, part)

    def verify_grant(self, entry: Any) -> Any:
        """Verify and return a grant. `entry` has its `grant_id` and its `state` proof."""
        key = b"grant/" + bytes.fromhex(entry["grant_id"])
        value = self.verify_state(key, entry["state"])
        grant = unpack(value, formats.GRANT, bytes_max=256 * 1024)
        for head in (grant["events"], grant["receipts"]):
            _validate_list_head(head)
        return grant


def _validate_list_head(head: Any) -> None:
    if len(head["hashes"]) != head["count"].bit_count():
        raise InvalidProof("a list head must have one hash for each set bit of its count")
