"""Drafting a large file repeats no work, and still sees every row."""

import json
from collections.abc import Callable, Iterable
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import pytest
import xlsxwriter

from contracts.catalogue import SourceField
from node.gateway.drafting import column_scans, file_settings
from node.gateway.drafting.column_scans import find_examples
from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.file_settings import ParsedFile, create_source, suggest_settings
from node.gateway.drafting.questions import AmbiguousSetting, DeclarationRequired
from node.gateway.sources import spreadsheets, undeclared_numbers
from node.gateway.sources.base import Notations
from node.gateway.sources.files import FileSource
from node.gateway.sources.layouts import Record

type Spy = Callable[[object, str], list[tuple[Any, ...]]]

DAYS = [date(1940, 1, 1) + timedelta(days) for days in range(0, 25_000, 3)]


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> Spy:
    """Return a function that records the positional arguments of an attribute's calls."""

    def install(owner: object, name: str) -> list[tuple[Any, ...]]:
        calls, original = [], getattr(owner, name)

        def record(*arguments: Any, **options: Any) -> Any:
            calls.append(arguments)
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, record)
        return calls

    return install


def write(path: Path, lines: Iterable[str]) -> Path:
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    return path


def draft(path: Path, parsed: ParsedFile | None = None, **given: Any) -> dict[str, str]:
    settings, source, _ = suggest_settings(
        {"dataset": "d", "path": path.name, **given}, path.parent, parsed
    )
    fields = infer_draft(source, "d", settings.get("columns", {})).offer["fields"]
    return {field["name"]: field["type"] for field in fields}


def test_json_with_mapped_keys_is_parsed_and_scanned_once(tmp_path: Path, spy: Spy) -> None:
    rows = [{"Full name": "Ana", "home": {"rooms": rooms}} for rooms in (2, 3)]
    parses, scans = spy(FileSource, "_read_table"), spy(FileSource, "query_columns")
    types = draft(write(tmp_path / "a.json", [json.dumps(rows)]))
    assert types == {"full_name": "text", "home_rooms": "integer"}
    assert (len(parses), len(scans)) == (1, 1)


def test_answers_parse_a_workbook_no_further_time(tmp_path: Path, spy: Spy) -> None:
    path = tmp_path / "a.xlsx"
    with xlsxwriter.Workbook(path) as book:
        for name in ("old", "new"):
            sheet = book.add_worksheet(name)
            for index, row in enumerate([("name", "born"), ("Ana", "01/02/2020")]):
                sheet.write_row(index, 0, row)
    parses, loads = spy(spreadsheets, "_parse_workbook"), spy(FileSource, "_read_table")
    parsed, answers = ParsedFile(), {"sheet": "new", "dates": "day-first"}
    given: dict[str, Any] = {}
    for setting, answer in answers.items():
        with pytest.raises(AmbiguousSetting):
            draft(path, parsed, **given)
        given[setting] = answer
    assert draft(path, parsed, **given) == {"name": "text", "born": "date"}
    assert (len(parses), len(loads)) == (1, 1)


@pytest.mark.parametrize("note", ["plain", '"a, b"', '"two\nlines"'])
def test_footer_is_found_without_parsing_every_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, note: str
) -> None:
    records: list[Record] = []
    parse = file_settings.parse_records  # type: ignore[attr-defined]

    def record(*arguments: Any, **options: Any) -> Iterable[Record]:
        for each in parse(*arguments, **options):
            records.append(each)
            yield each

    monkeypatch.setattr(file_settings, "parse_records", record)
    rows = [f"A{index},{note}" for index in range(6_000)]
    path = write(tmp_path / "a.csv", ["code,note", *rows, "", "Source: the city"])
    settings, _, [skipped] = suggest_settings({"dataset": "d", "path": path.name}, tmp_path)
    assert settings["footer_lines"] == 1
    assert skipped.startswith(f"line {6_000 * (note.count('\n') + 1) + 3} ")
    assert len(records) < 3_000


@pytest.mark.parametrize(
    "rows",
    [
        [f'A{index},"note\n"' for index in range(1_500)],  # both readings stay apart
        [*(f"A{index},x" for index in range(600)), 'B,"' + "Total,7\n" * 1_500 + 'long text"'],
        [*(f"A{index},x" for index in range(600)), *[","] * 1_500],
    ],
    ids=["cells end with a line break", "long last cell", "blank rows"],
)
def test_last_records_are_those_of_the_whole_file(tmp_path: Path, rows: list[str]) -> None:
    path = write(tmp_path / "a.csv", ["code,note", *rows, "Z,x"])
    ends = file_settings._read_text(path, {"encoding": "utf-8", "delimiter": ","})
    with path.open(newline="") as file:
        records = file_settings.parse_records(file, ",")  # type: ignore[attr-defined]
        assert ends.tail == [each for each in records if each.label][-100:]


