"""`node.sources.spreadsheets`: XLSX, XLS and ODS files."""

from collections.abc import Sequence
from datetime import date, datetime
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
import xlsxwriter
import xlwt

from contracts.catalogue import Query, SourceField
from node.sources.base import Row, Source, SourceDataError
from node.sources.config import load_sources

Cells = Sequence[Sequence[Any]]


def write_xlsx(path: Path, rows: Cells) -> None:
    with xlsxwriter.Workbook(path, {"default_date_format": "dd.mm.yyyy"}) as workbook:
        sheet = workbook.add_worksheet("Data")
        for row, cells in enumerate(rows):
            for column, cell in enumerate(cells):
                if cell == "#N/A":
                    sheet.write_formula(row, column, "=NA()", None, cell)
                else:
                    sheet.write(row, column, cell)


def write_xls(path: Path, rows: Cells) -> None:
    workbook = xlwt.Workbook()
    sheet = workbook.add_sheet("Data")
    for row, cells in enumerate(rows):
        for column, cell in enumerate(cells):
            style = xlwt.easyxf(
                num_format_str="dd.mm.yyyy" if isinstance(cell, date) else "General"
            )
            sheet.write(row, column, cell, style)
    workbook.save(str(path))


def write_ods(path: Path, rows: Cells) -> None:
    def encode(cell: Any) -> str:
        if cell is None:
            return "<table:table-cell/>"
        if cell == "#N/A":
            attributes = '"string" office:string-value="" calcext:value-type="error"'
        elif isinstance(cell, bool):
            attributes = f'"boolean" office:boolean-value="{str(cell).lower()}"'
        elif isinstance(cell, date):
            attributes = f'"date" office:date-value="{cell.isoformat()}"'
        else:
            attributes = '"string"' if isinstance(cell, str) else f'"float" office:value="{cell}"'
        text = f"<text:p>{cell}</text:p>"
        return f"<table:table-cell office:value-type={attributes}>{text}</table:table-cell>"

    namespaces = " ".join(
        f'xmlns:{name}="urn:oasis:names:tc:opendocument:xmlns:{name}:1.0"'
        for name in ("office", "table", "text")
    )
    calcext = "urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0"
    body = "".join(f"<table:table-row>{''.join(map(encode, r))}</table:table-row>" for r in rows)
    with ZipFile(path, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest/>")
        archive.writestr(
            "content.xml",
            f'<office:document-content {namespaces} xmlns:calcext="{calcext}"><office:body>'
            f'<office:spreadsheet><table:table table:name="Data">{body}</table:table>'
            "</office:spreadsheet></office:body></office:document-content>",
        )


WRITERS = {"xlsx": write_xlsx, "xls": write_xls, "ods": write_ods}


def open_workbook(folder: Path, rows: Cells | None, kind: str = "xlsx", **settings: Any) -> Source:
    if rows is not None:
        WRITERS[kind](folder / f"t.{kind}", rows)
    table = {"kind": kind, "dataset": "d", "path": f"t.{kind}", **settings}
    [(_, source)] = load_sources({"t": table}, folder)
    return source


def read(source: Source, **types: Any) -> tuple[Row, ...]:
    fields = [SourceField(name, kind) for name, kind in types.items()]
    return source.read(fields=fields, query=Query(), rows_max=99, bytes_max=9999, timeout_s=30).rows


@pytest.mark.parametrize("kind", WRITERS)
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


@pytest.mark.parametrize("kind", ["xlsx", "ods"])
def test_error_cell_is_not_null_unless_declared(tmp_path: Path, kind: str) -> None:
    rows = [["name", "age"], ["Anna", 1], ["Zoe", "#N/A"]]
    with pytest.raises(SourceDataError, match="cell B3 has an error"):
        read(open_workbook(tmp_path, rows, kind), age="integer")
    source = open_workbook(tmp_path, rows, kind, null_values=["#N/A"])
    assert read(source, age="integer") == ((1,), (None,))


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
    write_xlsx(tmp_path / "new.xlsx", [["a"]])
    (tmp_path / "new.xlsx").rename(tmp_path / "t.xlsx")
    assert read(source, a="integer") == ()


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
        ({"sheet": "Huge"}, "spans more than"),
    ):
        with pytest.raises(SourceDataError, match=reason):
            open_workbook(tmp_path, None, **settings).probe()


@pytest.mark.parametrize("kind", WRITERS)
def test_truncated_workbook_is_refused(tmp_path: Path, kind: str) -> None:
    source = open_workbook(tmp_path, [["a"], *[[number] for number in range(999)]], kind)
    content = (tmp_path / f"t.{kind}").read_bytes()
    (tmp_path / f"t.{kind}").write_bytes(content[: len(content) // 2])
    with pytest.raises(SourceDataError, match="cannot be opened as a workbook"):
        source.probe()
