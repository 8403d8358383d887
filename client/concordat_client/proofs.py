"""Offline verification of proof files, against a genesis file and a trust anchor.

1. The block header is the last leaf of a Merkle tree that a quorum of voters has signed.
2. Each record is included in that tree and signed by its author.
3. Each state value is included under the state root in the block header.
4. Each list that the proof claims is complete matches its list head in the state.
5. The trust anchor confirms the signed tree (`concordat_client.trust`).

A proof with something that only a later version can read is *newer*. That is reported last: steps
1, 2, 3 and 5 apply to every proof, so a forgery of those parts is still invalid.

Part 15 of docs/reference/formats.md specifies the formats and rules. This package deliberately
shares no code with the node or the auditor, so each implementation can expose bugs in the other.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from . import formats
from .bundle_verifier import verify_bundle
from .certified_block import CertifiedBlock
from .encoding import (
    File,
    UnknownData,
    ignore_unknown,
    parse_canonical_json,
    read_text_file,
    to_json_value,
    unpack,
)
from .errors import InvalidProof, NewerVersion
from .hashing import list_head
from .trust import FILE_BYTES_MAX, Anchor, Checkpoint, TrustRoot


@dataclass(frozen=True, slots=True)
class VerifiedProof:
    """What a verified proof establishes, as of `checkpoint`.

    Attributes:
        kind: The kind of statement.
        time_ms: The Unix time of the certified block.
        signers: The departments whose nodes signed the checkpoint, sorted.
        voters: The number of nodes that were eligible to sign it.
        facts: The statement as JSON values. A receipt is only the provider's statement. For an
            evidence bundle, `is_request_proven` and `is_delivery_proven` say whether the consumer
            has signed too, and `content` is "matches", "does-not-match" or "not-attached". For a
            grant, `validity` is its `status`, or "not-started" or "expired" for an approved one.
            `request` has the approved terms, and `original_request` the consumer's if they differ.
            A grant's proof does not show whether its dataset is withdrawn or a party retired.
        anchor: The highest trust anchor. Show its date with the result.
    """

    kind: str
    checkpoint: Checkpoint
    time_ms: int
    signers: tuple[str, ...]
    voters: int
    facts: dict[str, Any]
    anchor: Anchor = field(compare=False)

    @property
    def is_confirmed(self) -> bool:
        """False if the only anchor was the genesis, so that discarded keys could have forged it."""
        return self.anchor.height > 0


def check_proof(
    proof: File, trust: TrustRoot | File, trusted: Sequence[Anchor] = ()
) -> VerifiedProof:
    """Verify a proof file, and return what it proves.

    Args:
        proof: The proof file, as a path or bytes.
        trust: The genesis file, as a path or bytes, or a `TrustRoot` with a voter chain. With
            the genesis alone, the result's `is_confirmed` is false.
        trusted: Further anchors that must confirm the proof.

    Raises:
        UnconfirmedProof: Former voters signed the proof, which may be genuine or forged.
        InvalidProof: The proof fails verification.
        NewerVersion: Only a later version of this package can tell.
        ConcordatError: A file cannot be read.
    """
    if not isinstance(trust, TrustRoot):
        trust = TrustRoot(trust)
    data = read_text_file(proof)
    content = None
    try:
        content = parse_canonical_json(data, formats.PROOF, bytes_max=FILE_BYTES_MAX)
        return _verify_proof(content, trust, trusted)
    except UnknownData as newer:
        if content is None and not newer.has_unknown_value:  # only members are unknown
            with suppress(NewerVersion):
                _verify_proof(newer.known, trust, trusted)
        _verify_envelope(json.loads(data), trust, trusted)
        raise NewerVersion(newer.unknown) from None


def _verify_block(content: Any, trust: TrustRoot) -> tuple[Any, Checkpoint, int]:
    if content["ledger_id"] != trust.ledger_id.hex():
        raise InvalidProof(
            "it belongs to another ledger than the genesis file",
            remedy="Pass the genesis file of the proof's ledger.",
        )
    return trust.verify_block(content["certificate"], content["block"])


def _verify_envelope(content: Any, trust: TrustRoot, trusted: Sequence[Anchor]) -> None:
    """Verify what is the same in the proof files of all versions."""
    header, checkpoint, _ = _verify_block(ignore_unknown(formats.ENVELOPE, content), trust)
    try:
        CertifiedBlock(trust, header, checkpoint).verify_parts(content.get("statement"))
    except RecursionError:
        raise InvalidProof("the file is nested too deeply") from None
    trust.confirm(checkpoint, trusted)


def verify_bundle_receipt(bundle: Any, trust: TrustRoot) -> Any:
    """Verify only the receipt of a bundle that `check_proof` calls newer, and return it.

    As in a lookup, fields that a later version added are ignored. Raises `InvalidProof`.
    """
    header, checkpoint, _ = _verify_block(ignore_unknown(formats.ENVELOPE, bundle), trust)
    part = ignore_unknown(formats.ITEM_PART, bundle["statement"].get("receipt"))
    block = CertifiedBlock(trust, header, checkpoint)
    block.verify_item(part, "exchange.receipts", formats.RECEIPTS, strict=False)
    return ignore_unknown(unpack, part["item"], formats.RECEIPT)


def _verify_proof(content: Any, trust: TrustRoot, trusted: Sequence[Anchor]) -> VerifiedProof:
    header, checkpoint, voters = _verify_block(content, trust)
    unpack(content["block"]["header"], formats.BLOCK_HEADER)  # its version may be unknown
    statement = content["statement"]
    kind = statement["kind"]
    block = CertifiedBlock(trust, header, checkpoint)
    signers = [bytes.fromhex(signer["node_id"]) for signer in content["certificate"]["signers"]]
    return VerifiedProof(
        kind=kind,
        checkpoint=checkpoint,
        time_ms=header["time_ms"],
        signers=tuple(sorted(map(trust.department_of, signers))),
        voters=voters,
        facts=to_json_value(_VERIFIERS[kind](block, statement)),
        anchor=trust.confirm(checkpoint, trusted),
    )


def _get_receipt_lines(record: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the lines of an `exchange.receipts` record. Raises `InvalidProof` for others."""
    if record["kind"] != "exchange.receipts":
        raise InvalidProof(f"a {record['kind']} record has no receipts")
    lines: list[dict[str, Any]] = unpack(record["body"], formats.RECEIPTS)["lines"]
    return lines


