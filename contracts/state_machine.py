"""The state machine: it executes an entry, accepts or refuses each record, and makes the block.

    tip + entry ── checks ── contracts ── state ──> block, writes, next tip

The result depends only on the tip, the state and the entry. Every record first passes general
checks, cheapest first, and then its contract. Each check has its own refusal code.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from contracts.consortium import (
    RULES_KNOWN,
    SETTINGS,
    RulesUnknown,
    department_of_key,
    genesis_voters,
    member,
    out_of_force,
    rules_at,
    setting,
    voters_after,
)
from contracts.exchanges import announced_fault, lines_fault
from contracts.refusals import Refusal
from contracts.registry import CONTRACTS, Contract
from contracts.state import Context, Overlay, View, setting_key
from ledger.attachments import attached_fault, parse_items
from ledger.blocks import BlockHeader, Entry, VoterSets, block_hash
from ledger.codec import Decoder, Format, allowed, encode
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
"""The exceptions that a bug in a contract raises.

Every replica meets them alike, so they refuse the record. A damaged store or lack of memory raises
others, which must end the node instead.
"""


class Tip(Format, frozen=True):
    """The end of the executed ledger, on which the next block builds.

    time_ms: the block's. tree_hashes: the compact range over all leaves. voters: in force after the
    block.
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
        """Return the tip as a store keeps it."""
        return encode(self)

    def tree(self) -> CompactRange:
        """Return the compact range of the tree so far."""
        return CompactRange(TreeSize(self.tree_size), self.tree_hashes)


_TIP: Decoder[Tip] = Decoder(Tip, what="tip", bytes_max=64 * 1024)


def parse_tip(data: bytes) -> Tip:
    """Read a tip. Raises Malformed."""
    return _TIP.decode(data)


def genesis_tip(genesis: GenesisFile, *, state_root: bytes) -> Tip:
    """Return the tip at height 0.

    It has no leaf. The next block's previous hash is the ledger id.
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


def continued_tip(before: Tip, genesis: GenesisFile, *, state_root: bytes) -> Tip:
    """Return the tip at which a ledger begins that continues another one.

    before: the end of that one. Its leaves and heights stay; the terms begin anew.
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
    """Return the tip after a block. tree: with all the block's leaves."""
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
    """A record that is still to be judged.

    record: None if the bytes are no record; `fault` then says why. signature_valid: True if the
    signature is that of the header's key, by `ledger.signatures.verify`. leaf_hash: of its leaf,
    None if it is still to be hashed. attached_fits: True if the attached bytes have no
    `attachment_fault`; None if they are still to be compared.
    """

    record: Record | None
    fault: str
    signature_valid: bool
    leaf_hash: bytes | None = None
    attached_fits: bool | None = None


@dataclass(frozen=True, slots=True)
class Refused:
    """A refused record, which is not in the ledger. record_id: None if its bytes are no record."""

    record_id: bytes | None
    refusal: Refusal


class ExecutedBlock(msgspec.Struct, frozen=True):
    """The result of one entry.

    accepted: in order; their leaves start at `first_leaf_index`, and the header's leaf follows.
    leaf_hashes: of all new leaves. writes: state values by key. pages: of the state tree by path.
    list_items: (list key, number, item) appended to growing lists.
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


def candidate(raw: bytes) -> Candidate:
    """Parse a record's bytes into a candidate whose signature is still to be checked."""
    try:
        return Candidate(parse_record(raw), "", signature_valid=False)
    except Malformed as error:
        return Candidate(None, str(error), signature_valid=False)


def attachment_fault(record: Record, attached: bytes) -> str | None:
    """Tell how attached bytes differ from a record's header and lines, or return None.

    This takes some 50 ms for 10,000 items. The record's signature and its Merkle leaf cover only
    the digest of these bytes.
    """
    announced = record.header.attached
    if announced is None:
        return "the header announces nothing"
    fault = attached_fault(announced, attached)
    if fault is not None or announced.form == "document" or announced.count == 1:
        return fault
    contract = CONTRACTS.get(record.header.kind)
    if contract is None or contract.attaches != "items":
        return None  # which the contracts refuse
    try:
        body: Any = contract.body.decode(bytes(record.header.body))
    except Malformed:
        return None  # the contracts refuse this too
    return lines_fault(body.lines, parse_items(attached)) if len(body.lines) > 1 else None


