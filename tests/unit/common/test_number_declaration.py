"""A declaration gives each resident number one spelling."""

import re

import pytest
from support.paths import PROJECT

from common.identifiers import NumberFormat
from common.number_declaration import find_declaration_error, list_ambiguous_patterns
from ledger.genesis import ResidentNumber


def find_error(*patterns: str) -> str | None:
    return find_declaration_error(ResidentNumber("ID number", patterns))


@pytest.mark.parametrize(
    ("patterns", "difference"),
    [
        ("[0-9]{9} [0-9]{8}", "leading zeros"),
        ("[0-9]{9} X[0-9] [1-9][0-9]{5}", "leading zeros"),
        ("[0-9]{8}[A-Z] [0-9]{7}-[a-z]", "leading zeros"),
        ("[0-9]{17}[0-9Xx]", "case"),
        ("[0-9]{17}[0-9X] [0-9]{17}x", "case"),
        ("[0-9]{11} [0-9]{3}[.][0-9]{3}[.][0-9]{3}-[0-9]{2}", "punctuation"),
        ("[0-9]{2}-[0-9] [0-9]-[0-9]{2}", "punctuation"),
        ("[0-9]{6}[-/][0-9]{4}", "punctuation"),
        ("[0-9]{6}[-+][0-9]{4} [0-9]{10}", "punctuation"),
    ],
)
def test_second_spelling_is_refused_in_any_order(patterns: str, difference: str) -> None:
    for order in (patterns.split(), reversed(patterns.split())):
        assert f"differ in {difference};" in str(find_error(*order))


@pytest.mark.parametrize(
    "patterns",
    [
        "[1-9][0-9]{16}[0-9X] [1-9][0-9]{14}",
        "[0-9]{8}[A-Z] [XYZ][0-9]{7}[A-Z]",
        "[0-9]{6}[-+A][0-9]{3}[0-9A-Y]",
        "[0-9]{6}-[0-9]{4} [0-9]{6}[+][0-9]{4}",
        "[1-6][0-9]{10} [1-8][0-9]{10}",
        "A1 a2",
    ],
)
def test_patterns_of_different_numbers_are_accepted(patterns: str) -> None:
    assert find_error(*patterns.split()) is None


@pytest.mark.parametrize("country", ["China", "Netherlands", "Estonia", "Brazil"])
def test_patterns_and_spellings_of_the_guide_fit_its_examples(country: str) -> None:
    guide = (PROJECT / "docs/guides/resident-numbers.md").read_text(encoding="utf-8")
    rows = "".join(line for line in guide.splitlines() if line.startswith(f"| {country} |"))
    pattern, official, stored, *spelling = re.findall("`(.+?)`", rows)
    assert find_error(pattern) is None
    assert NumberFormat((pattern,), *spelling).parse(stored) == official


@pytest.mark.parametrize(
    ("added", "spelling", "is_ambiguous"),
    [
        ("[A-Z]{2}[0-9]{11}", "EE###########", True),
        ("[a-z]{2}[0-9]{11}", "EE###########", True),
        ("[0-9]{6}-[0-9]{5}", "######-#####", True),
        ("[F-Z]{2}[0-9]{11}", "EE###########", False),
        ("EE9[0-9]{10}", "EE###########", False),
        ("[A-Z]{2}[0-9]{10}", "EE###########", False),
        ("[A-Z]{2}[0-9]{11}", "###########", False),
    ],
)
def test_pattern_that_a_spelling_can_produce(added: str, spelling: str, is_ambiguous: bool) -> None:
    found = list_ambiguous_patterns(("[1-8][0-9]{10}", added), spelling)
    assert found == ([added] if is_ambiguous else [])
