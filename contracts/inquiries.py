"""Questions between departments, and their answers: who explains what stood out.

    question.ask ────────────> question.answer
    (any department)           (the department that was asked)

An auditor asks about exchanges that differ from the usual ones (`audit.reports.anomalies`). Both
texts stay on the ledger for every member to read. A question has one answer. Somebody who wants to
know more asks another question.
"""

import msgspec

from contracts.consortium import member
from contracts.grant_lifecycle import act_of
from contracts.grants import GrantEvent, Reason, grant
from contracts.refusals import Refusal
from contracts.state import Context, View, asked_list, question_key, questions_list, read
from ledger.codec import Decoder, Format
from ledger.types import Hash, Identifier, Natural


class QuestionAsk(Format, frozen=True):
    """Body of `question.ask`. Any department is the author. The record's id is the question's.

    department: the one that has to answer; the author may ask itself. topic: what stood out, as
    `audit.reports.anomalies` names it; later versions may add others. grant_id: the grant under
    which it happened, None if there was none. since_ms: Unix time at which it began. reason: the
    question, without personal data.
    """

    department: Identifier
    topic: Identifier
    grant_id: Hash | None
    since_ms: Natural
    reason: Reason


class QuestionAnswer(Format, frozen=True):
    """Body of `question.answer`. The author is the department that was asked.

    reason: the explanation, without personal data.
    """

    question_id: Hash
    reason: Reason


class GivenAnswer(Format, frozen=True):
    """The answer to a question. record_id: of the record that has it."""

    record_id: Hash
    reason: Reason
    act: GrantEvent


class QuestionState(Format, frozen=True):
    """A question in the state. asked: its content. act: of its author. answer: None until there is
    one."""

    question_id: Hash
    asked: QuestionAsk
    act: GrantEvent
    answer: GivenAnswer | None


_QUESTION: Decoder[QuestionState] = Decoder(QuestionState, what="question", bytes_max=8 * 1024)


def parse_question(value: bytes) -> QuestionState:
    """Read a question from its state value. Raises Malformed."""
    return _QUESTION.decode(value)


def question(view: View, question_id: bytes) -> QuestionState | None:
    """Return a question, answered or not, or None if there is none."""
    return read(view, question_key(question_id), _QUESTION)


def ask(context: Context, body: QuestionAsk) -> Refusal | None:
    """Ask a department for an explanation. A suspended one can answer, a retired one cannot."""
    asked = member(context.state, body.department)
    if asked is None:
        return Refusal("unknown-department", body.department)
    if asked.status == "retired":
        return Refusal("department-retired", f"{body.department} can answer nothing any more")
    if body.grant_id is not None and grant(context.state, body.grant_id) is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    question_id = context.record_id
    value = QuestionState(question_id, body, act_of(context), None)
    context.state.put_value(question_key(question_id), value)
    for listed in (questions_list(), asked_list(context.department)):
        context.state.append(listed, [question_id])
    return None


def answer(context: Context, body: QuestionAnswer) -> Refusal | None:
    """Answer a question, as the department that was asked."""
    known = question(context.state, body.question_id)
    if known is None:
        return Refusal("unknown-question", body.question_id.hex())
    if known.asked.department != context.department:
        return Refusal("not-asked", f"the question is for {known.asked.department}")
    if known.answer is not None:
        return Refusal("already-answered", f"at height {known.answer.act.height}")
    given = GivenAnswer(context.record_id, body.reason, act_of(context))
    answered = msgspec.structs.replace(known, answer=given)
    context.state.put_value(question_key(known.question_id), answered)
    return None
