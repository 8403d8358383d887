"""`common.csv_text`: formula injection."""

import pytest

from common.csv_text import escape_csv_text


@pytest.mark.parametrize("prefix", ["", " ", "\0", " \x01"])
def test_formula_is_escaped_after_characters_that_a_spreadsheet_may_skip(prefix: str) -> None:
    assert escape_csv_text(f"{prefix}=1+1") == f"'{prefix}=1+1"
