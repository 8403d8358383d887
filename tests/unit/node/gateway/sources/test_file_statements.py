"""`file_statements`: a long scan computes less, and has the outcome of a short one."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.file_registers import open_file, read_outcome, record_statements, write_file
from support.write_load import wait_for

from contracts.catalogue import Query, SourceField, parse_query
from node.gateway.sources import casts, file_statements, files

ROWS = 1_500
TOWN, ROOMS = SourceField("town", "text"), SourceField("rooms", "integer")
RENT, BUILT = SourceField("rent", "decimal"), SourceField("built", "date")
FIELDS = TOWN, ROOMS, RENT, BUILT


def list_flats() -> list[dict[str, Any]]:
    rents = "-1.5", "0", "-0.0", "1.10", "1.1", "1.1000000000000000000001", "12"
    return [
        {
            "town": (None, "Ås", "福田", "B")[n % 4],
            "rooms": ROWS - n,
            "rent": rents[n % 7] if n % 50 == 0 else f"{n * 37 % 400}.25",
            "built": f"{1900 + n * 7 % 120}-01-31" if n % 90 else None,
        }
        for n in range(ROWS)
    ]


def search(where: object, limit: int) -> Query:
    content = json.dumps({"where": where, "limit": limit}).encode()
    return replace(parse_query(content, FIELDS, published=FIELDS), sorted_rows_max=limit + 2)


@pytest.mark.parametrize("has_bad_cells", [False, True])
def test_search_with_a_limit_sorts_few_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_bad_cells: bool
) -> None:
    rows = list_flats()
    if has_bad_cells:
        rows[-5]["rent"], rows[700]["rooms"] = "low", "many"
    source = open_file(write_file(tmp_path / "t.csv", rows), decimal_sign=".")
    statements = record_statements(monkeypatch)
    for first, where, limit in (
        (0, {"rooms": {">": 9}}, 5),
        (1, {"built": {">": "1910-01-01"}}, 9),
        (2, {"town": "福田"}, 8),
        (3, {"rooms": {">": 0}}, 30),
        (2, {"rooms": {"<": 40}}, 50),
    ):
        fields, query = FIELDS[first:] + FIELDS[:first], search(where, limit)
        monkeypatch.setattr(files, "LARGE_ROWS_MIN", file_statements.LARGE_ROWS_MIN)
        expected = read_outcome(source, fields, query)
        monkeypatch.setattr(files, "LARGE_ROWS_MIN", 0)
        assert read_outcome(source, fields, query) == expected, where
        [*_, last] = (each for each in statements if "ORDER BY" in each.sql)
        [sort] = (each for each in last.list_operators() if each["type"] == "TOP_N")
        assert sort["children"][0]["intermediate_rows"] < ROWS / 2, where


def test_search_tests_for_irregular_cells_only_if_there_are_any(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "LARGE_ROWS_MIN", 0)
    rows = list_flats()
    rows[701]["rooms"] = "1,001"
    source = open_file(write_file(tmp_path / "t.csv", rows), decimal_sign=".")
    statements = record_statements(monkeypatch)
    query = Query(search({"rooms": 1001, "rent": {">": "1"}}, 1).conditions)

    def count_tests() -> int:
        assert read_outcome(source, [ROOMS], query) == ((1001,), (1001,))
        [*_, last] = (each for each in statements if each.parameters)
        return last.sql.count("IS NOT NULL")

    wait_for(lambda: count_tests() == 1, "the result of the test")


@pytest.mark.parametrize(("sign", "group"), [",.", ".,", ", ", ".’"])
def test_numbers_with_thousands_separators_are_not_taken_apart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sign: str, group: str
) -> None:
    monkeypatch.setattr(casts, "_parse_number", lambda raw, _: f"error({raw})::VARCHAR")
    cells = "1_000;15", "-12_345_678;50", "999;5", "1_000"
    rows = [
        {"rent": each.replace("_", group).replace(";", sign), "rooms": f"1{group}00{n}"}
        for n, each in enumerate(cells)
    ]
    source = open_file(write_file(tmp_path / "t.csv", rows), decimal_sign=sign)
    query = replace(search({"rent": {"<": "2000"}}, 9), published=(RENT, ROOMS))
    expected = ("-12345678.50", 1001), ("999.5", 1002), ("1000", 1003), ("1000.15", 1000)
    assert read_outcome(source, [RENT, ROOMS], query) == expected
