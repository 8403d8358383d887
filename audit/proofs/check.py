"""Check of a proof file: pure, offline, with trust in the genesis alone.

    1  genesis      every founder signed it; keys and settings are within the rules
    2  voters       each change of voters since is certified (`audit.proofs.trust`)
    3  ledger       the proof is about this genesis' ledger
    4  block        its header is the certified tree's last leaf, so its state root counts
    5  certificate  enough of the voters signed the checkpoint
    6  statement    its records lead to the tree's root, its state values to the state root

Records are also checked against their authors' signatures. The voters vouch that a key was its
department's, and that the contracts accepted a record. `concordat audit verify` proves both from
the whole ledger.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NoReturn

import msgspec

from audit.proofs.format import (
    AbsenceStatement,
    DatasetsStatement,
    EmergenciesStatement,
    GrantsStatement,
    GrantStatement,
    IndexesStatement,
    LeftOutStatement,
    Proof,
    ProofRefused,
    ReceiptsStatement,
    ReceiptStatement,
    RecordPart,
    RecordStatement,
    StatePart,
    TimelineStatement,
    parse_proof,
)
from audit.proofs.omission import check_covered, check_lacks
from audit.proofs.timelines import check_timeline
from audit.proofs.trust import Trust, state_value
from contracts.catalogue import dataset
from contracts.exchanges import Receipt, ReceiptLine, Receipts, parse_item
from contracts.grants import Grant, ended, parse_grant
from contracts.refusals import moment
from contracts.state import (
    INDEXES_LIST,
    dataset_key,
    datasets_list,
    department_key,
    emergencies_list,
    grant_key,
    grants_list,
    held_list,
    index_key,
    newest_index_key,
)
from contracts.usage_index import parse_index
from ledger.blocks import BlockHeader, parse_block_header
from ledger.checkpoints import Checkpoint, certificate_from_note
from ledger.codec import Decoder
from ledger.errors import BadSignature, LedgerError
from ledger.genesis import GenesisFile
from ledger.proofs import check_inclusion
from ledger.records import HEADER_BYTES_MAX, Record, parse_leaf
from ledger.signatures import verify
from ledger.tlog_proofs import parse_tlog_proof
from ledger.tree import EMPTY_LIST, ListHead, hashes_of, leaf_hash, parse_list_head, rebuilds
from ledger.types import LeafIndex, TreeSize

RECEIPTS_BODY: Decoder[Receipts] = Decoder(Receipts, what="receipts", bytes_max=HEADER_BYTES_MAX)
"""Decoder for the body of an `exchange.receipts` record."""


@dataclass(frozen=True, slots=True)
class Proved:
    """The facts that a proof shows, as of `checkpoint`.

    time_ms: of the certified block, Unix time. signers: departments whose nodes signed the
    checkpoint. voters: how many nodes may sign it. words: the statement in sentences, one line
    each. facts: the same for programs, as JSON values.
    """

    ledger_id: bytes
    fingerprint: str
    checkpoint: Checkpoint
    time_ms: int
    signers: tuple[str, ...]
    voters: int
    kind: str
    words: tuple[str, ...]
    facts: dict[str, Any]


def check_proof(data: bytes, genesis: GenesisFile, voters: bytes | None = None) -> Proved:
    """Return what the proof file `data` proves. Raises ProofRefused if it proves nothing.

    voters: the file of the ledger's voter chain, needed once the voters have changed. The proof may
    also be of a ledger that the genesis' one continues, up to where that one ended.
    """
    proof = parse_proof(data)
    for before, after in pairwise(genesis.lineage):
        if proof.ledger_id == before.ledger_id.hex():
            if proof.certificate.height > after.genesis.height:
                raise ProofRefused(
                    "proof file",
                    f"another ledger continues this one from height {after.genesis.height}, and "
                    f"the proof rests on block {proof.certificate.height}",
                    remedy="Ask a node of the present ledger for a new proof.",
                )
            Trust(genesis)
            genesis = before
            break
    trust = Trust(genesis, voters)
    try:
        return _check(proof, trust)
    except LedgerError as error:
        raise ProofRefused(error.what, error.why, remedy=error.remedy) from None


def _check(proof: Proof, trust: Trust) -> Proved:
    genesis = trust.genesis
    if proof.ledger_id != genesis.ledger_id.hex():
        raise ProofRefused(
            "proof file",
            "it is about another ledger than this genesis'",
            remedy="Give the genesis of the ledger that it is about; compare the fingerprint.",
        )
    found = trust.certified(proof.certificate, proof.block)
    certificate = found.certificate
    certified = _Certified(certificate.checkpoint, found.header, trust.ledger_ids)
    words, facts = _CHECKS[type(proof.statement)](proof.statement, certified)
    return Proved(
        ledger_id=genesis.ledger_id,
        fingerprint=genesis.fingerprint,
        checkpoint=certificate.checkpoint,
        time_ms=certified.header.time_ms,
        signers=tuple(sorted(trust.owner(entry.node_id) for entry in certificate.signers)),
        voters=found.voters,
        kind=str(proof.statement.__struct_config__.tag),
        words=tuple(" ".join(sentence.split()) for sentence in words),
        facts=facts,
    )


def check_tlog_proof(data: bytes, trust: Trust) -> Proved:
    """Check a C2SP tlog-proof of a record. Its `extra` must be the record's leaf.

    Raises ProofRefused. The file has no block header and so no block time: time_ms is the median
    of the signers' clocks.
    """
    try:
        proof = parse_tlog_proof(data)
        if proof.extra is None:
            raise ProofRefused("tlog-proof", "it does not hold the record's leaf as `extra`")
        certificate = certificate_from_note(proof.note)
        if certificate.to_note() != proof.note:
            raise ProofRefused("tlog-proof", "its note has other signatures than nodes'")
        voters = trust.vouched(certificate)
        part = RecordPart(proof.extra, proof.index, b"".join(proof.path))
        words, facts = _record_in(certificate.checkpoint, part, trust.ledger_ids)
    except LedgerError as error:
        raise ProofRefused(error.what, error.why, remedy=error.remedy) from None
    return Proved(
        ledger_id=trust.genesis.ledger_id,
        fingerprint=trust.genesis.fingerprint,
        checkpoint=certificate.checkpoint,
        time_ms=1000 * certificate.median_s,
        signers=tuple(sorted(trust.owner(entry.node_id) for entry in certificate.signers)),
        voters=voters,
        kind="record",
        words=tuple(" ".join(sentence.split()) for sentence in words),
        facts=facts,
    )


class _Certified:
    """The certified block, against whose tree root and state root everything else is checked.

    As a view it gives only state values that `state` has checked before.
    """

    def __init__(
        self, checkpoint: Checkpoint, header: BlockHeader, ledger_ids: Sequence[bytes]
    ) -> None:
        self.checkpoint = checkpoint
        self.ledger_ids = ledger_ids
        self.header = header
        self._values: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return a checked value. Raises KeyError if `key` was not checked."""
        return self._values[key]

    def record(self, part: RecordPart) -> Record:
        """Check that a record is in the tree and signed by its author."""
        return _proved_record(self.checkpoint, part, self.ledger_ids)

    def state(self, key: bytes, part: StatePart) -> bytes | None:
        """Check a value of the certified state. Returns None if `key` has none."""
        value = state_value(self.header, key, part)
        self._values[key] = value
        return value

    def grant(self, grant_id: bytes, part: StatePart) -> Grant:
        """Check a grant of the certified state. Raises ProofRefused if there is none."""
        value = self.state(grant_key(grant_id), part)
        if value is None:
            raise ProofRefused("grant", "the proof shows that there is none with this id")
        return parse_grant(value)

    def head(self, key: bytes, part: StatePart) -> ListHead:
        """Check the head of a growing list. Returns the empty list's if there never was an item."""
        value = self.state(key, part)
        return EMPTY_LIST if value is None else parse_list_head(value)