def receipt_facts(record: dict[str, Any], line: dict[str, Any], receipt: Any) -> dict[str, Any]:
    """Return a decoded receipt with its grant, record and provider."""
    return {name: value for name, value in receipt.items() if name != "tag"} | {
        "grant_id": line["grant_id"],
        "record_id": record["record_id"],
        "provider": record["department"],
    }


def _verify_record(block: CertifiedBlock, statement: Any) -> Any:
    record = block.verify_record(statement["record"])
    names = ("record_id", "leaf_index", "department", "actor", "created_ms")
    return {name: record[name] for name in names} | {"record_kind": record["kind"]}


def _verify_receipt(block: CertifiedBlock, statement: Any) -> Any:
    record, line = block.verify_item(statement, "exchange.receipts", formats.RECEIPTS)
    return receipt_facts(record, line, unpack(statement["item"], formats.RECEIPT, bytes_max=4096))


def _verify_grant(block: CertifiedBlock, statement: Any) -> Any:
    grant = block.verify_grant(statement)
    counts = {"events": grant["events"]["count"], "receipts": grant["receipts"]["count"]}
    validity, terms, time_ms = grant["status"], grant["request"], block.time_ms
    if validity == "approved" and time_ms < terms["valid_from_ms"]:
        validity = "not-started"
    elif validity == "approved" and time_ms >= terms["valid_until_ms"]:
        validity = "expired"
    return dict(grant) | counts | {"validity": validity}


def _find_grant_line(grant: Any, record: dict[str, Any]) -> tuple[bytes, Any]:
    """Return the record's entry in the grant's receipt list, and its line for the grant."""
    for index, line in enumerate(_get_receipt_lines(record)):
        if line["grant_id"] == grant["grant_id"]:
            return record["record_id"] + index.to_bytes(2, "big"), line
    raise InvalidProof(f"record {record['record_id'].hex()} has no line for the grant")


def _verify_receipt_lines(grant: Any, lines: Sequence[tuple[bytes, Any]]) -> dict[str, int]:
    """Verify that these are all of the grant's receipt lines, and return their totals."""
    if list_head([item for item, _ in lines]) != grant["receipts"]:
        raise InvalidProof("it does not contain all receipts of the grant")
    names = {"exchanges": "count", "rows": "rows", "size_bytes": "size_bytes"}
    totals = {name: sum(line[field] for _, line in lines) for name, field in names.items()}
    if totals != grant["total"]:
        raise InvalidProof("its receipts do not add up to the grant's totals")
    return totals


def _verify_receipts(block: CertifiedBlock, statement: Any) -> Any:
    grant = block.verify_grant(statement)
    records = [block.verify_record(entry) for entry in statement["records"]]
    lines = [_find_grant_line(grant, entry) for entry in records]
    totals = _verify_receipt_lines(grant, lines)
    line_fields = ("count", "rows", "size_bytes", "items_root")
    return {
        "grant_id": grant["grant_id"],
        "consumer": grant["consumer"],
        "provider": grant["request"]["provider"],
        "dataset": grant["request"]["dataset"],
        **totals,
        "records": [
            {"record_id": record["record_id"], "leaf_index": record["leaf_index"]}
            | {name: line[name] for name in line_fields}
            for record, (_, line) in zip(records, lines, strict=True)
        ],
    }


_VERIFIERS: dict[str, Callable[[CertifiedBlock, Any], Any]] = {
    "record": _verify_record,
    "receipt": _verify_receipt,
    "grant": _verify_grant,
    "receipts": _verify_receipts,
    "bundle": verify_bundle,
}
