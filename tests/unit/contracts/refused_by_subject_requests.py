"""Refusal cases for data subjects' requests."""

from contracts.subject_requests import (
    Outcome,
    SubjectRequestDecide,
    SubjectRequestNotify,
    SubjectRequestOpen,
    derive_request_id,
)
from ledger.records import Record
from unit.contracts.builders import add_access, index_record
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, Scenario, Submission, fake_id
from unit.contracts.refused_by_state_machine import refused

REQUEST_ID = derive_request_id(CONSUMER, fake_id("content"))
"""The id of the request that `request_record` builds by default."""


def request_record(
    scenario: Scenario, *, author: str = CONSUMER, addressee: str = PROVIDER
) -> Record:
    """Build a request for rectification."""
    body = SubjectRequestOpen(addressee, "rectification", fake_id("content"))
    return scenario.sign(author, "subject-request.open", body)


def decision_record(
    scenario: Scenario, outcome: Outcome = "fulfilled", *, department: str = PROVIDER
) -> Record:
    """Build a decision on the default request."""
    body = SubjectRequestDecide(REQUEST_ID, outcome, fake_id("reply"))
    return scenario.sign(department, "subject-request.decide", body)


def notices_record(scenario: Scenario) -> Record:
    """Build the notices of the default request, from today's index."""
    until_ms = scenario.time_ms - scenario.time_ms % DAY_MS
    body = SubjectRequestNotify(REQUEST_ID, until_ms, fake_id("root"))
    return scenario.sign(PROVIDER, "subject-request.notify", body)


@refused("unknown-department")
def subject_request_to_unknown_department(scenario: Scenario) -> Submission:
    return request_record(scenario, addressee="nobody")


@refused("duplicate-subject-request")
def subject_request_recorded_twice(scenario: Scenario) -> Submission:
    scenario.accept(request_record(scenario))
    return request_record(scenario)


@refused("unknown-subject-request")
def decision_on_unknown_subject_request(scenario: Scenario) -> Submission:
    return decision_record(scenario)


@refused("not-the-addressee")
def subject_request_decided_by_its_author(scenario: Scenario) -> Submission:
    scenario.accept(request_record(scenario))
    return decision_record(scenario, department=CONSUMER)


@refused("subject-request-decided")
def second_decision_on_subject_request(scenario: Scenario) -> Submission:
    scenario.accept(request_record(scenario), decision_record(scenario))
    return decision_record(scenario, "rejected")


@refused("notices-not-due")
def notices_of_undecided_request(scenario: Scenario) -> Submission:
    scenario.accept(request_record(scenario))
    return notices_record(scenario)


@refused("notices-not-due")
def notices_from_index_before_decision(scenario: Scenario) -> Submission:
    add_access(scenario)
    scenario.accept(index_record(scenario), request_record(scenario), decision_record(scenario))
    return notices_record(scenario)


@refused("notices-not-due")
def notices_while_index_is_due(scenario: Scenario) -> Submission:
    scenario.accept(request_record(scenario), decision_record(scenario))
    add_access(scenario)
    return notices_record(scenario)