Shown = tuple[tuple[str, ...], dict[str, Any]]
"""A proved statement in sentences, and as JSON values."""


def _record(statement: RecordStatement, certified: _Certified) -> Shown:
    return _record_in(certified.checkpoint, statement.record, certified.ledger_ids)


def _proved_record(checkpoint: Checkpoint, part: RecordPart, ledger_ids: Sequence[bytes]) -> Record:
    """Check that a record is in the checkpoint's tree and signed by its author.

    ledger_ids: of the ledger, and of those that it continues.
    """
    check_inclusion(
        leaf_hash=leaf_hash(part.leaf),
        leaf_index=LeafIndex(part.leaf_index),
        tree_size=TreeSize(checkpoint.tree_size),
        proof=hashes_of(part.path),
        root=checkpoint.root,
    )
    record = parse_leaf(part.leaf)
    if not verify(record.header.key, record.statement(), record.signature):
        raise BadSignature("record", f"{record.header.department} did not sign it")
    if record.header.ledger_id not in ledger_ids:
        raise ProofRefused("record", "it is another ledger's")
    return record


def _facts_of(part: RecordPart, record: Record) -> dict[str, Any]:
    header = record.header
    return {
        "record_id": record.record_id.hex(),
        "leaf_index": part.leaf_index,
        "record_kind": header.kind,
        "department": header.department,
        "actor": header.actor,
        "created_ms": header.created_ms,
    }


