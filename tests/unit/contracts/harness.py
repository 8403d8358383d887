"""An in-memory ledger for the contract tests.

`Ledger` stores everything that a node derives from blocks (state, state tree pages, nonces, lists,
leaves) in dictionaries. It executes entries with `contracts.state_machine.execute_entry` and checks
signatures. `Ledger.verify` recomputes all commitments from the leaves and values.

`Scenario` is a ledger with a published dataset and an approved grant. Its methods build the records
that tests submit.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from functools import cache
from hashlib import sha256
from typing import Any, Self

import msgspec
from support.factories import START_MS, InMemoryConsortium
from support.identifiers import resident
from support.lines import summarize

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.consortium import RULES_SUPPORTED, genesis_state
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Item,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Void,
    Voids,
)
from contracts.grants import (
    Grant,
    GrantAccept,
    GrantApprove,
    GrantDecision,
    GrantReply,
    GrantRequest,
    PartialApproval,
    parse_grant,
)
from contracts.limits import Limits
from contracts.state import grant_events_list, grant_key, receipts_list
from contracts.state_machine import (
    Candidate,
    ExecutedBlock,
    execute_entry,
    genesis_tip,
    parse_candidate,
)
from contracts.subjects import SubjectsKey
from ledger.blocks import ConfigChange, Entry, block_hash, parse_block_header
from ledger.codec import encode
from ledger.records import Record
from ledger.signatures import is_valid_signature
from ledger.state_tree import StateTree
from ledger.statements import entry_hash
from ledger.tree import EMPTY_LIST, leaf_hash, matches_head, parse_list_head, root_of
from ledger.vrf import VrfKey

CITY = InMemoryConsortium()
PROVIDER, CONSUMER, THIRD_PARTY = "health", "housing", "tourism"
DATASET = "residents"
TAG_KEY = VrfKey(bytes(32)).public_key
"""Public key of the subject tags of every grant."""
DAY_MS = 86_400_000
FIELDS = ("district", "insured", "person")

Submission = Record | bytes


@cache
def _initial_state(
    city: InMemoryConsortium,
) -> tuple[dict[bytes, bytes], dict[bytes, bytes], bytes]:
    state = genesis_state(city.genesis_file.genesis)
    update = StateTree(lambda _: None).update(state)
    return state, update.pages, update.root


def to_candidate(sent: Submission) -> Candidate:
    """Parse a record and verify its signature, as a node does before running a contract."""
    parsed = parse_candidate(sent if isinstance(sent, bytes) else sent.to_bytes())
    if parsed.record is None:
        return parsed
    record = parsed.record
    valid = is_valid_signature(record.header.key, record.statement(), record.signature)
    return Candidate(record, "", signature_valid=valid)


class Ledger:
    """A genesis and the blocks executed on top of it.

    Attributes:
        time_ms: Time of the last entry. By default each entry is one second after the previous.
    """

    rules_supported = RULES_SUPPORTED
    """The highest rules version that the simulated software supports."""

    def __init__(self, city: InMemoryConsortium = CITY) -> None:
        self.city = city
        state, pages, root = _initial_state(city)
        self.state, self.pages = dict(state), dict(pages)
        self.tree = StateTree(self.pages.get)
        self.tip = genesis_tip(city.genesis_file, state_root=root)
        self.time_ms = START_MS + 1_000
        self.entry_hash = city.ledger_id
        self.nonces: set[tuple[bytes, bytes]] = set()
        self.lists: dict[bytes, list[bytes]] = {}
        self.leaves: list[bytes] = []
        self.record_ids: list[bytes] = []
        self.signed = 0

    def fork(self) -> Self:
        """Return an independent copy of this ledger."""
        other = copy(self)
        other.state, other.pages = dict(self.state), dict(self.pages)
        other.tree = StateTree(other.pages.get)
        other.nonces = set(self.nonces)
        other.lists = {key: list(items) for key, items in self.lists.items()}
        other.leaves, other.record_ids = list(self.leaves), list(self.record_ids)
        return other

    def sign(self, department: str, kind: str, body: Any, **changes: Any) -> Record:
        """Sign a record with a fresh nonce, created at `time_ms`."""
        self.signed += 1
        nonce = sha256(b"nonce" + self.signed.to_bytes(8, "big")).digest()[:16]
        fields = {"created_ms": self.time_ms, "nonce": nonce} | changes
        return self.city.record(department, kind, body, **fields)

    def execute(
        self,
        *sent: Submission,
        time_ms: int | None = None,
        pruned: bool = False,
        step: ConfigChange | None = None,
    ) -> ExecutedBlock:
        """Execute one entry and append its block. `pruned` drops items, as on an auditor's copy."""
        self.time_ms = self.time_ms + 1_000 if time_ms is None else time_ms
        raw = tuple(each if isinstance(each, bytes) else each.to_bytes() for each in sent)
        entry = Entry(self.time_ms, step, raw)
        self.entry_hash = entry_hash(
            self.city.ledger_id,
            term=1,
            index=self.tip.height + 1,
            previous_hash=self.entry_hash,
            data=encode(entry),
        )
        candidates = [to_candidate(each) for each in raw]
        if pruned:
            candidates = [without_items(each) for each in candidates]
        block = execute_entry(
            ledger_id=self.city.ledger_id,
            tip=self.tip,
            term=1,
            entry_hash=self.entry_hash,
            entry=entry,
            candidates=candidates,
            view=self.state,
            state_tree=self.tree,
            nonce_used=lambda key, nonce: (key, nonce) in self.nonces,
            attachments_may_be_missing=pruned,
            rules_supported=self.rules_supported,
        )
        self._append(block)
        return block

    def accept(self, *sent: Submission, time_ms: int | None = None) -> ExecutedBlock:
        """Append a block and assert that all its records are accepted."""
        block = self.execute(*sent, time_ms=time_ms)
        assert not block.refused, [each.refusal for each in block.refused]
        return block

    def codes(
        self, *sent: Submission, time_ms: int | None = None, pruned: bool = False
    ) -> list[str]:
        """Append a block and return its refusal codes in order."""
        block = self.execute(*sent, time_ms=time_ms, pruned=pruned)
        return [each.refusal.code for each in block.refused]

    def verify(self) -> None:
        """Assert that leaves, state and lists match their commitments and limits are respected."""
        assert self.tip.tree().root() == root_of([leaf_hash(leaf) for leaf in self.leaves])
        assert StateTree(lambda _: None).update(self.state).root == self.tip.state_root
        assert self.tree.root() == self.tip.state_root
        heads = {
            key: parse_list_head(value)
            for key, value in self.state.items()
            if key.startswith(b"list/")
        }
        for grant in self.grants():
            heads[grant_events_list(grant.grant_id)] = grant.events
            if grant.receipts != EMPTY_LIST:
                heads[receipts_list(grant.grant_id)] = grant.receipts
        assert heads.keys() == self.lists.keys()
        for key, items in self.lists.items():
            assert matches_head(heads[key], items)
        assert len(self.record_ids) == len(set(self.record_ids)) == len(self.nonces)
        for grant in self.grants():
            limits, used = grant.request.limits, grant.used().lower_bound()
            assert not limits.exchanges_max or used.exchanges <= limits.exchanges_max
            assert not limits.rows_max or used.rows <= limits.rows_max
            assert not limits.size_bytes_max or used.size_bytes <= limits.size_bytes_max
            assert max(grant.acknowledged, grant.voided) <= grant.exchanges

    def grants(self) -> list[Grant]:
        """Return all grants, sorted by ID."""
        keys = sorted(key for key in self.state if key.startswith(b"grant/"))
        return [parse_grant(self.state[key]) for key in keys]

    def _append(self, block: ExecutedBlock) -> None:
        assert block.header.previous_hash == self.tip.block_hash
        assert block.tip.block_hash == block_hash(block.header_bytes)
        assert parse_block_header(block.header_bytes) == block.header
        assert block.header.tree_size == block.first_leaf_index == len(self.leaves)
        assert block.header.record_count == len(block.accepted)
        self.state.update(block.writes)
        self.pages.update(block.pages)
        for list_key, number, item in block.list_items:
            items = self.lists.setdefault(list_key, [])
            assert number == len(items)
            items.append(item)
        for record in block.accepted:
            self.nonces.add((record.header.key, record.header.nonce))
            self.record_ids.append(record.record_id)
            self.leaves.append(record.leaf_bytes)
        self.leaves.append(block.header_bytes)
        self.tip = block.tip


