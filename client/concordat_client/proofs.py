"""The check of proof files, offline, which trusts only the genesis file.

    1  the certified block's header is the last leaf of its tree, and enough voters signed that tree
    2  each record leads to the tree's root and is signed by its author
    3  each state value leads to the state root in the block's header
    4  a list that the proof calls complete rebuilds the list's head

The formats and rules are those of docs/reference/formats.md, part 15. This package shares no code
with the node and the auditor, so that each of the two can find a fault in the other.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from concordat_client import formats
from concordat_client.encoding import File, content_of, read_file, readable, unpack
from concordat_client.errors import ProofRefused
from concordat_client.hashing import check_leaf, is_signed, list_head
from concordat_client.trust import FILE_BYTES_MAX, Checkpoint, Trust, state_value


@dataclass(frozen=True, slots=True)
class Proved:
    """The facts that a proof shows, as of `checkpoint`.

    kind: of the statement. time_ms: of the certified block, Unix time. signers: departments whose
    nodes signed, sorted. voters: number of nodes that may sign. facts: the statement, as JSON
    values.
    """

    kind: str
    checkpoint: Checkpoint
    time_ms: int
    signers: tuple[str, ...]
    voters: int
    facts: dict[str, Any]


def check_proof(proof: File, trust: Trust | File) -> Proved:
    """Return the facts that a proof file shows.

    proof: path or bytes. trust: the genesis file, as path or bytes; or a `Trust`, which can also
    have a voter chain. Raises ProofRefused if the proof shows nothing, and ConcordatError for a
    file that cannot be read.
    """
    if not isinstance(trust, Trust):
        trust = Trust(trust)
    content = read_file(content_of(proof), formats.PROOF, most=FILE_BYTES_MAX)
    if content["ledger_id"] != trust.ledger_id.hex():
        raise ProofRefused(
            "it is about another ledger than this genesis'",
            remedy="Give the genesis file of the ledger that it is about.",
        )
    header, checkpoint, voters = trust.check_block(content["certificate"], content["block"])
    statement = content["statement"]
    kind = statement["kind"]
    block = _Block(trust, header, checkpoint)
    signers = [bytes.fromhex(each["node_id"]) for each in content["certificate"]["signers"]]
    return Proved(
        kind=kind,
        checkpoint=checkpoint,
        time_ms=header["time_ms"],
        signers=tuple(sorted(map(trust.owner, signers))),
        voters=voters,
        facts=readable(_CHECKS[kind](block, statement)),
    )


def check_record(leaf: bytes, *ledger_ids: bytes) -> dict[str, Any]:
    """Parse a record, and check that its author signed it for this ledger
    (`formats.read_record`)."""
    record = formats.read_record(leaf)
    message = b"concordat/record/v1\x00" + record["ledger_id"] + record["header"]
    if record["ledger_id"] not in ledger_ids:
        raise ProofRefused("a record is another ledger's")
    if not is_signed(record["key"], message, record["signature"]):
        raise ProofRefused(f"{record['department']} did not sign a record")
    return record


def exchange_lines(record: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the lines of a record about exchanges. Raises ProofRefused for any other."""
    body = formats.EXCHANGE_BODIES.get(record["kind"])
    if body is None:
        raise ProofRefused(f"a {record['kind']} says nothing about exchanges")
    lines: list[dict[str, Any]] = unpack(record["body"], body)["lines"]
    return lines


def receipt_facts(record: dict[str, Any], line: dict[str, Any], item: bytes) -> dict[str, Any]:
    """Return a receipt's content. record, line: its place. Raises ProofRefused."""
    receipt = unpack(item, formats.RECEIPT, most=4096)
    return {name: value for name, value in receipt.items() if name != "tag"} | {
        "grant_id": line["grant_id"],
        "record_id": record["record_id"],
        "provider": record["department"],
    }


class _Block:
    """A certified block, with checks of records and values against its tree and its state."""

    def __init__(self, trust: Trust, header: Any, checkpoint: Checkpoint) -> None:
        self._ledger_ids = trust.ledger_ids
        self._header = header
        self._checkpoint = checkpoint
        self.time_ms: int = header["time_ms"]

    def record(self, part: Any) -> dict[str, Any]:
        """Return a record of the tree, with its `leaf_index`."""
        size, root = self._checkpoint.tree_size, self._checkpoint.root
        check_leaf(part["leaf"], part["leaf_index"], size, part["path"], root)
        return check_record(part["leaf"], *self._ledger_ids) | {"leaf_index": part["leaf_index"]}

    def find(self, key: str, part: Any) -> bytes | None:
        """Return the state's value at a text key, or None."""
        return state_value(self._header, key.encode("ascii"), part)

    def grant(self, entry: Any) -> Any:
        """Return a grant of the state. entry: its `grant_id` and `state`."""
        key = b"grant/" + bytes.fromhex(entry["grant_id"])
        value = state_value(self._header, key, entry["state"])
        if value is None:
            raise ProofRefused(f"there is no grant {entry['grant_id']}")
        found = unpack(value, formats.GRANT, most=128 * 1024)
        for head in (found["events"], found["receipts"]):
            _check_head(head)
        return found

    def whole_list(self, key: str, part: Any, items: Sequence[bytes]) -> None:
        """Check that items are the whole list whose head the state has at `key`."""
        value = self.find(key, part)
        head = list_head(()) if value is None else unpack(value, formats.HEAD, most=4096)
        _check_head(head)
        if list_head(items) != head:
            raise ProofRefused(f"it does not hold the whole {key}")

    def grants(self, key: str, part: Any, entries: Any) -> list[Any]:
        """Return the grants of such a list."""
        self.whole_list(key, part, [bytes.fromhex(each["grant_id"]) for each in entries])
        return [self.grant(each) for each in entries]


