"""Reading resident numbers as other systems spell them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.identifiers import NumberFormat, derive_identifier, remove_prefix
from contracts.catalogue import SourceField

CHINA = NumberFormat(("[1-9][0-9]{16}[0-9X]",))
NETHERLANDS = NumberFormat(("[0-9]{9}",))
ESTONIA = NumberFormat(("[1-8][0-9]{10}",), "EE###########")
BRAZIL = NumberFormat(("[0-9]{11}",), "###.###.###-##")
AMBIGUOUS = NumberFormat(("[0-9]{2}", "[0-9]{3}", "[aAbB]{2}"))


@pytest.mark.parametrize(
    ("number_format", "stored", "official"),
    [
        (CHINA, "\u300011010519491231002x ", "11010519491231002X"),
        (CHINA, "1101051949123100", None),
        (NETHERLANDS, "12345672", "012345672"),
        (NETHERLANDS, "0", None),
        (NETHERLANDS, "", None),
        (NETHERLANDS, "\uff11" * 9, None),
        (NETHERLANDS, "0123.45.672", None),
        (ESTONIA, "EE38001085718", "38001085718"),
        (ESTONIA, "LT38001085718", None),
        (BRAZIL, "012.345.678-90", "01234567890"),
        (AMBIGUOUS, "7", None),
        (NumberFormat(("S[0-9]",)), "\u017f1", None),
        (NumberFormat(()), "", None),
    ],
)
def test_only_a_unique_reading_is_accepted(
    number_format: NumberFormat, stored: str, official: str | None
) -> None:
    assert number_format.parse(stored) == official


@pytest.mark.parametrize("number_format", [CHINA, NETHERLANDS, ESTONIA, BRAZIL, AMBIGUOUS])
@given(data=st.data())
def test_two_numbers_share_no_spelling(number_format: NumberFormat, data: st.DataObject) -> None:
    numbers = st.from_regex("|".join(number_format.patterns), fullmatch=True)
    number = data.draw(numbers)
    spellings = number_format.list_spellings(number)
    assert {number, number_format.spell(number)} <= set(spellings)
    for other in {data.draw(numbers), number.swapcase(), number[1:], f"0{number}"} - {number}:
        if number_format.is_official(other):
            assert set(spellings).isdisjoint(number_format.list_spellings(other))


@pytest.mark.parametrize("value", ["012345672", "a:012345672", "not-a-number:1"])
def test_equal_values_of_different_fields_are_different_subjects(value: str) -> None:
    fields = [
        SourceField("a", "text", "resident", NETHERLANDS.patterns),
        SourceField("a", "text", "local"),
        SourceField("b", "text", "local"),
    ]
    identifiers = {derive_identifier(field, value) for field in fields}
    assert len(identifiers) == 3
    assert set(map(remove_prefix, identifiers)) == {value}
