"""What the kinds of a dataset's subject fields mean for its grants."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.provider_pipeline import MARRIAGES

from contracts.catalogue import SubjectKind
from contracts.grants import GrantAmend, GrantApprove
from ledger.codec import encode
from unit.contracts.harness import CONSUMER, PROVIDER, Scenario, grant_request, offer

OWN, WITH_SPOUSE = ("income",), ("income", "spouse_income")


def publish(scenario: Scenario, person: SubjectKind, spouse: SubjectKind) -> None:
    document = encode(replace(MARRIAGES, subject_kinds=(("person", person), ("spouse", spouse))))
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer("couples"), document=document))


@pytest.mark.parametrize(
    ("person", "spouse", "narrow", "wide"),
    [
        ("resident", "resident", "full", "full"),
        ("resident", "local", "full", "partial"),
        ("local", "resident", "none", "partial"),
        ("local", "local", "none", "none"),
    ],
)
def test_coverage_spans_all_approved_versions(
    scenario: Scenario, person: SubjectKind, spouse: SubjectKind, narrow: str, wide: str
) -> None:
    publish(scenario, person, spouse)
    grant_id = scenario.add_grant(dataset="couples", fields=OWN)
    assert scenario.grant(grant_id).coverage == narrow
    for version, fields in enumerate((WITH_SPOUSE, OWN, OWN), start=2):
        amendment = GrantAmend(grant_id, grant_request(dataset="couples", fields=fields))
        scenario.accept(scenario.sign(CONSUMER, "grant.amend", amendment))
        scenario.accept(scenario.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, version)))
        assert scenario.grant(grant_id).coverage == wide


def test_coverage_ignores_fields_that_were_never_approved(scenario: Scenario) -> None:
    publish(scenario, "resident", "local")
    grant_id = scenario.add_request(dataset="couples", fields=WITH_SPOUSE)
    assert scenario.grant(grant_id).coverage == "partial"
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=OWN))
    assert scenario.grant(grant_id).coverage == "full"


@pytest.mark.parametrize(
    ("person", "spouse", "terms", "code"),
    [
        (
            "local",
            "resident",
            {"fields": OWN, "legal_basis": "dpv:Consent"},
            "consent-not-applicable",
        ),
        ("resident", "local", {"fields": ("spouse",), "subjects_max": 5}, "invalid-limits"),
    ],
)
def test_terms_that_need_resident_numbers_are_refused(
    scenario: Scenario, person: SubjectKind, spouse: SubjectKind, terms: dict[str, Any], code: str
) -> None:
    publish(scenario, person, spouse)
    request = scenario.sign(CONSUMER, "grant.request", grant_request(dataset="couples", **terms))
    assert scenario.codes(request) == [code]
