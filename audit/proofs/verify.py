"""Offline verification of proof files against a genesis and trust anchors. Performs no I/O.

    1  genesis      every founder signed it, and its keys and settings are valid
    2  voters       every later voter change is certified (`audit.proofs.trust`)
    3  ledger       the proof is about the ledger of this genesis
    4  block        its header is the certified tree's last leaf, which certifies its state root
    5  certificate  a quorum of the voters signed the checkpoint
    6  statement    its records hash to the tree root, and its state values to the state root
    7  anchor       the checkpoint is confirmed by the trust anchors (`ledger.anchors`)

A proof with something that only a later version can read is neither valid nor invalid, but *newer*.
That is reported last: steps 1 to 5 and 7 apply to every proof, and so does step 6 to every record,
block header and state value in it. A forgery of those is therefore still invalid.

The authors' signatures on records are verified too. The voters are trusted on two points: that a
key belonged to its department, and that the contracts accepted a record. `concordat audit verify`
checks both from the whole ledger.

The ledger proves who signed a record, not that the record is true. A sentence about anything else,
such as a request that only the provider's receipt mentions, therefore names who states it.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from typing import Any

from audit.attribution import DISPUTE_REMEDY
from audit.proofs.access_log import describe_access_log
from audit.proofs.bundle import ContentReader, verify_bundle
from audit.proofs.certified_view import CertifiedView, Description, verify_signed_inclusion
from audit.proofs.consent import verify_consent
from audit.proofs.consistency import TreeOpener
from audit.proofs.format import (
    AccessLogStatement,
    BundleStatement,
    ConsentStatement,
    GrantStatement,
    InvalidProof,
    OmissionStatement,
    Proof,
    ProofEnvelope,
    ReceiptsStatement,
    ReceiptStatement,
    RecordPart,
    RecordStatement,
    as_invalid_proof,
    parse_envelope,
    parse_proof,
)
from audit.proofs.grant import describe_usage, verify_grant
from audit.proofs.omission import check_covered, check_omitted
from audit.proofs.trust import CertifiedBlock, TrustRoot
from contracts.exchanges import Receipt, ReceiptLine, Receipts, parse_item
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX
from contracts.limits import ROWS_MIN
from contracts.state import (
    index_key,
)
from contracts.text_formatting import format_count
from contracts.usage_index import parse_index
from ledger.anchors import Anchor
from ledger.blocks import parse_block_header
from ledger.checkpoints import Checkpoint, certificate_from_note
from ledger.codec import Decoder
from ledger.errors import NewerFormatVersion, NewerVersion
from ledger.genesis import GenesisFile
from ledger.records import HEADER_BYTES_MAX, Record, parse_leaf
from ledger.timestamps import format_time
from ledger.tlog_proofs import parse_tlog_proof
from ledger.tree import matches_head

_RECEIPTS_DECODER: Decoder[Receipts] = Decoder(
    Receipts, what="receipts", bytes_max=HEADER_BYTES_MAX
)
"""Decoder for the body of an `exchange.receipts` record."""


@dataclass(frozen=True, slots=True)
class VerifiedProof:
    """What a verified proof establishes, as of `checkpoint`.

    Attributes:
        time_ms: The Unix time of the certified block.
        signers: The departments whose nodes signed the checkpoint.
        voters: The number of nodes that were eligible to sign it.
        sentences: The statement in plain English, one line per sentence.
        facts: The statement as JSON values.
        anchor: The highest trust anchor. If it is the genesis, discarded keys could have forged
            the proof.
    """

    ledger_id: bytes
    fingerprint: str
    checkpoint: Checkpoint
    time_ms: int
    signers: tuple[str, ...]
    voters: int
    kind: str
    sentences: tuple[str, ...]
    facts: dict[str, Any]
    anchor: Anchor = field(compare=False)


def check_proof(
    data: bytes,
    genesis: GenesisFile,
    voters: bytes | None = None,
    *,
    trusted: Sequence[Anchor] = (),
    ledger: TreeOpener | None = None,
    content: ContentReader | None = None,
) -> VerifiedProof:
    """Verify a proof file, and return what it proves.

    The proof may also be about a predecessor ledger, up to the height where its successor starts.
    The successor's genesis is then the trust anchor.

    Args:
        voters: The content of the voter chain file, required once the voters have changed.
        trusted: Further anchors of the genesis file's ledger, such as a saved checkpoint.
        ledger: A tree from which to prove that the proof precedes an anchor.
        content: For an evidence bundle, content to check instead of any that it contains.

    Raises:
        UnconfirmedProof: Former voters signed the file, which may be genuine or forged.
        InvalidProof: The file does not prove its statement.
        NewerVersion: Only a later version can tell.
    """
    load_trust = partial(_load_trust, genesis, voters, trusted, ledger)
    try:
        proof = parse_proof(data)
        return _verify_proof(proof, load_trust(proof), content)
    except NewerFormatVersion as newer:
        if isinstance(newer.known, Proof):
            with suppress(NewerVersion):
                _verify_proof(newer.known, load_trust(newer.known), content)
        envelope = parse_envelope(data)
        _verify_envelope(envelope, load_trust(envelope))
        raise newer from None


def _load_trust(
    genesis: GenesisFile,
    voters: bytes | None,
    trusted: Sequence[Anchor],
    ledger: TreeOpener | None,
    proof: Proof | ProofEnvelope,
) -> TrustRoot:
    """Return the trust root of the ledger that a proof is about, which may be a predecessor."""
    for predecessor, successor in pairwise(genesis.lineage):
        if proof.ledger_id == predecessor.ledger_id.hex():
            if proof.certificate.height > successor.genesis.height:
                raise InvalidProof(
                    "proof file",
                    f"a successor ledger starts at height {successor.genesis.height}, but the "
                    f"proof is based on block {proof.certificate.height}",
                    remedy="Get a new proof from a node of the current ledger.",
                )
            TrustRoot(genesis)
            genesis, trusted = predecessor, [get_final_anchor(successor)]
            break
    return TrustRoot(genesis, voters, trusted=trusted, ledger=ledger)


def get_final_anchor(successor: GenesisFile) -> Anchor:
    """Return the anchor that a successor ledger's genesis sets for its predecessor."""
    continues = successor.genesis.continues
    assert continues is not None, "a successor names its predecessor"
    return Anchor(continues.certificate.checkpoint, None, successor.genesis.created_ms)


