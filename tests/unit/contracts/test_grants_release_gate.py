"""Tests for each rule of the release gate, against an in-memory ledger."""

from node.gateway.exchange.provider.release_gate import GateContext, PendingRevocations, ReleaseGate
from unit.contracts.harness import PROVIDER, Scenario


def gate_context(scenario: Scenario, **changes: int) -> GateContext:
    given = {"certified_height": 10, "now_ms": scenario.time_ms, "monotonic_ms": 9_000} | changes
    return GateContext(view=scenario.state, **given)


def new_gate(scenario: Scenario) -> ReleaseGate:
    return ReleaseGate(scenario.grant_id, submitted_ms=1_000, height=10)


def stop_code(
    scenario: Scenario,
    release: ReleaseGate,
    revocations: PendingRevocations | None = None,
    **changes: int,
) -> str:
    stop = release.admit(
        100, gate_context(scenario, **changes), revocations or PendingRevocations()
    )
    return "" if stop is None else stop.code


def test_chunk_is_released_with_certified_receipt_within_window(scenario: Scenario) -> None:
    release = new_gate(scenario)
    assert stop_code(scenario, release, monotonic_ms=11_000) == ""
    assert release.delivered_bytes == 100


def test_nothing_is_released_before_certificate_or_after_window(scenario: Scenario) -> None:
    assert stop_code(scenario, new_gate(scenario), monotonic_ms=11_001) == "release-window-expired"
    assert stop_code(scenario, new_gate(scenario), certified_height=9) == "not-certified"
    assert stop_code(scenario, ReleaseGate(scenario.grant_id, 1_000)) == "not-certified"


def test_nothing_is_released_after_grant_ends_or_expires(scenario: Scenario) -> None:
    release = new_gate(scenario)
    assert stop_code(scenario, release) == ""
    expired = scenario.grant().request.valid_until_ms
    assert stop_code(scenario, new_gate(scenario), now_ms=expired) == "grant-expired"
    scenario.accept(scenario.decide(PROVIDER, "revoke"))
    assert stop_code(scenario, release) == "grant-revoked"
    assert release.delivered_bytes == 100


def test_pending_revocation_closes_gate_permanently(scenario: Scenario) -> None:
    revocations, release, later = PendingRevocations(), new_gate(scenario), new_gate(scenario)
    revocations.begin(scenario.grant_id)
    revocations.begin(scenario.grant_id)
    revocations.end(scenario.grant_id)
    assert stop_code(scenario, release, revocations) == "grant-revoked"
    revocations.end(scenario.grant_id)
    assert stop_code(scenario, later, revocations) == ""
    assert stop_code(scenario, release, revocations) == "grant-revoked"
