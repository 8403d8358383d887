"""A CSV file arrives cell for cell with the proposed settings, or the proposal stops."""

from collections.abc import Sequence
from datetime import date, timedelta
from decimal import Decimal
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.source_values import (
    ODD_TEXTS,
    TEXTS,
    Row,
    check_refused,
    check_values,
    make_fields,
    tables,
    trim,
    with_codes,
)
from support.stored_tables import save

from contracts.catalogue import SourceField
from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.file_settings import create_source, suggest_settings
from node.gateway.drafting.questions import DeclarationRequired
from node.gateway.sources.base import Source

pytestmark = pytest.mark.slow

ORDINARY_ROWS = 2_100
"""More than any sample, and than one vector of DuckDB."""

PARSERS: dict[str, Any] = {
    "text": str,
    "integer": int,
    "decimal": Decimal,
    "date": date.fromisoformat,
}


def to_csv(rows: Sequence[Row], delimiter: str = ",", endings: Sequence[str] = ("\n",)) -> str:
    """Write RFC 4180 without the `csv` module, which the product reads with."""

    def quote(cell: str) -> str:
        needs_quotes = cell.startswith('"') or set(cell) & set(f"{delimiter}\r\n")
        return '"' + cell.replace('"', '""') + '"' if needs_quotes else cell

    lines = (delimiter.join(quote(cell or "") for cell in row) for row in rows)
    return "".join(line + ending for line, ending in zip(lines, cycle(endings)))


def publish(folder: Path, text: str, **given: Any) -> tuple[Source, list[SourceField]]:
    """Return the source and the fields that `dataset add --yes` would publish."""
    (folder / "a.csv").write_bytes(text.encode())
    settings, source, _ = suggest_settings({"dataset": "a", "path": "a.csv", **given}, folder)
    draft = infer_draft(source, "a", settings.get("columns", {}))
    return source, [SourceField(each["name"], each["type"]) for each in draft.offer["fields"]]


def get_choices(folder: Path, text: str, **given: Any) -> list[dict[str, Any]]:
    """Require that the proposal stops, and return the settings that it offers."""
    with pytest.raises(DeclarationRequired) as stop:
        publish(folder, text, **given)
    return list(stop.value.choices.values())


@given(
    rows=tables(TEXTS, TEXTS),
    encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "gb18030"]),
    delimiter=st.sampled_from([",", ";", "\t", "||"]),
    endings=st.lists(st.sampled_from(["\n", "\r\n", "\r"]), min_size=1, max_size=3),
)
@example(with_codes((text, ' "a"') for text in ODD_TEXTS), "utf-8", ",", ["\n", "\r\n", "\r"])
@example(with_codes(("x", text) for text in ODD_TEXTS), "gb18030", "||", ["\r\n"])
def test_any_text_arrives(
    tmp_path_factory: pytest.TempPathFactory,
    rows: list[Row],
    encoding: str,
    delimiter: str,
    endings: list[str],
) -> None:
    folder = tmp_path_factory.mktemp("csv")
    text = to_csv([("id", "a", "b"), *rows], delimiter, endings)
    (folder / "a.csv").write_bytes(text.encode(encoding))
    settings = {"kind": "csv", "dataset": "a", "path": "a.csv", "totals": "keep"}
    source = create_source(settings | {"encoding": encoding, "delimiter": delimiter}, folder)
    expected = [[trim(cell) or None for cell in row] for row in rows]
    check_values(source, make_fields(id="text", a="text", b="text"), expected)


def test_odd_value_after_thousands_of_ordinary_ones_keeps_its_spelling(tmp_path: Path) -> None:
    ordinary_and_odd = [
        *(("11", odd) for odd in ("01", "2A", "+49", "-0", "1e5", "12.", "9" * 20, "１２", "7.5")),
        ("1.1", "1.10"),
        ("2024-01-31", "2023-02-29"),
        ("2024-01-31T09:00:00", "2024-01-31T25:00:00"),
        ("2024-01-31T09:00:00", "2024-01-31T09:00:00Z"),
        ("2024-01-31T09:00:00+08:00", "2024-01-31T00:30:00"),
        ("true", "1"),
    ]
    ordinary, odd = zip(*ordinary_and_odd, strict=True)
    rows = with_codes([*[ordinary] * ORDINARY_ROWS, odd, *[ordinary] * 10])
    source, fields = publish(tmp_path, to_csv([("id", *"abcdefghijklmno"), *rows]))
    assert {each.name: each.type for each in fields if each.type != "text"} == {"i": "decimal"}
    expected = [
        [PARSERS[field.type](cell) for field, cell in zip(fields, row, strict=True)] for row in rows
    ]
    check_values(source, fields, expected, searched_rows=0)