def _check_head(head: Any) -> None:
    if len(head["hashes"]) != head["count"].bit_count():
        raise ProofRefused("a list's head has not one hash for each set bit of its count")


def _record_facts(record: dict[str, Any]) -> dict[str, Any]:
    names = ("record_id", "leaf_index", "department", "actor", "created_ms")
    return {name: record[name] for name in names} | {"record_kind": record["kind"]}


def _grant_facts(grant: Any) -> dict[str, Any]:
    counts = {"events": grant["events"]["count"], "receipts": grant["receipts"]["count"]}
    return dict(grant) | counts


def _record(block: _Block, statement: Any) -> Any:
    return _record_facts(block.record(statement["record"]))


def _receipt(block: _Block, statement: Any) -> Any:
    record = block.record(statement["record"])
    lines = exchange_lines(record)
    if record["kind"] != "exchange.receipts" or statement["line"] >= len(lines):
        raise ProofRefused("its record has no such line of receipts")
    line, item = lines[statement["line"]], statement["item"]
    place = statement["item_index"]
    check_leaf(item, place, line["count"], statement["path"], line["items_root"])
    return receipt_facts(record, line, item)


def _grant(block: _Block, statement: Any) -> Any:
    return _grant_facts(block.grant(statement))


def _absence(block: _Block, statement: Any) -> Any:
    consumer, publisher = statement["consumer"], statement["publisher"]
    name = f"{publisher}/{statement['dataset']}"
    parties = [
        block.find(f"department/{publisher}", statement["publisher_state"]),
        block.find(f"department/{consumer}", statement["consumer_state"]),
    ]
    found = block.find(f"dataset/{name}", statement["dataset_state"])
    if parties[1] is None or found is None or consumer == publisher:
        raise ProofRefused(f"{consumer} is no other department, or {name} is no dataset")
    offered = unpack(found, formats.DATASET)
    held = block.grants(f"list/held/{consumer}/{name}", statement["head"], statement["grants"])
    reasons = {}
    for grant in held:
        reason = _obstacle(grant, block.time_ms) or _party_obstacle(offered, parties)
        if reason is None:
            raise ProofRefused(f"grant {grant['grant_id'].hex()} does let the consumer read")
        reasons[grant["grant_id"].hex()] = reason
    return {
        "consumer": consumer,
        "dataset": name,
        "dataset_status": offered["status"],
        "grants": reasons,
    }


def _obstacle(grant: Any, time_ms: int) -> str | None:
    """Return why a grant itself allows no exchange, as a code of errors.md, or None."""
    request, status, emergency = grant["request"], grant["status"], grant["emergency"]
    if status != "approved":
        return "grant-not-active" if status in ("requested", "refused") else f"grant-{status}"
    if time_ms < request["valid_from_ms"]:
        return "grant-not-started"
    if time_ms >= request["valid_until_ms"]:
        return "grant-expired"
    if emergency and emergency["review"] is None and time_ms >= emergency["review_due_ms"]:
        return "review-missing"
    limits, total, before = request["limits"], grant["total"], grant["before"]
    for name, more, code in (
        ("exchanges", 1, "exchanges-exhausted"),
        ("rows", 0, "rows-exhausted"),
        ("size_bytes", 0, "bytes-exhausted"),
    ):
        most = limits[f"{name}_max"]
        if most and total[name] - before[name] + more > most:
            return code
    return None


def _party_obstacle(offered: Any, parties: Sequence[bytes | None]) -> str | None:
    """Return the obstacle in the dataset or the two departments, the provider first, or None."""
    if offered["status"] == "withdrawn":
        return "dataset-withdrawn"
    for value in parties:
        if value is None:
            return "unknown-department"
        status = unpack(value, formats.MEMBER, most=4096)["status"]
        if status != "active":
            return f"department-{status}"
    return None


