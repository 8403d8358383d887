"""Tests for inquiries: any department may open one, and the addressee replies once."""

from contracts.inquiries import InquiryOpen, get_inquiry
from unit.contracts.builders import open_inquiry
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, THIRD_PARTY, Scenario
from unit.contracts.refused_by_governance import with_retired, with_suspended
from unit.contracts.refused_by_inquiries import inquiry_reply


def test_inquiry_and_reply_are_stored_with_authors(scenario: Scenario) -> None:
    asked = open_inquiry(scenario)
    scenario.accept(asked)
    known = get_inquiry(scenario.state, asked.record_id)
    assert known is not None
    assert (known.event.department, known.body.department) == (THIRD_PARTY, CONSUMER)
    assert known.reply is None
    answer = inquiry_reply(scenario, asked.record_id)
    scenario.accept(answer)
    known = get_inquiry(scenario.state, asked.record_id)
    assert known is not None and known.reply is not None
    assert known.reply.record_id == answer.record_id
    assert known.reply.reason == "a new clerk learned the register"
    assert known.reply.event.department == CONSUMER
    assert known.reply.event.height > known.event.height
    for name in ("list/questions", f"list/questions/{THIRD_PARTY}"):
        assert scenario.lists[name.encode()] == [asked.record_id]


def test_inquiry_may_be_self_addressed_or_have_no_grant(scenario: Scenario) -> None:
    body = InquiryOpen(CONSUMER, "denials", None, 0, "Who asked without a grant?")
    asked = scenario.sign(CONSUMER, "inquiry.open", body)
    scenario.accept(asked, inquiry_reply(scenario, asked.record_id))


def test_suspended_department_may_reply_and_retired_one_cannot_be_asked() -> None:
    governance = GovernanceScenario()
    asked = open_inquiry(governance)
    governance.accept(asked)
    with_suspended(governance, CONSUMER)
    governance.accept(open_inquiry(governance))
    governance.accept(inquiry_reply(governance, asked.record_id))
    with_retired(governance, CONSUMER)
    assert governance.codes(open_inquiry(governance)) == ["department-retired"]