def _record_in(checkpoint: Checkpoint, part: RecordPart, ledger_ids: Sequence[bytes]) -> Shown:
    record = _proved_record(checkpoint, part, ledger_ids)
    header, record_id = record.header, record.record_id.hex()
    facts = _facts_of(part, record)
    return (
        f"Record {record_id} is in the ledger, at leaf {part.leaf_index}.",
        f"Its kind is {header.kind}, by {header.department} (actor {header.actor}), signed with "
        f"the key {header.key.hex()} and dated {moment(header.created_ms)}.",
    ), facts


def _receipt(statement: ReceiptStatement, certified: _Certified) -> Shown:
    record = certified.record(statement.record)
    lines = receipt_lines(record)
    if statement.line >= len(lines):
        raise ProofRefused("receipt", f"its record has no line {statement.line}")
    line = lines[statement.line]
    check_inclusion(
        leaf_hash=leaf_hash(statement.item),
        leaf_index=LeafIndex(statement.item_index),
        tree_size=TreeSize(line.count),
        proof=hashes_of(statement.path),
        root=line.items_root,
    )
    item = parse_item(statement.item)
    if not isinstance(item, Receipt):
        raise ProofRefused("receipt", "its item is none")
    exchange_id = item.exchange_id.hex()
    facts: dict[str, Any] = {
        "exchange_id": exchange_id,
        "grant_id": line.grant_id.hex(),
        "record_id": record.record_id.hex(),
        "provider": record.header.department,
        "rows": item.rows,
        "size_bytes": item.size_bytes,
        "subjects": item.subjects,
        "subjects_root": item.subjects_root.hex(),
        "request": item.request.hex(),
        "response": item.response.hex(),
        "case": item.case.hex(),
        "actor": None if item.actor is None else item.actor.hex(),
    }
    return (
        f"Exchange {exchange_id} has a receipt by {record.header.department}: "
        f"up to {item.rows} rows, {item.size_bytes} bytes, {item.subjects} data subjects.",
        f"It stands under grant {line.grant_id.hex()}, in record {record.record_id.hex()}.",
        "Whether it was voided or acknowledged later is not part of this proof.",
    ), facts


def receipt_lines(record: Record) -> tuple[ReceiptLine, ...]:
    """Return an `exchange.receipts` record's lines. Raises ProofRefused or Malformed."""
    if record.header.kind != "exchange.receipts":
        raise ProofRefused("record", f"it is a {record.header.kind} and holds no receipts")
    return RECEIPTS_BODY.decode(bytes(record.header.body)).lines


def _grant(statement: GrantStatement, certified: _Certified) -> Shown:
    value = certified.grant(bytes.fromhex(statement.grant_id), statement.state)
    words, facts = _described(value)
    return (f"Grant {statement.grant_id} is {value.status}.", *words), facts


def _described(value: Grant) -> Shown:
    request = value.request
    reason = f" for the reason: {value.reason}" if value.reason else ""
    facts: dict[str, Any] = msgspec.to_builtins(value, builtin_types=(bytes,))
    names = value.__struct_fields__
    facts = dict(zip(names, facts, strict=True))
    facts["grant_id"] = value.grant_id.hex()
    facts["acts"], facts["receipts"] = value.acts.count, value.receipts.count
    facts["request"] = dict(zip(request.__struct_fields__, facts["request"], strict=True))
    return (
        f"{value.consumer} asked to read {', '.join(request.fields)} of {request.provider}/"
        f"{request.dataset} from {moment(request.valid_from_ms)} "
        f"until {moment(request.valid_until_ms)}.",
        f"Purpose: {_term(request.purpose, request.description)}. "
        f"Legal basis: {_term(request.legal_basis, request.legal_reference)}.",
        f"It is {value.status} since height {value.decided.height}, by "
        f"{value.decided.department} ({value.decided.actor}){reason}.",
        *(
            f"{each.act.department} ({each.act.actor}) suspended it too, for the reason: "
            f"{each.reason}."
            for each in value.also_suspended
        ),
        f"Until then {value.exchanges} exchanges, {value.rows} rows, "
        f"{value.size_bytes} bytes; "
        f"{value.acknowledged} acknowledged, {value.voided} voided, {value.denied} denied.",
    ), facts


