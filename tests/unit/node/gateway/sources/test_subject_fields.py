"""`subject_fields`: cells that are no resident numbers, and numbers that a column cannot hold."""

from decimal import Decimal
from pathlib import Path

import pytest
from support.json_api import serve
from support.workbooks import open_workbook

from contracts.catalogue import QueryRefused, SourceField
from node.gateway.sources.base import Notations

PERSON = SourceField("person", "text", "resident", ("[0-9]{4}", "[1-9][0-9]{17}"))
PATIENT = SourceField("person", "text", "local")


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        *((each, "0070") for each in (70, 70.0, Decimal("70.00"), Decimal("7E+1"), b"70", "\t70")),
        (Decimal("990000198009000017.0"), "990000198009000017"),
        (990000198009000017.0, "9.900001980090001e+17"),
        (Decimal("9.90000198009E+17"), "9.90000198009E+17"),
        (Decimal("1E+999999999"), "1E+999999999"),
        ("9.9E+17", "9.9E+17"),
        (70.5, "70.5"),
        (float("nan"), "nan"),
        (0, "0"),
        (True, "True"),
        (" unknown", " unknown"),
        (b"\xff", r"\xff"),
        ("\ud800", r"\ud800"),
    ],
    ids=ascii,
)
def test_cell_is_a_resident_number_or_stays_as_stored(cell: object, expected: str) -> None:
    assert Notations(may_be_rounded=True).convert(PERSON, cell) == expected


def test_number_whose_zeros_cannot_be_restored_is_refused(tmp_path: Path) -> None:
    field = PERSON._replace(patterns=("[0-9]{2}", "[0-9]{4}"))
    source = open_workbook(tmp_path, [["person"], [70]])
    assert serve(source, [field], person="70") == [("70",)]
    with pytest.raises(QueryRefused, match="cannot represent this resident number"):
        serve(source, [field], person="0070")


def test_sheet_may_keep_leading_zeros_as_text_among_numbers(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [["person"], [7], ["007"]])
    assert serve(source, [PATIENT], person="007") == [("007",)]
    assert serve(source, [PATIENT], person="7") == [("7",)]


def test_spelling_must_fit_the_resident_number(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [["person"], ["00-70"]], spelling="##-#")
    assert "one # for each character" in source.sample([PERSON])["person"].message
