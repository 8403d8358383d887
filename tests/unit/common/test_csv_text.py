"""`common.csv_text`: formula injection, whatever the delimiter at which a file is split."""

import csv
from io import StringIO
from itertools import product

import pytest

from common.csv_text import format_csv_row, has_formula, may_have_formula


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


@pytest.mark.parametrize(
    "cell",
    [
        *("=1+1", "+1+1", "-2+3", "@SUM(A1)", "-A1", "+cmd|' /C calc'!A0", "-1,2+f()", "＝1"),
        *(" =1", "\t=1", "\r=1", "\0=1", '"=1', "a;=1", "a\n@f()", "-1\n=1", "+49 30 1+f()"),
    ],
)
def test_formula_is_found(cell: str) -> None:
    assert has_formula([["a", "b"], ["a", cell]]) and has_formula([[cell, "a"]])
    assert may_have_formula(f"a,{cell}")


@pytest.mark.parametrize(
    "cell",
    [
        *("-12", "-0.50", "-1.234,50", "-1e-5", "+5", "-3.5%", "-$4", "-", "--", "", "a=b"),
        *("+49 30 1234567", "+1 (555) 123-4567 ext. 8", "+86-10-1234; +86-10-5678", "a@b.example"),
    ],
)
def test_numbers_and_telephone_numbers_are_no_formulas(cell: str) -> None:
    assert not has_formula([[cell, "Ada (Smith)", cell], [cell, "2024-01-31", "Ada"]])


def test_cells_that_a_spreadsheet_joins_into_a_formula_are_found() -> None:
    assert has_formula([["-1", "2+f()"]]) and not has_formula([["a", "2+f()"]])


def test_address_after_a_negative_number_is_no_formula() -> None:
    assert not has_formula([["-5", "12 High St", "child(ren)"]])
    for cell in ("2 + f()", "2 +A1 f()", "2 f()", "2*'a b'!A1+f()", "2 A1:f()", "2 High St+f()"):
        assert has_formula([["-5", cell]]), cell
