"""Tests for emergency grants: two-person rule, narrow scope, short validity and later review."""

import pytest
from support.factories import START_MS

from contracts.emergencies import EmergencyConfirm, get_unreviewed
from contracts.grants import find_grant_refusal, get_next_action, is_overdue
from contracts.membership import RetireDepartment
from unit.contracts.builders import (
    add_confirmed_emergency,
    amendment,
    emergency,
    publish_co_approved,
    review,
)
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    description,
    grant_request,
    offer,
)


def test_unconfirmed_emergency_allows_no_exchange(scenario: Scenario) -> None:
    started = emergency(scenario)
    grant_id = started.record_id
    scenario.accept(started, scenario.tag_key(grant_id))
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["grant-not-active"]
    scenario.accept(scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(grant_id)))
    scenario.accept(scenario.receipts(grant_id=grant_id))
    known = scenario.grant(grant_id)
    assert known.emergency is not None
    assert known.emergency.confirmed is not None
    people = {known.requested.department, known.emergency.confirmed.department}
    assert people == {CONSUMER, PROVIDER}
    assert scenario.lists[b"list/emergencies"] == [grant_id]
    assert scenario.lists[b"list/acts/" + grant_id][0] == grant_id


def test_co_approver_cannot_confirm(scenario: Scenario) -> None:
    started = emergency(scenario, dataset=publish_co_approved(scenario))
    scenario.accept(started)
    awaited = get_next_action(
        scenario.state, scenario.grant(started.record_id), time_ms=scenario.time_ms
    )
    assert awaited is not None and awaited.departments == (PROVIDER,)
    confirmation = scenario.sign(
        THIRD_PARTY, "emergency.confirm", EmergencyConfirm(started.record_id)
    )
    assert scenario.codes(confirmation) == ["not-the-provider"]


@pytest.mark.parametrize(
    "hosts",
    [
        {THIRD_PARTY: CONSUMER},
        {CONSUMER: THIRD_PARTY},
        {CONSUMER: "transport", THIRD_PARTY: "transport"},
    ],
)
def test_department_that_can_sign_for_consumer_cannot_decide(hosts: dict[str, str]) -> None:
    governance = GovernanceScenario()
    started = emergency(governance, dataset=publish_co_approved(governance))
    asked = governance.sign(CONSUMER, "grant.request", grant_request(dataset="births"))
    governance.accept(started, asked)
    governance.accept(*(governance.key_add(guest, host=host) for guest, host in hosts.items()))
    confirmation = EmergencyConfirm(started.record_id)
    governance.accept(governance.sign(PROVIDER, "emergency.confirm", confirmation))
    late = [
        review(governance, started.record_id, THIRD_PARTY, "unjustified"),
        governance.reply(THIRD_PARTY, "approve", asked.record_id),
        emergency(governance, dataset="births"),
        governance.sign(
            CONSUMER, "grant.request", grant_request(dataset="births", description="again")
        ),
    ]
    assert governance.codes(*late) == ["self-approval"] * len(late)


def test_emergency_awaits_confirmation_then_review(scenario: Scenario) -> None:
    started = emergency(scenario)
    scenario.accept(started)
    known = scenario.grant(started.record_id)
    found = get_next_action(scenario.state, known, time_ms=scenario.time_ms)
    assert found is not None and found.due_ms is not None
    assert (found.departments, found.action) == ((PROVIDER,), "confirm")
    assert get_next_action(scenario.state, known, time_ms=found.due_ms) is None, "it has lapsed"
    scenario.accept(scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(known.grant_id)))
    found = get_next_action(
        scenario.state, scenario.grant(known.grant_id), time_ms=scenario.time_ms + 400 * DAY_MS
    )
    assert found is not None and (found.departments, found.action) == ((PROVIDER,), "review")
    scenario.accept(review(scenario, known.grant_id, verdict="unjustified"))
    assert (
        get_next_action(scenario.state, scenario.grant(known.grant_id), time_ms=scenario.time_ms)
        is None
    )


def test_emergency_expires_and_has_no_decision_deadline(scenario: Scenario) -> None:
    grant_id = add_confirmed_emergency(scenario)
    known = scenario.grant(grant_id)
    assert not is_overdue(scenario.state, known, time_ms=scenario.time_ms + 400 * DAY_MS)
    ends = known.request.valid_until_ms
    assert find_grant_refusal(scenario.state, known, time_ms=ends - 1) is None
    refusal = find_grant_refusal(scenario.state, known, time_ms=ends)
    assert refusal is not None
    assert refusal.code == "grant-expired"
    assert scenario.codes(amendment(scenario, grant_id=grant_id)) == ["already-decided"]


def get_review_deadline_ms(scenario: Scenario, grant_id: bytes) -> int | None:
    awaited = get_next_action(scenario.state, scenario.grant(grant_id), time_ms=scenario.time_ms)
    assert awaited is not None and awaited.action == "review"
    return awaited.due_ms


def test_emergency_is_usable_until_it_expires_and_justified_only_then(scenario: Scenario) -> None:
    grant_id = add_confirmed_emergency(scenario)
    end_ms = scenario.grant(grant_id).request.valid_until_ms
    assert get_review_deadline_ms(scenario, grant_id) == end_ms + DAY_MS
    scenario.execute(time_ms=end_ms - 3_000)
    scenario.accept(scenario.receipts(grant_id=grant_id))
    assert scenario.codes(review(scenario, grant_id)) == ["emergency-not-ended"]
    scenario.accept(review(scenario, grant_id))
    assert scenario.time_ms == end_ms


