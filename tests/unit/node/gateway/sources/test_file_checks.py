"""`file_checks`: each later edition gives the clean file's rows, or an error that names the cause.

A seeded register is published as `dataset add` would, in each format. It is then replaced by the
editions that people save, and read by lookups, searches and exports.
"""

import csv
import io
import json
import random
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, get_args

import duckdb
import pytest
import xlsxwriter
from support import workbooks
from support.source_values import Route, read_rows

from cli.file_source import plan_source
from cli.prompts import Prompter
from contracts.catalogue import SourceField
from node.admin.server.source_monitor import find_source_errors
from node.gateway.sources.base import Source, SourceDataError
from node.gateway.sources.config import load_sources
from node.gateway.sources.file_tables import SPREADSHEET_KINDS, FileKind

SEED = 109
KINDS = get_args(FileKind)
GRIDS = ("csv", *SPREADSHEET_KINDS)
FIELDS = (
    SourceField("number", "text", "resident", ("[0-9]{9}",)),
    SourceField("permit", "text", "local"),
    SourceField("street", "text"),
    SourceField("diagnosis", "text"),
    SourceField("district", "text"),
    SourceField("born", "date"),
    SourceField("income", "decimal"),
    SourceField("protected", "boolean"),
)
NAMES = [field.name for field in FIELDS]
GERMAN = ["Nummer", "Ausweis", "Straße", "Diagnose", "Bezirk", "Geburtstag", "Lohn", "Sperre"]


def invent_rows() -> list[list[Any]]:
    """Return rows as a German office writes them. The first has cells with two readings."""
    chance = random.Random(SEED)
    rows: list[list[Any]] = [
        ["099990027", "00123", "Müllerweg", "gout", "01", "04/03/1980", "52.500", None]
    ]
    for index in range(1, 24):
        born = date(1950, 1, 1) + timedelta(chance.randrange(20_000))
        rows.append(
            [
                f"{chance.randrange(10**7, 10**8 if index % 4 == 0 else 10**9):09}",
                f"{index * 1_000 + chance.randrange(1_000):05}",
                chance.choice(["Große Straße", "Mühlgäßchen", "Königsallee", "Am Fährhaus"]),
                chance.choice(["asthma", "none", "gout"]),
                f"{chance.randrange(1, 14):02}",
                f"{born:%d/%m/%Y}",
                f"{chance.randrange(1, 60)}.{chance.randrange(1_000):03},{chance.randrange(1, 10)}",
                "true" if index % 5 == 0 else None,
            ]
        )
    return rows


ROWS = invent_rows()
QUERIES: list[tuple[Route, dict[str, Any] | None]] = [
    *(("query", {"number": row[0]}) for row in (ROWS[0], ROWS[12], ROWS[-1])),
    ("query", {"number": "999999990"}),
    ("query", {"permit": ROWS[0][1]}),
    ("query", {"number": ROWS[0][0], "district": "01", "protected": None}),
    ("query", {"district": "01"}),
    ("query", {"street": "Müllerweg"}),
    ("query", {"income": {"<": "20000"}}),
    ("query", {"born": {"<": "1980-04-01"}}),
    ("query", {"protected": None}),
    ("csv", None),
    ("parquet", {"district": "01"}),
]


