"""`spreadsheets`: XLSX, XLS and ODS files."""

from datetime import date, datetime
from pathlib import Path
from typing import Any

import pytest
import xlsxwriter
from support.workbooks import KINDS, SheetContent, open_workbook, write_xlsx

from contracts.catalogue import Query, SourceField
from node.gateway.sources.base import Row, Source, SourceDataError


def read(source: Source, **types: Any) -> tuple[Row, ...]:
    fields = [SourceField(name, kind) for name, kind in types.items()]
    return source.read(fields=fields, query=Query(), rows_max=99, bytes_max=9999, timeout_s=30).rows


@pytest.mark.parametrize("kind", KINDS)
def test_typed_cells_between_header_and_footer(tmp_path: Path, kind: str) -> None:
    rows = [
        [None],
        [None, "Fees"],
        [None, "编号", "fee", "day", "seen", "paid"],
        [None, 38001010001, 1.234, date(2024, 1, 31), datetime(2024, 1, 31, 8, 15), True],  # noqa: DTZ001
        [None],
        [None, "007", "1.234", "01.02.2024", date(2024, 2, 1), False],
        [None, "Total", 9],
    ]
    layout = {"header_lines": 2, "footer_lines": 1, "columns": {"id": "编号"}}
    source = open_workbook(tmp_path, rows, kind, decimal_sign=",", dates="day-first", **layout)
    assert read(source, id="text", fee="decimal", day="date", seen="timestamp", paid="boolean") == (
        ("38001010001", "1.234", "2024-01-31", "2024-01-31T08:15:00", True),
        ("007", "1234", "2024-02-01", "2024-02-01T00:00:00", False),
    )


def test_float_noise_is_dropped_and_rounded_identifier_is_refused(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [["fee", "id"], [1.1 * 3, 110101199003077774]])
    assert read(source, fee="decimal") == (("3.3",),)
    for kind in ("text", "integer"):
        with pytest.raises(SourceDataError, match="a spreadsheet rounded"):
            read(source, id=kind)


def test_empty_and_repeated_names_affect_only_their_columns(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [[None, "a", "a", 2024], [1, 2, 3, 4]], columns={"b": "2024"})
    assert read(source, b="integer") == ((4,),)
    with pytest.raises(SourceDataError, match="2 columns have the name a"):
        read(source, a="integer")


def test_replaced_workbook_is_loaded_again(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [["a"], [1]])
    assert read(source, a="integer") == ((1,),)
    write_xlsx(tmp_path / "new.xlsx", SheetContent([["a"], [2]]))
    (tmp_path / "new.xlsx").rename(tmp_path / "t.xlsx")
    assert read(source, a="integer") == ((2,),)


@pytest.mark.slow
def test_one_of_several_sheets_must_be_declared(tmp_path: Path) -> None:
    with xlsxwriter.Workbook(tmp_path / "t.xlsx") as workbook:
        workbook.add_worksheet("Empty")
        workbook.add_worksheet("2025").write_column(0, 0, ["a", 5])
        huge = workbook.add_worksheet("Huge")
        huge.write("A1", "a")
        huge.write("XFD1048576", "b")
    assert read(open_workbook(tmp_path, None, sheet="2025"), a="integer") == ((5,),)
    for settings, reason in (
        ({}, 'several sheets; set sheet = "Empty" or "2025"'),
        ({"sheet": "2024"}, "no sheet 2024"),
        ({"sheet": "Empty"}, "row 1 has no column names"),
        ({"sheet": "Huge"}, "too large when unpacked"),
    ):
        with pytest.raises(SourceDataError, match=reason):
            open_workbook(tmp_path, None, **settings).check_access()


@pytest.mark.parametrize("kind", KINDS)
def test_truncated_workbook_is_refused(tmp_path: Path, kind: str) -> None:
    source = open_workbook(tmp_path, [["a"], *[[number] for number in range(999)]], kind)
    content = (tmp_path / f"t.{kind}").read_bytes()
    (tmp_path / f"t.{kind}").write_bytes(content[: len(content) // 2])
    with pytest.raises(SourceDataError, match="cannot be opened as a workbook"):
        source.check_access()
