"""Tests for disclosure modes: which exchanges data subjects see, and from when."""

import msgspec
import pytest

from contracts.membership import ChangeSetting
from contracts.usage_index import is_disclosed
from unit.contracts.builders import add_deferred_grant, amendment, deferral
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, Scenario


def test_deferral_expires_automatically_but_not_for_earlier_index(scenario: Scenario) -> None:
    grant_id = add_deferred_grant(scenario)
    ends_ms = scenario.grant(grant_id).request.deferred_until_ms + 36 * 3_600_000
    assert not is_disclosed(scenario.grant(grant_id), ends_ms - 1)
    assert is_disclosed(scenario.grant(grant_id), ends_ms)
    assert is_disclosed(scenario.grant(), 0)


@pytest.mark.parametrize("days", [1, 5], ids=["earlier", "later"])
def test_approver_moves_end_of_deferral_with_reason(scenario: Scenario, days: int) -> None:
    grant_id = add_deferred_grant(scenario, days=3)
    before = scenario.grant(grant_id)
    moved = deferral(scenario, grant_id, days=days)
    scenario.accept(moved)
    known = scenario.grant(grant_id)
    assert known.deferral is not None
    assert known.deferral.reason == "a witness is still to be heard"
    assert known.deferral.event.department == PROVIDER
    assert (known.disclosed_from_ms < before.disclosed_from_ms) == (days == 1)
    assert known.request == before.request
    assert known.events.count == before.events.count + 1


def test_deferral_can_be_extended_during_the_margin(scenario: Scenario) -> None:
    grant_id = add_deferred_grant(scenario, days=1)
    scenario.execute(time_ms=scenario.time_ms + 2 * DAY_MS)
    scenario.accept(deferral(scenario, grant_id, days=5))
    assert not is_disclosed(scenario.grant(grant_id), scenario.time_ms + 6 * DAY_MS)


def test_one_approver_cannot_defer_beyond_maximum(scenario: Scenario) -> None:
    grant_id = add_deferred_grant(scenario, days=366)
    scenario.execute(time_ms=scenario.time_ms + 365 * DAY_MS)
    assert scenario.codes(deferral(scenario, grant_id, days=366)) == ["invalid-disclosure"]
    known = scenario.grant(grant_id)
    assert known.deferral is None


def test_deferral_can_be_shortened_after_maximum_is_lowered() -> None:
    governance = GovernanceScenario()
    grant_id = add_deferred_grant(governance, days=300)
    governance.pass_proposal(ChangeSetting("deferral-max-ms", DAY_MS))
    governance.execute(time_ms=governance.time_ms + 100 * DAY_MS)
    assert governance.codes(deferral(governance, grant_id, days=250)) == ["invalid-disclosure"]
    governance.accept(deferral(governance, grant_id, days=10))


def test_renewal_keeps_disclosure_after_deferral_was_moved(scenario: Scenario) -> None:
    grant_id = add_deferred_grant(scenario)
    scenario.accept(deferral(scenario, grant_id))
    ends_ms = scenario.grant(grant_id).disclosed_from_ms
    kept = scenario.grant(grant_id).request
    again = amendment(
        scenario,
        grant_id=grant_id,
        valid_until_ms=kept.valid_until_ms + DAY_MS,
        disclosure=kept.disclosure,
        deferred_until_ms=kept.deferred_until_ms,
    )
    scenario.accept(again, scenario.reply(PROVIDER, "approve", grant_id, version=2))
    renewed = scenario.grant(grant_id)
    assert renewed.version == 2
    assert renewed.disclosed_from_ms == ends_ms


def test_partial_approval_keeps_requested_disclosure(scenario: Scenario) -> None:
    until_ms = scenario.time_ms + DAY_MS
    grant_id = scenario.add_request(disclosure="deferred", deferred_until_ms=until_ms)
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=("person",)))
    allowed = scenario.grant(grant_id).request
    assert (allowed.fields, allowed.disclosure) == (("person",), "deferred")
    assert allowed.deferred_until_ms == until_ms


def test_comparison_grant_uses_folded_disclosure(scenario: Scenario) -> None:
    known = scenario.grant(scenario.add_grant(disclosure="folded"))
    assert (known.request.disclosure, known.disclosed_from_ms) == ("folded", 0)
    open_one = msgspec.structs.replace(known.request, disclosure="open")
    assert scenario.codes(scenario.sign(CONSUMER, "grant.request", open_one)) == []