def contract_of(kind: str, *, rules: int) -> Contract | None:
    """Return the contract of a kind of record under these rules, or None if there is none."""
    contract = CONTRACTS.get(kind)
    while contract is not None and contract.since > rules:
        contract = contract.before
    return contract


class BlockExecution:
    """The judgement of one block's records, in order. rules: those in force in the block."""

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
        attachments_judged: bool = False,
        decoded: dict[bytes, Any] | None = None,
    ) -> None:
        """Begin a block. voters: in force after the entry's step.

        nonce_used(key, nonce): returns True if an earlier block accepted a record with both.
        attachments_judged: True if attachments were compared with their headers and lines before.
        decoded: the dict given to the executions of all earlier blocks; None for a new one. A block
        that is never written gets a copy.
        """
        self._ledger_id = ledger_id
        self._time_ms = time_ms
        self._state = Overlay(view, decoded)
        self._nonce_used = nonce_used
        self._lenient = attachments_may_be_missing
        self._judged = attachments_judged
        self._window_ms = setting(view, "record-window-ms")
        self._skew_ms = setting(view, "record-skew-ms")
        self._quota = setting(view, "records-per-block")
        self.rules = rules_at(view, voters, time_ms=time_ms)
        before = setting(view, "rules")
        if self.rules != before:
            self._state.put(setting_key("rules"), self.rules.to_bytes(8, "big"))
            for name, rule in SETTINGS.items():
                if before < rule.since <= self.rules:
                    self._state.put(setting_key(name), rule.default.to_bytes(8, "big"))
            self._state.keep()
        self._context = partial(
            Context,
            ledger_id=ledger_id,
            voters=voters,
            state=self._state,
            time_ms=time_ms,
            height=height,
            rules=self.rules,
        )
        self._nonces: set[tuple[bytes, bytes]] = set()
        self._counts: dict[str, int] = {}
        self._tries: dict[tuple[str, str], int] = {}

    @property
    def writes(self) -> dict[bytes, bytes]:
        """The state values written so far, by key."""
        return self._state.writes

    @property
    def list_items(self) -> tuple[tuple[bytes, int, bytes], ...]:
        """The items appended to growing lists so far."""
        return tuple(self._state.items)

    def judge(self, entry: Candidate) -> Refusal | None:
        """Judge the next record. Applies its writes and returns None, or returns the refusal."""
        record = entry.record
        if record is None:
            return Refusal("malformed-record", entry.fault)
        header = record.header
        try:
            allowed(header, self.rules)
        except Malformed as error:
            return Refusal("malformed-record", str(error))
        self._state.begin()
        author = member(self._state, header.department)
        is_active = author is not None and author.status == "active"
        standing = None if is_active else out_of_force(self._state, header.department)
        refusal = self._envelope(record, standing, signature_valid=entry.signature_valid)
        if refusal is not None:
            return refusal
        contract = contract_of(header.kind, rules=self.rules)
        if contract is None:
            return Refusal("unknown-kind", header.kind)
        if standing is not None and not contract.while_suspended:
            return standing
        assert author is not None, "its key is in force"
        if author.host is not None and author.host.key == header.key:
            hosts = self._hosts_key(header, author.host.department, by_host=contract.by_host)
            if hosts is not None:
                return hosts
        if contract.tries_max is not None:
            tries = self._tries.get((header.department, header.kind), 0)
            if tries >= contract.tries_max:
                return Refusal("quota-exceeded", f"{tries} records of this kind a block")
            self._tries[header.department, header.kind] = tries + 1
        try:
            body = allowed(contract.body.decode(bytes(header.body)), self.rules)
        except Malformed as error:
            return Refusal("malformed-body", str(error))
        attached = self._attached(record, contract.attaches, body, entry.attached_fits)
        if attached is not None:
            return attached
        announced = header.attached
        context = self._context(
            department=header.department,
            actor=header.actor,
            record_id=record.record_id,
            created_ms=header.created_ms,
            document=record.attached if contract.attaches == "document" else None,
            items=announced.count if announced is not None and announced.form == "items" else 0,
        )
        self._state.begin()
        try:
            refusal = contract.judge(context, body)
        except _CONTRACT_FAILURES as error:
            refusal = Refusal("internal-error", f"{header.kind}: {type(error).__name__}")
        if refusal is not None:
            self._state.drop()
        else:
            self._state.keep()
            self._nonces.add((header.key, header.nonce))
            self._counts[header.department] = self._counts.get(header.department, 0) + 1
        return refusal

    def would_refuse(
        self, kind: str, body: Any, *, department: str, actor: str, items: int
    ) -> Refusal | None:
        """Return why the kind's contract would refuse a body now, or None. Changes nothing.

        items: number of items that its record would have; it has no document.
        """
        contract = contract_of(kind, rules=self.rules)
        assert contract is not None, "the kind is one of ours"
        context = self._context(
            department=department,
            actor=actor,
            record_id=bytes(32),
            created_ms=self._time_ms,
            document=None,
            items=items,
        )
        self._state.begin()
        refusal = contract.judge(context, body)
        self._state.drop()
        return refusal

    def _envelope(
        self, record: Record, standing: Refusal | None, *, signature_valid: bool
    ) -> Refusal | None:
        """Check what every record must fulfil, whatever its kind.

        standing: the reason why its department is out of force, None if it is in force.
        """
        header = record.header
        if header.ledger_id != self._ledger_id:
            return Refusal("wrong-ledger", header.ledger_id.hex())
        if standing is not None and standing.code != "department-suspended":
            return standing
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
        if self._counts.get(header.department, 0) >= self._quota:
            return Refusal("quota-exceeded", f"{self._quota} records a block")
        if not signature_valid:
            return Refusal("bad-signature", header.key.hex())
        return None

    def _hosts_key(self, header: RecordHeader, host: str, *, by_host: bool) -> Refusal | None:
        """Refuse a record that a department's host signed, unless it is active and may do so."""
        if out_of_force(self._state, host) is not None:
            return Refusal("hosts-key", f"{host} is no active department")
        if by_host:
            return None
        return Refusal("hosts-key", f"{header.key.hex()} for {header.department}")

    def _attached(
        self, record: Record, wanted: str | None, body: Any, fits: bool | None
    ) -> Refusal | None:
        announced = record.header.attached
        form = None if announced is None else announced.form
        if form != wanted:
            return Refusal("attachment-mismatch", f"{wanted or 'nothing'} belongs to this kind")
        if announced is None:
            return None
        fault = announced_fault(body.lines, announced) if form == "items" else None
        if fault is None and record.attached is None:
            fault = None if self._lenient and form == "items" else "it is missing"
        elif fault is None and fits is False:
            fault = "the attached bytes are not those that the header and the lines announce"
        elif fault is None and fits is None and not self._judged and record.attached is not None:
            fault = attachment_fault(record, record.attached)
        return None if fault is None else Refusal("attachment-mismatch", fault)