def test_placeholder_is_null_only_where_it_is_declared(tmp_path: Path) -> None:
    text = "person,rhesus,体重\nAda,+,70\nBo,+,-\nCy,-,64\n"
    as_null, as_text = get_choices(tmp_path, text)
    assert get_choices(tmp_path, text, null_values=["-"])[0] == as_null
    check_values(
        *publish(tmp_path, text, **as_null), [("Ada", "+", 70), ("Bo", "+", None), ("Cy", "-", 64)]
    )
    check_values(
        *publish(tmp_path, text, **as_text),
        [("Ada", "+", "70"), ("Bo", "+", "-"), ("Cy", "-", "64")],
    )


DAYS = [(date(2020, 1, 1) + timedelta(number), 2 + number) for number in range(4)]
HEADER, ROWS = "day,visits\n", "".join(f"{day},{visits}\n" for day, visits in DAYS)


@pytest.mark.parametrize(
    "text",
    [
        f"{HEADER}{ROWS}Total,14\n",
        f"{HEADER}{ROWS}Total visits,99\n\nSource: the registry\n",
        f"{HEADER}合　计,14\n{ROWS}",
        f"{HEADER}{ROWS},14\n",
        f"{HEADER}Whole year,14\n{ROWS}",
        f"{HEADER}{ROWS}Mean,3\nPeak,5\n",
        f"{HEADER}{ROWS}Figures are provisional,\n",
        f"{HEADER}{ROWS}*,provisional\n",
        f"{HEADER}Total visits,99\n{ROWS}",
        f"{HEADER}ISO date,persons\n{ROWS}",
        f"Visits,all sites,2020\n{HEADER}{ROWS}",
    ],
)
def test_line_with_several_cells_is_skipped_only_by_declaration(tmp_path: Path, text: str) -> None:
    skip, *_ = get_choices(tmp_path, text)
    check_values(*publish(tmp_path, text, **skip), DAYS, searched_rows=0)


@pytest.mark.parametrize("last", [("New Forge", None), ("Total", 9), ("Sea View", 12)])
def test_row_that_resembles_a_footer_is_served_by_declaration(tmp_path: Path, last: Row) -> None:
    rows = [("Old Mill", 4), ("Red Barn", 6), ("Well", 2), last]
    text = "stall,area\n" + "".join(f"{name},{area or ''}\n" for name, area in rows)
    _skip, keep = get_choices(tmp_path, text)
    check_values(*publish(tmp_path, text, **keep), rows, searched_rows=0)


@pytest.mark.parametrize(
    ("footer", "given", "next_footer", "refusal"),
    [
        ("Note: draft\nSource: us\n", {}, "Source: us\n", "line 5 may be a row"),
        ("Mean,3\n", {"footer_lines": 1}, "", "line 5 may be a row"),
        ("Mean,3\n", {"footer_lines": 1}, "Mean,3\nSource: us\n", "increase footer_lines"),
        ("", {}, "Total,14\n", "line 6 is labelled as a total"),
        ("", {}, "Total,14\nProvisional,\n", "line 6 is labelled as a total"),
        ("2020-01-04,n/a\n", {"footer_lines": 1}, "", "line 5 may be a row"),
        ("", {}, "Source: us,\n", "increase footer_lines"),
        ("", {}, "2020-01-05,01\n", "visits is published as integer"),
    ],
)
def test_edition_that_contradicts_the_settings_is_refused(
    tmp_path: Path, footer: str, given: dict[str, Any], next_footer: str, refusal: str
) -> None:
    source, fields = publish(tmp_path, HEADER + ROWS + footer, **given)
    check_values(source, fields, DAYS, routes=["query"], searched_rows=0)
    save(tmp_path / "a.csv", HEADER + ROWS + next_footer)
    check_refused(source, fields, match=refusal)


def test_edition_without_its_title_does_not_lose_the_first_row(tmp_path: Path) -> None:
    source, fields = publish(tmp_path, HEADER + ROWS, header_lines=1, column_names=["a", "b"])
    save(tmp_path / "a.csv", ROWS)
    check_refused(source, fields, match="line 1 may be a row")


@pytest.mark.parametrize("middle", ["Total,<5", "North total,31"])
def test_labelled_total_among_the_rows_stops_the_proposal(tmp_path: Path, middle: str) -> None:
    assert {"totals": "keep"} in get_choices(tmp_path, f"{HEADER}{ROWS}{middle}\n{ROWS * 3}")


def test_row_in_place_of_the_header_is_not_quoted_in_the_error(tmp_path: Path) -> None:
    source, fields = publish(tmp_path, "name,diagnosis\nAda Example,flu\n")
    save(tmp_path / "a.csv", "Ada Example,flu\nBo,none\n")
    check_refused(source, fields, match="^(?!.*Ada).*no column name")
