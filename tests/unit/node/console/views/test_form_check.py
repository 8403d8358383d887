"""`node.console.views.form_check`: matching form fields against dataset fields."""

import pytest

from node.console.views.form_check import FormField, tokenize


@pytest.mark.parametrize(
    ("wanted", "is_held"),
    [
        ("Date of birth", True),
        ("birth", True),
        ("出生日期", True),
        ("place of birth", False),
        ("", False),
        ("…", False),
    ],
)
def test_field_matches_if_dataset_field_contains_all_its_words(wanted: str, is_held: bool) -> None:
    meaning = "the date of birth (出生日期)"
    assert FormField(wanted, []).is_match(tokenize(f"born_on {meaning}"), meaning) is is_held