def _judge_all(
    execution: BlockExecution, candidates: Sequence[Candidate]
) -> tuple[list[Record], list[bytes], list[Refused]]:
    """Return accepted records, their leaves' hashes, and refused records, each in order."""
    accepted: list[Record] = []
    hashes: list[bytes] = []
    refused: list[Refused] = []
    for each in candidates:
        refusal = execution.judge(each)
        if refusal is None:
            assert each.record is not None
            accepted.append(each.record)
            hashes.append(each.leaf_hash or leaf_hash(each.record.leaf_bytes))
        else:
            record_id = None if each.record is None else each.record.record_id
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
    attachments_judged: bool = False,
    decoded: dict[bytes, Any] | None = None,
    rules_known: int = RULES_KNOWN,
) -> ExecutedBlock:
    """Execute the entry after `tip`. Returns its block.

    candidates: of `entry.records`, in order. view, state_tree: as of the tip. The entry's step must
    match what this state decided, and is executed before the records. If entry.time_ms is before
    the tip's time, the tip's time counts. decoded: a dict, empty at first, of a caller that
    executes every block. Raises RulesUnknown if the block needs later rules than `rules_known`.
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
        attachments_judged=attachments_judged,
        decoded=decoded,
    )
    if execution.rules > rules_known:
        raise RulesUnknown(execution.rules, known=rules_known)
    accepted, hashes, refused = _judge_all(execution, candidates)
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
    grown = tree.extend(hashes)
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
        tip=tip_after(header, header_bytes, grown),
    )
