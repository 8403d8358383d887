"""Refusal cases for policies and emergencies."""

from msgspec.structs import replace

from contracts.catalogue import parse_description
from contracts.emergencies import EmergencyConfirm
from contracts.policies import (
    PolicyWithdraw,
)
from ledger.codec import encode
from unit.contracts.builders import (
    add_confirmed_emergency,
    emergency,
    policy_decision,
    policy_record,
    publish_co_approved,
    review,
    with_dataset_withdrawn,
)
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    description,
    fake_id,
    offer,
)
from unit.contracts.refused_by_consents import CONSENT, add_consent_grant
from unit.contracts.refused_by_state_machine import refused

HOUR_MS = 3_600_000


# Policies


@refused("steward-required")
def automatic_approval_after_revocation(scenario: Scenario) -> Submission:
    scenario.accept(policy_record(scenario), scenario.decide(PROVIDER, "revoke"))
    return policy_decision(scenario, scenario.add_request())


@refused("invalid-document")
def policy_with_bidirectional_override(scenario: Scenario) -> Submission:
    return policy_record(scenario, document="// \u202e".encode())


@refused("unknown-dataset")
def policy_for_unknown_dataset(scenario: Scenario) -> Submission:
    return policy_record(scenario, name="pupils")


@refused("unknown-dataset")
def policy_for_other_departments_dataset(scenario: Scenario) -> Submission:
    return policy_record(scenario, department=THIRD_PARTY)


@refused("dataset-withdrawn")
def policy_for_withdrawn_dataset(scenario: Scenario) -> Submission:
    return policy_record(with_dataset_withdrawn(scenario))


@refused("invalid-document")
def oversized_policy(scenario: Scenario) -> Submission:
    return policy_record(scenario, document=b" " * (64 * 1024 + 1))


@refused("invalid-document")
def non_utf8_policy(scenario: Scenario) -> Submission:
    return policy_record(scenario, document=b"\xff")


@refused("policy-mismatch")
def withdrawal_of_missing_policy(scenario: Scenario) -> Submission:
    body = PolicyWithdraw(DATASET, "stewards decide")
    return scenario.sign(PROVIDER, "policy.withdraw", body)


@refused("policy-mismatch")
def decision_citing_missing_policy(scenario: Scenario) -> Submission:
    return policy_decision(scenario, scenario.add_request())


@refused("policy-mismatch")
def decision_citing_superseded_policy(scenario: Scenario) -> Submission:
    scenario.accept(
        policy_record(scenario),
        policy_record(scenario, document=b"permit(principal, action, resource);"),
    )
    return policy_decision(scenario, scenario.add_request())


@refused("policy-mismatch")
def decision_citing_unsorted_policies(scenario: Scenario) -> Submission:
    scenario.accept(policy_record(scenario))
    return policy_decision(scenario, scenario.add_request(), policies=("b", "a"))


@refused("not-the-provider")
def policy_decision_by_co_approver(scenario: Scenario) -> Submission:
    grant_id = scenario.add_request(dataset=publish_co_approved(scenario))
    return policy_decision(scenario, grant_id, department=THIRD_PARTY)


@refused("unknown-grant")
def policy_decision_on_unknown_grant(scenario: Scenario) -> Submission:
    scenario.accept(policy_record(scenario))
    return policy_decision(scenario, fake_id("none"))


@refused("already-decided")
def policy_decision_after_steward_decision(scenario: Scenario) -> Submission:
    scenario.accept(policy_record(scenario))
    return policy_decision(scenario, scenario.grant_id)


# Emergencies


@refused("emergency-too-broad")
def emergency_with_too_many_fields(scenario: Scenario) -> Submission:
    names = tuple(f"f{number}" for number in range(9))
    return emergency(scenario, fields=names)


@refused("emergency-too-broad")
def emergency_without_exchange_limit(scenario: Scenario) -> Submission:
    return emergency(scenario, exchanges_max=0)


