"""`common.terminal`: tables fit the width, and lose nothing."""

import cProfile
import io
import re
from collections import Counter
from unicodedata import east_asian_width

import pytest

from common.terminal import format_labelled, print_table, wrap

SHORT_ID, FULL_ID = "0123456789abcdef", "0123456789abcdef" * 4
CELLS = {
    "grant": SHORT_ID,
    "title": "保障性住房资格审核与分配所需的居民基本信息" * 2,
    "dataset": "civil-affairs/residents",
    "purpose": "Requested service provision",
    "fields": "address,born,household,id_number,name,registered",
    "time": "2027-01-15T08:00:00Z",
    "text": "x" * 150,
    "exchanges": "1,200",
}


def measure(line: str) -> int:
    return sum(2 if east_asian_width(character) in "WF" else 1 for character in line)


@pytest.mark.parametrize("width", [40, 60, 80, 120, 200])
@pytest.mark.parametrize("column_count", [2, 4, 6, 8])
def test_table_fits_columns_and_loses_nothing(
    width: int,
    column_count: int,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    columns, row = list(CELLS)[:column_count], list(CELLS.values())[:column_count]
    print_table("a long title " * 9, columns, [row])
    shown = capsys.readouterr().out
    assert max(map(measure, shown.splitlines())) <= width
    assert Counter("".join(columns + row).replace(" ", "")) <= Counter(shown)
    for name in {"grant", "dataset", "time", "exchanges"} & set(columns):
        assert CELLS[name] in shown


def test_wide_table_becomes_a_block_for_each_row(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "36")
    rows = [(SHORT_ID, "health/tests", "Research and development of vaccines"), ("b", "c/d", "")]
    print_table("grants", ("grant", "dataset", "purpose"), rows)
    assert capsys.readouterr().out.splitlines() == [
        "grants",
        "-[ 1 of 2 ]-------------------------",
        "grant    0123456789abcdef",
        "dataset  health/tests",
        "purpose  Research and development of",
        "         vaccines",
        "-[ 2 of 2 ]-------------------------",
        "grant    b",
        "dataset  c/d",
        "",
    ]


def test_piped_table_has_one_line_for_each_row(capsys: pytest.CaptureFixture[str]) -> None:
    print_table("grants", list(CELLS), [list(CELLS.values())])
    assert re.search(".*".join(CELLS.values()), capsys.readouterr().out)


def test_id_moves_below_its_label_and_is_never_split() -> None:
    assert format_labelled("the ledger's id  ", FULL_ID, 80) == f"the ledger's id\n    {FULL_ID}"
    assert wrap(f"grant {FULL_ID}", 60) == ["grant", FULL_ID]


def test_cells_wrap_between_aligned_borders(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "33")
    rows = [("[b]x[/b]\x1b", "住房保障，资格审核 of residents"), ("", "e\u0301 👍")]
    print_table("notes", ("text", "remark"), rows)
    assert capsys.readouterr().out.splitlines() == [
        "notes",
        "┏━━━━━━━━━━━━━━┳━━━━━━━━━━━━━━━━┓",
        "┃ text         ┃ remark         ┃",
        "┡━━━━━━━━━━━━━━╇━━━━━━━━━━━━━━━━┩",
        "│ [b]x[/b]\\x1b │ 住房保障，资格 │",
        "│              │ 审核 of        │",
        "│              │ residents      │",
        "│              │ e\u0301 👍           │",
        "└──────────────┴────────────────┘",
    ]


@pytest.mark.parametrize("width", [30, 100, 1_000], ids=["blocks", "wrapped", "piped"])
def test_work_for_a_cell_does_not_grow_with_its_characters(
    width: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    rows = [(f"{n:016}", f"{n} " + "住房保障" * 15, f"{n} " + "word " * 20) for n in range(200)]
    with cProfile.Profile() as profile:
        print_table("rows", ("id", "title", "text"), rows)
    calls = sum(each.callcount for each in profile.getstats())
    assert calls < 60 * len(rows) * 3 + 40 * len(capsys.readouterr().out.splitlines())


def test_borders_fall_back_to_ascii_in_another_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout", stream := io.TextIOWrapper(io.BytesIO(), "ascii"))
    print_table("rows", ("id",), [("1",)])
    stream.seek(0)
    assert stream.read().splitlines() == ["rows", "+----+", "| id |", "|----|", "| 1  |", "+----+"]
