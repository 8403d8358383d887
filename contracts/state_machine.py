"""The replicated state machine, which executes a log entry's records and builds the block.

    tip + entry ── checks ── contracts ── state ──> block, writes, next tip

The result depends only on the tip, the state and the entry. Each record goes through the checks
common to all kinds, cheapest first, and then through its contract. Each check has its own refusal
code.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from contracts.consortium import (
    RULES_SUPPORTED,
    SETTINGS,
    Member,
    UnsupportedRules,
    department_of_key,
    find_inactive_department_refusal,
    genesis_voters,
    get_member,
    get_setting,
    rules_at,
    voters_after,
)
from contracts.exchanges import find_items_mismatch, find_reference_mismatch
from contracts.refusals import Refusal
from contracts.registry import CONTRACTS, Contract
from contracts.state import Context, Overlay, View, setting_key
from ledger.attachments import attachment_error, parse_items
from ledger.blocks import BlockHeader, Entry, VoterSets, block_hash
from ledger.codec import Decoder, Format, check_rules_version, encode
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record, RecordHeader, parse_record
from ledger.state_tree import StateTree
from ledger.tree import CompactRange, leaf_hash
from ledger.types import Hash, Height, LeafIndex, Natural, TreeSize

_CONTRACT_FAILURES = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    LookupError,
    TypeError,
    ValueError,
)
"""Exceptions that indicate a bug in a contract.

They occur identically on every replica, so it is safe to refuse the record. Other exceptions, such
as those from a corrupt store or from running out of memory, must stop the node instead.
"""


class Tip(Format, frozen=True):
    """The last executed block, on which the next block builds.

    Attributes:
        time_ms: The block time.
        tree_hashes: The compact range over all leaves.
        voters: The voters after the block.
    """

    height: Natural
    term: Natural
    time_ms: Natural
    block_hash: Hash
    tree_size: Natural
    tree_hashes: tuple[Hash, ...]
    state_root: Hash
    voters: VoterSets

    def to_bytes(self) -> bytes:
        """Encode the tip for storage."""
        return encode(self)

    def tree(self) -> CompactRange:
        """Return the compact range of the tree so far."""
        return CompactRange(TreeSize(self.tree_size), self.tree_hashes)


_TIP: Decoder[Tip] = Decoder(Tip, what="tip", bytes_max=64 * 1024)


def parse_tip(data: bytes) -> Tip:
    """Decode a tip. Raises Malformed if it is invalid."""
    return _TIP.decode(data)


def genesis_tip(genesis: GenesisFile, *, state_root: bytes) -> Tip:
    """Return the tip at height 0.

    The tree is empty, and the ledger id serves as the previous hash of the first block.
    """
    return Tip(
        height=0,
        term=0,
        time_ms=genesis.genesis.created_ms,
        block_hash=genesis.ledger_id,
        tree_size=0,
        tree_hashes=(),
        state_root=state_root,
        voters=genesis_voters(genesis.genesis),
    )


def successor_tip(before: Tip, genesis: GenesisFile, *, state_root: bytes) -> Tip:
    """Return the initial tip of a successor ledger.

    `before` is the predecessor's final tip. Its leaves and height carry over, and terms restart at
    0.
    """
    return msgspec.structs.replace(
        before,
        term=0,
        time_ms=max(before.time_ms, genesis.genesis.created_ms),
        block_hash=genesis.ledger_id,
        state_root=state_root,
        voters=genesis_voters(genesis.genesis),
    )


def tip_after(header: BlockHeader, header_bytes: bytes, tree: CompactRange) -> Tip:
    """Return the tip after a block. `tree` must include all of the block's leaves."""
    return Tip(
        height=header.height,
        term=header.term,
        time_ms=header.time_ms,
        block_hash=block_hash(header_bytes),
        tree_size=tree.size,
        tree_hashes=tree.hashes,
        state_root=header.state_root,
        voters=header.voters,
    )


