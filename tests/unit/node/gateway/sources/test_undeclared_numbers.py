"""Columns that list persons are told from ordinary ones, since their refusal cannot be waived."""

import csv
import re
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from common.identifiers import NumberFormat
from contracts.catalogue import SourceField
from node.gateway.sources import embedded_numbers
from node.gateway.sources.embedded_numbers import find_numbers
from node.gateway.sources.files import FileSource
from node.gateway.sources.undeclared_numbers import classify_columns
from node.system.gil import LOOKAHEAD_LENGTH_MAX, WINDOW_LENGTH

NINE_DIGITS = NumberFormat(("[0-9]{9}",), "####.##.###")
CHINA = NumberFormat(("[1-9][0-9]{16}[0-9X]",))
A, B = "999990019", "999900270"


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"{A}{separator}{B}"
            for separator in (";", ",", ", ", " ", "|", "/", "-", "\n", "、", " & ")
        ),
        f'[{{"id_number": "{A}", "in_care": true}}, {{"id_number": {B}, "born": "2020-01-01"}}]',
        f'{{"url":"https://example.org/1","children":[{A},{B}]}}',
        f'"[\\"{A}\\",\\n{B}]"',
        f"[{A}.0, {B}.0]",
        f"{{{A},{B}}}",
        f"Ben ({A}), Cleo: {B}.",
        f"Ben/{A}, {B}-Cleo",
        f"Ben,7,{A},Cleo,9,{B}",
        f"张三{A}，李四{B}",
        f'["\\u4e09{A}", "\\u56db{B}"]',
        f"<child>{A}</child><child id='{B}'/>",
    ],
)
def test_numbers_are_found_in_any_list(text: str) -> None:
    assert find_numbers(NINE_DIGITS, text) == {A, B}


def test_numbers_are_found_in_other_spellings() -> None:
    assert find_numbers(NINE_DIGITS, "9999.90.019; 99990027") == {"9999.90.019", "99990027"}
    assert find_numbers(CHINA, "长子99000019800900001x") == {"99000019800900001x"}


@pytest.mark.parametrize(
    "text",
    [
        *(f"2024-03-04T10:00:00{sign}{A}Z" for sign in ".,"),
        f"2024-03-04 10:00:00,{A}",
        f'{{"created_at": {A}, "amount": {B}}}',
        *(f"{A}.50", f"{A},50", f"€ {A}", f"{A} EUR", f"-{A}", f"+{A}"),
        "12345678-1234-4234-8234-123456789012",
        f"{A}1 {B}12",
        *(f"https://example.org/a/{A}", f"https://example.org/#{A},{B}", f"/show?id={A}"),
        *(f"scans/{A}.pdf", f"{A}@example.org", f"INV-{A}", f"NL{A}B01"),
        *(f"POINT ({A} {B})", f'{{"type": "Point", "coordinates": [{A}, {B}]}}'),
        *(f"52.{A}, 4.{B}", f"52,{A}; 4,{B}"),
        "000000000 (unknown)",
    ],
)
def test_other_values_have_no_number(text: str) -> None:
    assert find_numbers(NINE_DIGITS, text) == set()


@pytest.mark.parametrize("name", ["_OTHER_VALUES", "_JOINED_NAME"])
def test_long_cell_is_searched_in_short_steps(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """A search holds the GIL, so one over a whole cell would stall the event loop."""
    pattern, lengths = getattr(embedded_numbers, name), []

    class Recorder:
        match = pattern.match

        def search(self, text: str, start: int, end: int) -> re.Match[str] | None:
            lengths.append(end - start)
            return re.Pattern.search(pattern, text, start, end)

        def sub(self, replacement: str, text: str) -> str:
            lengths.append(len(text))
            return re.Pattern.sub(pattern, replacement, text)

    monkeypatch.setattr(embedded_numbers, name, Recorder())
    assert find_numbers(NINE_DIGITS, "word " * WINDOW_LENGTH + f"Ben/{A} price: {B}") == {A}
    assert max(lengths) <= WINDOW_LENGTH + LOOKAHEAD_LENGTH_MAX


@pytest.mark.parametrize(
    "value",
    [f"price: {B}", f"://h/{'x' * 3_000},{B}", f"1,{'2' * 3_000}x", f"1-A{'a' * 3_000}1"],
    ids=["member", "url", "decimal", "name"],
)
def test_value_may_cross_the_end_of_a_window(value: str) -> None:
    assert find_numbers(NINE_DIGITS, " " * (WINDOW_LENGTH - 2) + f"{value} Ben/{A}") == {A}


@pytest.mark.parametrize(
    ("cells", "content"),
    [
        ([f"{A};{B}"], "list"),
        ([f"Ben {A}", f"Cleo {B}", "adopted"], "list"),
        ([A, B, A, f"{A} {B}"], "list"),
        ([*["[]", "", "-", "null"] * 500, f"[{A}]"], "list"),
        (["[99990027]", f"[{A}]"], "list"),
        ([A, B, f"{A} (cancelled)"], "lookalike"),
        ([f"+31 {A}", f"+32 {B}"], "lookalike"),
        ([f"Invoice {A}", f"Invoice {B}"], "lookalike"),
        ([f"[{A}]", f"[{B}]"], "list"),
        ([*[A] * 200, f"{A};{B}"], "lookalike"),
        (["paid", "late", f"call {A}"], "other"),
        ([*["20240304;20240305"] * 9, f"order {A}"], "other"),
        (["", "[]"], "unknown"),
    ],
)
def test_most_filled_cells_decide(tmp_path: Path, cells: Sequence[str], content: str) -> None:
    path, fields = tmp_path / "table.csv", [SourceField("v", "text")]
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("id", "v"), *enumerate(cells)])
    with closing(FileSource("table", path=path, file_format="csv", delimiter=",")) as source:
        assert classify_columns(source, fields, fields, NINE_DIGITS.patterns) == {"v": content}


@pytest.mark.parametrize(("mentioned", "content"), [((A, B), "other"), ((B, A), "list")])
def test_text_may_have_the_number_of_its_own_row(
    tmp_path: Path, mentioned: tuple[str, str], content: str
) -> None:
    path, person = tmp_path / "t.csv", SourceField("id", "text", "resident", NINE_DIGITS.patterns)
    path.write_text(f"id,v\n{A},Ada {mentioned[0]}\n{B},Ben {mentioned[1]}\n")
    fields = [person, SourceField("v", "text")]
    with closing(FileSource("table", path=path, file_format="csv")) as source:
        assert classify_columns(source, fields[1:], fields, person.patterns) == {"v": content}
