"""Both verifiers agree on values that only Byzantine voters would certify."""

import itertools
import random
from collections.abc import Callable
from typing import get_args

import msgspec
import pytest
from support.factories import START_MS
from support.leveldb_ledger import GRANT_TERMS
from vectors.proof_files import golden_branch

from apps.differential import VerifierComparison
from apps.forged_proofs import ForgedBlock, mutate_msgpack
from audit.proofs import format as files
from contracts.catalogue import parse_dataset
from contracts.consortium import Member
from contracts.exchanges import Receipt, ReceiptLine, Receipts
from contracts.grants import (
    Emergency,
    Grant,
    GrantEvent,
    PendingVersion,
    Review,
    Status,
    parse_grant,
)
from contracts.limits import Counts, Hours, Limits, Rate
from contracts.state import (
    consumer_grants_list,
    dataset_key,
    datasets_list,
    department_key,
    grant_key,
)
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record, RecordLeaf
from ledger.statements import record_statement
from ledger.tree import EMPTY_LIST

CITY, GRANTED, _ = golden_branch()
CONSORTIUM = CITY.consortium
ACT = GrantEvent(3, START_MS, "health", "tester")


def get_golden_value(key: bytes) -> bytes:
    """Return a value from the golden ledger's state."""
    return CITY.values[store_keys.state_key(key)]


def full_grant() -> Grant:
    """Build a grant with every optional field set."""
    value = parse_grant(get_golden_value(grant_key(GRANTED)))
    limits = Limits(9, 100, 100_000, Rate(5, 60_000), Hours(60, 1_000, "+08:00"), 7)
    request = msgspec.structs.replace(value.request, limits=limits, onward=True)
    return msgspec.structs.replace(
        value,
        request=request,
        co_approvers=("transport",),
        pending=PendingVersion(2, request, "closed", "in-review", ("health",), ACT, START_MS),
        emergency=Emergency("a flood", ACT, START_MS, Review("justified", "it was", ACT)),
    )


def forge_grant_proof(value: bytes) -> bytes:
    """Forge a proof of a grant with this state."""
    key = grant_key(GRANTED)
    lie = ForgedBlock(CONSORTIUM, state={key: value, b"other": b""})
    return lie.proof(files.GrantStatement(GRANTED.hex(), lie.state(key)))


def forge_dataset_proof(value: bytes) -> bytes:
    """Forge a proof that this is a department's only dataset."""
    return _offered(value, get_golden_value(department_key("health")))


def forge_member_proof(value: bytes) -> bytes:
    """Forge a dataset proof in which the department has this state."""
    return _offered(get_golden_value(dataset_key("health", "vaccinations")), value)


def _offered(value: bytes, member: bytes) -> bytes:
    place, listed, owner = (
        dataset_key("health", "vaccinations"),
        datasets_list("health"),
        department_key("health"),
    )
    head = encode(EMPTY_LIST.append([b"vaccinations"]))
    lie = ForgedBlock(CONSORTIUM, state={place: value, listed: head, owner: member})
    found = (files.ListedDataset("vaccinations", lie.state(place)),)
    return lie.proof(files.DatasetsStatement("health", lie.state(owner), lie.state(listed), found))


def forge_record_proof(header: bytes) -> bytes:
    """Forge a proof of a record with this header, signed by its department."""
    lie = ForgedBlock(CONSORTIUM, leaves=[_signed(header)])
    return lie.proof(files.RecordStatement(lie.record(0)))


def _signed(header: bytes) -> bytes:
    statement = record_statement(CONSORTIUM.ledger_id, header)
    return encode(RecordLeaf(header, CONSORTIUM.record_signer("health").sign(statement)))


def forge_receipt_proof(item: bytes) -> bytes:
    """Forge a proof of an exchange with this receipt."""
    line = ReceiptLine(GRANTED, *GRANT_TERMS, 1, 10, 10_000, items_root([item]))
    return _under(CONSORTIUM.record("health", "exchange.receipts", Receipts((line,))), item)


def forge_receipts_header_proof(header: bytes) -> bytes:
    """Forge a proof of an exchange in a receipts record with this header."""
    lie = ForgedBlock(CONSORTIUM, leaves=[_signed(header)])
    return lie.proof(files.ReceiptStatement(encode(RECEIPT), 0, 0, b"", lie.record(0)))


