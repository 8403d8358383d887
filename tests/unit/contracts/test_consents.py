"""Which grants can rely on consent, what a consent covers, and when it ends."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.identifiers import resident

from contracts.catalogue import Description, Field, get_dataset
from contracts.consents import ConsentSet, ConsentTerms, find_consent_refusal, get_consent
from contracts.grants import find_legal_basis_refusal
from contracts.membership import SuspendDepartment
from contracts.row_filters import RowCondition
from contracts.state import adopted_document_key
from contracts.vocabularies import Terms, is_consent, keep_consent_bases
from ledger.codec import encode
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import DATASET, PROVIDER, Scenario, grant_request, offer
from unit.contracts.refused_by_consents import (
    CONSENT,
    CONSENT_ID,
    PORTAL,
    add_consent_grant,
    give_record,
    withdraw_record,
)

BY_SPOUSE = (RowCondition("spouse", "=", ("x",)),)


@pytest.mark.parametrize(
    ("dataset_changes", "terms", "obstacle"),
    [
        ({}, {"modes": ("export",)}, "access modes"),
        ({}, {"onward": True}, "onward sharing"),
        ({}, {"disclosure": "deferred"}, "deferred disclosure"),
        ({}, {"fields": ("person", "spouse")}, "other persons (spouse)"),
        ({"offer": offer(delivery="external")}, {}, "delivered externally"),
    ],
)
def test_consent_grant_allows_no_way_around_consent(
    dataset_changes: dict[str, Any], terms: dict[str, Any], obstacle: str
) -> None:
    view = Scenario().state
    published = get_dataset(view, PROVIDER, DATASET)
    assert published is not None
    dataset = replace(published, about=(("spouse", "spouse"),))
    assert find_legal_basis_refusal(view, grant_request(legal_basis=CONSENT), dataset) is None
    dataset = replace(dataset, **dataset_changes)
    assert find_legal_basis_refusal(view, grant_request(**terms), dataset) is None
    refusal = find_legal_basis_refusal(view, grant_request(legal_basis=CONSENT, **terms), dataset)
    assert refusal is not None and obstacle in refusal.detail


def test_partial_approval_cannot_filter_on_another_person() -> None:
    scenario = Scenario()
    fields = (Field("person", "text", ""), Field("spouse", "text", "", about="spouse"))
    document = encode(Description("Marriages", "", fields, "person", resident("person", "spouse")))
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer("wed"), document=document))
    grant_id = scenario.add_request(dataset="wed", fields=("person",), legal_basis=CONSENT)
    approval = scenario.approve_part(PROVIDER, grant_id, row_filter=BY_SPOUSE)
    assert scenario.codes(approval) == ["invalid-row-filter"]


@pytest.mark.parametrize(
    ("changes", "is_covered"),
    [
        ({"fields": ("person",), "valid_until_ms": 2**50}, True),
        ({"fields": ("district", "income", "person")}, False),
        ({"row_filter": BY_SPOUSE}, False),
        ({"purpose": "dpv:Marketing"}, False),
        ({"description": "find debtors"}, False),
    ],
)
def test_consent_covers_only_fields_and_purpose_that_she_saw(
    changes: dict[str, Any], is_covered: bool
) -> None:
    grant = Scenario().grant()
    seen = grant.request
    terms = ConsentTerms(
        CONSENT_ID, grant.grant_id, 1, seen.fields, seen.purpose, seen.description, 9, bytes(32)
    )
    assert terms.covers(replace(grant, request=replace(seen, **changes))) == is_covered


@pytest.mark.parametrize("author", [PORTAL, PROVIDER])
def test_consent_ends_by_expiry_or_by_withdrawal_of_suspended_party(author: str) -> None:
    governance = GovernanceScenario()
    governance.accept(give_record(governance, add_consent_grant(governance)))
    consents = ConsentSet((CONSENT_ID,), valid_until_ms=10)
    assert find_consent_refusal(governance.state, consents, time_ms=9) is None
    assert find_consent_refusal(governance.state, consents, time_ms=10) is not None
    governance.pass_proposal(SuspendDepartment(author))
    governance.accept(withdraw_record(governance, by=author))
    assert find_consent_refusal(governance.state, consents, time_ms=9) is not None
    consent = get_consent(governance.state, CONSENT_ID)
    assert consent is not None and consent.ended_ms == governance.time_ms


def test_term_stays_consent_after_vocabulary_drops_it() -> None:
    key = adopted_document_key("vocabulary")
    view = {key: encode(Terms(("city:Housing",), ("city:OptIn",), ("city:OptIn",)))}
    successor = encode(Terms(("city:Housing",), ("city:Law",)))
    assert is_consent({key: keep_consent_bases(view, successor)}, "city:OptIn")