def _verify_block(
    proof: Proof | ProofEnvelope, trust: TrustRoot
) -> tuple[CertifiedBlock, CertifiedView]:
    if proof.ledger_id != trust.genesis.ledger_id.hex():
        raise InvalidProof(
            "proof file",
            "it is about a ledger that does not belong to this genesis file",
            remedy="Use that ledger's genesis file, and confirm its fingerprint.",
        )
    block = trust.verify_block(proof.certificate, proof.block)
    return block, CertifiedView(
        block.certificate.checkpoint,
        block.header,
        trust.genesis.ledger_ids,
        signed_ms=1_000 * block.certificate.median_s,
    )


def _verify_envelope(envelope: ProofEnvelope, trust: TrustRoot) -> None:
    with as_invalid_proof():
        _, certified = _verify_block(envelope, trust)
        for part in envelope.parts:
            certified.verify_part(part)
    trust.confirm(certified.checkpoint)


def _verify_proof(proof: Proof, trust: TrustRoot, content: ContentReader | None) -> VerifiedProof:
    with as_invalid_proof():
        block, certified = _verify_block(proof, trust)
        parse_block_header(proof.block.header)  # its version says whether we can read the rest
        if isinstance(proof.statement, BundleStatement):
            sentences, facts = verify_bundle(proof.statement, certified, content)
        else:
            sentences, facts = _VERIFIERS[type(proof.statement)](proof.statement, certified)
    genesis, certificate = trust.genesis, block.certificate
    return VerifiedProof(
        ledger_id=genesis.ledger_id,
        fingerprint=genesis.fingerprint,
        checkpoint=certificate.checkpoint,
        time_ms=certified.header.time_ms,
        signers=tuple(sorted(trust.department_of(entry.node_id) for entry in certificate.signers)),
        voters=block.voters,
        kind=str(proof.statement.__struct_config__.tag),
        sentences=tuple(" ".join(sentence.split()) for sentence in sentences),
        facts=facts,
        anchor=trust.confirm(certificate.checkpoint),
    )