@pytest.mark.parametrize(
    ("pattern", "kind", "odd_cells"),
    [
        ("%Y-%m-%d", "date", ["1971-02-29", "1971-04-31", "1971-13-01", "0000-05-05"]),
        ("%d.%m.%Y", "date", ["29.02.1971", "31.04.1971", "05.13.1971", "05.05.0000"]),
        (
            "%Y-%m-%d 12:30:00",
            "timestamp",
            ["1971-02-29 12:30:00", "1971-05-05 12:61:00", "1971-05-05 12:30:00+01:00"],
        ),
    ],
)
def test_few_dates_stand_for_all_and_an_odd_one_is_among_them(
    tmp_path: Path, pattern: str, kind: str, odd_cells: list[str]
) -> None:
    rows = [[day.strftime(pattern)] * (len(odd_cells) + 1) for day in DAYS]
    rows[len(rows) // 2][1:] = odd_cells
    names = [f"day_{letter}" for letter in "abcde"[: len(rows[0])]]
    path = write(tmp_path / "a.csv", map(",".join, [names, *rows]))
    parsed = ParsedFile()
    assert list(draft(path, parsed).values()) == [kind, *["text"] * len(odd_cells)]
    assert parsed.source is not None
    assert len(find_examples(parsed.source, {"day_a": ()})["day_a"]) < len(DAYS) / 5


def test_odd_number_and_numeric_placeholder_are_seen_in_the_middle(tmp_path: Path) -> None:
    rows = [[f"{100 + index % 900},5"] * 4 for index in range(2_000)]
    rows[1_000] = ["1.234,5", "050,5", "500.5", "555,5"]
    path = write(tmp_path / "a.csv", map(";".join, [["a", "b", "c", "d"], *rows]))
    parsed = ParsedFile()
    assert list(draft(path, parsed).values()) == ["decimal", "text", "text", "decimal"]
    assert parsed.source is not None
    examples = find_examples(parsed.source, {"d": ["555,5"]})["d"]
    assert "555,5" in [each.text for each in examples]


def test_wide_table_takes_few_statements(tmp_path: Path, spy: Spy) -> None:
    rows = [[f"n{'x' * index}" for index in range(200)], *[["2"] * 200] * 4, [*["2"] * 199, "8"]]
    path = write(tmp_path / "a.csv", map(",".join, rows))
    scans = spy(FileSource, "query_columns")
    with pytest.raises(DeclarationRequired, match=f"its n{'x' * 57}.* is the sum"):
        draft(path)
    assert len(scans) <= 2 * column_scans.STATEMENTS_MAX


def test_too_varied_column_does_not_affect_those_scanned_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(column_scans, "GROUPS_MAX", 3)
    monkeypatch.setattr(column_scans, "STATEMENTS_MAX", 1)
    write(tmp_path / "a.csv", ["a,b", *(f"{index},7" for index in range(5))])
    source = create_source({"kind": "csv", "dataset": "d", "path": "a.csv"}, tmp_path)
    assert find_examples(source, {"a": (), "b": ()}) == {"a": [], "b": [("7", 2, False)]}


def test_examined_cells_are_not_converted_again(tmp_path: Path, spy: Spy) -> None:
    write(tmp_path / "a.csv", ["day", *map(str, DAYS)])
    source = create_source({"kind": "csv", "dataset": "d", "path": "a.csv"}, tmp_path)
    conversions = spy(Notations, "convert")
    assert source.sample([SourceField("day", "date")]) == {}
    assert len(conversions) == 1


@pytest.mark.parametrize("rows", [100, 101])
def test_search_for_resident_numbers_ends_once_they_cannot_be_the_majority(
    tmp_path: Path, spy: Spy, rows: int
) -> None:
    cells = ["999990019"] * 51 + ["Street"] * (rows - 51)
    lines = map("Street,{},{}".format, cells, reversed(cells), strict=True)
    write(tmp_path / "a.csv", ["a,b,c", *lines])
    source = create_source({"kind": "csv", "dataset": "d", "path": "a.csv"}, tmp_path)
    fields, patterns = [SourceField(name, "text") for name in "abc"], ("[0-9]{9}",)
    searches = spy(undeclared_numbers, "find_numbers")
    undeclared_numbers.classify_columns(source, fields[:1], fields, patterns)
    assert len(searches) == 1
    contents = undeclared_numbers.classify_columns(source, fields, fields, patterns)
    assert contents == {"a": "other", "b": "lookalike", "c": "lookalike"}