def _term(term: str, words: str) -> str:
    return f"{term} ({words})" if words else term


def _absence(statement: AbsenceStatement, certified: _Certified) -> Shown:
    consumer, publisher, name = statement.consumer, statement.publisher, statement.dataset
    if certified.state(department_key(consumer), statement.consumer_state) is None:
        raise ProofRefused("absence", f"{consumer} is no department of this ledger")
    certified.state(department_key(publisher), statement.publisher_state)
    if consumer == publisher:
        raise ProofRefused("absence", f"{consumer} needs no grant to read its own dataset")
    if certified.state(dataset_key(publisher, name), statement.offered) is None:
        raise ProofRefused("absence", f"there is no dataset {publisher}/{name}")
    head = certified.head(held_list(consumer, publisher, name), statement.held)
    ids = [bytes.fromhex(entry.grant_id) for entry in statement.grants]
    if not rebuilds(head, ids):
        raise ProofRefused("absence", "its grants are not the whole list of the consumer's grants")
    reasons: dict[str, str] = {}
    for grant_id, entry in zip(ids, statement.grants, strict=True):
        value = certified.grant(grant_id, entry.state)
        reasons[entry.grant_id] = _obstacle(certified, value)
    offered = dataset(certified, publisher, name)
    assert offered is not None
    facts: dict[str, Any] = {
        "consumer": consumer,
        "dataset": f"{publisher}/{name}",
        "dataset_status": offered.status,
        "grants": reasons,
    }
    return (
        f"No grant lets {consumer} read {publisher}/{name} (which is {offered.status}).",
        f"It asked for {len(ids)} grants on it in all." if ids else "It never asked for one.",
        *(f"Grant {grant_id}: {reason}." for grant_id, reason in reasons.items()),
    ), facts


def _obstacle(certified: _Certified, value: Grant) -> str:
    """Return the code of why the grant allows no reading at the certified block's time."""
    refusal = ended(certified, value, time_ms=certified.header.time_ms)
    if refusal is None:
        raise ProofRefused("absence", f"grant {value.grant_id.hex()} does let the consumer read")
    return refusal.code


def _receipts(statement: ReceiptsStatement, certified: _Certified) -> Shown:
    grant_id = bytes.fromhex(statement.grant_id)
    value = certified.grant(grant_id, statement.state)
    head = value.receipts
    if head.count != len(statement.records):
        _incomplete(f"the list has {head.count} items, the proof {len(statement.records)} records")
    items: list[bytes] = []
    found: list[tuple[Record, ReceiptLine]] = []
    for part in statement.records:
        record = certified.record(part)
        number, line = _line_of(grant_id, receipt_lines(record))
        items.append(record.record_id + number.to_bytes(2, "big"))
        found.append((record, line))
    if not rebuilds(head, items):
        _incomplete("its records do not make the list that the state commits to")
    exchanges = sum(line.count for _, line in found)
    rows = sum(line.rows for _, line in found)
    size_bytes = sum(line.size_bytes for _, line in found)
    if (exchanges, rows, size_bytes) != (value.exchanges, value.rows, value.size_bytes):
        _incomplete("its receipts do not add up to the grant's counts")
    facts: dict[str, Any] = {
        "grant_id": statement.grant_id,
        "consumer": value.consumer,
        "provider": value.request.provider,
        "dataset": value.request.dataset,
        "exchanges": exchanges,
        "rows": rows,
        "size_bytes": size_bytes,
        "records": [
            {
                "record_id": record.record_id.hex(),
                "leaf_index": part.leaf_index,
                "count": line.count,
                "rows": line.rows,
                "size_bytes": line.size_bytes,
                "items_root": line.items_root.hex(),
            }
            for part, (record, line) in zip(statement.records, found, strict=True)
        ],
    }
    return (
        f"These are all receipts under grant {statement.grant_id}: {exchanges} exchanges in "
        f"{len(found)} records, {rows} rows, {size_bytes} bytes.",
        f"{value.consumer} read {value.request.provider}/{value.request.dataset} under it; "
        f"{value.voided} of the exchanges are voided, {value.acknowledged} acknowledged.",
        *(
            f"Record {record.record_id.hex()}: {line.count} exchanges, {line.rows} rows."
            for record, line in found
        ),
    ), facts


