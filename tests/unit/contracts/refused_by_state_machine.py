"""Refusal cases for the checks common to all records, and the registry of all cases.

A case takes a scenario, appends any blocks that it needs, and returns what the next block must
refuse: a record, raw bytes, or a tuple whose last element is refused. `test_refusals` runs the
cases.
"""

from collections.abc import Callable

import msgpack
import msgspec
from support.factories import InMemoryConsortium, signer

from contracts.catalogue import DatasetWithdraw
from contracts.exchanges import DenialLine, Denials, Receipts
from contracts.grants import GrantApprove
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record, assemble_record
from ledger.statements import record_statement
from unit.contracts.harness import (
    DATASET,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    description,
    fake_id,
    items_of,
    offer,
    receipt,
    receipt_lines,
)

Case = Callable[[Scenario], Submission | tuple[Submission, ...]]

CASES: list[tuple[str, Case]] = []
"""Pairs of refusal code and triggering case. A code may have several cases."""


def refused(code: str) -> Callable[[Case], Case]:
    """Register a case that must be refused with `code`."""

    def register(case: Case) -> Case:
        CASES.append((code, case))
        return case

    return register


def with_header_fields(scenario: Scenario, record: Record, **changes: object) -> Record:
    """Return the record with changed header fields, signed again by PROVIDER."""
    header = msgspec.structs.replace(record.header, **changes)
    statement = record_statement(scenario.city.ledger_id, encode(header))
    signature = scenario.city.record_signer(PROVIDER).sign(statement)
    return assemble_record(header, signature, attached=record.attached)


def withdrawal(scenario: Scenario, name: str = DATASET, department: str = PROVIDER) -> Record:
    """Build the withdrawal of a dataset."""
    return scenario.sign(department, "dataset.withdraw", DatasetWithdraw(name, "superseded"))


# Checks common to all records


@refused("malformed-record")
def undecodable_bytes(scenario: Scenario) -> Submission:
    return b"\xc1"


@refused("malformed-record")
def non_canonical_record(scenario: Scenario) -> Submission:
    raw = withdrawal(scenario).to_bytes()
    assert raw[:1] == b"\x92"
    return b"\xdc\x00\x02" + raw[1:]


@refused("wrong-ledger")
def record_for_other_ledger(scenario: Scenario) -> Submission:
    return InMemoryConsortium(voter_count=3).record(
        PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, "x"), created_ms=scenario.time_ms
    )


