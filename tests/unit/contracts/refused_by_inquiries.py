"""Refusal cases for inquiries between departments."""

from contracts.inquiries import InquiryReply
from ledger.records import Record
from unit.contracts.builders import open_inquiry
from unit.contracts.harness import CONSUMER, PROVIDER, Scenario, Submission, fake_id
from unit.contracts.refused_by_state_machine import refused


def inquiry_reply(scenario: Scenario, inquiry_id: bytes, *, department: str = CONSUMER) -> Record:
    """Build a reply to an inquiry."""
    body = InquiryReply(inquiry_id, "a new clerk learned the register")
    return scenario.sign(department, "inquiry.reply", body)


@refused("unknown-department")
def inquiry_to_unknown_department(scenario: Scenario) -> Submission:
    return open_inquiry(scenario, department="nobody")


@refused("unknown-grant")
def inquiry_about_unknown_grant(scenario: Scenario) -> Submission:
    return open_inquiry(scenario, grant_id=fake_id("none"))


@refused("unknown-inquiry")
def reply_to_unknown_inquiry(scenario: Scenario) -> Submission:
    return inquiry_reply(scenario, fake_id("none"))


@refused("not-the-addressee")
def reply_by_other_department(scenario: Scenario) -> Submission:
    inquiry = open_inquiry(scenario)
    scenario.accept(inquiry)
    return inquiry_reply(scenario, inquiry.record_id, department=PROVIDER)


@refused("already-replied")
def second_reply(scenario: Scenario) -> Submission:
    inquiry = open_inquiry(scenario)
    scenario.accept(inquiry, inquiry_reply(scenario, inquiry.record_id))
    return inquiry_reply(scenario, inquiry.record_id)