def check_tlog_proof(data: bytes, trust: TrustRoot) -> VerifiedProof:
    """Verify a C2SP tlog-proof of a record, whose `extra` field must be the record's leaf.

    The file has no block header, so the result's `time_ms` is the median of the signers'
    timestamps.

    Raises:
        UnconfirmedProof: Former voters signed the file, which may be genuine or forged.
        InvalidProof: The file does not prove that the record is in the ledger.
        NewerVersion: Only a later version can read the record.
    """
    with as_invalid_proof():
        proof = parse_tlog_proof(data)
        if proof.extra is None:
            raise InvalidProof("tlog-proof", "it does not contain the record's leaf as `extra`")
        certificate = certificate_from_note(proof.note)
        if certificate.to_note() != proof.note:
            raise InvalidProof("tlog-proof", "its note has signatures that are not from nodes")
        voters = trust.verify_certificate(certificate)
        part = RecordPart(proof.extra, proof.index, b"".join(proof.path))
        with suppress(NewerVersion):  # reported only if the checkpoint is confirmed
            verify_signed_inclusion(certificate.checkpoint, part, trust.genesis.ledger_ids)
    anchor = trust.confirm(certificate.checkpoint)
    sentences, facts = _verify_and_describe_record(
        certificate.checkpoint, part, trust.genesis.ledger_ids
    )
    return VerifiedProof(
        ledger_id=trust.genesis.ledger_id,
        fingerprint=trust.genesis.fingerprint,
        checkpoint=certificate.checkpoint,
        time_ms=1000 * certificate.median_s,
        signers=tuple(sorted(trust.department_of(entry.node_id) for entry in certificate.signers)),
        voters=voters,
        kind="record",
        sentences=tuple(" ".join(sentence.split()) for sentence in sentences),
        facts=facts,
        anchor=anchor,
    )


def _verify_record(statement: RecordStatement, certified: CertifiedView) -> Description:
    return _verify_and_describe_record(certified.checkpoint, statement.record, certified.ledger_ids)


def _record_facts(part: RecordPart, record: Record) -> dict[str, Any]:
    header = record.header
    return {
        "record_id": record.record_id.hex(),
        "leaf_index": part.leaf_index,
        "record_kind": header.kind,
        "department": header.department,
        "actor": header.actor,
        "created_ms": header.created_ms,
    }


def _verify_and_describe_record(
    checkpoint: Checkpoint, part: RecordPart, ledger_ids: Sequence[bytes]
) -> Description:
    record = verify_signed_inclusion(checkpoint, part, ledger_ids)
    header, record_id = record.header, record.record_id.hex()
    facts = _record_facts(part, record)
    return (
        f"Record {record_id} is in the ledger, at leaf {part.leaf_index}.",
        f"Its kind is {header.kind}, by {header.department} (actor {header.actor}), signed with "
        f"the key {header.key.hex()} and dated {format_time(header.created_ms)}.",
        f"Its content is the statement of {header.department}.",
    ), facts


def _verify_receipt(statement: ReceiptStatement, certified: CertifiedView) -> Description:
    record, line, item = certified.verify_item(statement, "exchange.receipts")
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
        "application": item.application,
    }
    provider = record.header.department
    requester = f"the application {item.application}" if item.application else "the consumer"
    is_external = item.exchange_id.endswith(EXTERNAL_ID_SUFFIX)
    return (
        f"{provider} signed a receipt for exchange {exchange_id}, in record {facts['record_id']}.",
        f"{provider} states that {requester} made the request, under grant {facts['grant_id']}.",
        f"{provider} states that the response had up to {item.rows} rows, {item.size_bytes} bytes "
        f"and {item.subjects} data subjects. These numbers are rounded up: one row or person "
        f"counts as {ROWS_MIN}.",
        "This file does not show whether the consumer confirms this, or the receipt was voided.",
        f"{provider} states that the exchange took place in another system."
        if is_external
        else DISPUTE_REMEDY,
    ), facts


def receipt_lines(record: Record) -> tuple[ReceiptLine, ...]:
    """Return the lines of an `exchange.receipts` record.

    Raises:
        InvalidProof: The record is of a different kind.
        Malformed: Its body cannot be decoded.
    """
    if record.header.kind != "exchange.receipts":
        raise InvalidProof(
            "record", f"it is a {record.header.kind} record and contains no receipts"
        )
    return _RECEIPTS_DECODER.decode(bytes(record.header.body)).lines


