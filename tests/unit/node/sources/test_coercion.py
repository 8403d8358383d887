"""`node.sources.coercion`: which texts are sent as one of those that a query names."""

import unicodedata

import pytest

from node.sources.coercion import VARIANT_CHARACTERS_MAX, VARIANTS_MAX, unicode_variants


def test_all_spellings_of_a_short_text_are_found() -> None:
    found, is_complete = unicode_variants(["Zo\u00eb K"])
    assert is_complete
    assert set(found) == {"Zo\u00eb K", "Zoe\u0308 K", "Zo\u00eb \u212a", "Zoe\u0308 \u212a"}


@pytest.mark.parametrize(
    "texts", [["K" * 65_000], ["K" * 65_000 + "\u00eb"], ["\u00eb" * 60] * 1_000]
)
def test_long_texts_have_few_spellings_and_stay_among_them(texts: list[str]) -> None:
    found, is_complete = unicode_variants(texts)
    assert not is_complete
    assert len(found) <= VARIANTS_MAX * len(texts)
    assert sum(map(len, found)) <= 2 * VARIANT_CHARACTERS_MAX + sum(map(len, texts))
    assert set(texts) <= set(found)
    assert {unicodedata.normalize("NFC", each) for each in found} == set(texts)