def _grants(statement: GrantsStatement, certified: _Certified) -> Shown:
    publisher, name = statement.publisher, statement.dataset
    if certified.state(dataset_key(publisher, name), statement.offered) is None:
        raise ProofRefused("grants", f"there is no dataset {publisher}/{name}")
    head = certified.head(grants_list(publisher, name), statement.head)
    if not rebuilds(head, [bytes.fromhex(entry.grant_id) for entry in statement.grants]):
        raise ProofRefused("grants", "they are not the whole list of the dataset's grants")
    found = [
        certified.grant(bytes.fromhex(entry.grant_id), entry.state) for entry in statement.grants
    ]
    facts: dict[str, Any] = {
        "dataset": f"{publisher}/{name}",
        "grants": [_described(value)[1] for value in found],
    }
    return (
        f"These are all {len(found)} grants on {publisher}/{name}, whatever became of them.",
        *(
            f"Grant {value.grant_id.hex()} of {value.consumer} is {value.status}: "
            f"{value.exchanges} exchanges, {value.rows} rows."
            for value in found
        ),
    ), facts


def _datasets(statement: DatasetsStatement, certified: _Certified) -> Shown:
    department = statement.department
    if certified.state(department_key(department), statement.member) is None:
        raise ProofRefused("datasets", f"{department} is no department of this ledger")
    names = [entry.dataset for entry in statement.datasets]
    head = certified.head(datasets_list(department), statement.head)
    if not rebuilds(head, [name.encode("ascii") for name in names]):
        raise ProofRefused("datasets", "they are not the whole list of the department's datasets")
    found = []
    for entry in statement.datasets:
        if certified.state(dataset_key(department, entry.dataset), entry.state) is None:
            raise ProofRefused("datasets", f"there is no dataset {department}/{entry.dataset}")
        value = dataset(certified, department, entry.dataset)
        assert value is not None
        found.append(value)
    facts: dict[str, Any] = {
        "department": department,
        "datasets": [
            {
                "dataset": f"{department}/{value.offer.name}",
                "title": value.title,
                "status": value.status,
                "classification": value.offer.classification,
                "sharing": value.offer.sharing,
                "fields": [name for name, _ in value.fields],
                "version": value.version,
            }
            for value in found
        ],
    }
    return (
        f"These are all {len(found)} datasets of {department}.",
        *(
            f"{department}/{value.offer.name} is {value.status}, {value.offer.classification}, "
            f"with {len(value.fields)} fields."
            for value in found
        ),
    ), facts


def _timeline(statement: TimelineStatement, certified: _Certified) -> Shown:
    grant_id = bytes.fromhex(statement.grant_id)
    value = certified.grant(grant_id, statement.state)
    records = [(part, certified.record(part)) for part in statement.records]
    check_timeline(value, [(part.leaf_index, record) for part, record in records])
    words, grant_facts = _described(value)
    facts = grant_facts | {"records": [_facts_of(part, record) for part, record in records]}
    return (
        f"These are all {len(records)} records about grant {statement.grant_id}, in their order.",
        *words,
        *(
            f"Leaf {part.leaf_index}, dated {moment(record.header.created_ms)}: "
            f"{record.header.kind} by {record.header.department} ({record.header.actor}), "
            f"record {record.record_id.hex()}."
            for part, record in records
        ),
    ), facts


def _emergencies(statement: EmergenciesStatement, certified: _Certified) -> Shown:
    head = certified.head(emergencies_list(), statement.head)
    if not rebuilds(head, [bytes.fromhex(entry.grant_id) for entry in statement.grants]):
        raise ProofRefused("emergencies", "they are not the whole list of emergencies")
    found = [
        certified.grant(bytes.fromhex(entry.grant_id), entry.state) for entry in statement.grants
    ]
    return (
        f"These are all {len(found)} emergencies, whatever became of them.",
        *(
            f"Grant {value.grant_id.hex()} of {value.consumer} on {value.request.provider}/"
            f"{value.request.dataset}, declared {moment(value.requested.time_ms)}, is "
            f"{value.status}: {value.exchanges} exchanges, {value.rows} rows."
            for value in found
        ),
    ), {"grants": [_described(value)[1] for value in found]}