def without_items(candidate: Candidate) -> Candidate:
    """Return the candidate without its attached items."""
    record = candidate.record
    assert record is not None
    announced = record.header.attached
    if announced is None or announced.form == "document":
        return candidate
    return Candidate(
        msgspec.structs.replace(record, attached=None),
        "",
        signature_valid=candidate.signature_valid,
    )


def description(
    names: Sequence[str] = FIELDS, subject: str | None = "person", **types: str
) -> bytes:
    """Encode a dataset description. `types` maps field names to types other than text."""
    fields = tuple(Field(name, types.get(name, "text"), f"the {name}") for name in names)
    return encode(
        Description(
            "Residents", "Everyone who lives in the city.", fields, subject, resident(subject)
        )
    )


def offer(
    name: str = DATASET,
    *,
    classification: str = "personal",
    sharing: str = "conditional",
    **extra: Any,
) -> DatasetOffer:
    """Build the body that publishes or changes a dataset."""
    return DatasetOffer(name, classification, sharing, authoritative=True, **extra)


PURPOSE, LEGAL_BASIS = "dpv:ServiceProvision", "dpv:LegalObligation"


def grant_request(**changes: Any) -> GrantRequest:
    """Build a request for two fields, one day, 5 exchanges and 50 rows.

    Args:
        changes: Overrides for fields of the request or its limits.
    """
    limits = {"exchanges_max": 5, "rows_max": 50}
    names = Limits.__struct_fields__
    limits |= {name: changes.pop(name) for name in names if name in changes}
    request = GrantRequest(
        provider=PROVIDER,
        dataset=DATASET,
        fields=("district", "person"),
        purpose=PURPOSE,
        description="allocate social housing",
        legal_basis=LEGAL_BASIS,
        legal_reference="Housing Act, section 12",
        valid_from_ms=START_MS,
        valid_until_ms=START_MS + DAY_MS,
        limits=Limits(**limits),
        onward=False,
    )
    return msgspec.structs.replace(request, **changes)