@dataclass(frozen=True)
class Edition:
    """The content of a file. JSON and Parquet have only the first line of `headings`."""

    headings: Sequence[Sequence[str]] = (NAMES,)
    rows: Sequence[Sequence[Any]] = tuple(ROWS)
    delimiter: str = ";"
    encoding: str = "utf-8"
    line_break: str = "\n"
    sheets: Sequence[str] = ("January",)
    edit: Callable[[bytes], bytes] = bytes

    def change(
        self, name: str, convert: Callable[[Any], Any], rows: slice = slice(None)
    ) -> Edition:
        changed = [list(row) for row in self.rows]
        for row in changed[rows]:
            row[NAMES.index(name)] = convert(row[NAMES.index(name)])
        return replace(self, rows=changed)

    def change_all(self, convert: Callable[[str], str]) -> Edition:
        return replace(self, rows=[[cell and convert(cell) for cell in row] for row in self.rows])

    def reorder(self, order: Sequence[int]) -> Edition:
        headings, rows = (
            [[line[index] for index in order] for line in lines]
            for lines in (self.headings, self.rows)
        )
        return replace(self, headings=headings, rows=rows)

    def replace_bytes(self, old: bytes, new: bytes, count: int = -1) -> Edition:
        return replace(self, edit=lambda content: content.replace(old, new, count))

    def install(self, path: Path) -> None:
        draft, kind = path.with_name("draft"), path.suffix[1:]
        lines = [*self.headings, *self.rows]
        records = [dict(zip(self.headings[0], row, strict=True)) for row in self.rows if any(row)]
        if kind == "csv":
            text = io.StringIO()
            csv.writer(text, delimiter=self.delimiter, lineterminator=self.line_break).writerows(
                lines
            )
            draft.write_bytes(text.getvalue().encode(self.encoding))
        elif kind == "json":
            sparse = [{key: cell for key, cell in each.items() if cell} for each in records]
            draft.write_bytes(json.dumps(sparse, ensure_ascii=False).encode(self.encoding))
        elif kind == "parquet":
            with duckdb.connect(config={"threads": 1}) as database:
                columns = ", ".join(
                    f'unnest(?::{find_type([each[name] for each in records])}[]) AS "{name}"'
                    for name in self.headings[0]
                )
                values = [[each[name] for each in records] for name in self.headings[0]]
                database.sql(f"SELECT {columns}", params=values).to_parquet(str(draft))
        elif kind == "xlsx":
            with xlsxwriter.Workbook(draft) as workbook:
                for sheet in map(workbook.add_worksheet, self.sheets):
                    for index, line in enumerate(lines):
                        sheet.write_row(index, 0, line)
        else:
            getattr(workbooks, f"write_{kind}")(draft, workbooks.SheetContent(lines))
        draft.write_bytes(self.edit(draft.read_bytes()))
        draft.replace(path)


def find_type(cells: Sequence[Any]) -> str:
    return "BIGINT" if cells and all(type(cell) is int for cell in cells) else "VARCHAR"


def swap_signs(number: str) -> str:
    return number.translate(str.maketrans(".,", ",."))


def swap_day(day: str) -> str:
    return f"{day[3:5]}/{day[:2]}{day[5:]}"


class Case(NamedTuple):
    """An edition, and the consumer's error. Without one, it must give the clean file's rows."""

    edition: Edition
    cause: str | None = None
    kinds: Sequence[str] = KINDS
    published: Edition = Edition()


