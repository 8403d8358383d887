"""Purposes and legal bases in words."""

from typing import Any

import pytest

from cli.client import Client
from cli.output import CommandError
from cli.terms import resolve_exchange_purpose, resolve_term
from contracts.vocabularies import DEFAULT_TERMS, term_title

PURPOSES = (*DEFAULT_TERMS.purposes, "city:PublicBenefit", "city:SocialHousing")


class FakeClient(Client):
    """A node with a vocabulary of its own, and one grant."""

    def __init__(self, granted: str = "", *, is_application: bool = False) -> None:
        self.granted, self.is_application = granted, is_application

    def get(self, path: str, **parameters: Any) -> Any:
        if path != "/v1/vocabulary":
            return {"purpose": self.granted}
        if self.is_application:
            raise CommandError("wrong role", "Use another token.", code="wrong-role")
        return {
            "purposes": PURPOSES,
            "legal_bases": DEFAULT_TERMS.legal_bases,
            "translations": {"city:SocialHousing": {"zh-Hans": "保障性住房"}},
        }


def test_every_title_that_is_shown_is_accepted() -> None:
    for term in set(PURPOSES) - {"city:PublicBenefit", "dpv:PublicBenefit"}:
        assert resolve_term(FakeClient(), "purpose", term_title(term)) == term
    for term in DEFAULT_TERMS.legal_bases:
        assert resolve_term(FakeClient(), "legal basis", term_title(term)) == term


@pytest.mark.parametrize("text", ["social-housing", "保障性住房", "city:SocialHousing"])
def test_other_spellings_are_accepted(text: str) -> None:
    assert resolve_term(FakeClient(), "purpose", text) == "city:SocialHousing"


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("Public benefit", "dpv:PublicBenefit or city:PublicBenefit"),
        ("socal housing", 'Did you mean "Social housing"'),
        ("", '"Service provision", '),
    ],
)
def test_unclear_purpose_is_refused_with_the_choices(text: str, remedy: str) -> None:
    with pytest.raises(CommandError) as raised:
        resolve_term(FakeClient(), "purpose", text)
    assert remedy in raised.value.remedy


@pytest.mark.parametrize("granted", ["city:PublicBenefit", "city:NoLongerListed"])
def test_exchange_prefers_the_purpose_of_its_grant(granted: str) -> None:
    client = FakeClient(granted, is_application=True)
    assert resolve_exchange_purpose(client, "ab", term_title(granted)) == granted


def test_exchange_never_substitutes_the_purpose_of_its_grant() -> None:
    granted = "dpv:PublicBenefit"
    other = resolve_exchange_purpose(FakeClient(granted), "ab", "Social housing")
    assert other == "city:SocialHousing"
    with pytest.raises(CommandError, match='the grant is for "Public benefit"'):
        resolve_exchange_purpose(FakeClient(granted, is_application=True), "ab", "Social housing")


def test_denial_names_the_purpose_in_words(capsys: pytest.CaptureFixture[str]) -> None:
    CommandError("the grant is for dpv:PublicBenefit", "Use it.", code="purpose-mismatch").show()
    assert 'the grant is for "Public benefit"' in capsys.readouterr().err
