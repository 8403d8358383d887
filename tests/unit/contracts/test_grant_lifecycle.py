"""Tests for grant state transitions, who may trigger them, and the history they leave."""

import itertools

import pytest
from support.factories import START_MS

from contracts.grants import GrantAmend, get_next_action, is_overdue
from contracts.limits import Counts
from contracts.membership import RetireDepartment, SuspendDepartment
from ledger.records import Record
from unit.contracts.builders import amendment, publish_co_approved
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Ledger,
    Scenario,
    description,
    grant_request,
    offer,
)

HOUR_MS = 3_600_000
DECISIONS = ("suspend", "resume", "revoke", "withdraw")
REPLIES = ("accept", "ask", "answer", "approve", "refuse", "retract")
CONSUMER_VERBS = ("answer", "retract", "withdraw")

TRANSITIONS = {
    ("received", "accept"): "in-review",
    ("received", "ask"): "information-asked",
    ("received", "approve"): "approved",
    ("received", "refuse"): "refused",
    ("received", "retract"): "withdrawn",
    ("received", "withdraw"): "withdrawn",
    ("in-review", "ask"): "information-asked",
    ("in-review", "approve"): "approved",
    ("in-review", "refuse"): "refused",
    ("in-review", "retract"): "withdrawn",
    ("in-review", "withdraw"): "withdrawn",
    ("information-asked", "answer"): "in-review",
    ("information-asked", "refuse"): "refused",
    ("information-asked", "retract"): "withdrawn",
    ("information-asked", "withdraw"): "withdrawn",
    ("approved", "suspend"): "suspended",
    ("approved", "revoke"): "revoked",
    ("approved", "withdraw"): "withdrawn",
    ("suspended", "resume"): "approved",
    ("suspended", "revoke"): "revoked",
    ("suspended", "withdraw"): "withdrawn",
}
"""Every transition of the diagram in `contracts.grants`. All others are refused."""

PATHS = {
    "received": (),
    "in-review": ("accept",),
    "information-asked": ("ask",),
    "approved": ("approve",),
    "suspended": ("approve", "suspend"),
    "refused": ("refuse",),
    "revoked": ("approve", "revoke"),
    "withdrawn": ("withdraw",),
}
"""The verbs that lead a new grant to each state."""


def transition_record(
    scenario: Scenario, word: str, grant_id: bytes, department: str | None = None
) -> Record:
    author = department or (CONSUMER if word in CONSUMER_VERBS else PROVIDER)
    if word in DECISIONS:
        return scenario.decide(author, word, grant_id)
    return scenario.reply(author, word, grant_id)


def grant_state(scenario: Scenario, grant_id: bytes) -> str:
    """Return the stage of the pending version, or the grant's status if there is none."""
    known = scenario.grant(grant_id)
    return known.pending.stage if known.pending is not None else known.status


@pytest.mark.parametrize(("before", "word"), list(itertools.product(PATHS, (*REPLIES, *DECISIONS))))
def test_only_documented_transitions_are_accepted(
    scenario: Scenario, before: str, word: str
) -> None:
    grant_id = scenario.add_request()
    for step in PATHS[before]:
        scenario.accept(transition_record(scenario, step, grant_id))
    assert grant_state(scenario, grant_id) == before
    after = TRANSITIONS.get((before, word))
    codes = scenario.codes(transition_record(scenario, word, grant_id))
    assert codes == ([] if after else ["already-decided"])
    assert grant_state(scenario, grant_id) == (after or before)


@pytest.mark.parametrize(
    ("word", "department"),
    list(itertools.product((*REPLIES, *DECISIONS), (PROVIDER, CONSUMER, THIRD_PARTY))),
)
def test_each_transition_is_restricted_to_one_party(
    scenario: Scenario, word: str, department: str
) -> None:
    grant_id = scenario.add_request()
    before = next(state for state, known in TRANSITIONS if known == word)
    for step in PATHS[before]:
        scenario.accept(transition_record(scenario, step, grant_id))
    rightful = CONSUMER if word in CONSUMER_VERBS else PROVIDER
    code = "not-the-consumer" if rightful == CONSUMER else "not-the-provider"
    if word == "resume" and department != PROVIDER:
        code = "not-the-suspender"
    codes = scenario.codes(transition_record(scenario, word, grant_id, department))
    assert codes == ([] if department == rightful else [code])