CLEAN = Edition()
TWO_HEADINGS = Edition(headings=(NAMES, GERMAN))
SWAPPED = [0, 1, 3, 2, 4, 5, 6, 7]
TWO_SHEETS = Edition(sheets=("January", "Notes"))
CASES = {
    "comma": Case(replace(CLEAN, delimiter=","), "separator|headings", ["csv"]),
    "tab": Case(replace(CLEAN, delimiter="\t"), "separator|headings", ["csv"]),
    "crlf": Case(replace(CLEAN, line_break="\r\n"), None, ["csv"]),
    "byte order mark": Case(replace(CLEAN, encoding="utf-8-sig"), None, ["csv", "json"]),
    "utf-16": Case(replace(CLEAN, encoding="utf-16"), "encoding", ["csv"]),
    "utf-16 json": Case(replace(CLEAN, encoding="utf-16"), None, ["json"]),
    "windows-1252": Case(replace(CLEAN, encoding="cp1252"), "encoding", ["csv", "json"]),
    "utf-8": Case(CLEAN, "encoding", ["csv"], replace(CLEAN, encoding="cp1252")),
    "decimal point": Case(CLEAN.change("income", swap_signs), "numbers in another notation"),
    "month first": Case(CLEAN.change("born", swap_day), "dates in another notation"),
    "iso dates": Case(CLEAN.change("born", lambda day: "-".join(day.split("/")[::-1]))),
    "two-digit years": Case(CLEAN.change("born", lambda day: day[:6] + day[8:]), "do not fit"),
    "capital headings": Case(replace(CLEAN, headings=[[name.upper() for name in NAMES]])),
    "translated headings": Case(replace(CLEAN, headings=[GERMAN]), "headings"),
    "further heading": Case(TWO_HEADINGS, "heading|format", GRIDS),
    "repeated heading": Case(replace(CLEAN, rows=[*ROWS[:9], NAMES, *ROWS[9:]]), "headings", GRIDS),
    "lost heading": Case(CLEAN, "headings", ["csv"], TWO_HEADINGS),
    "other order": Case(CLEAN.reorder(SWAPPED)),
    "reversed": Case(CLEAN.reorder(range(7, -1, -1))),
    "other order under skipped headings": Case(
        TWO_HEADINGS.reorder(SWAPPED), "headings", GRIDS, TWO_HEADINGS
    ),
    "same skipped headings": Case(TWO_HEADINGS, None, GRIDS, TWO_HEADINGS),
    "renamed sheet": Case(replace(CLEAN, sheets=["February"]), None, ["xlsx"]),
    "second sheet": Case(replace(CLEAN, sheets=["January", "February"]), "sheet", ["xlsx"]),
    "third sheet": Case(
        replace(CLEAN, sheets=["January", "Notes", "February"]), "sheet", ["xlsx"], TWO_SHEETS
    ),
    "empty rows": Case(replace(CLEAN, rows=[*ROWS[:5], [None] * 8, *ROWS[5:], [None] * 8])),
    "blanks after cells": Case(CLEAN.change_all("{}  ".format)),
    "blanks before cells": Case(CLEAN.change_all(" {}".format)),
    "blank before one code": Case(CLEAN.change("district", "\xa0{}".format, slice(1))),
    "blank after one permit": Case(CLEAN.change("permit", "{} ".format, slice(1))),
    "numbers without zeros": Case(CLEAN.change("number", int)),
    "permits without zeros": Case(CLEAN.change("permit", int), "leading zeros"),
    "codes without zeros": Case(CLEAN.change("district", int), "leading zeros"),
    "codes as floats": Case(CLEAN.change("district", lambda code: f"{int(code)}.0"), "zeros"),
    "numbers as floats": Case(CLEAN.change("number", lambda each: f"{int(each)}.0"), "identifiers"),
    "apostrophes": Case(CLEAN.change("number", "'{}".format), "identifiers"),
    "apostrophes before permits": Case(CLEAN.change("permit", "'{}".format), "identifiers"),
    "no identifiers": Case(
        CLEAN.change("number", lambda _: " ").change("permit", lambda _: " "), "empty"
    ),
    "no rows": Case(replace(CLEAN, rows=[]), "empty"),
    "key in capitals": Case(CLEAN.replace_bytes(b"protected", b"Protected", 1), "key", ["json"]),
    "renamed key": Case(CLEAN.replace_bytes(b"protected", b"is_protected", 1), "key", ["json"]),
    "most numbers empty": Case(CLEAN.change("number", lambda _: " ", slice(2, None)), "empty"),
    "heading in two cases": Case(
        Edition([[*NAMES, "Protected"]], [[*row, "true"] for row in ROWS]), "headings", GRIDS
    ),
    "codes as formulas": Case(CLEAN.change("district", '="{}"'.format), "do not fit", ["csv"]),
    "ditto marks": Case(
        CLEAN.change("diagnosis", lambda _: "DITTO", slice(11, 13)).replace_bytes(b"DITTO", b'"'),
        "quotation marks",
        ["csv"],
    ),
    "cut in half": Case(replace(CLEAN, edit=lambda data: data[: len(data) // 2]), "truncated"),
    "cut at the end": Case(
        replace(CLEAN, edit=lambda data: data[:-1]), "truncated", ["csv", "json"]
    ),
    "no bytes": Case(replace(CLEAN, edit=lambda _: b""), "truncated"),
}


def publish(path: Path, edition: Edition) -> Source:
    """Create the source that `dataset add` configures, given the steward's answers."""
    edition.install(path)
    given: dict[str, Any] = {"dataset": "register", "encoding": edition.encoding}
    if path.suffix != ".csv":
        del given["encoding"]
    if path.suffix in (".json", ".parquet"):
        given |= {"dates": "day-first", "decimal_sign": ","}
    if len(edition.headings) > 1:
        given |= {"header_lines": 2, "column_names": NAMES}
    if len(edition.sheets) > 1:
        given["sheet"] = edition.sheets[0]
    config: Any = SimpleNamespace(base=path.parent, sources={})
    plan = plan_source(path, config, given, Prompter(takes_defaults=True), show=False)
    [(_, source)] = load_sources({"register": plan.settings}, path.parent)
    return source


def iter_answers(source: Source) -> Iterator[list[Any] | SourceDataError]:
    for route, where in QUERIES:
        try:
            yield sorted(read_rows(source, FIELDS, route, where), key=repr)
        except SourceDataError as error:
            yield error


@pytest.fixture(scope="module")
def clean_answers(tmp_path_factory: pytest.TempPathFactory) -> list[Any]:
    answers = list(iter_answers(publish(tmp_path_factory.mktemp("clean") / "register.csv", CLEAN)))
    assert [str(cell) for cell in answers[0][0][4:7]] == ["01", "1980-03-04", "52500"]
    assert [bool(each) for each in answers] == [index != 3 for index in range(len(QUERIES))]
    return answers


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        pytest.param(name, kind, marks=() if kind == case.kinds[0] else pytest.mark.slow)
        for name, case in CASES.items()
        for kind in case.kinds
    ],
)
def test_edition_gives_the_clean_rows_or_names_the_cause(
    tmp_path: Path, clean_answers: list[Any], name: str, kind: str
) -> None:
    case, path = CASES[name], tmp_path / f"register.{kind}"
    source = publish(path, case.published)
    assert read_rows(source, FIELDS, *QUERIES[0]) == clean_answers[0]
    case.edition.install(path)
    answers = list(iter_answers(source))
    problems = find_source_errors("register", source, FIELDS)
    if case.cause is None:
        assert answers == clean_answers
        assert problems == []
        return
    for answer in answers:
        assert isinstance(answer, SourceDataError)
        assert re.search(case.cause, answer.public_detail)
        assert not re.search("[0-9]{2}|gout|Müller", answer.public_detail)
    if case.cause != "identifiers":  # They have an alarm of their own.
        assert problems and all(problem.remedy for problem in problems)
    case.published.install(path)
    assert read_rows(source, FIELDS, *QUERIES[0]) == clean_answers[0]


MISTAKES = {
    "number": ["O{}", "{}-", "unknown"],
    "permit": ["{}.0", "'{}"],
    "district": ["7"],
    "born": ["12/25/1975", "31/02/1980", "soon"],
    "income": ["9,100.50", "n.a."],
    "protected": ["maybe"],
}


@pytest.mark.parametrize(
    "kind", ["csv", *(pytest.param(k, marks=pytest.mark.slow) for k in KINDS[1:])]
)
@pytest.mark.parametrize(("name", "mistake"), [(k, v) for k in MISTAKES for v in MISTAKES[k]])
def test_one_mistyped_cell_blocks_nobody_else(
    tmp_path: Path, clean_answers: list[Any], kind: str, name: str, mistake: str
) -> None:
    path = tmp_path / f"register.{kind}"
    source = publish(path, CLEAN)
    CLEAN.change(name, mistake.format, slice(1)).install(path)
    for index in (1, 2, 3):
        assert read_rows(source, FIELDS, *QUERIES[index]) == clean_answers[index]
    if mistake != "unknown":
        with pytest.raises(SourceDataError, match=name):
            read_rows(source, FIELDS, *QUERIES[4 if name == "permit" else 0])
    if name not in ("number", "permit"):
        [problem] = find_source_errors("register", source, FIELDS)
        assert re.search(rf"{name} .*\((line|row) [12] of the", str(problem))


@pytest.mark.parametrize("kind", SPREADSHEET_KINDS)
def test_error_cell_in_a_sheet_blocks_nobody_else(tmp_path: Path, kind: str) -> None:
    rows = [["permit", "street"], ["A-1", workbooks.ERROR], ["A-2", "Mill Lane"]]
    source, fields = workbooks.open_workbook(tmp_path, rows, kind), FIELDS[1:3]
    assert read_rows(source, fields, "query", {"permit": "A-2"}) == [("A-2", "Mill Lane")]
    for route, where in (("query", {"permit": "A-1"}), ("query", {"street": "x"}), ("csv", None)):
        with pytest.raises(SourceDataError, match="street has a cell with an error"):
            read_rows(source, fields, route, where)
    assert "B2" in source.sample(fields)["street"].message


def test_invalid_cell_is_found_in_any_row(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("income\n" + "1\n" * 5_000 + "x\n1\ny\n")
    [(_, source)] = load_sources({"t": {"kind": "csv", "dataset": "t", "path": "t.csv"}}, tmp_path)
    assert "line 5002 of the file, and 1 more" in source.sample(FIELDS[6:7])["income"].message


@pytest.mark.parametrize("kind", KINDS)
def test_register_that_may_be_empty_is_served_empty(tmp_path: Path, kind: str) -> None:
    replace(CLEAN, rows=[]).install(tmp_path / f"t.{kind}")
    table = {"kind": kind, "dataset": "t", "path": f"t.{kind}", "may_be_empty": True}
    [(_, source)] = load_sources(
        {"t": table | ({"delimiter": ";"} if kind == "csv" else {})}, tmp_path
    )
    assert list(iter_answers(source)) == [[]] * len(QUERIES)
    assert find_source_errors("t", source, FIELDS) == []


def test_columns_that_change_places_are_noticed_without_recorded_headings(tmp_path: Path) -> None:
    table = {"kind": "csv", "dataset": "t", "path": "t.csv", "delimiter": ";", "header_lines": 2}
    table |= {"column_names": NAMES, "skipped_labels": ["number", "Nummer"]}
    [(_, source)] = load_sources({"t": table}, tmp_path)
    TWO_HEADINGS.install(tmp_path / "t.csv")
    assert read_rows(source, FIELDS[1:3], "query", {"permit": "00123"}) == [("00123", "Müllerweg")]
    TWO_HEADINGS.reorder(SWAPPED).install(tmp_path / "t.csv")
    with pytest.raises(SourceDataError, match="another order"):
        read_rows(source, FIELDS[1:3], "query", {"permit": "00123"})


@pytest.mark.parametrize(
    ("rows", "is_stray"),
    [
        ('1,Bo,"\n2,Cy,"\n', True),
        ('1,",x\n2,",y\n', True),
        ('1,Bo,"Old Mill\r\n\r\n2,Cy,Farm"\n', True),
        ('1,"Doe, Jo","\n2,Cy,"\n', True),
        ('10001,Bo,"Flat 2\n12, Mill Road, Town"\n', False),
        ('1,Bo,"Low Street\nsecond floor"\n', False),
        ('1,Bo,"Low Street\nFlat 2, Mill End, Leeds"\n', False),
    ],
)
def test_stray_quotation_marks_are_told_from_a_line_break(
    tmp_path: Path, rows: str, is_stray: bool
) -> None:
    (tmp_path / "t.csv").write_text(f"permit,diagnosis,street\n{rows}")
    [(_, source)] = load_sources({"t": {"kind": "csv", "dataset": "t", "path": "t.csv"}}, tmp_path)
    problems = find_source_errors("t", source, FIELDS[1:3])
    assert ["enclose whole rows" in str(each) for each in problems] == [True] * is_stray


def test_key_with_a_leading_underscore_is_another_key(tmp_path: Path) -> None:
    (tmp_path / "t.json").write_text('[{"_street": "a"}, {"_street": "b", "street": "Mill Lane"}]')
    [(_, source)] = load_sources(
        {"t": {"kind": "json", "dataset": "t", "path": "t.json"}}, tmp_path
    )
    assert read_rows(source, FIELDS[2:3], "query") == [(None,), ("Mill Lane",)]


@pytest.mark.parametrize(
    ("rows", "cause"),
    [
        (
            "099990027,Total\n999990019,partial\nTotal,2\n",
            "line 2 of the file is skipped as a total",
        ),
        ("099990027,none\n999990019,partial\nTotal,2\n", None),
        ("".join(f"60012345678900{digit}0,none\n" for digit in range(4)), "end in zeros"),
        ("".join(f"600123456789001{digit},none\n" for digit in range(4)), None),
    ],
)
def test_lost_identifiers_are_noticed(tmp_path: Path, rows: str, cause: str | None) -> None:
    (tmp_path / "t.csv").write_text(f"permit,diagnosis\n{rows}")
    table = {"kind": "csv", "dataset": "t", "path": "t.csv", "totals": "skip"}
    [(_, source)] = load_sources({"t": table}, tmp_path)
    problems = find_source_errors("t", source, (FIELDS[1], FIELDS[3]))
    assert [str(cause) in str(each) for each in problems] == [True] * bool(cause)
