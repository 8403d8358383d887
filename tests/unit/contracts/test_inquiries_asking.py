"""Questions between departments: anybody asks, the department that was asked answers once."""

from contracts.inquiries import InquiryOpen, get_inquiry
from unit.contracts.acts import asked_why
from unit.contracts.council import Council
from unit.contracts.harness import CONSUMER, STRANGER, Stage
from unit.contracts.refused_by_governance import retired, suspended
from unit.contracts.refused_by_questions import answered


def test_question_and_answer_stay_in_the_state_with_their_authors(stage: Stage) -> None:
    asked = asked_why(stage)
    stage.accept(asked)
    known = get_inquiry(stage.state, asked.record_id)
    assert known is not None
    assert (known.event.department, known.body.department) == (STRANGER, CONSUMER)
    assert known.reply is None
    answer = answered(stage, asked.record_id)
    stage.accept(answer)
    known = get_inquiry(stage.state, asked.record_id)
    assert known is not None and known.reply is not None
    assert known.reply.record_id == answer.record_id
    assert known.reply.reason == "a new clerk learned the register"
    assert known.reply.event.department == CONSUMER
    assert known.reply.event.height > known.event.height
    for name in ("list/questions", f"list/questions/{STRANGER}"):
        assert stage.lists[name.encode()] == [asked.record_id]


def test_a_department_asks_itself_and_also_about_requests_without_a_grant(stage: Stage) -> None:
    body = InquiryOpen(CONSUMER, "denials", None, 0, "Who asked without a grant?")
    asked = stage.sign(CONSUMER, "inquiry.open", body)
    stage.accept(asked, answered(stage, asked.record_id))


def test_a_suspended_department_still_answers_and_a_retired_one_is_not_asked() -> None:
    council = Council()
    asked = asked_why(council)
    council.accept(asked)
    suspended(council, CONSUMER)
    council.accept(asked_why(council))
    council.accept(answered(council, asked.record_id))
    retired(council, CONSUMER)
    assert council.codes(asked_why(council)) == ["department-retired"]
