"""Offline verification of proof files, against a genesis file and a trust anchor.

1. The block header is the last leaf of a Merkle tree that a quorum of voters has signed.
2. Each record is included in that tree and signed by its author.
3. Each state value is included under the state root in the block header.
4. Each list that the proof claims is complete matches its list head in the state.
5. The trust anchor confirms the signed tree (`concordat_client.trust`).

Part 15 of docs/reference/formats.md specifies the formats and rules. This package deliberately
shares no code with the node or the auditor, so each implementation can expose bugs in the other.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from . import formats
from .encoding import (
    File,
    parse_canonical_json,
    read_text_file,
    to_json_value,
    unpack,
)
from .errors import InvalidProof
from .hashing import is_valid_signature, list_head, verify_inclusion
from .trust import FILE_BYTES_MAX, Anchor, Checkpoint, TrustRoot, verify_state_value


@dataclass(frozen=True, slots=True)
class VerifiedProof:
    """What a verified proof establishes, as of `checkpoint`.

    Attributes:
        kind: The kind of statement.
        time_ms: The Unix time of the certified block.
        signers: The departments whose nodes signed the checkpoint, sorted.
        voters: The number of nodes that were eligible to sign it.
        facts: The statement as JSON values.
        anchor: The trust anchor that confirms the checkpoint. Show its date with the result.
    """

    kind: str
    checkpoint: Checkpoint
    time_ms: int
    signers: tuple[str, ...]
    voters: int
    facts: dict[str, Any]
    anchor: Anchor = field(compare=False)


def check_proof(
    proof: File, trust: TrustRoot | File, trusted: Sequence[Anchor] = ()
) -> VerifiedProof:
    """Verify a proof file, and return what it proves.

    Args:
        proof: The proof file, as a path or bytes.
        trust: The genesis file, as a path or bytes, or a `TrustRoot` with a voter chain. The
            genesis alone cannot expose a forgery by the keys of founding voters that have left.
        trusted: Further anchors that must confirm the proof.

    Raises:
        UnconfirmedProof: Former voters signed the proof, which may be genuine or forged.
        InvalidProof: The proof fails verification.
        ConcordatError: A file cannot be read.
    """
    if not isinstance(trust, TrustRoot):
        trust = TrustRoot(trust)
    content = parse_canonical_json(read_text_file(proof), formats.PROOF, bytes_max=FILE_BYTES_MAX)
    if content["ledger_id"] != trust.ledger_id.hex():
        raise InvalidProof(
            "it belongs to another ledger than the genesis file",
            remedy="Pass the genesis file of the proof's ledger.",
        )
    header, checkpoint, voters = trust.verify_block(content["certificate"], content["block"])
    statement = content["statement"]
    kind = statement["kind"]
    block = _CertifiedBlock(trust, header, checkpoint)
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


def verify_record_signature(leaf: bytes, *ledger_ids: bytes) -> dict[str, Any]:
    """Parse a record leaf, and verify that its author signed it for one of these ledgers."""
    record = formats.parse_record(leaf)
    message = b"concordat/record/v1\x00" + record["ledger_id"] + record["header"]
    if record["ledger_id"] not in ledger_ids:
        raise InvalidProof("a record belongs to another ledger")
    if not is_valid_signature(record["key"], message, record["signature"]):
        raise InvalidProof(f"{record['department']} did not sign a record")
    return record


def exchange_lines(record: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the lines of an `exchange.*` record. Raises `InvalidProof` for other kinds."""
    body = formats.EXCHANGE_BODIES.get(record["kind"])
    if body is None:
        raise InvalidProof(f"a {record['kind']} record has no exchange lines")
    lines: list[dict[str, Any]] = unpack(record["body"], body)["lines"]
    return lines


def receipt_facts(record: dict[str, Any], line: dict[str, Any], item: bytes) -> dict[str, Any]:
    """Decode a receipt, and add its grant, record and provider. Raises `InvalidProof`."""
    receipt = unpack(item, formats.RECEIPT, bytes_max=4096)
    return {name: value for name, value in receipt.items() if name != "tag"} | {
        "grant_id": line["grant_id"],
        "record_id": record["record_id"],
        "provider": record["department"],
    }