def _indexes(statement: IndexesStatement, certified: _Certified) -> Shown:
    head = certified.head(INDEXES_LIST, statement.head)
    if not rebuilds(head, [entry.provider.encode("ascii") for entry in statement.indexes]):
        raise ProofRefused("indexes", "they are not of all departments that have published one")
    words, facts = [], []
    for entry in statement.indexes:
        until = moment(entry.until_ms)
        value = certified.state(index_key(entry.provider, entry.until_ms), entry.state)
        newest = certified.state(newest_index_key(entry.provider), entry.newest)
        if value is None or newest is None:
            raise ProofRefused("indexes", f"{entry.provider} has none up to {until}")
        newest_ms = int.from_bytes(newest, "big")
        known = parse_index(value)
        confirmed = ", ".join(known.confirmed) or "nobody yet"
        newer = f" There is a newer one, up to {moment(newest_ms)}."
        words.append(
            f"{entry.provider}: up to {until}, confirmed by {confirmed}."
            f"{newer if newest_ms > entry.until_ms else ''}"
        )
        facts.append(
            {
                "provider": entry.provider,
                "until_ms": entry.until_ms,
                "newest_ms": newest_ms,
                "root": known.index.root.hex(),
                "unopened": known.index.unopened,
                "confirmed": list(known.confirmed),
                "differing": list(known.differing),
            }
        )
    count = len(statement.indexes)
    return (f"{count} departments have published indexes of uses.", *words), {"indexes": facts}


def _left_out(statement: LeftOutStatement, certified: _Certified) -> Shown:
    _, facts = _receipt(statement.receipt, certified)
    record, receipt = parse_leaf(statement.receipt.record.leaf), parse_item(statement.receipt.item)
    assert isinstance(receipt, Receipt), "it was checked"
    lines = receipt_lines(record)
    line = lines[statement.receipt.line]
    header = parse_block_header(statement.block.header)
    check_inclusion(
        leaf_hash=leaf_hash(statement.block.header),
        leaf_index=LeafIndex(header.tree_size + header.record_count),
        tree_size=TreeSize(certified.checkpoint.tree_size),
        proof=hashes_of(statement.block.path),
        root=certified.checkpoint.root,
    )
    provider, until = statement.provider, moment(statement.until_ms)
    value = certified.state(index_key(provider, statement.until_ms), statement.index)
    if value is None:
        raise ProofRefused("left-out use", f"{provider} has no index up to {until}")
    check_covered(statement, record, line, certified.grant(line.grant_id, statement.grant), header)
    check_lacks(statement, record, lines, receipt, parse_index(value))
    return (
        f"{provider} published a wrong index of uses up to {until}.",
        f"It lacks exchange {facts['exchange_id']}, whose receipt {provider} signed, in record "
        f"{facts['record_id']}.",
        "The person whom the exchange was about could not find it.",
    ), facts | {"until_ms": statement.until_ms}


def _line_of(grant_id: bytes, lines: Sequence[ReceiptLine]) -> tuple[int, ReceiptLine]:
    """Return the grant's only line and its number, from 0. Raises ProofRefused."""
    for number, line in enumerate(lines):
        if line.grant_id == grant_id:
            return number, line
    raise ProofRefused("receipts", f"a record has no line of grant {grant_id.hex()}")


def _incomplete(why: str) -> NoReturn:
    raise ProofRefused("receipts", why)


_CHECKS: dict[type, Callable[[Any, _Certified], Shown]] = {
    RecordStatement: _record,
    ReceiptStatement: _receipt,
    GrantStatement: _grant,
    AbsenceStatement: _absence,
    ReceiptsStatement: _receipts,
    GrantsStatement: _grants,
    DatasetsStatement: _datasets,
    TimelineStatement: _timeline,
    EmergenciesStatement: _emergencies,
    IndexesStatement: _indexes,
    LeftOutStatement: _left_out,
}
"""The function that checks each kind of statement. It raises LedgerError."""