@pytest.mark.parametrize(("department", "verb"), [(PROVIDER, "revoke"), (CONSUMER, "withdraw")])
def test_review_deadline_counts_from_early_end(
    scenario: Scenario, department: str, verb: str
) -> None:
    grant_id = add_confirmed_emergency(scenario)
    scenario.accept(scenario.decide(department, verb, grant_id))
    assert get_review_deadline_ms(scenario, grant_id) == scenario.time_ms + DAY_MS
    scenario.execute(time_ms=scenario.time_ms + DAY_MS)
    assert scenario.codes(emergency(scenario)) == ["review-missing"]


def test_withdrawal_after_expiry_does_not_postpone_review(scenario: Scenario) -> None:
    grant_id = add_confirmed_emergency(scenario)
    due_ms = get_review_deadline_ms(scenario, grant_id)
    scenario.execute(time_ms=scenario.time_ms + 2 * DAY_MS)
    scenario.accept(scenario.decide(CONSUMER, "withdraw", grant_id))
    assert get_review_deadline_ms(scenario, grant_id) == due_ms


def test_suspension_does_not_end_emergency(scenario: Scenario) -> None:
    grant_id = add_confirmed_emergency(scenario)
    scenario.accept(scenario.decide(PROVIDER, "suspend", grant_id))
    assert scenario.codes(review(scenario, grant_id)) == ["emergency-not-ended"]


def test_unjustified_emergency_is_revoked_and_verdicts_are_retained(scenario: Scenario) -> None:
    good, bad = add_confirmed_emergency(scenario), add_confirmed_emergency(scenario)
    assert len(get_unreviewed(scenario.state, CONSUMER).grants) == 2
    scenario.accept(review(scenario, bad, verdict="unjustified"))
    assert scenario.codes(scenario.receipts(grant_id=bad)) == ["grant-revoked"]
    scenario.accept(scenario.decide(CONSUMER, "withdraw", good), review(scenario, good))
    for grant_id, verdict in ((good, "justified"), (bad, "unjustified")):
        found = scenario.grant(grant_id).emergency
        assert found is not None
        assert found.review is not None
        assert (found.review.verdict, found.review.event.department) == (verdict, PROVIDER)
    assert get_unreviewed(scenario.state, CONSUMER).grants == ()


def test_revoked_or_expired_emergency_is_still_reviewed(scenario: Scenario) -> None:
    grant_id = add_confirmed_emergency(scenario)
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    scenario.accept(review(scenario, grant_id))
    assert scenario.grant(grant_id).status == "revoked"
    other = add_confirmed_emergency(scenario)
    scenario.execute(time_ms=START_MS + 30 * DAY_MS)
    assert scenario.codes(emergency(scenario)) == ["review-missing"]
    scenario.accept(review(scenario, other, verdict="unjustified"))
    scenario.accept(emergency(scenario, valid_until_ms=scenario.time_ms + DAY_MS))


def test_consumer_may_withdraw_unconfirmed_emergency(scenario: Scenario) -> None:
    started = emergency(scenario)
    scenario.accept(started)
    scenario.accept(scenario.decide(CONSUMER, "withdraw", started.record_id))
    confirmation = scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(started.record_id))
    assert scenario.codes(confirmation) == ["already-decided"]


def test_missing_review_does_not_block_consumer_permanently() -> None:
    """PROVIDER confirmed the emergency and was retired afterwards."""
    governance = GovernanceScenario()
    grant_id = add_confirmed_emergency(governance)
    governance.pass_proposal(RetireDepartment(PROVIDER))
    buses = offer("buses")
    governance.accept(
        governance.sign("transport", "dataset.publish", buses, document=description())
    )
    early = review(governance, grant_id, THIRD_PARTY)
    assert governance.codes(early) == ["not-the-provider"]
    governance.execute(time_ms=governance.time_ms + 3 * DAY_MS)
    elsewhere = {"provider": "transport", "dataset": "buses"}
    assert governance.codes(emergency(governance, **elsewhere)) == ["review-missing"]
    assert governance.codes(review(governance, grant_id, CONSUMER)) == ["self-approval"]
    governance.accept(governance.key_add("transport", host=CONSUMER))
    assert governance.codes(review(governance, grant_id, "transport")) == ["self-approval"]
    governance.accept(review(governance, grant_id, THIRD_PARTY), emergency(governance, **elsewhere))


def test_emergency_may_cover_dataset_without_subjects(scenario: Scenario) -> None:
    beds = offer("free-beds", classification="internal")
    document = description(("free", "ward"), None)
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", beds, document=document))
    asked = {"dataset": "free-beds", "fields": ("free", "ward")}
    scenario.accept(emergency(scenario, modes=("export", "search"), **asked))
    assert scenario.codes(emergency(scenario, subjects_max=5, **asked)) == ["invalid-limits"]


def test_emergency_does_not_wait_for_retired_co_approver() -> None:
    governance = GovernanceScenario()
    name = publish_co_approved(governance)
    governance.pass_proposal(RetireDepartment(THIRD_PARTY))
    started = emergency(governance, dataset=name)
    confirmation = EmergencyConfirm(started.record_id)
    governance.accept(started, governance.sign(PROVIDER, "emergency.confirm", confirmation))