def test_grant_events_are_appended_to_its_own_list(scenario: Scenario) -> None:
    asked = scenario.sign(CONSUMER, "grant.request", grant_request())
    grant_id = asked.record_id
    done = [asked]
    scenario.accept(asked)
    for word in ("accept", "ask", "answer", "approve", "suspend", "resume", "revoke"):
        done.append(transition_record(scenario, word, grant_id))
        scenario.accept(done[-1])
    scenario.accept(scenario.denials(grant_id=grant_id))
    assert scenario.lists[b"list/acts/" + grant_id] == [record.record_id for record in done]


def test_grant_is_approved_once_all_approvers_agree(scenario: Scenario) -> None:
    grant_id = scenario.add_request(dataset=publish_co_approved(scenario))
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", grant_id))
    known = scenario.grant(grant_id)
    assert known.status == "requested"
    assert known.pending is not None
    assert (known.pending.stage, known.pending.approved_by) == ("in-review", (THIRD_PARTY,))
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["grant-not-active"]
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id))
    known = scenario.grant(grant_id)
    assert (known.status, known.co_approvers, known.pending) == ("approved", (THIRD_PARTY,), None)
    scenario.accept(scenario.receipts(grant_id=grant_id))


def test_partial_approval_applies_and_original_request_is_retained(scenario: Scenario) -> None:
    grant_id = scenario.add_request()
    asked = scenario.grant(grant_id).request
    scenario.accept(
        scenario.approve_part(PROVIDER, grant_id, fields=("district",), exchanges_max=1)
    )
    known = scenario.grant(grant_id)
    assert (known.status, known.request.fields) == ("approved", ("district",))
    assert (known.request.limits.exchanges_max, known.original_request) == (1, asked)
    scenario.accept(scenario.receipts(grant_id=grant_id))
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["exchanges-exhausted"]


def test_grant_covers_intersection_of_partial_approvals(scenario: Scenario) -> None:
    grant_id = scenario.add_request(
        dataset=publish_co_approved(scenario), fields=("district", "insured", "person")
    )
    first = {"fields": ("district", "person"), "exchanges_max": 2}
    second = {"fields": ("insured", "person"), "rows_max": 30, "valid_until_ms": START_MS + HOUR_MS}
    scenario.accept(scenario.approve_part(THIRD_PARTY, grant_id, **first))
    known = scenario.grant(grant_id)
    assert known.status == "requested"
    assert known.pending is not None
    assert known.pending.allowed is not None
    assert known.pending.allowed.fields == ("district", "person")
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, **second))
    allowed = scenario.grant(grant_id).request
    limits = allowed.limits
    assert (allowed.fields, allowed.valid_until_ms) == (("person",), START_MS + HOUR_MS)
    assert (limits.exchanges_max, limits.rows_max) == (2, 30)


def test_partial_approval_does_not_carry_over_to_next_version(scenario: Scenario) -> None:
    grant_id = scenario.add_request()
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=("district",)))
    scenario.accept(scenario.sign(CONSUMER, "grant.amend", GrantAmend(grant_id, grant_request())))
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id, version=2))
    known = scenario.grant(grant_id)
    assert (known.request.fields, known.original_request) == (grant_request().fields, None)


def test_grant_reports_who_must_act_next(scenario: Scenario) -> None:
    def turn_of(grant_id: bytes) -> tuple[tuple[str, ...], str, bool] | None:
        found = get_next_action(scenario.state, scenario.grant(grant_id), time_ms=scenario.time_ms)
        return None if found is None else (found.departments, found.action, found.due_ms is None)

    grant_id = scenario.add_request(dataset=publish_co_approved(scenario))
    both = tuple(sorted((PROVIDER, THIRD_PARTY)))
    assert turn_of(grant_id) == (both, "decide", False)
    scenario.accept(scenario.reply(PROVIDER, "ask", grant_id))
    assert turn_of(grant_id) == ((CONSUMER,), "answer", True)
    scenario.accept(scenario.reply(CONSUMER, "answer", grant_id))
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id))
    assert turn_of(grant_id) == ((THIRD_PARTY,), "decide", False)
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", grant_id))
    assert turn_of(grant_id) is None
    assert turn_of(scenario.grant_id) is None
    scenario.accept(amendment(scenario))
    assert turn_of(scenario.grant_id) == ((PROVIDER,), "decide", False)


