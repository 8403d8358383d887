"""`common.csv_text`: formula injection, whatever the delimiter at which a file is split."""

import csv
from io import StringIO
from itertools import product

import pytest

from common.csv_text import format_csv_row


def read_cells(text: str, delimiter: str) -> list[str]:
    rows = csv.reader(StringIO(text, newline=""), delimiter=delimiter)
    return [cell for row in rows for cell in row]


@pytest.mark.parametrize("prefix", ["", " ", "\0", " \x01"])
def test_formula_is_escaped_after_characters_that_a_spreadsheet_may_skip(prefix: str) -> None:
    assert format_csv_row([f"{prefix}=1+1"]) == f"'{prefix}=1+1\r\n"


@pytest.mark.parametrize("delimiter", ",;\t")
def test_no_cell_is_a_formula_at_any_delimiter(delimiter: str) -> None:
    for characters in product(';\t\r\n", =a', repeat=4):
        text = "".join(characters)
        rows = [(text, "=1"), ("a", text), (-1, "2+f()"), ("a", f"{text}@f()"), (text,)]
        for cell in read_cells("".join(map(format_csv_row, rows)), delimiter):
            assert not cell.lstrip().startswith(("=", "+", "-", "@")), repr(text)


def test_harmless_values_are_unchanged() -> None:
    values = ["a; b", "a=b", 'say "a"', "one\r\ntwo", "2027-01-31", "住建局", -1, -0.5]
    assert read_cells(format_csv_row(values), ",") == list(map(str, values))
