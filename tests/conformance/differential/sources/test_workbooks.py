"""Sheets that other libraries wrote, compared with the written values and with calamine."""

import re
import tempfile
from datetime import date, datetime
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
import xlsxwriter
from hypothesis import given
from hypothesis import strategies as st
from python_calamine import CalamineWorkbook
from support.source_values import (
    ODD_TEXTS,
    TEXTS,
    Row,
    check_refused,
    check_values,
    decimals,
    make_fields,
    tables,
    trim,
    with_codes,
)
from support.workbooks import ERROR, KINDS, Formatted, Formula, OdsCell, SheetContent, open_workbook

from node.admin.server.source_monitor import find_source_errors

pytestmark = pytest.mark.slow

each_kind = pytest.mark.parametrize("kind", KINDS)

NAMES = ("id", "v")
TEXT, NUMBER = make_fields(id="text", v="text"), make_fields(id="text", v="decimal")
ROWS = [("Mueller", 1), ("Meier", 2)]


def fits_xml(text: str) -> bool:
    return not re.search("[\0-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]", text)


def check_column(folder: Path, kind: str, pairs: list[tuple[Any, str]]) -> None:
    """Require that each cell arrives as the text beside it."""
    source = open_workbook(folder, [NAMES, *with_codes([cell] for cell, _ in pairs)], kind)
    check_values(source, TEXT, with_codes([text] for _, text in pairs))


@pytest.mark.interop
@given(
    kind=st.sampled_from(KINDS),
    is_1904=st.booleans(),
    rows=tables(
        TEXTS.filter(fits_xml).filter(lambda text: not text.startswith("\ufeff")),  # calamine
        st.integers(1 - 10**15, 10**15 - 1),
        decimals(15, 6).map(float),
        st.booleans(),
        st.dates(date(1904, 1, 2)),
    ),
)
def test_cells_arrive_as_calamine_reads_them(kind: str, is_1904: bool, rows: list[Row]) -> None:
    fields = make_fields(id="text", a="text", b="integer", c="decimal", d="boolean", e="date")
    content = SheetContent([[field.name for field in fields], *rows], is_1904=is_1904)
    with tempfile.TemporaryDirectory() as folder:
        source = open_workbook(Path(folder), content, kind)
        with CalamineWorkbook.from_path(f"{folder}/t.{kind}") as workbook:
            _, *cells = workbook.get_sheet_by_index(0, load_merged_cells=False).to_python()
        types = (str, str, int, float, bool, lambda day: day)
        truth = [
            [
                None if trim(cell) == "" else to_type(trim(cell))
                for to_type, cell in zip(types, row, strict=True)
            ]
            for row in cells
        ]
        check_values(source, fields, truth, searched_rows=1)


@each_kind
def test_text_keeps_its_spelling(tmp_path: Path, kind: str) -> None:
    texts = [text for text in ODD_TEXTS if text and (kind != "ods" or fits_xml(text))]
    check_column(
        tmp_path, kind, [(text, trim(text) or None) for text in [*texts, "_x000D_", "_x005F_"]]
    )


@each_kind
def test_format_spells_a_code_but_does_not_change_a_quantity(tmp_path: Path, kind: str) -> None:
    codes = [
        Formatted(123, "00000", "00123"),
        Formatted(123456, "00000", "123456"),
        Formatted(0, "00", "00"),
        Formatted(1.1, "00.00", "01.10"),
        Formatted(12345678, r"000\-00\-0000", "012-34-5678"),
        Formatted(123456789, '0#" "##" "##" "##" "##', "01 23 45 67 89"),
        Formatted(7, '"A"000', "A007"),
    ]
    quantities = [
        Formatted(0.125, "0%", "13%"),
        Formatted(1234.567, '#,##0.00" days"', "1,234.57 days"),
        Formatted(1234, r"[Red]#\ ##0", "1 234"),
        Formatted(1.5, "00", "02"),
    ]
    pairs = [(each, each.shown) for each in codes]
    check_column(tmp_path, kind, pairs + [(each, str(each.value)) for each in quantities])


@pytest.mark.parametrize("kind", ["xlsx", "xls"])
def test_dates_times_and_durations(tmp_path: Path, kind: str) -> None:
    days = [date(1900, 1, 2), date(1900, 2, 28), date(1900, 3, 1), date.max]
    pairs: list[tuple[Any, str]] = [
        *((day, day.isoformat()) for day in days),
        (datetime.fromisoformat("2024-01-31T23:59:59"), "2024-01-31T23:59:59"),
        (Formatted(45322, '[$-804]yyyy"年"m"月"d"日";@'), "2024-01-31"),
        (Formatted(0, "h:mm"), "00:00:00"),
        (Formatted(0.75, "h:mm AM/PM"), "18:00:00"),
        (Formatted(1, "h:mm"), "24:00:00"),
        (Formatted(1.5 + 0.25 / 86400, "[h]:mm:ss.00"), "36:00:00.250000"),
    ]
    check_column(tmp_path, kind, pairs)


def test_rich_text_phonetic_guides_and_chinese_date_formats(tmp_path: Path) -> None:
    with xlsxwriter.Workbook(tmp_path / "plain.xlsx") as workbook:
        sheet = workbook.add_worksheet()
        sheet.write_row("A1", NAMES)
        sheet.write_rich_string("A2", "東", workbook.add_format({"bold": True}), "京")
        sheet.write("B2", 45322, workbook.add_format({"num_format": 31}))
    guide = '<rPh sb="0" eb="1"><t>トウ</t></rPh></si>'.encode()
    with ZipFile(tmp_path / "plain.xlsx") as plain, ZipFile(tmp_path / "t.xlsx", "w") as guided:
        for name in plain.namelist():
            guided.writestr(name, plain.read(name).replace(b"</si>", guide))
    check_values(open_workbook(tmp_path, None), TEXT, [("東京", "2024-01-31")])