def _under(record: Record, item: bytes) -> bytes:
    lie = ForgedBlock(CONSORTIUM, leaves=[record.leaf_bytes])
    return lie.proof(files.ReceiptStatement(item, 0, 0, b"", lie.record(0)))


ZEROS = bytes(32)
RECEIPT = Receipt(ZEROS, ZEROS, ZEROS, ZEROS, 10, 10_000, 1, ZEROS, ZEROS)
LINE = ReceiptLine(GRANTED, *GRANT_TERMS, 1, 10, 10_000, items_root([encode(RECEIPT)]))
HEADER = CONSORTIUM.record("health", "exchange.receipts", Receipts((LINE,)), items=(b"x",))

CASES: dict[str, tuple[Callable[[bytes], bytes], bytes]] = {
    "grant": (forge_grant_proof, encode(full_grant())),
    "dataset": (forge_dataset_proof, get_golden_value(dataset_key("health", "vaccinations"))),
    "member": (forge_member_proof, get_golden_value(department_key("health"))),
    "header": (forge_record_proof, HEADER.header_bytes),
    "receipts": (forge_receipts_header_proof, HEADER.header_bytes),
    "receipt": (forge_receipt_proof, encode(RECEIPT)),
}


def compare(name: str, step: int) -> None:
    """Compare the verifiers on every `step`-th mutation of a value."""
    make, value = CASES[name]
    comparison = VerifierComparison(CITY.genesis)
    assert comparison.compare_verdicts(make(value))
    for changed in itertools.islice(mutate_msgpack(value), step // 2, None, step):
        comparison.compare_verdicts(make(changed))
    print(f"{name}: both agree on {comparison.counts.total()} values")


def test_verifiers_agree_on_sampled_forged_grants() -> None:
    compare("grant", 20)


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.extended if name == "grant" else ()) for name in CASES],
)
def test_verifiers_agree_on_all_forged_values(name: str) -> None:
    compare(name, 1)


def any_member(chance: random.Random) -> bytes:
    """Generate a department's state."""
    status = chance.choice(("active", "active", "suspended", "retired"))
    return encode(Member("A department", status, (), (), 7))


def any_grant(chance: random.Random) -> Grant:
    """Generate a grant that may or may not allow exchanges at START_MS."""
    value = full_grant()
    near = (START_MS - 1, START_MS, START_MS + 1)
    status = chance.choice(("approved",) * 9 + get_args(Status))
    review = chance.choice((value.emergency.review, None))
    emergency = msgspec.structs.replace(
        value.emergency, review_due_ms=chance.choice(near), review=review
    )
    limits = Limits(*(chance.choice((0, 0, 5, 6)) for _ in range(3)))
    request = msgspec.structs.replace(
        value.request,
        valid_from_ms=chance.choice((0, 0, *near)),
        valid_until_ms=chance.choice((2 * START_MS, *near)),
        limits=limits,
    )
    return msgspec.structs.replace(
        value,
        status=status,
        request=request,
        emergency=chance.choice((None, emergency)),
        total=Counts(7, 7, 7),
        before=Counts(*(chance.choice((0, 1, 2)) for _ in range(3))),
    )


def test_verifiers_agree_on_why_grant_allows_no_exchange() -> None:
    comparison, chance = VerifierComparison(CITY.genesis), random.Random(5)
    keys = [department_key("housing"), department_key("health")]
    offered, held = dataset_key("health", "vaccinations"), grant_key(GRANTED)
    listed = consumer_grants_list("housing", "health", "vaccinations")
    head = encode(EMPTY_LIST.append([GRANTED]))
    described = parse_dataset(get_golden_value(offered))
    for _ in range(150):
        status = chance.choice(("offered", "offered", "withdrawn"))
        state = {key: any_member(chance) for key in keys if chance.randrange(9)} | {
            offered: encode(msgspec.structs.replace(described, status=status)),
            held: encode(any_grant(chance)),
            listed: head,
        }
        lie = ForgedBlock(CONSORTIUM, state=state)
        parts = [lie.state(key) for key in (*keys, offered, listed)]
        grants = (files.ListedGrant(GRANTED.hex(), lie.state(held)),)
        names = ("housing", "health", "vaccinations")
        comparison.compare_verdicts(lie.proof(files.AbsenceStatement(*names, *parts, grants)))
    assert min(comparison.counts[each] for each in ("accepted", "refused")) > 9, comparison.counts
