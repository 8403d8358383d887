"""Runs the `refused_by_*` cases and checks that they cover every refusal code.

Codes that only a provider's gateway returns are triggered through
`exchanges.find_request_refusal`, with a request instead of a record.
"""

import msgspec
import pytest
from conformance.golden.log import FAILING_CONTRACTS, PROVIDER_SIDE
from support.factories import InMemoryConsortium

from contracts.exchanges import DenialLine, ExchangeRequest, find_request_refusal
from contracts.refusals import REFUSALS, Refusal
from contracts.registry import CONTRACTS
from ledger.records import Record
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    PURPOSE,
    THIRD_PARTY,
    Scenario,
    description,
    fake_id,
    items_of,
    lines_of,
    offer,
    receipt,
)
from unit.contracts.refused_by_governance import ALL_CASES
from unit.contracts.refused_by_state_machine import Case

SMALL_BLOCKS = InMemoryConsortium(settings=(("records-per-block", 2),))


@pytest.fixture
def failing_contract(monkeypatch: pytest.MonkeyPatch) -> None:
    """Register a record kind whose contract writes to the state and then raises."""
    monkeypatch.setitem(CONTRACTS, "test.fails", FAILING_CONTRACTS["test.fails"])


@pytest.mark.usefixtures("failing_contract")
@pytest.mark.parametrize(
    ("code", "case"), ALL_CASES, ids=[f"{code}: {case.__name__}" for code, case in ALL_CASES]
)
def test_record_is_refused_with_expected_code_and_changes_nothing(code: str, case: Case) -> None:
    scenario = GovernanceScenario(SMALL_BLOCKS)
    given = case(scenario)
    *before, sent = given if isinstance(given, tuple) else (given,)
    trips = offer("trips", classification="internal")
    after = scenario.sign("transport", "dataset.publish", trips, document=description(subject=None))
    without = scenario.fork().accept(*before, after)
    block = scenario.execute(*before, sent, after)
    scenario.verify()
    record_id = sent.record_id if isinstance(sent, Record) else None
    assert [(each.record_id, each.refusal.code) for each in block.refused] == [(record_id, code)]
    assert block.accepted == without.accepted == (*before, after)
    assert block.writes == without.writes
    assert block.list_items == without.list_items
    assert block.pages == without.pages
    assert block.header.state_root == without.header.state_root
    assert block.header.entry_hash != without.header.entry_hash


@pytest.mark.parametrize("kind", ["acknowledgements", "voids", "denials"])
def test_every_batch_kind_requires_sorted_lines(scenario: Scenario, kind: str) -> None:
    line = lines_of({scenario.grant_id: [receipt(1)]})[0]
    if kind == "denials":
        line = DenialLine(line.grant_id, line.count, line.items_root, 1)
    items = 2 * items_of({scenario.grant_id: [receipt(1)]})
    record = scenario.sign(PROVIDER, f"exchange.{kind}", [[line, line]], items=items)
    assert scenario.codes(record) == ["invalid-lines"]


def exchange_request(scenario: Scenario, **changes: object) -> ExchangeRequest:
    """Build an exchange request within the scenario's grant."""
    request = ExchangeRequest(
        version=1,
        ledger_id=scenario.city.ledger_id,
        grant_id=scenario.grant_id,
        exchange_id=fake_id("exchange"),
        consumer=CONSUMER,
        actor=bytes(32),
        grant_version=1,
        purpose=PURPOSE,
        fields=("person",),
        query=b"{}",
        request_blinding=fake_id("blinding"),
        case=fake_id("case"),
        created_ms=scenario.time_ms,
    )
    return msgspec.structs.replace(request, **changes)


def denial_code(scenario: Scenario, provider: str = PROVIDER, **changes: object) -> str | None:
    """Return the code with which the provider must deny the request, or None."""
    refusal = find_request_refusal(
        scenario.state,
        scenario.grant(),
        exchange_request(scenario, **changes),
        provider=provider,
        time_ms=scenario.time_ms,
    )
    return None if refusal is None else refusal.code


GATEWAY_CASES = {
    "not-the-provider": {"provider": THIRD_PARTY},
    "not-the-consumer": {"consumer": THIRD_PARTY},
    "version-mismatch": {"grant_version": 2},
    "purpose-mismatch": {"purpose": "dpv:ScientificResearch"},
    "application-not-granted": {"application": "parking"},
    "field-not-granted": {"fields": ("insured", "person")},
}


@pytest.mark.parametrize(("code", "changes"), GATEWAY_CASES.items(), ids=list(GATEWAY_CASES))
def test_provider_denies_request_with_expected_code(
    scenario: Scenario, code: str, changes: dict[str, object]
) -> None:
    assert denial_code(scenario) is None
    assert denial_code(scenario, **changes) == code


def test_provider_denies_request_whose_receipt_would_be_refused(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(5))
    assert denial_code(scenario) == "exchanges-exhausted"
    scenario.accept(scenario.decide(PROVIDER, "revoke"))
    assert denial_code(scenario) == "grant-revoked"


def test_every_refusal_code_has_test_case() -> None:
    by_contracts = {code for code, _ in ALL_CASES}
    assert by_contracts.isdisjoint(PROVIDER_SIDE)
    assert by_contracts | set(PROVIDER_SIDE) == set(REFUSALS)
    assert tuple(REFUSALS)[-len(PROVIDER_SIDE) :] == PROVIDER_SIDE


def test_every_refusal_code_has_meaning_and_remedy() -> None:
    for code, explanation in REFUSALS.items():
        assert code == code.lower() and " " not in code
        assert explanation.meaning.endswith(".") and explanation.remedy.endswith(".")


def test_unregistered_refusal_code_raises() -> None:
    with pytest.raises(AssertionError, match="not in the table"):
        Refusal("no-reason", "")