def _verify_receipts(statement: ReceiptsStatement, certified: CertifiedView) -> Description:
    grant_id = bytes.fromhex(statement.grant_id)
    grant = certified.verify_grant(grant_id, statement.state)
    head = grant.receipts
    if head.count != len(statement.records):
        raise InvalidProof(
            "receipts",
            f"the list has {head.count} items, the proof {len(statement.records)} records",
        )
    items: list[bytes] = []
    record_lines: list[tuple[Record, ReceiptLine]] = []
    for part in statement.records:
        record = certified.verify_record(part)
        line_index, line = _find_grant_line(grant_id, receipt_lines(record))
        items.append(record.record_id + line_index.to_bytes(2, "big"))
        record_lines.append((record, line))
    if not matches_head(head, items):
        raise InvalidProof(
            "receipts", "its records do not match the list that the state commits to"
        )
    exchanges = sum(line.count for _, line in record_lines)
    rows = sum(line.rows for _, line in record_lines)
    size_bytes = sum(line.size_bytes for _, line in record_lines)
    if (exchanges, rows, size_bytes) != (grant.exchanges, grant.rows, grant.size_bytes):
        raise InvalidProof("receipts", "its receipts do not add up to the grant's counts")
    facts: dict[str, Any] = {
        "grant_id": statement.grant_id,
        "consumer": grant.consumer,
        "provider": grant.request.provider,
        "dataset": grant.request.dataset,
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
            for part, (record, line) in zip(statement.records, record_lines, strict=True)
        ],
    }
    return (
        f"These are all receipts that {grant.request.provider} signed under grant "
        f"{statement.grant_id}: {format_count(exchanges, 'receipt')} in "
        f"{format_count(len(record_lines), 'record')}.",
        *describe_usage(grant),
        "This file does not show which receipts were acknowledged.",
        *(
            f"Record {record.record_id.hex()}: {grant.request.provider} states "
            f"{format_count(line.count, 'exchange')}, at most {line.rows} rows."
            for record, line in record_lines
        ),
    ), facts


def _verify_omission(statement: OmissionStatement, certified: CertifiedView) -> Description:
    _, facts = _verify_receipt(statement.receipt, certified)
    record, receipt = parse_leaf(statement.receipt.record.leaf), parse_item(statement.receipt.item)
    assert isinstance(receipt, Receipt), "verified by _verify_receipt"
    lines = receipt_lines(record)
    line = lines[statement.receipt.line]
    header = certified.verify_header(statement.block)
    provider, until = statement.provider, format_time(statement.until_ms)
    key = index_key(provider, statement.period, statement.until_ms)
    value = certified.verify_state(key, statement.index)
    if value is None:
        raise InvalidProof("omission", f"{provider} has no usage index up to {until}")
    index = parse_index(value)
    grant = certified.verify_grant(line.grant_id, statement.grant)
    check_covered(statement, record, line, grant, header, index)
    check_omitted(certified.first_ledger_id, statement, record, lines, receipt, header, index)
    return (
        f"{provider} published an incorrect usage index up to {until}.",
        f"It omits exchange {facts['exchange_id']}, whose receipt {provider} signed, in "
        f"record {facts['record_id']}.",
        "The data subject could not have found this exchange with the time, terms and fields that "
        f"{provider} states in the receipt.",
    ), facts | {"period": statement.period, "until_ms": statement.until_ms}


def _find_grant_line(grant_id: bytes, lines: Sequence[ReceiptLine]) -> tuple[int, ReceiptLine]:
    """Return the index and content of the grant's line. Raises InvalidProof if there is none."""
    for line_index, line in enumerate(lines):
        if line.grant_id == grant_id:
            return line_index, line
    raise InvalidProof("receipts", f"a record has no line for grant {grant_id.hex()}")


_VERIFIERS: dict[type, Callable[[Any, CertifiedView], Description]] = {
    RecordStatement: _verify_record,
    ReceiptStatement: _verify_receipt,
    GrantStatement: verify_grant,
    ConsentStatement: verify_consent,
    ReceiptsStatement: _verify_receipts,
    AccessLogStatement: describe_access_log,
    OmissionStatement: _verify_omission,
}
"""The verifier for each other type of statement. Each raises LedgerError if it is invalid."""
