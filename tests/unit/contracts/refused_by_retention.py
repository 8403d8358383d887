"""Refusal cases for the retention contracts, and builders of their records."""

from contracts.consortium import get_member
from contracts.grants import GrantDecision
from contracts.periods import period_end_ms, period_of
from contracts.retention import RetentionDestroyed, RetentionExpire, get_due_ms
from contracts.subjects import SubjectsKey
from ledger.records import Record
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    TAG_KEY,
    THIRD_PARTY,
    Scenario,
    Submission,
)
from unit.contracts.refused_by_state_machine import refused


def current_period(scenario: Scenario) -> int:
    """Return the period of the scenario's last block."""
    return period_of(scenario.state, scenario.time_ms)


def wait_until_due(scenario: Scenario) -> int:
    """Append a block at the time when the current period is due, and return that period."""
    period = current_period(scenario)
    scenario.execute(time_ms=get_due_ms(scenario.state, scenario.grant(), period))
    return period


def expiry_record(scenario: Scenario, period: int, department: str = CONSUMER) -> Record:
    """Build the record that expires the scenario's grant up to a period."""
    body = RetentionExpire(scenario.grant_id, period, period_end_ms(scenario.state, period))
    return scenario.sign(department, "retention.expire", body)


def hold_record(scenario: Scenario, department: str, verb: str = "hold") -> Record:
    """Build the record that places a legal hold or, with the verb "release", lifts it."""
    body = GrantDecision(scenario.grant_id, "a lawsuit")
    return scenario.sign(department, f"retention.{verb}", body)


def destruction_record(scenario: Scenario, department: str, *, node_of: str = "") -> Record:
    """Build a department's statement about its first node, or about that of `node_of`."""
    member = get_member(scenario.state, node_of or department)
    assert member is not None
    body = RetentionDestroyed(member.nodes[0], scenario.time_ms)
    return scenario.sign(department, "retention.destroyed", body)


def key_record(scenario: Scenario, epoch: int, period: int) -> Record:
    """Build the record of a tag key for a period."""
    body = SubjectsKey(scenario.grant_id, epoch, TAG_KEY, period)
    return scenario.sign(PROVIDER, "subjects.key", body)


@refused("retention-not-due")
def expiry_of_current_period(scenario: Scenario) -> Submission:
    return expiry_record(scenario, current_period(scenario))


@refused("retention-not-due")
def expiry_with_wrong_end(scenario: Scenario) -> Submission:
    body = RetentionExpire(scenario.grant_id, wait_until_due(scenario), scenario.time_ms)
    return scenario.sign(PROVIDER, "retention.expire", body)


@refused("legal-hold")
def expiry_under_hold(scenario: Scenario) -> Submission:
    period = wait_until_due(scenario)
    scenario.accept(hold_record(scenario, PROVIDER))
    return expiry_record(scenario, period)


@refused("nothing-to-change")
def second_expiry(scenario: Scenario) -> Submission:
    period = wait_until_due(scenario)
    scenario.accept(expiry_record(scenario, period))
    return expiry_record(scenario, period, PROVIDER)


@refused("not-a-party")
def hold_by_third_party(scenario: Scenario) -> Submission:
    return hold_record(scenario, THIRD_PARTY)


@refused("nothing-to-change")
def release_of_other_partys_hold(scenario: Scenario) -> Submission:
    scenario.accept(hold_record(scenario, PROVIDER))
    return hold_record(scenario, CONSUMER, "release")


@refused("unknown-node")
def destruction_at_foreign_node(scenario: Scenario) -> Submission:
    return destruction_record(scenario, PROVIDER, node_of=CONSUMER)


@refused("invalid-dataset")
def retention_below_three_index_intervals(scenario: Scenario) -> Submission:
    return scenario.publish("brief", retention_ms=3 * DAY_MS - 1)


@refused("epoch-mismatch")
def tag_key_for_future_period(scenario: Scenario) -> Submission:
    return key_record(scenario, 2, current_period(scenario) + 1)


@refused("epoch-mismatch")
def tag_key_for_past_period(scenario: Scenario) -> Submission:
    return key_record(scenario, 2, current_period(scenario) - 2)


@refused("nothing-to-change")
def second_hold(scenario: Scenario) -> Submission:
    scenario.accept(hold_record(scenario, PROVIDER))
    return hold_record(scenario, PROVIDER)


@refused("unknown-grant")
def hold_on_unknown_grant(scenario: Scenario) -> Submission:
    return scenario.sign(PROVIDER, "retention.hold", GrantDecision(bytes(32), "a lawsuit"))


@refused("retention-not-due")
def destruction_after_block_time(scenario: Scenario) -> Submission:
    node_id = scenario.city.checkpoint_signer(PROVIDER).public_key
    at_block_time = RetentionDestroyed(node_id, scenario.time_ms + 1_000)
    scenario.accept(scenario.sign(PROVIDER, "retention.destroyed", at_block_time))
    body = RetentionDestroyed(node_id, scenario.time_ms + 1_001)
    return scenario.sign(PROVIDER, "retention.destroyed", body)


@refused("nothing-to-change")
def repeated_destruction(scenario: Scenario) -> Submission:
    first, second = (destruction_record(scenario, PROVIDER) for _ in range(2))
    scenario.accept(first)
    return second
