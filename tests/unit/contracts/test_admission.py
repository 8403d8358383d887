"""Records that the contracts accept, but that a node refuses because they have no effect."""

from contracts.admission import find_admission_refusal
from contracts.catalogue import DatasetWithdraw
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import GrantDecision, get_next_action, has_ended
from contracts.policies import GrantPermit, PolicyReference
from ledger.codec import Format
from unit.contracts.builders import emergency, share_onward
from unit.contracts.harness import CONSUMER, PROVIDER, Scenario, grant_request


def find_code(scenario: Scenario, kind: str, body: Format, *, after_ms: int = 0) -> str | None:
    time_ms = scenario.time_ms + after_ms
    refusal = find_admission_refusal(scenario.state, kind, body, time_ms=time_ms)
    return None if refusal is None else refusal.code


def test_policy_approves_nothing_on_a_withdrawn_dataset(scenario: Scenario) -> None:
    grant_id = scenario.add_request()
    permit = GrantPermit(grant_id, 1, PolicyReference(bytes(32), "cedar", ("all",)))
    assert find_code(scenario, "grant.permit", permit) is None
    withdrawal = DatasetWithdraw(scenario.grant(grant_id).request.dataset, "closed")
    scenario.accept(scenario.sign(PROVIDER, "dataset.withdraw", withdrawal))
    assert find_code(scenario, "grant.permit", permit) == "dataset-withdrawn"
    assert find_code(scenario, "grant.revoke", GrantDecision(scenario.grant_id, "over")) is None
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id))  # as on an older ledger


def test_emergency_lapses_with_its_period(scenario: Scenario) -> None:
    end_ms = scenario.time_ms + 60_000
    started = emergency(scenario, valid_until_ms=end_ms)
    scenario.accept(started)
    body, grant = EmergencyConfirm(started.record_id), scenario.grant(started.record_id)
    assert find_code(scenario, "emergency.confirm", body) is None
    assert find_code(scenario, "emergency.confirm", body, after_ms=60_000) == "invalid-validity"
    awaited = get_next_action(scenario.state, grant, time_ms=scenario.time_ms)
    assert awaited is not None and awaited.due_ms == end_ms
    assert has_ended(scenario.state, grant, time_ms=end_ms)


def test_derived_data_is_not_promised_while_its_origin_is_suspended(scenario: Scenario) -> None:
    origin, derived = share_onward(scenario)
    records: dict[str, Format] = {
        "grant.resume": GrantDecision(derived, "resolved"),
        "emergency.start": EmergencyStart(
            grant_request(provider=CONSUMER, dataset="derived"), "a flood"
        ),
    }
    assert {find_code(scenario, *each) for each in records.items()} == {None}
    scenario.accept(scenario.decide(PROVIDER, "suspend", origin))
    assert {find_code(scenario, *each) for each in records.items()} == {"origin-grant-invalid"}