@refused("emergency-too-broad")
def emergency_beyond_maximum_validity(scenario: Scenario) -> Submission:
    return emergency(scenario, valid_until_ms=scenario.time_ms + 3 * DAY_MS + 2_000)


@refused("emergency-too-broad")
def emergency_without_named_subjects(scenario: Scenario) -> Submission:
    return emergency(scenario, modes=("lookup", "search"))


@refused("emergency-too-broad")
def emergency_with_onward_sharing(scenario: Scenario) -> Submission:
    return emergency(scenario, onward=True)


@refused("not-shared")
def emergency_on_closed_dataset(scenario: Scenario) -> Submission:
    scenario.accept(scenario.publish("pupils", sharing="closed"))
    return emergency(scenario, dataset="pupils")


@refused("unknown-grant")
def confirmation_of_unknown_grant(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(fake_id("none")))


@refused("unknown-grant")
def review_of_unknown_grant(scenario: Scenario) -> Submission:
    return review(scenario, fake_id("none"))


@refused("not-an-emergency")
def confirmation_of_ordinary_grant(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(scenario.add_request()))


@refused("not-an-emergency")
def review_of_ordinary_grant(scenario: Scenario) -> Submission:
    return review(scenario, scenario.grant_id)


@refused("not-the-provider")
def confirmation_by_consumer(scenario: Scenario) -> Submission:
    started = emergency(scenario)
    scenario.accept(started)
    return scenario.sign(CONSUMER, "emergency.confirm", EmergencyConfirm(started.record_id))


@refused("not-the-provider")
def review_by_consumer(scenario: Scenario) -> Submission:
    return review(scenario, add_confirmed_emergency(scenario), CONSUMER)


@refused("already-decided")
def second_confirmation(scenario: Scenario) -> Submission:
    grant_id = add_confirmed_emergency(scenario)
    return scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(grant_id))


@refused("already-decided")
def ordinary_approval_of_emergency(scenario: Scenario) -> Submission:
    started = emergency(scenario)
    scenario.accept(started)
    return scenario.reply(PROVIDER, "approve", started.record_id)


@refused("already-decided")
def review_before_confirmation(scenario: Scenario) -> Submission:
    started = emergency(scenario)
    scenario.accept(started)
    return review(scenario, started.record_id)


@refused("already-decided")
def second_review(scenario: Scenario) -> Submission:
    grant_id = add_confirmed_emergency(scenario)
    scenario.accept(review(scenario, grant_id, verdict="unjustified"))
    return review(scenario, grant_id)


@refused("emergency-expired")
def confirmation_after_deadline(scenario: Scenario) -> Submission:
    started = emergency(scenario)
    scenario.accept(started)
    scenario.execute(time_ms=scenario.time_ms + HOUR_MS - 1_000)
    return scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(started.record_id))


@refused("emergency-not-ended")
def verdict_justified_before_end(scenario: Scenario) -> Submission:
    return review(scenario, add_confirmed_emergency(scenario))


@refused("review-missing")
def new_emergency_while_review_is_overdue(scenario: Scenario) -> Submission:
    add_confirmed_emergency(scenario)
    scenario.execute(time_ms=scenario.time_ms + 3 * DAY_MS)
    return emergency(scenario)


@refused("review-missing")
def seventeenth_unreviewed_emergency(scenario: Scenario) -> Submission:
    for _ in range(16):
        add_confirmed_emergency(scenario)
    started = emergency(scenario)
    scenario.accept(started)
    return scenario.sign(PROVIDER, "emergency.confirm", EmergencyConfirm(started.record_id))


@refused("steward-required")
def automatic_approval_of_nested_field_under_consent(governance: GovernanceScenario) -> Submission:
    add_consent_grant(governance)
    nested = replace(parse_description(description()), nested_fields=("district",))
    governance.accept(
        governance.sign(PROVIDER, "dataset.publish", offer("pupils"), document=encode(nested)),
        policy_record(governance, name="pupils"),
    )
    grant_id = governance.add_request(dataset="pupils", legal_basis=CONSENT)
    return policy_decision(governance, grant_id)
