"""After a revocation or during a suspension, a steward decides instead of the policy."""

import pytest

from contracts.grants import get_next_action
from contracts.policies import PolicyWithdraw
from unit.contracts.builders import (
    add_confirmed_emergency,
    amendment,
    policy_decision,
    policy_record,
    publish_co_approved,
    review,
)
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    grant_request,
)

REFUSED = ["steward-required"]


@pytest.fixture
def automated(scenario: Scenario) -> Scenario:
    """A scenario whose dataset has a policy and one approved grant."""
    scenario.accept(policy_record(scenario))
    return scenario


def is_permitted(scenario: Scenario, **changes: object) -> bool:
    """Request a grant, and return whether the ledger accepts its automatic approval."""
    grant_id = scenario.add_request(**changes)
    block = scenario.execute(policy_decision(scenario, grant_id))
    codes = [each.refusal.code for each in block.refused]
    assert codes in ([], REFUSED)
    return not codes


def add_co_approved_grant(scenario: Scenario) -> bytes:
    """Publish `births` with a co-approver and a policy, and return an approved grant on it."""
    name = publish_co_approved(scenario)
    scenario.accept(policy_record(scenario, name=name))
    grant_id = scenario.add_grant(dataset=name)
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", grant_id))
    return grant_id


@pytest.mark.parametrize("verb", ["revoke", "suspend"])
@pytest.mark.parametrize(
    "changes", [{}, {"applications": ("another",)}, {"purpose": "dpv:PublicBenefit"}]
)
def test_policy_approves_no_new_request(
    automated: Scenario, verb: str, changes: dict[str, object]
) -> None:
    assert is_permitted(automated, **changes)
    automated.accept(automated.decide(PROVIDER, verb))
    assert not is_permitted(automated, **changes)


@pytest.mark.parametrize("verb", ["revoke", "suspend"])
def test_policy_approves_no_earlier_request_or_amendment(automated: Scenario, verb: str) -> None:
    earlier, other = automated.add_request(), automated.add_grant()
    automated.accept(automated.decide(PROVIDER, verb), amendment(automated, grant_id=other))
    assert automated.codes(policy_decision(automated, earlier)) == REFUSED
    assert automated.codes(policy_decision(automated, other, version=2)) == REFUSED


def test_policy_may_still_forbid(automated: Scenario) -> None:
    automated.accept(automated.decide(PROVIDER, "revoke"))
    grant_id = automated.add_request()
    automated.accept(policy_decision(automated, grant_id, kind="grant.forbid"))
    assert automated.grant(grant_id).status == "refused"


def test_other_consumers_and_datasets_are_unaffected(automated: Scenario) -> None:
    automated.accept(automated.publish("pupils"), policy_record(automated, name="pupils"))
    automated.accept(automated.decide(PROVIDER, "revoke"))
    assert is_permitted(automated, dataset="pupils")
    request = automated.sign(THIRD_PARTY, "grant.request", grant_request())
    automated.accept(request, policy_decision(automated, request.record_id))


def test_approval_by_steward_restores_policy_for_new_requests_only(automated: Scenario) -> None:
    automated.accept(automated.decide(PROVIDER, "revoke"))
    waiting = automated.add_request()
    automated.add_grant()
    assert is_permitted(automated)
    assert automated.codes(policy_decision(automated, waiting)) == REFUSED


def test_refusal_emergency_and_new_policy_lift_no_pause(automated: Scenario) -> None:
    automated.accept(automated.decide(PROVIDER, "revoke"))
    automated.accept(automated.reply(PROVIDER, "refuse", automated.add_request()))
    add_confirmed_emergency(automated)
    automated.accept(automated.sign(PROVIDER, "policy.withdraw", PolicyWithdraw(DATASET, "old")))
    automated.accept(policy_record(automated))
    assert not is_permitted(automated)


def test_pause_stands_until_every_suspension_is_lifted(automated: Scenario) -> None:
    automated.accept(automated.decide(PROVIDER, "suspend"))
    second = automated.add_grant()
    assert not is_permitted(automated), "an approval lifts no suspension"
    automated.accept(automated.decide(PROVIDER, "suspend", second))
    automated.accept(automated.decide(PROVIDER, "resume"))
    assert not is_permitted(automated)
    automated.accept(automated.decide(PROVIDER, "resume", second))
    assert is_permitted(automated)


def test_consumer_cannot_escape_suspension_by_withdrawing(automated: Scenario) -> None:
    automated.accept(automated.decide(PROVIDER, "suspend"), automated.decide(CONSUMER, "withdraw"))
    assert not is_permitted(automated)
    automated.add_grant()
    assert is_permitted(automated)


def test_ordinary_withdrawal_raises_no_pause(automated: Scenario) -> None:
    automated.accept(automated.decide(CONSUMER, "withdraw"))
    assert is_permitted(automated)


@pytest.mark.parametrize(("verdict", "expected"), [("justified", True), ("unjustified", False)])
def test_verdict_on_withdrawn_emergency(automated: Scenario, verdict: str, expected: bool) -> None:
    grant_id = add_confirmed_emergency(automated)
    automated.accept(automated.decide(CONSUMER, "withdraw", grant_id))
    automated.accept(review(automated, grant_id, verdict=verdict))
    assert is_permitted(automated) == expected


def test_revocation_by_co_approver_stands_until_all_have_approved(scenario: Scenario) -> None:
    scenario.accept(scenario.decide(THIRD_PARTY, "revoke", add_co_approved_grant(scenario)))
    later = scenario.add_grant(dataset="births")
    assert not is_permitted(scenario, dataset="births")
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", later))
    assert is_permitted(scenario, dataset="births")


def test_automatic_approval_before_revocation_does_not_count(scenario: Scenario) -> None:
    revoked = add_co_approved_grant(scenario)
    waiting = scenario.add_request(dataset="births")
    scenario.accept(policy_decision(scenario, waiting))
    scenario.accept(scenario.decide(PROVIDER, "revoke", revoked))
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", waiting))
    awaited = get_next_action(scenario.state, scenario.grant(waiting), time_ms=scenario.time_ms)
    assert awaited is not None and awaited.departments == (PROVIDER,)
    assert scenario.codes(policy_decision(scenario, waiting)) == REFUSED
    scenario.accept(scenario.reply(PROVIDER, "approve", waiting))
    assert scenario.grant(waiting).status == "approved"
