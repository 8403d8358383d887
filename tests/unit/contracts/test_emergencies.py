"""Emergencies: two people start one, it is narrow and short, and it is reviewed afterwards."""

import pytest
from support.factories import START_MS

from contracts.emergencies import EmergencyConfirm, get_unreviewed
from contracts.grants import check_grant_valid, get_next_action, is_overdue
from contracts.membership import RetireDepartment
from unit.contracts.acts import amendment, co_approved, confirmed, emergency, review
from unit.contracts.council import Council
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    STRANGER,
    Stage,
    description,
    offer,
    wanted,
)


def test_an_emergency_lets_nothing_through_before_the_second_person(stage: Stage) -> None:
    started = emergency(stage)
    grant_id = started.record_id
    stage.accept(started, stage.tag_key(grant_id))
    assert stage.codes(stage.receipts(grant_id=grant_id)) == ["grant-not-active"]
    stage.accept(stage.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(grant_id)))
    stage.accept(stage.receipts(grant_id=grant_id))
    known = stage.grant(grant_id)
    assert known.emergency is not None
    assert known.emergency.confirmed is not None
    people = {known.requested.department, known.emergency.confirmed.department}
    assert people == {CONSUMER, PROVIDER}
    assert stage.lists[b"list/emergencies"] == [grant_id]
    assert stage.lists[b"list/acts/" + grant_id][0] == grant_id


def test_a_co_approver_may_be_the_second_person_and_needs_no_third(stage: Stage) -> None:
    started = emergency(stage, dataset=co_approved(stage))
    confirmation = EmergencyConfirm(started.record_id)
    stage.accept(started, stage.sign(STRANGER, "emergency.confirm", confirmation))
    assert stage.grant(started.record_id).status == "approved"


@pytest.mark.parametrize(
    "hosts",
    [{STRANGER: CONSUMER}, {CONSUMER: STRANGER}, {CONSUMER: "transport", STRANGER: "transport"}],
)
def test_nobody_who_can_sign_for_the_consumer_is_the_second_person(hosts: dict[str, str]) -> None:
    council = Council()
    started = emergency(council, dataset=co_approved(council))
    asked = council.sign(CONSUMER, "grant.request", wanted(dataset="births"))
    council.accept(started, asked)
    council.accept(*(council.key_add(guest, host=host) for guest, host in hosts.items()))
    confirmation = EmergencyConfirm(started.record_id)
    late = [
        council.sign(STRANGER, "emergency.confirm", confirmation),
        council.reply(STRANGER, "approve", asked.record_id),
        emergency(council, dataset="births"),
        council.sign(CONSUMER, "grant.request", wanted(dataset="births", description="again")),
    ]
    assert council.codes(*late) == ["self-approval"] * len(late)
    council.accept(council.sign(PROVIDER, "emergency.confirm", confirmation))


def test_it_waits_for_its_confirmation_and_then_for_its_review(stage: Stage) -> None:
    started = emergency(stage)
    stage.accept(started)
    known = stage.grant(started.record_id)
    found = get_next_action(stage.state, known, time_ms=stage.time_ms)
    assert found is not None and found.due_ms is not None
    assert (found.departments, found.action) == ((PROVIDER,), "confirm")
    assert get_next_action(stage.state, known, time_ms=found.due_ms) is None, "it has lapsed"
    stage.accept(stage.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(known.grant_id)))
    found = get_next_action(
        stage.state, stage.grant(known.grant_id), time_ms=stage.time_ms + 400 * DAY_MS
    )
    assert found is not None and (found.departments, found.action) == ((PROVIDER,), "review")
    stage.accept(review(stage, known.grant_id))
    assert get_next_action(stage.state, stage.grant(known.grant_id), time_ms=stage.time_ms) is None


def test_it_ends_hard_and_no_ordinary_clock_runs(stage: Stage) -> None:
    grant_id = confirmed(stage)
    known = stage.grant(grant_id)
    assert not is_overdue(stage.state, known, time_ms=stage.time_ms + 400 * DAY_MS)
    stage.accept(review(stage, grant_id))
    known = stage.grant(grant_id)
    ends = known.request.valid_until_ms
    assert check_grant_valid(stage.state, known, time_ms=ends - 1) is None
    refusal = check_grant_valid(stage.state, known, time_ms=ends)
    assert refusal is not None
    assert refusal.code == "grant-expired"
    assert stage.codes(amendment(stage, grant_id=grant_id)) == ["already-decided"]