class Candidate(msgspec.Struct, frozen=True, gc=False):
    """A record awaiting validation, with the results of checks done in advance.

    Attributes:
        record: None if the bytes could not be parsed.
        parse_error: Why they could not be parsed, otherwise empty.
        signature_valid: Whether the signature verifies under the header's key
            (`ledger.signatures.is_valid_signature`).
        leaf_hash: The record's leaf hash, or None if not yet computed.
        attachment_valid: Whether the attachment passed `find_attachment_error`, or None if not yet
            checked.
    """

    record: Record | None
    parse_error: str
    signature_valid: bool
    leaf_hash: bytes | None = None
    attachment_valid: bool | None = None


@dataclass(frozen=True, slots=True)
class Refused:
    """A record that was refused and is not on the ledger.

    Attributes:
        record_id: None if the record could not be parsed.
    """

    record_id: bytes | None
    refusal: Refusal


class ExecutedBlock(msgspec.Struct, frozen=True):
    """The result of executing one entry.

    Attributes:
        accepted: The accepted records in order. Their leaves start at `first_leaf_index` and are
            followed by the header's leaf.
        leaf_hashes: The hashes of all new leaves.
        writes: The changed state values, by key.
        pages: The changed state tree pages, by path.
        list_items: The (list key, index, item) tuples appended to lists.
    """

    header: BlockHeader
    header_bytes: bytes
    first_leaf_index: LeafIndex
    accepted: tuple[Record, ...]
    refused: tuple[Refused, ...]
    leaf_hashes: tuple[bytes, ...]
    writes: dict[bytes, bytes]
    pages: dict[bytes, bytes]
    list_items: tuple[tuple[bytes, int, bytes], ...]
    tip: Tip

    @property
    def height(self) -> Height:
        """The block's height."""
        return Height(self.header.height)


def parse_candidate(raw: bytes) -> Candidate:
    """Parse a record into a candidate, without verifying its signature."""
    try:
        return Candidate(parse_record(raw), "", signature_valid=False)
    except Malformed as error:
        return Candidate(None, str(error), signature_valid=False)


def find_attachment_error(record: Record, attached: bytes) -> str | None:
    """Describe how an attachment differs from its record's header and lines, or return None.

    Takes about 50 ms for 10,000 items. The record's signature and Merkle leaf cover only the
    attachment's digest.
    """
    reference = record.header.attached
    if reference is None:
        return "the header declares no attachment"
    problem = attachment_error(reference, attached)
    if problem is not None or reference.form == "document" or reference.count == 1:
        return problem
    contract = CONTRACTS.get(record.header.kind)
    if contract is None or contract.attachment_type != "items":
        return None  # refused later, during execution
    try:
        body: Any = contract.body.decode(bytes(record.header.body))
    except Malformed:
        return None  # refused later, during execution
    return find_items_mismatch(body.lines, parse_items(attached)) if len(body.lines) > 1 else None


def get_contract(kind: str, *, rules: int) -> Contract | None:
    """Return the contract for a record kind under a rules version, or None if there is none."""
    contract = CONTRACTS.get(kind)
    while contract is not None and contract.since > rules:
        contract = contract.previous
    return contract