@refused("unknown-department")
def record_by_non_member(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    return scenario.sign("fisheries", "dataset.withdraw", body, by=signer("health/records"))


@refused("unknown-key")
def record_signed_with_other_departments_key(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    key = scenario.city.record_signer(THIRD_PARTY)
    return scenario.sign(PROVIDER, "dataset.withdraw", body, by=key)


@refused("unknown-key")
def record_signed_with_node_key(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    return scenario.sign(
        PROVIDER, "dataset.withdraw", body, by=scenario.city.proposal_signer(PROVIDER)
    )


@refused("unknown-key")
def record_signed_with_unenrolled_key(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    return scenario.sign(PROVIDER, "dataset.withdraw", body, by=signer("nobody"))


@refused("not-yet-valid")
def record_created_beyond_clock_skew(scenario: Scenario) -> Submission:
    created = scenario.time_ms + 1_000 + 5_000 + 1
    return scenario.sign(
        PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, "x"), created_ms=created
    )


@refused("expired")
def record_expiring_at_block_time(scenario: Scenario) -> Submission:
    return scenario.sign(
        PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, "x"), valid_ms=1_000
    )


@refused("window-too-long")
def record_valid_for_more_than_one_day(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    return scenario.sign(PROVIDER, "dataset.withdraw", body, valid_ms=DAY_MS + 1)


@refused("window-too-long")
def record_with_empty_window(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, "x"), valid_ms=0)


@refused("replayed")
def replayed_record(scenario: Scenario) -> Submission:
    record = scenario.receipts()
    scenario.accept(record)
    return record


@refused("replayed")
def reused_nonce(scenario: Scenario) -> Submission:
    first = scenario.receipts()
    scenario.accept(first)
    return with_header_fields(scenario, scenario.receipts(), nonce=first.header.nonce)


@refused("bad-signature")
def signature_of_other_record(scenario: Scenario) -> Submission:
    record = withdrawal(scenario)
    return assemble_record(record.header, scenario.receipts().signature)


@refused("attachment-mismatch")
def unexpected_document(scenario: Scenario) -> Submission:
    body = DatasetWithdraw(DATASET, "x")
    return scenario.sign(PROVIDER, "dataset.withdraw", body, document=b"words")


@refused("attachment-mismatch")
def missing_document(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"))


@refused("attachment-mismatch")
def items_instead_of_document(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.publish", offer("pupils"), items=(description(),))


@refused("attachment-mismatch")
def announced_document_not_attached(scenario: Scenario) -> Submission:
    record = scenario.publish("pupils")
    return assemble_record(record.header, record.signature)


@refused("attachment-mismatch")
def announced_items_not_attached(scenario: Scenario) -> Submission:
    record = scenario.receipts()
    return assemble_record(record.header, record.signature)


@refused("attachment-mismatch")
def document_with_wrong_digest(scenario: Scenario) -> Submission:
    record = scenario.publish("pupils")
    assert record.attached is not None
    other = record.attached[:-1] + b"!"
    return assemble_record(record.header, record.signature, attached=other)


@refused("attachment-mismatch")
def reordered_items(scenario: Scenario) -> Submission:
    record = scenario.receipts(2)
    assert record.attached is not None
    swapped = encode(list(reversed(msgpack.unpackb(record.attached))))
    return assemble_record(record.header, record.signature, attached=swapped)


@refused("attachment-mismatch")
def missing_item(scenario: Scenario) -> Submission:
    record = scenario.receipts(2)
    assert record.attached is not None
    fewer = encode(msgpack.unpackb(record.attached)[:1])
    return assemble_record(record.header, record.signature, attached=fewer)


@refused("attachment-mismatch")
def line_with_wrong_items_root(scenario: Scenario) -> Submission:
    body = Receipts(receipt_lines({scenario.grant_id: [receipt(1)]}))
    items = items_of({scenario.grant_id: [receipt(2)]})
    return scenario.sign(PROVIDER, "exchange.receipts", body, items=items)


@refused("attachment-mismatch")
def implausible_item_count(scenario: Scenario) -> Submission:
    items = (b"",) * 10_000
    body = Denials((DenialLine(scenario.grant_id, len(items), items_root(items), len(items)),))
    return scenario.sign(PROVIDER, "exchange.denials", body, items=items)


@refused("invalid-lines")
def denial_of_no_request(scenario: Scenario) -> Submission:
    items = items_of({scenario.grant_id: [receipt(1), receipt(2)]})
    body = Denials((DenialLine(scenario.grant_id, 2, items_root(items), 1),))
    return scenario.sign(PROVIDER, "exchange.denials", body, items=items)


@refused("attachment-mismatch")
def lines_counting_too_few_items(scenario: Scenario) -> Submission:
    body = Receipts(receipt_lines({scenario.grant_id: [receipt(1)]}))
    items = items_of({scenario.grant_id: [receipt(1), receipt(2)]})
    return scenario.sign(PROVIDER, "exchange.receipts", body, items=items)


@refused("attachment-mismatch")
def lines_counting_too_many_items(scenario: Scenario) -> Submission:
    body = Receipts(receipt_lines({scenario.grant_id: [receipt(1), receipt(2)]}))
    items = items_of({scenario.grant_id: [receipt(1)]})
    return scenario.sign(PROVIDER, "exchange.receipts", body, items=items)


@refused("unknown-kind")
def unknown_record_kind(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.rename", DatasetWithdraw(DATASET, "x"))


@refused("malformed-body")
def body_of_other_kind(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.withdraw", GrantApprove(scenario.grant_id, 1))


@refused("malformed-body")
def non_canonical_body(scenario: Scenario) -> Submission:
    record = withdrawal(scenario)
    raw = bytes(record.header.body)
    assert raw[:1] == b"\x92"
    return with_header_fields(scenario, record, body=msgspec.Raw(b"\xdc\x00\x02" + raw[1:]))


@refused("malformed-body")
def body_with_extra_field(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.withdraw", [DATASET, "x", "y"])


@refused("malformed-body")
def body_with_empty_reason(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, ""))


@refused("malformed-body")
def body_with_more_than_sixteen_lines(scenario: Scenario) -> Submission:
    grants = {fake_id(number): [receipt(number)] for number in range(17)}
    return scenario.receipts_for(grants)


@refused("quota-exceeded")
def record_over_block_quota(scenario: Scenario) -> tuple[Submission, ...]:
    return scenario.receipts(), scenario.receipts(), scenario.receipts()


@refused("internal-error")
def record_whose_contract_raises(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "test.fails", DatasetWithdraw(DATASET, "x"))
