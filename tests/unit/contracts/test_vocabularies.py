"""Tests for the vocabularies of purposes and legal bases."""

import msgspec
import pytest

from common.i18n import Language
from contracts.state import adopted_document_key
from contracts.vocabularies import (
    DEFAULT_TERMS,
    ApplicationTitle,
    Term,
    Terms,
    Vocabulary,
    find_vocabulary_refusal,
    get_current_terms,
    keep_consent_bases,
    parse_vocabulary,
    term_names,
)
from ledger.codec import encode
from ledger.errors import Malformed
from unit.contracts.harness import CONSUMER, LEGAL_BASIS, PURPOSE, Scenario, grant_request

CITY = Vocabulary(
    title="The city's",
    purposes=(
        Term("city:SocialHousing", "dpv:ServiceProvision", "flats for those who need them"),
        Term("dpv:ServiceProvision", None, "provision of a service"),
    ),
    legal_bases=(Term("dpv:LegalObligation", None, "a law demands it"),),
)
RENT_ALLOWANCE = ApplicationTitle("housing", "rent-allowance", (("zh-Hans", "房租补贴"),))


def test_data_privacy_vocabulary_is_default() -> None:
    assert get_current_terms({}) == DEFAULT_TERMS
    for names in (DEFAULT_TERMS.purposes, DEFAULT_TERMS.legal_bases):
        assert list(names) == sorted(set(names))
    assert find_vocabulary_refusal({}, purpose=PURPOSE, legal_basis=LEGAL_BASIS) is None
    known = Vocabulary(
        "DPV",
        tuple(Term(name, None, "") for name in DEFAULT_TERMS.purposes),
        tuple(Term(name, None, "") for name in DEFAULT_TERMS.legal_bases),
    )
    assert term_names(parse_vocabulary(encode(known))) == DEFAULT_TERMS


def test_adopted_vocabulary_replaces_terms_but_not_in_existing_grants(scenario: Scenario) -> None:
    old = scenario.add_grant(purpose="dpv:PublicBenefit")
    view = scenario.state | {adopted_document_key("vocabulary"): encode(term_names(CITY))}
    assert get_current_terms(view) == Terms(
        ("city:SocialHousing", "dpv:ServiceProvision"), ("dpv:LegalObligation",)
    )
    refusal = find_vocabulary_refusal(view, purpose="dpv:PublicBenefit", legal_basis=LEGAL_BASIS)
    assert refusal is not None
    assert refusal.code == "unknown-purpose"
    assert (
        find_vocabulary_refusal(view, purpose="city:SocialHousing", legal_basis=LEGAL_BASIS) is None
    )
    assert scenario.grant(old).request.purpose == "dpv:PublicBenefit"


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({"purposes": ()}, "length"),
        ({"purposes": tuple(reversed(CITY.purposes))}, "sorted"),
        ({"purposes": CITY.purposes[:1]}, "unknown broader term"),
        ({"legal_bases": (Term("dpv:Consent", "dpv:Consent", ""),)}, "its own broader term"),
        ({"legal_bases": (Term("consent", None, ""),)}, "match"),
        ({"applications": (RENT_ALLOWANCE, RENT_ALLOWANCE)}, "sorted by department and name"),
    ],
)
def test_inconsistent_vocabulary_is_malformed(changes: dict, fault: str) -> None:
    assert parse_vocabulary(encode(CITY)) == CITY
    with pytest.raises(Malformed) as caught:
        parse_vocabulary(encode(msgspec.structs.replace(CITY, **changes)))
    assert fault in str(caught.value)


def test_request_combines_terms_with_free_text(scenario: Scenario) -> None:
    asked = grant_request(description="flats for families", legal_reference="Housing Act §12")
    record = scenario.sign(CONSUMER, "grant.request", asked)
    scenario.accept(record)
    known = scenario.grant(record.record_id).request
    assert (known.description, known.legal_reference) == ("flats for families", "Housing Act §12")


def test_adopted_vocabulary_keeps_translations_of_its_terms() -> None:
    housing = Term("city:SocialHousing", None, "", (("zh-Hans", "保障性住房"),))
    content = encode(term_names(Vocabulary("Ours", (housing,), CITY.legal_bases)))
    terms = get_current_terms({adopted_document_key("vocabulary"): keep_consent_bases({}, content)})
    assert Language("zh-Hans").format_term(housing.name, terms) == "保障性住房"
    assert Language("en").format_term(housing.name, terms) == "Social housing"


def test_vocabulary_whose_translations_do_not_fit_the_state_is_rejected() -> None:
    titles = (("zh-Hans", "房" * 200),)
    purposes = tuple(Term(f"city:T{number}", None, "", titles) for number in range(100, 220))
    with pytest.raises(Malformed, match="names and translations"):
        parse_vocabulary(encode(Vocabulary("Ours", purposes, CITY.legal_bases)))


def test_application_has_its_title_only_in_its_own_department() -> None:
    terms = term_names(msgspec.structs.replace(CITY, applications=(RENT_ALLOWANCE,)))
    chinese, english, names = Language("zh-Hans"), Language("en"), ["rent-allowance", "other"]
    assert chinese.format_applications("housing", names, terms) == "房租补贴、other"
    assert chinese.format_applications("health", names, terms) == "rent-allowance、other"
    assert english.format_applications("housing", names, terms) == "rent-allowance, other"