class _CertifiedBlock:
    """Verifies records and state values against the roots of a certified block."""

    def __init__(self, trust: TrustRoot, header: Any, checkpoint: Checkpoint) -> None:
        self._ledger_ids = trust.ledger_ids
        self._header = header
        self._checkpoint = checkpoint
        self.time_ms: int = header["time_ms"]

    def verify_record(self, part: Any) -> dict[str, Any]:
        """Verify a record's inclusion and signature, and return it with its `leaf_index`."""
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        verify_inclusion(part["leaf"], part["leaf_index"], size, part["path"], root)
        return verify_record_signature(part["leaf"], *self._ledger_ids) | {
            "leaf_index": part["leaf_index"]
        }

    def verify_state(self, key: str, part: Any) -> bytes | None:
        """Verify and return the state value at `key`, or None if the key is absent."""
        return verify_state_value(self._header, key.encode("ascii"), part)

    def verify_grant(self, entry: Any) -> Any:
        """Verify and return a grant. `entry` has its `grant_id` and its `state` proof."""
        key = b"grant/" + bytes.fromhex(entry["grant_id"])
        value = verify_state_value(self._header, key, entry["state"])
        if value is None:
            raise InvalidProof(f"there is no grant {entry['grant_id']}")
        grant = unpack(value, formats.GRANT, bytes_max=128 * 1024)
        for head in (grant["events"], grant["receipts"]):
            _validate_list_head(head)
        return grant

    def verify_list(self, key: str, part: Any, items: Sequence[bytes]) -> None:
        """Verify that `items` is the complete list whose head is stored at `key`."""
        value = self.verify_state(key, part)
        head = list_head(()) if value is None else unpack(value, formats.LIST_HEAD, bytes_max=4096)
        _validate_list_head(head)
        if list_head(items) != head:
            raise InvalidProof(f"it does not contain all items of {key}")

    def verify_grant_list(self, key: str, part: Any, entries: Any) -> list[Any]:
        """Verify and return all grants of the list at `key`."""
        self.verify_list(key, part, [bytes.fromhex(entry["grant_id"]) for entry in entries])
        return [self.verify_grant(entry) for entry in entries]


def _validate_list_head(head: Any) -> None:
    if len(head["hashes"]) != head["count"].bit_count():
        raise InvalidProof("a list head must have one hash for each set bit of its count")


def _record_facts(record: dict[str, Any]) -> dict[str, Any]:
    names = ("record_id", "leaf_index", "department", "actor", "created_ms")
    return {name: record[name] for name in names} | {"record_kind": record["kind"]}


def _grant_facts(grant: Any) -> dict[str, Any]:
    counts = {"events": grant["events"]["count"], "receipts": grant["receipts"]["count"]}
    return dict(grant) | counts


def _verify_record(block: _CertifiedBlock, statement: Any) -> Any:
    return _record_facts(block.verify_record(statement["record"]))


def _verify_receipt(block: _CertifiedBlock, statement: Any) -> Any:
    record = block.verify_record(statement["record"])
    lines = exchange_lines(record)
    if record["kind"] != "exchange.receipts" or statement["line"] >= len(lines):
        raise InvalidProof("its record has no such receipt line")
    line, item = lines[statement["line"]], statement["item"]
    index = statement["item_index"]
    verify_inclusion(item, index, line["count"], statement["path"], line["items_root"])
    return receipt_facts(record, line, item)


def _verify_grant(block: _CertifiedBlock, statement: Any) -> Any:
    return _grant_facts(block.verify_grant(statement))


def _verify_absence(block: _CertifiedBlock, statement: Any) -> Any:
    consumer, publisher = statement["consumer"], statement["publisher"]
    name = f"{publisher}/{statement['dataset']}"
    parties = [
        block.verify_state(f"department/{publisher}", statement["publisher_state"]),
        block.verify_state(f"department/{consumer}", statement["consumer_state"]),
    ]
    stored = block.verify_state(f"dataset/{name}", statement["dataset_state"])
    if parties[1] is None or stored is None or consumer == publisher:
        raise InvalidProof(
            f"{consumer} is unknown or is the publisher, or dataset {name} is unknown"
        )
    dataset = unpack(stored, formats.DATASET)
    grants = block.verify_grant_list(
        f"list/held/{consumer}/{name}", statement["head"], statement["grants"]
    )
    reasons = {}
    for grant in grants:
        reason = _get_grant_denial(grant, block.time_ms) or _get_party_denial(dataset, parties)
        if reason is None:
            raise InvalidProof(f"grant {grant['grant_id'].hex()} does allow the consumer access")
        reasons[grant["grant_id"].hex()] = reason
    return {
        "consumer": consumer,
        "dataset": name,
        "dataset_status": dataset["status"],
        "grants": reasons,
    }


def _get_grant_denial(grant: Any, time_ms: int) -> str | None:
    """Return the error code with which the grant itself denies exchanges, or None."""
    request, status, emergency = grant["request"], grant["status"], grant["emergency"]
    if status != "approved":
        return "grant-not-active" if status in ("requested", "refused") else f"grant-{status}"
    if time_ms < request["valid_from_ms"]:
        return "grant-not-started"
    if time_ms >= request["valid_until_ms"]:
        return "grant-expired"
    if emergency and emergency["review"] is None and time_ms >= emergency["review_due_ms"]:
        return "review-missing"
    used = grant["total"]["exchanges"] - grant["before"]["exchanges"]
    if 0 < request["limits"]["exchanges_max"] <= used:
        return "exchanges-exhausted"
    return None


