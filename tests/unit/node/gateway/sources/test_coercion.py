"""`coercion`: Unicode variants that normalize to a queried string."""

import unicodedata

import pytest

from node.gateway.sources.coercion import VARIANT_CHARACTERS_MAX, VARIANTS_MAX, unicode_variants


def test_all_variants_of_short_string_are_generated() -> None:
    found, is_complete = unicode_variants(["Zo\u00eb K"])
    assert is_complete
    assert set(found) == {"Zo\u00eb K", "Zoe\u0308 K", "Zo\u00eb \u212a", "Zoe\u0308 \u212a"}


@pytest.mark.parametrize(
    "texts", [["K" * 65_000], ["K" * 65_000 + "\u00eb"], ["\u00eb" * 60] * 1_000]
)
def test_variants_of_long_strings_are_bounded_and_include_original(texts: list[str]) -> None:
    found, is_complete = unicode_variants(texts)
    assert not is_complete
    assert len(found) <= VARIANTS_MAX * len(texts)
    assert sum(map(len, found)) <= 2 * VARIANT_CHARACTERS_MAX + sum(map(len, texts))
    assert set(texts) <= set(found)
    assert {unicodedata.normalize("NFC", each) for each in found} == set(texts)