@pytest.mark.parametrize("word", ["suspend", "revoke"])
def test_co_approver_may_refuse_and_stop_grant(scenario: Scenario, word: str) -> None:
    name = publish_co_approved(scenario)
    refused, granted = scenario.add_request(dataset=name), scenario.add_request(dataset=name)
    scenario.accept(scenario.reply(PROVIDER, "approve", refused))
    scenario.accept(scenario.reply(THIRD_PARTY, "refuse", refused))
    assert scenario.grant(refused).status == "refused"
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.reply(department, "approve", granted))
    scenario.accept(scenario.decide(THIRD_PARTY, word, granted))
    assert scenario.grant(granted).decided.department == THIRD_PARTY


def test_active_version_applies_while_amendment_is_pending(scenario: Scenario) -> None:
    scenario.accept(amendment(scenario, fields=("insured",), exchanges_max=9))
    scenario.accept(scenario.receipts())
    known = scenario.grant()
    assert known.request.fields == ("district", "person")
    assert (known.version, known.versions) == (1, 2)
    scenario.accept(scenario.reply(PROVIDER, "approve", scenario.grant_id, version=2))
    known = scenario.grant()
    assert known.request.fields == ("insured",)
    assert (known.version, known.pending, known.status) == (2, None, "approved")
    scenario.accept(scenario.receipts(version=2))


def test_refused_amendment_keeps_active_version_and_consumes_number(
    scenario: Scenario,
) -> None:
    in_force = scenario.grant()
    scenario.accept(amendment(scenario))
    scenario.accept(scenario.reply(PROVIDER, "refuse", scenario.grant_id, version=2))
    known = scenario.grant()
    assert (known.request, known.status, known.decided) == (
        in_force.request,
        "approved",
        in_force.decided,
    )
    scenario.accept(amendment(scenario))
    assert scenario.codes(scenario.reply(PROVIDER, "approve", scenario.grant_id, version=2)) == [
        "version-mismatch"
    ]
    scenario.accept(scenario.reply(PROVIDER, "approve", scenario.grant_id, version=3))
    assert (scenario.grant().version, scenario.grant().versions) == (3, 3)


def test_retracted_amendment_keeps_active_version(scenario: Scenario) -> None:
    scenario.accept(amendment(scenario))
    scenario.accept(scenario.reply(CONSUMER, "retract", scenario.grant_id, version=2))
    assert (scenario.grant().pending, scenario.grant().status) == (None, "approved")


def test_renewal_reactivates_exhausted_and_expired_grant(scenario: Scenario) -> None:
    grant_id = scenario.add_grant(valid_until_ms=scenario.time_ms + 10_000)
    scenario.accept(scenario.receipts(5, rows=2, grant_id=grant_id))
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["exchanges-exhausted"]
    scenario.execute(time_ms=scenario.time_ms + 60_000)
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["grant-expired"]
    scenario.accept(amendment(scenario, grant_id=grant_id))
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id, version=2))
    scenario.accept(scenario.receipts(5, rows=2, grant_id=grant_id, version=2))
    known = scenario.grant(grant_id)
    assert known.total == Counts(10, 20, 2_000)
    assert known.used() == Counts(5, 10, 1_000)
    assert scenario.codes(scenario.receipts(grant_id=grant_id, version=2)) == [
        "exchanges-exhausted"
    ]


def test_closed_dataset_allows_neither_renewals_nor_new_grants(scenario: Scenario) -> None:
    from unit.contracts.harness import description, offer

    body = offer(sharing="closed")
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", body, document=description()))
    assert scenario.codes(amendment(scenario)) == ["not-shared"]


