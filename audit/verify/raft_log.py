"""Verification of a store's Raft log against its blocks (step 7 of `audit.verify.verifier`).

Each retained entry must extend the hash chain, be signed by its leader, and match the block that
was built from it. The node's own checkpoint signatures must be for blocks of this ledger.
"""

from collections.abc import Callable, Mapping

import msgspec

from audit.verify.certificates import TreeHeadLookup, VoterHistory
from audit.verify.key_names import describe_key
from contracts.consortium import get_node
from contracts.state import View
from ledger import store_keys
from ledger.blocks import ConfigChange, parse_block_header, parse_entry
from ledger.errors import Malformed
from ledger.signatures import is_valid_signature
from ledger.statements import entry_hash, proposal_statement
from ledger.store_keys import KeyValueReader, prefix_end
from ledger.types import Height


class RaftLogVerifier:
    """Verifies the Raft log of a store whose blocks have already been replayed.

    Args:
        expected_config_changes: The configuration change that was due at each height, if any.
        add_finding: Called with the code, location and detail of each problem.
    """

    def __init__(
        self,
        source: KeyValueReader,
        ledger_id: bytes,
        *,
        tip_height: int,
        view: View,
        expected_config_changes: Mapping[int, ConfigChange],
        voters: VoterHistory,
        get_tree_head: TreeHeadLookup,
        add_finding: Callable[[str, str, str], None],
    ) -> None:
        self._source = source
        self._ledger_id = ledger_id
        self._tip_height = tip_height
        self._view = view
        self._expected_config_changes = expected_config_changes
        self._voters = voters
        self._get_tree_head = get_tree_head
        self._add_finding = add_finding

    def audit(self) -> str | None:
        """Verify the log, and return a one-line summary, or None if the hash chain is broken."""
        previous_hash, next_index = self._get_log_start()
        first = next_index
        for key, value in self._source.scan(store_keys.ENTRY, prefix_end(store_keys.ENTRY)):
            location = f"Raft entry {next_index}"
            if key != store_keys.entry_key(next_index):
                self._add_finding("entry-invalid", location, "the log has a gap")
                return None
            digest = self._audit_entry(location, next_index, value, previous_hash)
            if digest is None:
                return None
            previous_hash = digest
            next_index += 1
        if next_index <= self._tip_height:
            self._add_finding(
                "entry-invalid", f"Raft entry {next_index}", "the log ends before the last block"
            )
        self._audit_own_signatures()
        summary = f"{next_index - first} entries signed by their leaders"
        return summary if first == 1 else f"{summary}, starting at index {first}"

    def _get_log_start(self) -> tuple[bytes, int]:
        """Return the hash that precedes the first retained entry, and that entry's index."""
        stored = self._source.get(store_keys.FIRST_ENTRY_MARK)
        if stored is None:
            return self._ledger_id, 1
        try:
            index, _, digest = msgspec.msgpack.decode(stored, type=tuple[int, int, bytes])
        except msgspec.MsgspecError as error:
            self._add_finding("metadata-invalid", "mark first-entry", str(error))
            return self._ledger_id, 1
        if self._get_block_entry_hash(index) != digest:
            self._add_finding(
                "metadata-invalid", "mark first-entry", "no block was built from that entry"
            )
        return digest, index + 1

    def _get_block_entry_hash(self, height: int) -> bytes | None:
        """Return the entry hash of the block at `height`, or None if there is no such block."""
        if not 0 < height <= self._tip_height:
            return None
        leaf_index = self._source.get(store_keys.block_key(Height(height)))
        leaf = None if leaf_index is None else self._source.get(store_keys.LEAF + leaf_index)
        if leaf is None:
            return None
        try:
            return parse_block_header(leaf).entry_hash
        except Malformed:
            return None

    def _audit_entry(
        self, location: str, index: int, value: bytes, previous_hash: bytes
    ) -> bytes | None:
        """Verify an entry, and return its hash, or None if it breaks the hash chain."""
        try:
            (term, stored_index, data, proposer, signature), digest = msgspec.msgpack.decode(
                value, type=tuple[tuple[int, int, bytes, bytes, bytes], bytes]
            )
        except msgspec.MsgspecError as error:
            self._add_finding("entry-invalid", location, str(error))
            return None
        canonical = msgspec.msgpack.encode(
            ((term, stored_index, data, proposer, signature), digest)
        )
        proposer_node = get_node(self._view, proposer)
        statement = proposal_statement(
            self._ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
        )
        computed_hash = entry_hash(
            self._ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
        )
        if canonical != value or stored_index != index or computed_hash != digest:
            self._add_finding("entry-invalid", location, "its hash or index is wrong")
            return None
        if (
            proposer_node is None
            or proposer_node.since_height >= index
            or not is_valid_signature(proposer_node.description.proposal_key, statement, signature)
        ):
            self._add_finding("entry-invalid", location, "its proposer did not sign it")
        if index <= self._tip_height and self._get_block_entry_hash(index) != digest:
            self._add_finding(
                "entry-invalid", location, "its block was built from a different entry"
            )
        try:
            config_change = parse_entry(data).step
        except Malformed as error:
            self._add_finding("entry-invalid", location, str(error))
            return digest
        applied_change = (
            config_change if config_change == self._expected_config_changes.get(index) else None
        )
        if index <= self._tip_height and applied_change != self._voters.config_change_at(index):
            self._add_finding(
                "entry-invalid", location, "its block applied a different voter change"
            )
        return digest

    def _audit_own_signatures(self) -> None:
        for key, value in self._source.scan(
            store_keys.OWN_SIGNATURE, prefix_end(store_keys.OWN_SIGNATURE)
        ):
            location = describe_key(key)
            try:
                height, size, root, _, _ = msgspec.msgpack.decode(
                    value, type=tuple[int, int, bytes, int, bytes]
                )
            except msgspec.MsgspecError as error:
                self._add_finding("metadata-invalid", location, str(error))
                continue
            if self._get_tree_head(height) != (size, root):
                self._add_finding(
                    "metadata-invalid",
                    location,
                    "it signs a block that differs from the stored one",
                )