class BlockExecution:
    """Executes the records of one block in order.

    Attributes:
        rules: The rules version that applies to the block.
    """

    def __init__(
        self,
        *,
        ledger_id: bytes,
        height: Height,
        time_ms: int,
        view: View,
        voters: VoterSets,
        nonce_used: Callable[[bytes, bytes], bool],
        attachments_may_be_missing: bool = False,
        attachments_verified: bool = False,
        decoded: dict[bytes, Any] | None = None,
    ) -> None:
        """Start executing a block.

        Args:
            voters: The voters after the entry's configuration change.
            nonce_used: Given a key and a nonce, returns True if an earlier block accepted a record
                with both (replay protection).
            attachments_verified: Whether attachments were already checked against their headers and
                lines.
            decoded: The decode cache shared with the executions of all earlier blocks, or None for
                a new one. Pass a copy if the block will not be persisted.
        """
        self._ledger_id = ledger_id
        self._time_ms = time_ms
        self._state = Overlay(view, decoded)
        self._nonce_used = nonce_used
        self._attachments_may_be_missing = attachments_may_be_missing
        self._attachments_verified = attachments_verified
        self._window_ms = get_setting(view, "record-window-ms")
        self._skew_ms = get_setting(view, "record-skew-ms")
        self._quota = get_setting(view, "records-per-block")
        self.rules = rules_at(view, voters, time_ms=time_ms)
        previous_rules = get_setting(view, "rules")
        if self.rules != previous_rules:
            self._state.put(setting_key("rules"), self.rules.to_bytes(8, "big"))
            for name, rule in SETTINGS.items():
                if previous_rules < rule.since <= self.rules:
                    self._state.put(setting_key(name), rule.default.to_bytes(8, "big"))
            self._state.commit()
        self._build_context = partial(
            Context,
            ledger_id=ledger_id,
            voters=voters,
            state=self._state,
            time_ms=time_ms,
            height=height,
            rules=self.rules,
        )
        self._nonces: set[tuple[bytes, bytes]] = set()
        self._accepted_counts: dict[str, int] = {}
        self._attempts: dict[tuple[str, str], int] = {}

    @property
    def writes(self) -> dict[bytes, bytes]:
        """The state values written so far, by key."""
        return self._state.writes

    @property
    def list_items(self) -> tuple[tuple[bytes, int, bytes], ...]:
        """The items appended to lists so far."""
        return tuple(self._state.items)

    def execute_record(self, candidate: Candidate) -> Refusal | None:
        """Validate the next record and apply its writes, or return a refusal."""
        record = candidate.record
        if record is None:
            return Refusal("malformed-record", candidate.parse_error)
        header = record.header
        try:
            check_rules_version(header, self.rules)
        except Malformed as error:
            return Refusal("malformed-record", str(error))
        self._state.begin()
        author = get_member(self._state, header.department)
        is_active = author is not None and author.status == "active"
        inactive = (
            None if is_active else find_inactive_department_refusal(self._state, header.department)
        )
        refusal = self._find_envelope_refusal(
            record, inactive, signature_valid=candidate.signature_valid
        )
        if refusal is not None:
            return refusal
        contract = get_contract(header.kind, rules=self.rules)
        if contract is None:
            return Refusal("unknown-kind", header.kind)
        assert author is not None, "its key is active"
        if inactive is not None and not self._may_write_suspended(
            contract, author, bytes(header.body)
        ):
            return inactive
        if author.host is not None and author.host.key == header.key:
            host_refusal = self._find_host_key_refusal(
                header, author.host.department, by_host=contract.by_host
            )
            if host_refusal is not None:
                return host_refusal
        if contract.attempts_max is not None:
            attempts = self._attempts.get((header.department, header.kind), 0)
            if attempts >= contract.attempts_max:
                return Refusal(
                    "quota-exceeded", f"at most {attempts} records of this kind per block"
                )
            self._attempts[header.department, header.kind] = attempts + 1
        try:
            body = check_rules_version(contract.body.decode(bytes(header.body)), self.rules)
        except Malformed as error:
            return Refusal("malformed-body", str(error))
        attachment_refusal = self._find_attachment_refusal(
            record, contract.attachment_type, body, candidate.attachment_valid
        )
        if attachment_refusal is not None:
            return attachment_refusal
        reference = header.attached
        context = self._build_context(
            department=header.department,
            actor=header.actor,
            record_id=record.record_id,
            created_ms=header.created_ms,
            document=record.attached if contract.attachment_type == "document" else None,
            items=reference.count if reference is not None and reference.form == "items" else 0,
        )
        self._state.begin()
        try:
            refusal = contract.execute(context, body)
        except _CONTRACT_FAILURES as error:
            refusal = Refusal("internal-error", f"{header.kind}: {type(error).__name__}")
        if refusal is not None:
            self._state.rollback()
        else:
            self._state.commit()
            self._nonces.add((header.key, header.nonce))
            self._accepted_counts[header.department] = (
                self._accepted_counts.get(header.department, 0) + 1
            )
        return refusal

    def find_author_refusal(self, kind: str, body: Format, department: str) -> Refusal | None:
        """Return a refusal if a department's status bars it from writing this record."""
        contract = get_contract(kind, rules=self.rules)
        assert contract is not None, "callers pass only registered kinds"
        author = get_member(self._state, department)
        if author is None or author.status != "suspended":
            return find_inactive_department_refusal(self._state, department)
        if self._may_write_suspended(contract, author, encode(body)):
            return None
        return find_inactive_department_refusal(self._state, department)

    def _may_write_suspended(self, contract: Contract, author: Member, body: bytes) -> bool:
        if contract.while_suspended:
            return True
        if not author.keeps_access_log or contract.for_access_log is None:
            return False
        try:
            return contract.for_access_log(self._state, contract.body.decode(body))
        except Malformed:
            return False

    def dry_run(
        self, kind: str, body: Any, *, department: str, actor: str, items: int
    ) -> Refusal | None:
        """Dry-run a contract on a record body and return its refusal, if any.

        Args:
            items: Number of items that the record would attach. Documents are not supported.
        """
        contract = get_contract(kind, rules=self.rules)
        assert contract is not None, "callers pass only registered kinds"
        context = self._build_context(
            department=department,
            actor=actor,
            record_id=bytes(32),
            created_ms=self._time_ms,
            document=None,
            items=items,
        )
        self._state.begin()
        refusal = contract.execute(context, body)
        self._state.rollback()
        return refusal

    def _find_envelope_refusal(
        self, record: Record, inactive: Refusal | None, *, signature_valid: bool
    ) -> Refusal | None:
        """Run the checks that apply to every record kind.

        Args:
            inactive: The refusal for the author's department if it is not active, otherwise None.
        """
        header = record.header
        if header.ledger_id != self._ledger_id:
            return Refusal("wrong-ledger", header.ledger_id.hex())
        if inactive is not None and inactive.code != "department-suspended":
            return inactive
        if department_of_key(self._state, header.key) != header.department:
            return Refusal("unknown-key", f"{header.key.hex()} for {header.department}")
        window_ms = header.valid_until_ms - header.created_ms
        if not 0 < window_ms <= self._window_ms:
            return Refusal("window-too-long", f"{window_ms} ms, 1 to {self._window_ms} allowed")
        if header.created_ms > self._time_ms + self._skew_ms:
            return Refusal("not-yet-valid", f"{header.created_ms - self._time_ms} ms ahead")
        if self._time_ms >= header.valid_until_ms:
            return Refusal("expired", f"{self._time_ms - header.valid_until_ms} ms ago")
        nonce = (header.key, header.nonce)
        if nonce in self._nonces or self._nonce_used(*nonce):
            return Refusal("replayed", header.nonce.hex())
        if self._accepted_counts.get(header.department, 0) >= self._quota:
            return Refusal("quota-exceeded", f"at most {self._quota} records per block")
        if not signature_valid:
            return Refusal("bad-signature", header.key.hex())
        return None

    def _find_host_key_refusal(
        self, header: RecordHeader, host: str, *, by_host: bool
    ) -> Refusal | None:
        """Refuse a record signed by a host unless the host is active and may sign this kind."""
        if find_inactive_department_refusal(self._state, host) is not None:
            return Refusal("host-key-not-allowed", f"the host {host} is not active")
        if by_host:
            return None
        return Refusal("host-key-not-allowed", f"{header.key.hex()} for {header.department}")

    def _find_attachment_refusal(
        self, record: Record, required_type: str | None, body: Any, attachment_valid: bool | None
    ) -> Refusal | None:
        reference = record.header.attached
        actual_type = None if reference is None else reference.form
        if actual_type != required_type:
            return Refusal(
                "attachment-mismatch",
                f"expected attachment for this kind: {required_type or 'none'}",
            )
        if reference is None:
            return None
        problem = find_reference_mismatch(body.lines, reference) if actual_type == "items" else None
        if problem is None and record.attached is None:
            problem = (
                None
                if self._attachments_may_be_missing and actual_type == "items"
                else "it is missing"
            )
        elif problem is None and attachment_valid is False:
            problem = "the attachment does not match the header and the lines"
        elif (
            problem is None
            and attachment_valid is None
            and not self._attachments_verified
            and record.attached is not None
        ):
            problem = find_attachment_error(record, record.attached)
        return None if problem is None else Refusal("attachment-mismatch", problem)