def test_ods_whitespace_comments_and_durations(tmp_path: Path) -> None:
    text = OdsCell(
        'office:value-type="string"',
        "<office:annotation><text:p>private</text:p></office:annotation><text:p>a"
        '<text:s text:c="2"/><text:span>b<text:tab/></text:span>c<text:line-break/>d</text:p>',
    )
    duration = OdsCell('office:value-type="time" office:time-value="PT36H00M00.25S"')
    untyped = OdsCell("", "<text:p>x</text:p>")
    pairs = [(text, "a  b\tc\nd"), (duration, "36:00:00.250000"), (untyped, "x")]
    check_column(tmp_path, "ods", [*pairs, (Formatted(1, "General", "TRUE"), "true")])


@each_kind
@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (SheetContent([NAMES, ROWS[0], [None, 2]], [(1, 0, 2, 0)]), "A2:A3 are merged; unmerge"),
        (SheetContent([NAMES, [None, "m", "f"]], [(0, 1, 0, 2)]), "B1:C1 are merged.*column_names"),
        (SheetContent([NAMES, *ROWS], hidden_row=2), "A3 is hidden"),
        ([NAMES, ["a", 1, None, "Mueller"]], "D2 is in a column without a name"),
        ([[*NAMES, None, "x", "y"], ["a", 1, None, "b", 2], ["c", 3]], "D1 .* second table"),
        ([NAMES, *ROWS, [], ["Towns"], ["town", "area"], ["c", 3]], "A6 .* second table"),
        ([NAMES, [None, "km2"], *ROWS], "B2 .* second row of headings"),
        ([NAMES, *ROWS, NAMES, ["c", 3]], "line 4 repeats the column names"),
    ],
)
def test_other_than_a_grid_is_refused(tmp_path: Path, kind: str, content: Any, reason: str) -> None:
    source = open_workbook(tmp_path, content, kind)
    check_refused(source, TEXT[:1], match=f"^(?!.*Mueller).*{reason}", routes=["query"])


@pytest.mark.parametrize("kind", ["xlsx", "ods"])
@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ([NAMES, *ROWS, [None, Formula("SUM(B2:B3)", 3)]], "B4 is a total"),
        ([NAMES, *ROWS, ["North", Formula("B2+B3", 3)]], "B4 is a total"),
        ([NAMES, ["North", Formula("SUBTOTAL(9,B3:B4)", 3)], *ROWS], "B2 is a total"),
        ([NAMES, ["a", Formula("1+1")]], "B2 has a formula without a saved value"),
    ],
)
def test_total_or_uncalculated_formula_is_refused(
    tmp_path: Path, kind: str, content: Any, reason: str
) -> None:
    source = open_workbook(tmp_path, content, kind)
    check_refused(source, NUMBER, match=f"{reason}|a cell with an error", routes=["query"])
    assert re.search(reason, str(*find_source_errors("t", source, tuple(NUMBER))))


def test_totals_row_of_a_table_is_refused(tmp_path: Path) -> None:
    columns = [{"header": "id"}, {"header": "v", "total_function": "sum", "total_value": 3}]
    with xlsxwriter.Workbook(tmp_path / "t.xlsx") as workbook:
        table = {"data": ROWS, "columns": columns, "total_row": True}
        workbook.add_worksheet().add_table("A1:B4", table)
    check_refused(open_workbook(tmp_path, None), NUMBER, match="A4 is a total")


@each_kind
@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ([NAMES, ["a", ERROR]], "B2 has an error"),
        ([NAMES, ["a", 1234567890123456]], "B2 has a number that a spreadsheet rounded"),
        (SheetContent([NAMES, ["a", 1]], hidden_column=1), "B1 is hidden"),
    ],
)
def test_fault_blocks_only_its_column(tmp_path: Path, kind: str, content: Any, reason: str) -> None:
    source = open_workbook(tmp_path, content, kind)
    check_refused(source, NUMBER, match=f"{reason}|a cell with an error")
    assert reason in source.sample(NUMBER)["v"].message
    check_values(source, NUMBER[:1], [["a"]], routes=["query"])


@pytest.mark.parametrize("days", [-1, 0, 60, 20240131])
def test_date_outside_the_calendar_is_refused(tmp_path: Path, days: int) -> None:
    source = open_workbook(tmp_path, [NAMES, ["a", Formatted(days, "yyyy-mm-dd")]])
    check_refused(source, TEXT, match="a cell with an error", routes=["query"])
    assert "B2 has a date outside" in source.sample(TEXT)["v"].message


@each_kind
def test_printed_report_is_served(tmp_path: Path, kind: str) -> None:
    rows = [["Fees"], ["id", None, "v"], ["a", None, 1], [], ["b", None, ERROR], ["Source: us"]]
    content = SheetContent(rows, [(0, 0, 0, 2), (2, 0, 2, 1), (5, 0, 5, 2)], hidden_row=3)
    settings = {"header_lines": 1, "footer_lines": 1, "null_values": [ERROR]}
    source = open_workbook(tmp_path, content, kind, **settings)
    check_values(source, NUMBER, [("a", 1.0), ("b", None)])


@pytest.mark.parametrize("kind", ["xlsx", "ods"])
def test_other_formulas_have_their_saved_value(tmp_path: Path, kind: str) -> None:
    formulas = ["SUM(C2:D2)", "B2+1", "SUM(B3,C4)", "SUM(C2:C5)", "100-SUM(B2:B5)"]
    check_column(tmp_path, kind, [(Formula(text, 5), "5") for text in formulas])