def fake_id(*parts: object) -> bytes:
    """Derive 32 bytes to use as an opaque digest or ID."""
    return sha256(repr(parts).encode()).digest()


def receipt(number: int, *, rows: int = 1) -> Receipt:
    """Build the receipt of one exchange."""
    return Receipt(
        exchange_id=fake_id("exchange", number),
        request=fake_id("request", number),
        response=fake_id("response", number),
        case=fake_id("case", number),
        rows=rows,
        size_bytes=100 * rows,
        subjects=rows,
        subjects_root=fake_id("subjects", number),
    )


Batches = Mapping[bytes, Sequence[Item]]
"""Items by grant ID. Lines are sorted by grant ID regardless of the order here."""


def items_of(batches: Batches) -> tuple[bytes, ...]:
    """Encode the attachment's items in the order of the lines."""
    return tuple(encode(item) for grant_id in sorted(batches) for item in batches[grant_id])


def lines_of(batches: Batches) -> tuple[SummaryLine, ...]:
    """Build one line per grant."""
    return tuple(summarize(grant_id, batches[grant_id]) for grant_id in sorted(batches))


def receipt_lines(
    batches: Mapping[bytes, Sequence[Receipt]], **terms: Any
) -> tuple[ReceiptLine, ...]:
    """Build one receipt line per grant, with its row and byte totals.

    Args:
        terms: Overrides for `version`, `purpose`, `legal_basis`, `subjects_epoch` or `mode`.
    """
    subjects_epoch, mode = terms.pop("subjects_epoch", 1), terms.pop("mode", "lookup")
    stated = {"version": 1, "purpose": PURPOSE, "legal_basis": LEGAL_BASIS} | terms
    return tuple(
        ReceiptLine(
            line.grant_id,
            *stated.values(),
            line.count,
            sum(item.rows for item in batches[line.grant_id]),
            sum(item.size_bytes for item in batches[line.grant_id]),
            line.items_root,
            subjects_epoch,
            mode,
        )
        for line in lines_of(batches)
    )