def _execute_records(
    execution: BlockExecution, candidates: Sequence[Candidate]
) -> tuple[list[Record], list[bytes], list[Refused]]:
    """Execute records and return the accepted ones, their leaf hashes, and the refused ones."""
    accepted: list[Record] = []
    hashes: list[bytes] = []
    refused: list[Refused] = []
    for item in candidates:
        refusal = execution.execute_record(item)
        if refusal is None:
            assert item.record is not None
            accepted.append(item.record)
            hashes.append(item.leaf_hash or leaf_hash(item.record.leaf_bytes))
        else:
            record_id = None if item.record is None else item.record.record_id
            refused.append(Refused(record_id, refusal))
    return accepted, hashes, refused


def execute_entry(
    *,
    ledger_id: bytes,
    tip: Tip,
    term: int,
    entry_hash: bytes,
    entry: Entry,
    candidates: Sequence[Candidate],
    view: View,
    state_tree: StateTree,
    nonce_used: Callable[[bytes, bytes], bool],
    attachments_may_be_missing: bool = False,
    attachments_verified: bool = False,
    decoded: dict[bytes, Any] | None = None,
    rules_supported: int = RULES_SUPPORTED,
) -> ExecutedBlock:
    """Execute the entry that follows `tip` and return its block.

    The entry's configuration change is applied before its records, and only if it is due in this
    state. The block time is the later of the entry's time and the tip's time.

    Args:
        candidates: The parsed `entry.records`, in order.
        view: The state as of the tip.
        state_tree: The state tree as of the tip.
        decoded: An initially empty decode cache, for a caller that executes every block.

    Raises:
        UnsupportedRules: The block requires a rules version above `rules_supported`.
    """
    height = Height(tip.height + 1)
    voters = voters_after(view, tip.voters, entry.step)
    execution = BlockExecution(
        ledger_id=ledger_id,
        height=height,
        time_ms=max(entry.time_ms, tip.time_ms),
        view=view,
        voters=voters,
        nonce_used=nonce_used,
        attachments_may_be_missing=attachments_may_be_missing,
        attachments_verified=attachments_verified,
        decoded=decoded,
    )
    if execution.rules > rules_supported:
        raise UnsupportedRules(execution.rules, supported=rules_supported)
    accepted, hashes, refused = _execute_records(execution, candidates)
    update, tree = state_tree.update(execution.writes), tip.tree()
    header = BlockHeader(
        version=1,
        ledger_id=ledger_id,
        height=height,
        previous_hash=tip.block_hash,
        term=term,
        entry_hash=entry_hash,
        time_ms=max(entry.time_ms, tip.time_ms),
        tree_size=tip.tree_size,
        tree_root=tree.root(),
        state_root=update.root,
        voters=voters,
        record_count=len(accepted),
    )
    header_bytes = header.to_bytes()
    hashes.append(leaf_hash(header_bytes))
    new_tree = tree.extend(hashes)
    return ExecutedBlock(
        header=header,
        header_bytes=header_bytes,
        first_leaf_index=LeafIndex(tip.tree_size),
        accepted=tuple(accepted),
        refused=tuple(refused),
        leaf_hashes=tuple(hashes),
        writes=execution.writes,
        pages=update.pages,
        list_items=execution.list_items,
        tip=tip_after(header, header_bytes, new_tree),
    )
