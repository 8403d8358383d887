"""Tests for consortium documents, which one department publishes and a vote adopts."""

from contracts.calendars import DEFAULT_CALENDAR, Calendar, get_calendar
from contracts.grants import is_overdue
from contracts.membership import AdoptDocument
from contracts.shared_documents import DocumentPublish
from contracts.vocabularies import DEFAULT_TERMS, Term, Vocabulary, get_current_terms
from ledger.codec import encode
from unit.contracts.builders import calendar_adoption
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, THIRD_PARTY, Scenario, grant_request


def test_calendar_takes_effect_after_vote() -> None:
    governance = GovernanceScenario()
    publication, adoption = calendar_adoption(governance)
    governance.accept(publication)
    assert get_calendar(governance.state) == DEFAULT_CALENDAR
    governance.pass_proposal(adoption)
    adopted = get_calendar(governance.state)
    assert (adopted.utc_offset, adopted.holidays) == ("+08:00", ("2026-10-01",))
    assert governance.codes(governance.proposal(adoption)) == ["nothing-to-change"]
    governance.verify()


def test_late_adopted_holiday_moves_affected_deadlines() -> None:
    governance = GovernanceScenario()
    grant_id = governance.add_request(valid_until_ms=governance.time_ms + 90 * DAY_MS)
    week = tuple(f"2026-09-{day}" for day in range(22, 26))
    document = encode(Calendar("a week off", "+00:00", (6, 7), week, ()))
    body = DocumentPublish("calendar")
    record = governance.sign(THIRD_PARTY, "document.publish", body, document=document)
    governance.accept(record)
    late_ms = governance.tip.time_ms + 4 * DAY_MS
    assert is_overdue(governance.state, governance.grant(grant_id), time_ms=late_ms)
    assert record.header.attached is not None
    governance.pass_proposal(AdoptDocument("calendar", THIRD_PARTY, record.header.attached.digest))
    assert not is_overdue(governance.state, governance.grant(grant_id), time_ms=late_ms)
    governance.verify()


def test_requests_must_use_terms_of_adopted_vocabulary() -> None:
    governance = GovernanceScenario()
    city = Vocabulary(
        "The city's",
        (Term("city:SocialHousing", None, "flats"),),
        (Term("dpv:LegalObligation", None, ""),),
    )
    body = DocumentPublish("vocabulary")
    record = governance.sign(CONSUMER, "document.publish", body, document=encode(city))
    governance.accept(record)
    asked = governance.sign(CONSUMER, "grant.request", grant_request(purpose="city:SocialHousing"))
    assert governance.codes(asked) == ["unknown-purpose"]
    assert get_current_terms(governance.state) == DEFAULT_TERMS
    assert record.header.attached is not None
    governance.pass_proposal(AdoptDocument("vocabulary", CONSUMER, record.header.attached.digest))
    governance.add_request(purpose="city:SocialHousing")
    old = governance.sign(CONSUMER, "grant.request", grant_request())
    assert governance.codes(old) == ["unknown-purpose"]
    governance.accept(governance.receipts())
    governance.verify()


def test_department_has_one_candidate_document_per_kind(scenario: Scenario) -> None:
    for holidays in (("2026-10-01",), ("2026-10-02",)):
        scenario.accept(calendar_adoption(scenario, holidays)[0])
    candidates = [key for key in scenario.state if key.startswith(b"candidate/")]
    assert candidates == [f"candidate/calendar/{PROVIDER}".encode()]
