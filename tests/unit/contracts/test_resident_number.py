"""The syntax of patterns, and votes on the resident number."""

import re
import string
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace
from support.factories import InMemoryConsortium, sign_in_issuer
from support.identifiers import RESIDENT_NUMBER

from contracts.consortium import check_genesis
from contracts.membership import AddIssuer, SetResidentNumber
from contracts.resident_number import get_resident_number, parse_pattern
from ledger.errors import Malformed
from ledger.genesis import ResidentNumber
from ledger.records import Record
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CITY, PROVIDER, description, offer

DUTCH = ResidentNumber("Citizen service number", ("[0-9]{9}",))
EXTENDED = replace(RESIDENT_NUMBER, patterns=("F[0-9]{9}", *RESIDENT_NUMBER.patterns))


def publication(governance: GovernanceScenario) -> Record:
    return governance.sign(PROVIDER, "dataset.publish", offer(), document=description())


@pytest.mark.parametrize(
    "pattern",
    [
        *(r"\d{9}", "[0-9]+", "[0-9]{8,9}", "1?", "1|2", "(1)", "^1$", "1.", "[^0]", "[]", "[0-9"),
        *("a:1", "[:]", "[0-z]", "[9-0]", "1 2", "1\n", "é", "1{0}", "1{2}{2}", "{2}", "1{65}"),
    ],
)
def test_invalid_pattern_is_refused_in_genesis_and_proposal(pattern: str) -> None:
    number = replace(DUTCH, patterns=(pattern,))
    with pytest.raises(Malformed, match="is invalid"):
        check_genesis(replace(CITY.genesis_file.genesis, resident_number=number))
    governance = GovernanceScenario(with_grant=False)
    proposal = governance.proposal(SetResidentNumber(number))
    assert governance.codes(proposal) == ["invalid-resident-number"]


@given(st.text("09AZaz-+*./_", min_size=1, max_size=6))
@example("0-9-A")
@example("0-9--")
@example("a--")
def test_class_allows_the_same_characters_as_a_regular_expression(items: str) -> None:
    with suppress(ValueError):
        [allowed] = parse_pattern(f"[{items}]")
        assert set(allowed) == set(re.findall(f"[{items}]", string.printable))


def test_resident_fields_and_issuers_are_refused_until_a_vote_declares_the_number() -> None:
    governance = GovernanceScenario(InMemoryConsortium(resident_number=None), with_grant=False)
    records = (publication(governance), governance.proposal(AddIssuer(PROVIDER, sign_in_issuer())))
    assert governance.codes(*records) == ["no-resident-number"] * 2
    governance.pass_proposal(SetResidentNumber(DUTCH))
    governance.accept(*records)


def test_unused_number_can_be_replaced() -> None:
    governance = GovernanceScenario(with_grant=False)
    governance.pass_proposal(SetResidentNumber(DUTCH))
    assert get_resident_number(governance.state) == DUTCH
    assert governance.codes(governance.proposal(SetResidentNumber(DUTCH))) == ["nothing-to-change"]


@pytest.mark.parametrize(
    "changed",
    [
        RESIDENT_NUMBER,
        replace(EXTENDED, title="Tax number"),
        replace(EXTENDED, translations=(("nl", "BSN"),)),
    ],
)
def test_used_number_can_only_get_further_patterns(changed: ResidentNumber) -> None:
    governance = GovernanceScenario()
    governance.pass_proposal(SetResidentNumber(EXTENDED))
    proposal = governance.proposal(SetResidentNumber(changed))
    assert governance.codes(proposal) == ["invalid-resident-number"]
    assert get_resident_number(governance.state) == EXTENDED


def test_publication_during_the_vote_prevents_a_replacement() -> None:
    governance = GovernanceScenario(with_grant=False)
    proposal_id = governance.open_almost_passed(SetResidentNumber(DUTCH))
    governance.accept(publication(governance))
    deciding = governance.ballot(governance.names[-1], proposal_id)
    assert governance.codes(deciding) == ["invalid-resident-number"]