def _get_party_denial(dataset: Any, parties: Sequence[bytes | None]) -> str | None:
    """Return the error code with which the dataset or a party (provider first) denies exchanges."""
    if dataset["status"] == "withdrawn":
        return "dataset-withdrawn"
    for value in parties:
        if value is None:
            return "unknown-department"
        status = unpack(value, formats.MEMBER, bytes_max=16_384)["status"]
        if status != "active":
            return f"department-{status}"
    return None


def _find_grant_line(grant: Any, record: dict[str, Any]) -> tuple[bytes, Any]:
    """Return the record's entry in the grant's receipt list, and its line for the grant."""
    for index, line in enumerate(exchange_lines(record)):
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


def _verify_receipts(block: _CertifiedBlock, statement: Any) -> Any:
    grant = block.verify_grant(statement)
    records = [block.verify_record(entry) for entry in statement["records"]]
    if any(entry["kind"] != "exchange.receipts" for entry in records):
        raise InvalidProof("one of its records is not a receipts record")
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


def _verify_grants(block: _CertifiedBlock, statement: Any) -> Any:
    name = f"{statement['publisher']}/{statement['dataset']}"
    if block.verify_state(f"dataset/{name}", statement["dataset_state"]) is None:
        raise InvalidProof(f"there is no dataset {name}")
    grants = block.verify_grant_list(f"list/grants/{name}", statement["head"], statement["grants"])
    return {"dataset": name, "grants": [_grant_facts(grant) for grant in grants]}


def _verify_datasets(block: _CertifiedBlock, statement: Any) -> Any:
    department, entries = statement["department"], statement["datasets"]
    if block.verify_state(f"department/{department}", statement["department_state"]) is None:
        raise InvalidProof(f"{department} is not a department of this ledger")
    names = [entry["dataset"].encode("ascii") for entry in entries]
    block.verify_list(f"list/datasets/{department}", statement["head"], names)
    datasets = []
    for entry in entries:
        stored = block.verify_state(f"dataset/{department}/{entry['dataset']}", entry["state"])
        if stored is None:
            raise InvalidProof(f"there is no dataset {department}/{entry['dataset']}")
        value = unpack(stored, formats.DATASET)
        offer = value["offer"]
        datasets.append(
            {
                "dataset": f"{department}/{offer['name']}",
                "title": value["title"],
                "status": value["status"],
                "classification": offer["classification"],
                "sharing": offer["sharing"],
                "fields": [field["name"] for field in value["fields"]],
                "version": value["version"],
            }
        )
    return {"department": department, "datasets": datasets}


def _verify_timeline(block: _CertifiedBlock, statement: Any) -> Any:
    grant = block.verify_grant(statement)
    records = [block.verify_record(entry) for entry in statement["records"]]
    if any(earlier["leaf_index"] >= later["leaf_index"] for earlier, later in pairwise(records)):
        raise InvalidProof("its records are not in ledger order")
    event_ids, receipts = [], []
    counts = {"acknowledgements": 0, "voids": 0, "denials": 0}
    for record in records:
        namespace, _, action = record["kind"].partition(".")
        if namespace != "exchange":
            event_ids.append(record["record_id"])
            continue
        provider = grant["request"]["provider"]
        author = grant["consumer"] if action == "acknowledgements" else provider
        if record["department"] != author:
            raise InvalidProof("a record is not signed by the responsible party of the grant")
        item, line = _find_grant_line(grant, record)
        if action == "receipts":
            receipts.append((item, line))
        else:
            counts[action] += line["requests" if action == "denials" else "count"]
    _verify_receipt_lines(grant, receipts)
    if list_head(event_ids) != grant["events"]:
        raise InvalidProof("it does not contain all events of the grant")
    names = ("acknowledged", "voided", "denied")
    if list(counts.values()) != [grant[name] for name in names]:
        raise InvalidProof("its records do not add up to the grant's totals")
    return _grant_facts(grant) | {"records": [_record_facts(entry) for entry in records]}


def _verify_emergencies(block: _CertifiedBlock, statement: Any) -> Any:
    grants = block.verify_grant_list("list/emergencies", statement["head"], statement["grants"])
    return {"grants": [_grant_facts(grant) for grant in grants]}


_VERIFIERS: dict[str, Callable[[_CertifiedBlock, Any], Any]] = {
    "record": _verify_record,
    "receipt": _verify_receipt,
    "grant": _verify_grant,
    "absence": _verify_absence,
    "receipts": _verify_receipts,
    "grants": _verify_grants,
    "datasets": _verify_datasets,
    "timeline": _verify_timeline,
    "emergencies": _verify_emergencies,
}
