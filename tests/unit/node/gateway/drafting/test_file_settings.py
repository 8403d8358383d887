"""`file_settings`: with the suggested settings, a file yields the right rows."""

from pathlib import Path
from typing import Any

import pytest
import xlsxwriter

from contracts.catalogue import Query, SourceField
from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.file_settings import suggest_settings
from node.gateway.drafting.questions import AmbiguousSetting, DeclarationRequired

STATISTICS = (
    "数据库：示例\n指标：示例\n时间：2024\n"
    "地区,人口,面积\n甲市,120,30.5\n乙市,-,70\n"
    "注：示例。\n数据来源：示例\n\n"
)


def propose(path: Path, **given: Any) -> tuple[dict[str, Any], list[dict[str, Any]], list[Any]]:
    """Return the suggested settings, the drafted fields and the rows."""
    settings, source, _ = suggest_settings(
        {"dataset": "a", "path": path.name, **given}, path.parent
    )
    draft = infer_draft(source, "a", settings.get("columns", {}))
    fields = [SourceField(each["name"], each["type"]) for each in draft.offer["fields"]]
    read = source.read(
        fields=fields, query=Query(limit=1000), rows_max=10**5, bytes_max=10**8, timeout_s=60
    )
    return settings, draft.offer["fields"], list(read.rows)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "encoding", "rows"),
    [
        (
            "id_number,postcode,phone\n990101199003070011,80331,+49891234\n",
            "ascii",
            [("990101199003070011", "80331", "+49891234")],
        ),
        (
            "id,name\n1,张三\n2,李四\n3,买买提·艾力\n",
            "gbk",
            [("1", "张三"), ("2", "李四"), ("3", "买买提·艾力")],
        ),
        (
            "Fees;;\n\nday;fee;note\n31.01.2024;1.234,5;a, b\n01.02.2024;;c\n;;\nSource: us;;\n",
            "utf-8-sig",
            [("2024-01-31", "1234.5", "a, b"), ("2024-02-01", None, "c")],
        ),
        ("day\tfee\n01/31/2024\t2.5\n", "utf-16", [("2024-01-31", "2.5")]),
        (
            "name,age,pet\nA,1,cat\nB,2,dog\nC,,\n",
            "ascii",
            [("A", 1, "cat"), ("B", 2, "dog"), ("C", None, None)],
        ),
        ("A1;1\nB2;2\n", "ascii", [("A1", 1), ("B2", 2)]),
        ("town,2020-01-22,,\nA,1,,\n", "ascii", [("A", 1)]),
        ("name\nAda Example\nBo Example\n", "ascii", [("Ada Example",), ("Bo Example",)]),
        ('[{"zip": 80331, "size": 1.234}]', "ascii", [("80331", "1.234")]),
    ],
)
def test_suggested_settings_read_the_rows(
    tmp_path: Path, text: str, encoding: str, rows: list[Any]
) -> None:
    (tmp_path / "a.txt").write_bytes(text.encode(encoding))
    given = {"encoding": encoding} if encoding == "gbk" else {}  # too little text to be sure
    assert propose(tmp_path / "a.txt", **given)[2] == rows


def test_statistics_export_loses_its_notes_and_keeps_its_headings(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_bytes(STATISTICS.encode("gb18030"))
    settings, fields, rows = propose(tmp_path / "a.csv", encoding="gb18030", null_values=["-"])
    assert (settings["header_lines"], settings["footer_lines"]) == (3, 2)
    assert [(field["name"], field["title"]) for field in fields] == [
        ("column_1", "地区"),
        ("column_2", "人口"),
        ("column_3", "面积"),
    ]
    assert rows == [("甲市", 120, "30.5"), ("乙市", None, "70")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "first_choice", "second_choice"),
    [
        ("town,0,1\nA,5,6\n", [("A", 5, 6)], [("town", 0, 1), ("A", 5, 6)]),
        ("Ada,Rome\nBo,Rome\n", [("Bo", "Rome")], [("Ada", "Rome"), ("Bo", "Rome")]),
        ("ISO\n" + "EST\n" * 10, [("EST",)] * 10, [("ISO",), *[("EST",)] * 10]),
        ("town,n,n\nA,5,6\n", [("A", 5, 6)], [("A",)]),
        ("name,\nAda,\nBo,moved\n", [], [("Ada", None), ("Bo", "moved")]),
    ],
)
def test_doubtful_column_names_are_not_guessed(
    tmp_path: Path, text: str, first_choice: list[Any], second_choice: list[Any]
) -> None:
    (tmp_path / "a.csv").write_text(text)
    with pytest.raises(DeclarationRequired) as stop:
        propose(tmp_path / "a.csv")
    outcomes = [
        propose(tmp_path / "a.csv", may_be_empty=True, **each)[2]
        for each in stop.value.choices.values()
    ]
    assert outcomes == [first_choice, second_choice]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cell", "setting", "answer", "value"),
    [("01/02/2024", "dates", "day-first", "2024-02-01"), ("1.250", "decimal_sign", ",", "1250")],
)
def test_ambiguous_notation_is_not_guessed(
    tmp_path: Path, cell: str, setting: str, answer: str, value: str
) -> None:
    (tmp_path / "a.csv").write_text(f"a;b;c;d\nA;{cell};0,5;31/01/2024\n")
    with pytest.raises(AmbiguousSetting, match=setting):
        propose(tmp_path / "a.csv")
    assert propose(tmp_path / "a.csv", **{setting: answer})[2][0][1] == value


def test_table_is_found_in_a_workbook(tmp_path: Path) -> None:
    with xlsxwriter.Workbook(tmp_path / "a.xlsx") as workbook:
        workbook.add_worksheet("Cover").write(0, 0, "Made up")
        sheet = workbook.add_worksheet("Towns")
        rows = [["Towns"], [], ["PLZ", "area"], [80331, 1.234], [10115, "."], ["Source: us"]]
        for number, row in enumerate(rows):
            sheet.write_row(number, 0, row)
    settings, _, read = propose(tmp_path / "a.xlsx", null_values={"area": ["."]})
    assert (settings["kind"], settings["sheet"]) == ("xlsx", "Towns")
    assert read == [("80331", "1.234"), ("10115", None)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "header_lines", "first"),
    [
        ("apteegid150220.csv", 2, ("106", "Abja Apteek")),
        ("lisakoodidadditionalcodes.csv", None, ("Q001", "Diislikütus")),
        ("meetmedmeasures.csv", None, ("I", "2204298000")),
    ],
)
def test_files_of_estonian_public_bodies(
    external_data: Path, name: str, header_lines: int | None, first: tuple[str, str]
) -> None:
    path = external_data / "data" / "estonia-opendata" / "downloads" / name
    given = {}
    if name == "apteegid150220.csv":  # only two words tell its encoding from ISO 8859-4
        with pytest.raises(AmbiguousSetting) as question:
            propose(path)
        given["encoding"] = next(iter(question.value.choices))
        assert given["encoding"] == "cp1257"
    settings, _, rows = propose(path, **given)
    assert (settings.get("header_lines"), rows[0][:2]) == (header_lines, first)