class Scenario(Ledger):
    """A ledger on which PROVIDER publishes DATASET and CONSUMER has the grant `grant_id`."""

    def __init__(self, city: InMemoryConsortium = CITY) -> None:
        super().__init__(city)
        self.accept(self.publish())
        self.grant_id = self.add_grant()

    def publish(self, name: str = DATASET, *, sharing: str = "conditional", **extra: Any) -> Record:
        """Build PROVIDER's publication of a dataset, with `extra` fields in the offer."""
        body = offer(name, sharing=sharing, **extra)
        return self.sign(PROVIDER, "dataset.publish", body, document=description())

    def add_request(self, **changes: Any) -> bytes:
        """Append CONSUMER's request and its subject tag key; return the grant ID."""
        body = grant_request(**changes)
        request = self.sign(CONSUMER, "grant.request", body)
        self.accept(request, self.tag_key(request.record_id, department=body.provider))
        return request.record_id

    def tag_key(self, grant_id: bytes, *, epoch: int = 1, department: str = PROVIDER) -> Record:
        """Build the record that sets a grant's subject tag key for an epoch."""
        return self.sign(department, "subjects.key", SubjectsKey(grant_id, epoch, TAG_KEY))

    def add_grant(self, **changes: Any) -> bytes:
        """Append a request and its approval; return the grant ID."""
        grant_id = self.add_request(**changes)
        self.accept(self.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, 1)))
        return grant_id

    def decide(self, department: str, verb: str, grant_id: bytes | None = None) -> Record:
        """Build a decision on a grant: "suspend", "resume", "revoke" or "withdraw"."""
        body = GrantDecision(grant_id or self.grant_id, "as agreed")
        return self.sign(department, f"grant.{verb}", body)

    def approve_part(self, department: str, grant_id: bytes, **changes: Any) -> Record:
        """Build a partial approval of the pending version, narrowed by `changes`."""
        request = self.grant(grant_id).latest_request
        names = Limits.__struct_fields__
        limits = {name: changes.pop(name) for name in names if name in changes}
        part = PartialApproval(
            request.fields,
            request.valid_until_ms,
            msgspec.structs.replace(request.limits, **limits),
            request.onward,
            request.modes,
        )
        body = GrantApprove(grant_id, 1, part=msgspec.structs.replace(part, **changes))
        return self.sign(department, "grant.approve", body)

    def reply(self, department: str, verb: str, grant_id: bytes, version: int = 1) -> Record:
        """Build a record about a pending version.

        Args:
            verb: "accept", "approve", "ask", "answer", "refuse" or "retract".
        """
        if verb in ("accept", "approve"):
            body_type = GrantAccept if verb == "accept" else GrantApprove
            return self.sign(department, f"grant.{verb}", body_type(grant_id, version))
        body = GrantReply(grant_id, "as agreed", version)
        return self.sign(department, f"grant.{verb}", body)

    def receipts(
        self,
        count: int = 1,
        *,
        rows: int = 1,
        grant_id: bytes | None = None,
        department: str = PROVIDER,
        **terms: Any,
    ) -> Record:
        """Build a batch of `count` receipts under one grant, each for `rows` rows."""
        receipts = [receipt(100 * self.signed + index, rows=rows) for index in range(count)]
        batches = {grant_id or self.grant_id: receipts}
        return self.receipts_for(batches, department=department, **terms)

    def receipts_for(
        self,
        batches: Mapping[bytes, Sequence[Receipt]],
        *,
        department: str = PROVIDER,
        **terms: Any,
    ) -> Record:
        """Build a batch of receipts under several grants. See `receipt_lines` for `terms`."""
        body = Receipts(receipt_lines(batches, **terms))
        return self.sign(department, "exchange.receipts", body, items=items_of(batches))

    def acknowledgements(
        self, count: int = 1, *, grant_id: bytes | None = None, department: str = CONSUMER
    ) -> Record:
        """Build a batch of `count` acknowledgements."""
        batches = {
            grant_id or self.grant_id: [
                Acknowledgement(
                    fake_id(index), fake_id("record"), fake_id("asked"), fake_id("answered")
                )
                for index in range(count)
            ]
        }
        body = Acknowledgements(lines_of(batches))
        return self.sign(department, "exchange.acknowledgements", body, items=items_of(batches))

    def add_sensitive_grant(self, **extra: Any) -> bytes:
        """Append a sensitive dataset and an approved grant on it; return the grant ID."""
        body = DatasetOffer("illnesses", "sensitive", "conditional", authoritative=True, **extra)
        self.accept(self.sign(PROVIDER, "dataset.publish", body, document=description()))
        return self.add_grant(dataset="illnesses")

    def voids(
        self, count: int = 1, *, grant_id: bytes | None = None, department: str = PROVIDER
    ) -> Record:
        """Build a batch of `count` voids."""
        batches = {
            grant_id or self.grant_id: [
                Void(fake_id(index), fake_id("record"), 0, "the line broke")
                for index in range(count)
            ]
        }
        body = Voids(lines_of(batches))
        return self.sign(department, "exchange.voids", body, items=items_of(batches))

    def denials(
        self, count: int = 1, *, grant_id: bytes | None = None, department: str = PROVIDER
    ) -> Record:
        """Build a batch of `count` denials."""
        batches = {
            grant_id or self.grant_id: [
                Denial(fake_id(index), CONSUMER, fake_id("asked"), "grant-revoked", 1)
                for index in range(count)
            ]
        }
        body = Denials(lines_of(batches))
        return self.sign(department, "exchange.denials", body, items=items_of(batches))

    def grant(self, grant_id: bytes | None = None) -> Grant:
        """Return the grant's current state."""
        return parse_grant(self.state[grant_key(grant_id or self.grant_id)])
