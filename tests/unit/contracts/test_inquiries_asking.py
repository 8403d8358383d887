"""Questions between departments: anybody asks, the department that was asked answers once."""

from contracts.inquiries import QuestionAsk, question
from unit.contracts.acts import asked_why
from unit.contracts.council import Council
from unit.contracts.harness import CONSUMER, STRANGER, Stage
from unit.contracts.refused_by_governance import retired, suspended
from unit.contracts.refused_by_questions import answered


def test_question_and_answer_stay_in_the_state_with_their_authors(stage: Stage) -> None:
    asked = asked_why(stage)
    stage.accept(asked)
    known = question(stage.state, asked.record_id)
    assert known is not None
    assert (known.act.department, known.asked.department) == (STRANGER, CONSUMER)
    assert known.answer is None
    answer = answered(stage, asked.record_id)
    stage.accept(answer)
    known = question(stage.state, asked.record_id)
    assert known is not None and known.answer is not None
    assert known.answer.record_id == answer.record_id
    assert known.answer.reason == "a new clerk learned the register"
    assert known.answer.act.department == CONSUMER
    assert known.answer.act.height > known.act.height
    for name in ("list/questions", f"list/questions/{STRANGER}"):
        assert stage.lists[name.encode()] == [asked.record_id]


def test_a_department_asks_itself_and_also_about_requests_without_a_grant(stage: Stage) -> None:
    body = QuestionAsk(CONSUMER, "denials", None, 0, "Who asked without a grant?")
    asked = stage.sign(CONSUMER, "question.ask", body)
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
