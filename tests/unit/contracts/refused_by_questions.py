"""Cases that a contract refuses: of questions between departments."""

from contracts.inquiries import InquiryReply
from ledger.records import Record
from unit.contracts.acts import asked_why
from unit.contracts.harness import CONSUMER, PROVIDER, Sent, Stage, token
from unit.contracts.refused_by_machine import refused


def answered(stage: Stage, question_id: bytes, *, department: str = CONSUMER) -> Record:
    """A department's answer to a question."""
    body = InquiryReply(question_id, "a new clerk learned the register")
    return stage.sign(department, "inquiry.reply", body)


@refused("unknown-department")
def a_question_to_nobody(stage: Stage) -> Sent:
    return asked_why(stage, department="nobody")


@refused("unknown-grant")
def a_question_about_no_grant(stage: Stage) -> Sent:
    return asked_why(stage, grant_id=token("none"))


@refused("unknown-inquiry")
def an_answer_to_no_question(stage: Stage) -> Sent:
    return answered(stage, token("none"))


@refused("not-the-addressee")
def an_answer_by_another_department(stage: Stage) -> Sent:
    question = asked_why(stage)
    stage.accept(question)
    return answered(stage, question.record_id, department=PROVIDER)


@refused("already-replied")
def a_second_answer(stage: Stage) -> Sent:
    question = asked_why(stage)
    stage.accept(question, answered(stage, question.record_id))
    return answered(stage, question.record_id)