def _line_of(grant: Any, record: dict[str, Any]) -> tuple[bytes, Any]:
    """Return a record's line about the grant, after its item in the grant's list of receipts."""
    for number, line in enumerate(exchange_lines(record)):
        if line["grant_id"] == grant["grant_id"]:
            return record["record_id"] + number.to_bytes(2, "big"), line
    raise ProofRefused(f"record {record['record_id'].hex()} says nothing of the grant")


def _check_receipts(grant: Any, found: Sequence[tuple[bytes, Any]]) -> dict[str, int]:
    """Check that receipt lines are all of the grant's. Returns their sums."""
    if list_head([item for item, _ in found]) != grant["receipts"]:
        raise ProofRefused("it does not hold all receipts under the grant")
    names = {"exchanges": "count", "rows": "rows", "size_bytes": "size_bytes"}
    sums = {name: sum(line[field] for _, line in found) for name, field in names.items()}
    if sums != grant["total"]:
        raise ProofRefused("its receipts do not add up to what the grant counts")
    return sums


def _receipts(block: _Block, statement: Any) -> Any:
    grant = block.grant(statement)
    records = [block.record(each) for each in statement["records"]]
    if any(each["kind"] != "exchange.receipts" for each in records):
        raise ProofRefused("a record of it holds no receipts")
    found = [_line_of(grant, each) for each in records]
    sums = _check_receipts(grant, found)
    shown = ("count", "rows", "size_bytes", "items_root")
    return {
        "grant_id": grant["grant_id"],
        "consumer": grant["consumer"],
        "provider": grant["request"]["provider"],
        "dataset": grant["request"]["dataset"],
        **sums,
        "records": [
            {"record_id": record["record_id"], "leaf_index": record["leaf_index"]}
            | {name: line[name] for name in shown}
            for record, (_, line) in zip(records, found, strict=True)
        ],
    }


def _grants(block: _Block, statement: Any) -> Any:
    name = f"{statement['publisher']}/{statement['dataset']}"
    if block.find(f"dataset/{name}", statement["dataset_state"]) is None:
        raise ProofRefused(f"there is no dataset {name}")
    found = block.grants(f"list/grants/{name}", statement["head"], statement["grants"])
    return {"dataset": name, "grants": [_grant_facts(each) for each in found]}


def _datasets(block: _Block, statement: Any) -> Any:
    department, entries = statement["department"], statement["datasets"]
    if block.find(f"department/{department}", statement["department_state"]) is None:
        raise ProofRefused(f"{department} is no department of this ledger")
    names = [each["dataset"].encode("ascii") for each in entries]
    block.whole_list(f"list/datasets/{department}", statement["head"], names)
    found = []
    for each in entries:
        stored = block.find(f"dataset/{department}/{each['dataset']}", each["state"])
        if stored is None:
            raise ProofRefused(f"there is no dataset {department}/{each['dataset']}")
        value = unpack(stored, formats.DATASET)
        offer = value["offer"]
        found.append(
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
    return {"department": department, "datasets": found}


def _timeline(block: _Block, statement: Any) -> Any:
    grant = block.grant(statement)
    records = [block.record(each) for each in statement["records"]]
    if any(one["leaf_index"] >= other["leaf_index"] for one, other in pairwise(records)):
        raise ProofRefused("its records do not stand in the order of the ledger")
    acts, receipts = [], []
    counted = {"acknowledgements": 0, "voids": 0, "denials": 0}
    for record in records:
        area, _, what = record["kind"].partition(".")
        if area != "exchange":
            acts.append(record["record_id"])
            continue
        provider = grant["request"]["provider"]
        author = grant["consumer"] if what == "acknowledgements" else provider
        if record["department"] != author:
            raise ProofRefused("a record is by neither the grant's provider nor its consumer")
        item, line = _line_of(grant, record)
        if what == "receipts":
            receipts.append((item, line))
        else:
            counted[what] += line["count"]
    _check_receipts(grant, receipts)
    if list_head(acts) != grant["events"]:
        raise ProofRefused("it does not hold all that was done about the grant")
    names = ("acknowledged", "voided", "denied")
    if list(counted.values()) != [grant[name] for name in names]:
        raise ProofRefused("its records do not add up to what the grant counts")
    return _grant_facts(grant) | {"records": [_record_facts(each) for each in records]}


def _emergencies(block: _Block, statement: Any) -> Any:
    found = block.grants("list/emergencies", statement["head"], statement["grants"])
    return {"grants": [_grant_facts(each) for each in found]}


_CHECKS: dict[str, Callable[[_Block, Any], Any]] = {
    "record": _record,
    "receipt": _receipt,
    "grant": _grant,
    "absence": _absence,
    "receipts": _receipts,
    "grants": _grants,
    "datasets": _datasets,
    "timeline": _timeline,
    "emergencies": _emergencies,
}