def test_without_a_review_it_is_suspended_and_a_review_lets_it_go_on(stage: Stage) -> None:
    grant_id = confirmed(stage)
    stage.execute(time_ms=stage.time_ms + DAY_MS)
    assert stage.codes(stage.receipts(grant_id=grant_id)) == ["review-missing"]
    assert stage.grant(grant_id).status == "approved"
    stage.accept(review(stage, grant_id))
    stage.accept(stage.receipts(grant_id=grant_id))


def test_an_unjustified_emergency_is_revoked_and_both_verdicts_stay(stage: Stage) -> None:
    good, bad = confirmed(stage), confirmed(stage)
    assert len(get_unreviewed(stage.state, CONSUMER).grants) == 2
    stage.accept(review(stage, good), review(stage, bad, verdict="unjustified"))
    assert stage.grant(good).status == "approved"
    assert stage.codes(stage.receipts(grant_id=bad)) == ["grant-revoked"]
    for grant_id, verdict in ((good, "justified"), (bad, "unjustified")):
        found = stage.grant(grant_id).emergency
        assert found is not None
        assert found.review is not None
        assert (found.review.verdict, found.review.event.department) == (verdict, PROVIDER)
    assert get_unreviewed(stage.state, CONSUMER).grants == ()


def test_a_revoked_or_ended_emergency_is_reviewed_all_the_same(stage: Stage) -> None:
    grant_id = confirmed(stage)
    stage.accept(stage.decide(PROVIDER, "revoke", grant_id))
    stage.accept(review(stage, grant_id))
    assert stage.grant(grant_id).status == "revoked"
    other = confirmed(stage)
    stage.execute(time_ms=START_MS + 30 * DAY_MS)
    assert stage.codes(emergency(stage)) == ["review-missing"]
    stage.accept(review(stage, other, verdict="unjustified"))
    stage.accept(emergency(stage, valid_until_ms=stage.time_ms + DAY_MS))


def test_a_consumer_may_give_an_emergency_back_before_it_is_confirmed(stage: Stage) -> None:
    started = emergency(stage)
    stage.accept(started)
    stage.accept(stage.decide(CONSUMER, "withdraw", started.record_id))
    confirmation = stage.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(started.record_id))
    assert stage.codes(confirmation) == ["already-decided"]


def test_a_missing_review_bars_nobody_for_ever() -> None:
    """PROVIDER confirmed the emergency, and has left since."""
    council = Council()
    grant_id = confirmed(council)
    council.decide_to(RetireDepartment(PROVIDER))
    buses = offer("buses")
    council.accept(council.sign("transport", "dataset.publish", buses, document=description()))
    early = review(council, grant_id, STRANGER)
    assert council.codes(early) == ["not-the-provider"]
    council.execute(time_ms=council.time_ms + DAY_MS)
    elsewhere = {"provider": "transport", "dataset": "buses"}
    assert council.codes(emergency(council, **elsewhere)) == ["review-missing"]
    assert council.codes(review(council, grant_id, CONSUMER)) == ["self-approval"]
    council.accept(council.key_add("transport", host=CONSUMER))
    assert council.codes(review(council, grant_id, "transport")) == ["self-approval"]
    council.accept(review(council, grant_id, STRANGER), emergency(council, **elsewhere))


def test_a_late_review_by_a_stranger_opens_no_data(stage: Stage) -> None:
    grant_id = confirmed(stage)
    stage.execute(time_ms=stage.time_ms + DAY_MS)
    stage.accept(review(stage, grant_id, STRANGER, "justified"))
    assert stage.codes(stage.receipts(grant_id=grant_id)) == ["grant-revoked"]


def test_an_emergency_may_need_data_without_persons(stage: Stage) -> None:
    beds = offer("free-beds", classification="internal")
    document = description(("free", "ward"), None)
    stage.accept(stage.sign(PROVIDER, "dataset.publish", beds, document=document))
    asked = {"dataset": "free-beds", "fields": ("free", "ward")}
    stage.accept(emergency(stage, subjects_named=False, **asked))
    assert stage.codes(emergency(stage, subjects_named=True, **asked)) == ["invalid-limits"]


def test_an_emergency_does_not_wait_for_a_co_approver_that_has_left() -> None:
    council = Council()
    name = co_approved(council)
    council.decide_to(RetireDepartment(STRANGER))
    started = emergency(council, dataset=name)
    confirmation = EmergencyConfirm(started.record_id)
    council.accept(started, council.sign(PROVIDER, "emergency.confirm", confirmation))
