"""Verifies the records, items and state values from which every kind of statement is composed."""

from contextlib import suppress
from functools import partial
from typing import Any

from . import formats
from .encoding import Validator, ignore_unknown, unpack
from .errors import InvalidProof, NewerVersion
from .hashing import is_valid_signature, verify_inclusion
from .trust import Checkpoint, TrustRoot, parse_known_header, verify_state_value


def verify_record_signature(leaf: bytes, *ledger_ids: bytes, strict: bool = True) -> dict[str, Any]:
    """Parse a record leaf, and verify that its author signed it for one of these ledgers."""
    record = formats.parse_record(leaf, strict=strict)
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
        self.time_ms: int = header["time_ms"]
        self._checkpoint = checkpoint

    def verify_record(self, part: Any, *, strict: bool = True) -> dict[str, Any]:
        """Verify a record's inclusion and signature, and return it with its `leaf_index`."""
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        verify_inclusion(part["leaf"], part["leaf_index"], size, part["path"], root)
        return verify_record_signature(part["leaf"], *self._ledger_ids, strict=strict) | {
            "leaf_index": part["leaf_index"]
        }

    def verify_item(
        self, part: Any, kind: str, body: Validator, *, strict: bool = True
    ) -> tuple[Any, Any]:
        """Verify that an item is in an exchange record of this kind. Return the record and line."""
        record = self.verify_record(part["record"], strict=strict)
        if record["kind"] != kind:
            raise InvalidProof(f"a record is of the kind {record['kind']}, not {kind}")
        lines = unpack(record["body"], body if strict else partial(ignore_unknown, body))["lines"]
        if part["line"] >= len(lines):
            raise InvalidProof("its record has no such line")
        line, index = lines[part["line"]], part["item_index"]
        verify_inclusion(part["item"], index, line["count"], part["path"], line["items_root"])
        return record, line

    def verify_header(self, part: Any) -> Any:
        """Verify that a block header is in the tree, and return it."""
        header = parse_known_header(part["header"])
        index = header["tree_size"] + header["record_count"]
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        verify_inclusion(part["header"], index, size, part["path"], root)
        return unpack(part["header"], formats.BLOCK_HEADER)  # only a certified one counts as newer

    def verify_parts(self, value: Any) -> None:
        """Verify the records, block headers and state values anywhere in a JSON value.

        They are recognized by the names of their members, which no later version changes.
        """
        if isinstance(value, dict):
            with suppress(NewerVersion):
                if value.keys() >= {"leaf", "leaf_index", "path"}:
                    self.verify_record(ignore_unknown(formats.RECORD_PART, value))
                elif value.keys() >= {"header", "path"}:
                    self.verify_header(ignore_unknown(formats.BLOCK_PART, value))
                elif value.keys() >= {"key", "value", "siblings", "other"} and value["value"]:
                    part = ignore_unknown(formats.STATE_PART, value)
                    self.verify_state(part["key"], part)
            value = list(value.values())
        for item in value if isinstance(value, list) else ():
            self.verify_parts(item)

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