def test_approval_names_the_withdrawal_of_a_closed_dataset(scenario: Scenario) -> None:
    from contracts.catalogue import DatasetWithdraw
    from unit.contracts.harness import description, offer

    grant_id, body = scenario.add_request(), offer(sharing="closed")
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", body, document=description()))
    scenario.accept(scenario.sign(PROVIDER, "dataset.withdraw", DatasetWithdraw(body.name, "over")))
    assert scenario.codes(scenario.reply(PROVIDER, "approve", grant_id)) == ["dataset-withdrawn"]


def test_ending_grant_discards_pending_version(scenario: Scenario) -> None:
    scenario.accept(amendment(scenario))
    scenario.accept(scenario.decide(PROVIDER, "revoke"))
    assert scenario.grant().pending is None


def test_receipts_are_refused_while_suspended_and_accepted_after_resume(
    scenario: Scenario,
) -> None:
    block = scenario.execute(
        scenario.receipts(),
        scenario.decide(PROVIDER, "suspend"),
        scenario.receipts(),
        scenario.decide(PROVIDER, "resume"),
        scenario.receipts(),
    )
    assert [each.refusal.code for each in block.refused] == ["grant-suspended"]
    assert scenario.grant().exchanges == 2


# Deadlines. START_MS is Monday, 2026-09-21, 14:13 UTC.


def is_overdue_after(ledger: Ledger, grant_id: bytes, days: float) -> bool:
    """Return whether the decision is overdue `days` after the latest block."""
    known = next(each for each in ledger.grants() if each.grant_id == grant_id)
    return is_overdue(ledger.state, known, time_ms=ledger.tip.time_ms + int(days * DAY_MS))


def test_request_is_overdue_after_working_days_of_sharing_class(scenario: Scenario) -> None:
    grant_id = scenario.add_request(valid_until_ms=scenario.time_ms + 90 * DAY_MS)
    assert not is_overdue_after(scenario, grant_id, 3)
    assert is_overdue_after(scenario, grant_id, 4)
    scenario.accept(scenario.reply(PROVIDER, "accept", grant_id))
    assert not is_overdue_after(scenario, grant_id, 14)
    assert is_overdue_after(scenario, grant_id, 15)


def test_request_for_open_dataset_is_due_in_one_day(scenario: Scenario) -> None:
    scenario.accept(scenario.publish("streets", sharing="open"))
    grant_id = scenario.add_request(
        dataset="streets", valid_until_ms=scenario.time_ms + 90 * DAY_MS
    )
    assert not is_overdue_after(scenario, grant_id, 1)
    assert is_overdue_after(scenario, grant_id, 2)


def test_deadline_pauses_for_information_request_then_restarts(scenario: Scenario) -> None:
    grant_id = scenario.add_request(valid_until_ms=scenario.time_ms + 90 * DAY_MS)
    scenario.accept(scenario.reply(PROVIDER, "ask", grant_id))
    assert not is_overdue_after(scenario, grant_id, 80)
    scenario.execute(time_ms=scenario.time_ms + 3 * DAY_MS)
    scenario.accept(scenario.reply(CONSUMER, "answer", grant_id))
    assert not is_overdue_after(scenario, grant_id, 14)
    assert is_overdue_after(scenario, grant_id, 19)


def test_amendment_has_deadline_and_decided_grant_has_none(scenario: Scenario) -> None:
    assert not is_overdue_after(scenario, scenario.grant_id, 80)
    scenario.accept(amendment(scenario, valid_until_ms=scenario.time_ms + 90 * DAY_MS))
    assert is_overdue_after(scenario, scenario.grant_id, 4)
    scenario.accept(scenario.reply(PROVIDER, "refuse", scenario.grant_id, version=2))
    assert not is_overdue_after(scenario, scenario.grant_id, 80)


def test_request_awaits_no_decision_once_its_period_is_over(scenario: Scenario) -> None:
    grant_id = scenario.add_request(valid_until_ms=scenario.time_ms + 10 * DAY_MS)
    assert is_overdue_after(scenario, grant_id, 9)
    assert not is_overdue_after(scenario, grant_id, 10)


