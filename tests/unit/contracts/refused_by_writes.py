"""Refusal cases for writes, and the builders of their records."""

from typing import Any

import msgspec
from support.identifiers import resident

from contracts.catalogue import Description, Field
from contracts.services import Operation, Service, SubjectLocator
from contracts.writes import Outcome, WriteOutcome, WriteRequest
from ledger.codec import encode
from ledger.records import Record
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    fake_id,
    offer,
)
from unit.contracts.refused_by_state_machine import refused

GUEST = (SubjectLocator("path", "id"),)
OPERATIONS = (
    Operation("book", "write", "POST", "/bookings/{id}", request_subjects=GUEST),
    Operation("cancel", "write", "DELETE", "/bookings/{id}", request_subjects=GUEST),
    Operation("list", "read", "GET", "/bookings/{id}", request_subjects=GUEST),
    Operation("move", "write", "PUT", "/bookings/{id}", request_subjects=GUEST, idempotent=True),
)


def prepare_write(scenario: Scenario, *, receipts: int = 3, **changes: Any) -> WriteRequest:
    """Append a service, a grant for all but `cancel`, and receipts. Return a request's body."""
    fields = tuple(Field(each.name, "operation", each.name) for each in OPERATIONS)
    service = Service("rest", fake_id("description"), OPERATIONS)
    document = encode(
        Description("Hotel", "Bookings.", fields, "person", resident("person"), service=service)
    )
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer("hotel"), document=document))
    grant_id = scenario.add_grant(dataset="hotel", fields=("book", "list", "move"), modes=("call",))
    if receipts:
        scenario.accept(scenario.receipts(receipts, grant_id=grant_id, mode="write"))
    body = WriteRequest(
        write_id=fake_id("write"),
        grant_id=grant_id,
        consumer=CONSUMER,
        application=None,
        dataset="hotel",
        operation="book",
        node_id=scenario.city.checkpoint_signer(PROVIDER).public_key,
        exchange_id=fake_id("exchange"),
        call=fake_id("call"),
    )
    return msgspec.structs.replace(body, **changes)


def write_request(scenario: Scenario, body: WriteRequest, department: str = PROVIDER) -> Record:
    """Build a `write.request` record."""
    return scenario.sign(department, "write.request", body)


def write_outcome(
    scenario: Scenario,
    request: WriteRequest,
    outcome: Outcome = "completed",
    status: int | None = 201,
    department: str = PROVIDER,
) -> Record:
    """Build a `write.outcome` record."""
    return scenario.sign(department, "write.outcome", WriteOutcome(request, outcome, status))


def _open_write(scenario: Scenario) -> WriteRequest:
    body = prepare_write(scenario)
    scenario.accept(write_request(scenario, body))
    return body


@refused("unknown-grant")
def write_under_unknown_grant(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, grant_id=fake_id("none")))


@refused("not-the-provider")
def write_requested_by_consumer(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario), CONSUMER)


@refused("not-the-consumer")
def write_for_other_consumer(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, consumer=THIRD_PARTY))


@refused("application-not-granted")
def write_for_other_application(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, application="other"))


@refused("invalid-write")
def write_by_foreign_node(scenario: Scenario) -> Submission:
    node_id = scenario.city.checkpoint_signer(CONSUMER).public_key
    return write_request(scenario, prepare_write(scenario, node_id=node_id))


@refused("invalid-write")
def write_of_read_operation(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, operation="list"))


@refused("invalid-write")
def write_to_other_service(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, dataset="other"))


@refused("field-not-granted")
def write_of_ungranted_operation(scenario: Scenario) -> Submission:
    return write_request(scenario, prepare_write(scenario, operation="cancel"))


@refused("grant-revoked")
def write_after_revocation(scenario: Scenario) -> Submission:
    body = prepare_write(scenario)
    scenario.accept(scenario.decide(PROVIDER, "revoke", body.grant_id))
    return write_request(scenario, body)


@refused("exceeds-receipts")
def write_without_receipt_of_its_own(scenario: Scenario) -> Submission:
    body = prepare_write(scenario, receipts=1)
    scenario.accept(write_request(scenario, body))
    return write_request(scenario, msgspec.structs.replace(body, write_id=fake_id("second")))


@refused("write-exists")
def second_request_for_open_write(scenario: Scenario) -> Submission:
    body = msgspec.structs.replace(_open_write(scenario), exchange_id=fake_id("retry"))
    return write_request(scenario, body)


@refused("write-exists")
def other_call_after_unsent_write(scenario: Scenario) -> Submission:
    body = _open_write(scenario)
    scenario.accept(write_outcome(scenario, body, "rejected", None))
    return write_request(scenario, msgspec.structs.replace(body, call=fake_id("other")))


@refused("write-not-open")
def outcome_without_request(scenario: Scenario) -> Submission:
    return write_outcome(scenario, prepare_write(scenario))


@refused("write-not-open")
def outcome_of_other_attempt(scenario: Scenario) -> Submission:
    body = msgspec.structs.replace(_open_write(scenario), exchange_id=fake_id("retry"))
    return write_outcome(scenario, body)


@refused("write-not-open")
def second_outcome(scenario: Scenario) -> Submission:
    body = _open_write(scenario)
    scenario.accept(write_outcome(scenario, body))
    return write_outcome(scenario, body, "rejected", None)


@refused("not-the-provider")
def outcome_by_consumer(scenario: Scenario) -> Submission:
    return write_outcome(scenario, _open_write(scenario), department=CONSUMER)


@refused("invalid-write")
def completed_with_error_status(scenario: Scenario) -> Submission:
    return write_outcome(scenario, _open_write(scenario), "completed", 500)
