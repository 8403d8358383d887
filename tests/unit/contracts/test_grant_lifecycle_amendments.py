"""What an amendment can change, and what the grant remembers of its earlier versions."""

from hashlib import sha256
from typing import Any

import pytest
from support.factories import START_MS

from contracts.grants import CombinedTerms, GrantApprove, GrantRequest, PartialApproval
from contracts.membership import AdoptDocument
from contracts.row_filters import RowCondition
from contracts.shared_documents import DocumentPublish
from contracts.vocabularies import Term, Vocabulary
from ledger.codec import encode
from unit.contracts.builders import amendment
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import DAY_MS, LEGAL_BASIS, PROVIDER, THIRD_PARTY, Scenario

FIXED: dict[str, tuple[Any, str]] = {
    "provider": (THIRD_PARTY, "dataset-mismatch"),
    "dataset": ("other", "dataset-mismatch"),
    "purpose": ("dpv:PublicBenefit", "purpose-mismatch"),
    "legal_basis": ("dpv:VitalInterest", "legal-basis-mismatch"),
    "disclosure": ("folded", "disclosure-mismatch"),
    "deferred_until_ms": (1, "disclosure-mismatch"),
}
NOT_IN_ACCESS_LOGS = ("valid_from_ms", "valid_until_ms", "limits", "onward")
IN_RECEIPTS = ("modes", "applications")


def amend(scenario: Scenario, **changes: Any) -> None:
    scenario.accept(amendment(scenario, **changes))
    approval = GrantApprove(scenario.grant_id, scenario.grant().versions)
    scenario.accept(scenario.sign(PROVIDER, "grant.approve", approval))


def test_no_term_can_misdescribe_earlier_exchanges() -> None:
    classified = [*FIXED, *CombinedTerms.__struct_fields__, *NOT_IN_ACCESS_LOGS, *IN_RECEIPTS]
    assert sorted(classified) == sorted(GrantRequest.__struct_fields__)


@pytest.mark.parametrize("name", FIXED)
def test_neither_amendment_nor_approval_changes_a_fixed_term(scenario: Scenario, name: str) -> None:
    value, code = FIXED[name]
    assert scenario.codes(amendment(scenario, **{name: value})) == [code]
    assert name not in PartialApproval.__struct_fields__


def test_renewal_leaves_lifetime_terms_unchanged(scenario: Scenario) -> None:
    before = scenario.grant().lifetime_terms
    amend(scenario, valid_until_ms=START_MS + 2 * DAY_MS)
    assert scenario.grant().lifetime_terms == scenario.grant().get_terms(1) == before


def test_further_amendments_do_not_erase_the_first_version(scenario: Scenario) -> None:
    hill = (RowCondition("district", "=", ("Hill",)),)
    for _ in range(3):
        amend(scenario, fields=("person",), row_filter=hill, description="a", legal_reference="b")
    assert scenario.grant().lifetime_terms == CombinedTerms(("district", "person"), (), "", "")
    assert scenario.grant().get_terms(1).description == ""


def test_fields_that_were_never_approved_do_not_count(scenario: Scenario) -> None:
    grant_id = scenario.add_request()
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=("person",)))
    scenario.accept(amendment(scenario, grant_id=grant_id))
    scenario.accept(scenario.reply(PROVIDER, "refuse", grant_id, 2))
    assert scenario.grant(grant_id).lifetime_terms.fields == ("person",)


def test_grant_whose_purpose_left_the_vocabulary_can_only_be_narrowed() -> None:
    scenario = GovernanceScenario()
    purposes, legal_bases = (Term("dpv:PublicBenefit", None, ""),), (Term(LEGAL_BASIS, None, ""),)
    document = encode(Vocabulary("The city's", purposes, legal_bases))
    body = DocumentPublish("vocabulary")
    scenario.accept(scenario.sign(PROVIDER, "document.publish", body, document=document))
    scenario.pass_proposal(AdoptDocument("vocabulary", PROVIDER, sha256(document).digest()))
    renewal = amendment(scenario, valid_until_ms=START_MS + 2 * DAY_MS)
    assert scenario.codes(renewal) == ["unknown-purpose"]
    assert scenario.codes(amendment(scenario, modes=("lookup", "search"))) == ["unknown-purpose"]
    amend(scenario, fields=("person",))