def test_late_approval_is_accepted(scenario: Scenario) -> None:
    grant_id = scenario.add_request(valid_until_ms=scenario.time_ms + 90 * DAY_MS)
    scenario.execute(time_ms=scenario.time_ms + 30 * DAY_MS)
    assert is_overdue_after(scenario, grant_id, 0)
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id))
    assert not is_overdue_after(scenario, grant_id, 0)


def test_grant_resumes_once_every_suspender_has_resumed(scenario: Scenario) -> None:
    grant_id = scenario.add_request(dataset=publish_co_approved(scenario))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.reply(department, "approve", grant_id))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.decide(department, "suspend", grant_id))
        assert scenario.codes(scenario.decide(department, "suspend", grant_id)) == [
            "already-decided"
        ]
    assert scenario.codes(scenario.decide(CONSUMER, "suspend", grant_id)) == ["not-the-provider"]
    assert scenario.grant(grant_id).suspended_by == (PROVIDER, THIRD_PARTY)
    scenario.accept(scenario.decide(PROVIDER, "resume", grant_id))
    known = scenario.grant(grant_id)
    assert (known.suspended_by, known.decided.department) == ((THIRD_PARTY,), THIRD_PARTY)
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["grant-suspended"]
    assert scenario.codes(scenario.decide(PROVIDER, "resume", grant_id)) == ["not-the-suspender"]
    scenario.accept(
        scenario.decide(THIRD_PARTY, "resume", grant_id), scenario.receipts(grant_id=grant_id)
    )
    assert scenario.grant(grant_id).suspended_by == ()


@pytest.mark.parametrize("word", ["revoke", "withdraw"])
def test_ending_grant_clears_suspensions(scenario: Scenario, word: str) -> None:
    grant_id = scenario.add_request(dataset=publish_co_approved(scenario))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.reply(department, "approve", grant_id))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.decide(department, "suspend", grant_id))
    scenario.accept(transition_record(scenario, word, grant_id))
    assert scenario.grant(grant_id).also_suspended == ()


def test_publisher_can_replace_retired_co_approver() -> None:
    governance = GovernanceScenario()
    name = publish_co_approved(governance)
    granted = governance.add_request(dataset=name)
    for department in (PROVIDER, THIRD_PARTY):
        governance.accept(governance.reply(department, "approve", granted))
    governance.pass_proposal(RetireDepartment(THIRD_PARTY))
    asked = governance.sign(CONSUMER, "grant.request", grant_request(dataset=name))
    more = amendment(governance, grant_id=granted, dataset=name)
    assert governance.codes(asked, more) == ["department-retired"] * 2
    body = offer(name, co_approvers=("transport",))
    governance.accept(governance.sign(PROVIDER, "dataset.change", body, document=description()))
    grant_id = governance.add_request(dataset=name)
    for department in (PROVIDER, "transport"):
        governance.accept(governance.reply(department, "approve", grant_id))
    assert governance.grant(grant_id).status == "approved"


@pytest.mark.parametrize("also", [False, True])
def test_suspension_by_retired_co_approver_can_be_lifted(also: bool) -> None:
    governance = GovernanceScenario()
    grant_id = governance.add_request(dataset=publish_co_approved(governance))
    for department in (PROVIDER, THIRD_PARTY):
        governance.accept(governance.reply(department, "approve", grant_id))
    governance.accept(governance.decide(THIRD_PARTY, "suspend", grant_id))
    if also:
        governance.accept(governance.decide(PROVIDER, "suspend", grant_id))
    assert governance.codes(governance.decide(CONSUMER, "resume", grant_id)) == [
        "not-the-suspender"
    ]
    governance.pass_proposal(RetireDepartment(THIRD_PARTY))
    governance.accept(governance.decide(PROVIDER, "resume", grant_id))
    assert governance.grant(grant_id).status == "approved"


def test_suspended_co_approver_may_still_refuse() -> None:
    governance = GovernanceScenario()
    grant_id = governance.add_request(dataset=publish_co_approved(governance))
    governance.accept(governance.reply(THIRD_PARTY, "approve", grant_id))
    governance.pass_proposal(SuspendDepartment(THIRD_PARTY))
    governance.accept(governance.reply(THIRD_PARTY, "refuse", grant_id))
    assert governance.grant(grant_id).status == "refused"
