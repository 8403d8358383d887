"""`number_columns`: the check of a column agrees with what lookups find in it."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest
from sqlalchemy import create_engine, text
from support.databases import mariadb, postgres
from support.source_values import ROUTES, read_rows

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources import number_columns
from node.gateway.sources.base import Notations, Source, SourceDataError
from node.gateway.sources.files import FileSource
from node.gateway.sources.number_columns import find_column_refusal
from node.gateway.sources.sql import SqlSource
from node.gateway.sources.undeclared_numbers import classify_columns

NINE_DIGITS = ("[0-9]{9}",)
BSN = SourceField("v", "text", "resident", NINE_DIGITS)
TEXT, NUMERIC = ("varchar(30)",), ("bigint", "numeric(14, 2)", "double precision")


class Case(NamedTuple):
    pattern: str
    spelling: str
    types: tuple[str, ...]
    found: Sequence[object]
    missed: Sequence[object]


CASES = {
    "letter": Case(
        "[1-9][0-9]{3}[0-9X]",
        "",
        (*TEXT, "char(30)"),
        ["1234X", "1235x", "1236x ", "12370"],
        [" 1238X", "1239X\n", "1240X\t", "'1241X", "0242X", "1243", "x\n1244X"],
    ),
    "case": Case("[A-C][A-C]-[0-9]", "", TEXT, ["AB-1", "ab-2"], ["AD-3", "AB_4", "AB-55"]),
    "punctuated": Case(
        "[0-9]{5}",
        "##.##-#",
        TEXT,
        ["01234", "01.23-5", "01.23-6 "],
        ["1237", "1.23-8", "01x23-9", "0124", "0"],
    ),
    "numeric": Case("[0-9]{9}", "", NUMERIC, [99990027, 999990019], [0, 17, -99990028, 1999990019]),
}


@pytest.fixture(
    scope="module",
    params=[
        "json",
        "sqlite",
        pytest.param("postgresql", marks=pytest.mark.slow),
        pytest.param("mariadb", marks=pytest.mark.slow),
    ],
)
def location(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Path | str]:
    file = tmp_path_factory.mktemp("source") / "people"
    servers: dict[str, Any] = {
        "json": lambda: nullcontext(file),
        "sqlite": lambda: nullcontext(f"sqlite:///{file}"),
        "postgresql": postgres,
        "mariadb": mariadb,
    }
    with servers[request.param]() as found:
        yield found


def store(
    location: Path | str, declared: str, cells: Sequence[object], **settings: Any
) -> closing[Source]:
    rows = [{"id": index, "v": cell} for index, cell in enumerate(cells)]
    notations = Notations(**settings)
    if isinstance(location, Path):
        location.write_text(json.dumps(rows))
        return closing(FileSource("people", path=location, file_format="json", notations=notations))
    engine = create_engine(re.sub("^(mariadb|mysql):", r"\1+pymysql:", location))
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE IF EXISTS people"))
        connection.execute(text(f"CREATE TABLE people (id integer, v {declared})"))
        connection.execute(text("INSERT INTO people VALUES (:id, :v)"), rows)
    engine.dispose()
    return closing(SqlSource("people", url=location, table="people", notations=notations))


def read(source: Source, field: SourceField, query: Query) -> list[Any]:
    found = source.read(fields=[field], query=query, rows_max=99, bytes_max=9_999, timeout_s=30)
    return [value for (value,) in found.rows if value is not None]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "declared"), [(name, each) for name, case in CASES.items() for each in case.types]
)
def test_exactly_the_cells_that_the_usual_spellings_miss_are_malformed(
    location: Path | str, name: str, declared: str
) -> None:
    case = CASES[name]
    field = BSN._replace(patterns=(case.pattern,))
    cells = [*case.found, *case.missed, None]
    with store(location, declared, cells, spelling=case.spelling) as source:
        column = source.scan_identifiers(field)
        missed = list(map(str, case.missed))
        if isinstance(location, Path):  # A file's text is read without blanks.
            missed = [each for each in missed if not re.fullmatch(case.pattern, each.strip())]
        assert sorted(column.malformed_cells) == sorted(missed)
        assert (column.filled, column.malformed) == (len(cells) - 1, len(missed))
        numbers = read(source, field, Query(accepted_malformed=99))[: len(case.found)]
        assert look_up(source, field, *numbers) == list(range(len(case.found)))


def look_up(source: Source, field: SourceField, *numbers: str, **options: Any) -> list[int]:
    query = Query((Condition(field, "in", numbers),), published=(field,), accepted_malformed=99)
    query = replace(query, **options)
    source.check_query(query, timeout_s=30)
    return sorted(read(source, SourceField("id", "integer"), query))


PLATE = SourceField("v", "text", "local")
RESIDENTS, PLATES = ["099990015", "999990019", "999990020"], ["CD-456", "EF-789", "GH-12"]


@pytest.mark.parametrize(
    ("number", "cell", "is_served"),
    [
        *(("099990027", each, True) for each in (" 099990027", "099990027\t", "\xa0099990027  ")),
        *(("099990027", each, False) for each in ("0999 90 027", "'099990027", "99990027.0")),
        *(("099990027", each, False) for each in ("99990027", "O99990027", "BSN 099990027 (old)")),
        *(("099990027", each, False) for each in ("０９９９９００２７", "\u200b099990027")),
        ("000000017", "17", False),
        *(("123456789", each, False) for each in ("1.23457E+08", "1,23E+08")),
        ("AB-103", "AB 1O3", False),
        *(("AB-123", each, True) for each in (" AB-123", "AB-123 ", "AB-123\xa0")),
        *(("AB-123", each, False) for each in ("ab-123", "AB 123", "AB123", "'AB-123")),
    ],
    ids=ascii,
)
def test_badly_stored_number_is_served_or_fails_only_that_lookup(
    location: Path | str, number: str, cell: str, is_served: bool
) -> None:
    field, others = (BSN, RESIDENTS) if number.isdigit() else (PLATE, PLATES)
    with store(location, "varchar(30)", [*others, cell]) as source:
        source.scan_identifiers(field)
        assert look_up(source, field, *others) == [0, 1, 2]
        assert look_up(source, field, "999999990") == []
        if is_served:
            assert look_up(source, field, number) == [3]
            return
        with pytest.raises(SourceDataError, match="resembles"):
            look_up(source, field, number)
        hiding = (Condition(SourceField("id", "integer"), "<", 3),)
        assert look_up(source, field, number, row_filter=hiding) == []


@pytest.mark.parametrize(
    ("declared", "cells"),
    [("varchar(30)", ["099990027", "999990019", "17"]), ("bigint", [99990027, 999990019, 17])],
)
def test_short_number_does_not_become_a_resident(
    location: Path | str, declared: str, cells: list[object]
) -> None:
    with store(location, declared, cells) as source:
        for route in ROUTES:
            rows = read_rows(source, [BSN], route)
            assert sorted(rows) == [("099990027",), ("17",), ("999990019",)]


def test_parcels_that_differ_in_their_parts_do_not_resemble_each_other(
    location: Path | str,
) -> None:
    with store(location, "varchar(30)", ["12/3", "1/23", "4/5", "123"]) as source:
        source.scan_identifiers(PLATE)
        assert [look_up(source, PLATE, each) for each in ("12/3", "1/23", "123")] == [[0], [1], [3]]


def test_accepted_cells_never_stop_a_source(location: Path | str) -> None:
    with store(location, "varchar(30)", ["999990019", "T1", "T2"]) as source:
        assert look_up(source, BSN, "999990019", accepted_malformed=2) == [0]
        with pytest.raises(SourceDataError, match="most cells"):
            look_up(source, BSN, "999990019", accepted_malformed=1)


@pytest.mark.parametrize("declared", ["varchar(30)", "bigint"])
def test_database_sends_only_the_cells_without_the_shape(
    location: Path | str, declared: str
) -> None:
    with (
        store(location, declared, [12, 34, 567]) as source,
        source.scan_column(BSN, ["[0-9][0-9]"]) as scan,
    ):
        assert (scan.skipped, list(map(str, scan.cells))) == (2, ["567"])


@pytest.mark.parametrize(
    ("cells", "reason"),
    [
        (["1001", "1002", "999999999"], "most cells (2 of 2)"),
        (["10010001", "10020002", "10030003", "999999999"], "every cell would need leading zeros"),
        (["P1", "P2", "999990019"], "most cells (2 of 3)"),
        (["99990027", "999990019", "P1", "", " ", "  ", None], None),
        ([""], None),
    ],
)
def test_column_of_another_number_is_refused(
    location: Path | str, cells: list[str | None], reason: str | None
) -> None:
    with store(location, "text", cells, null_values=frozenset(["999999999"])) as source:
        refusal = find_column_refusal(BSN, source.scan_identifiers(BSN), 0)
    assert refusal is None if reason is None else reason in str(refusal)


def test_sparse_undeclared_column_is_noticed_but_small_integers_are_not(
    location: Path | str,
) -> None:
    fields = [SourceField("id", "integer"), SourceField("v", "integer")]
    with store(location, "bigint", [None] * 1_100 + [0, 0, 999990019]) as source:
        contents = classify_columns(source, fields, fields, NINE_DIGITS)
    assert contents == {"id": "other", "v": "lookalike"}


def test_undeclared_column_is_noticed_although_most_numbers_lost_a_zero(
    location: Path | str,
) -> None:
    fields = [SourceField("v", "integer")]
    with store(location, "bigint", [12345672, 23456783, 999990019]) as source:
        assert classify_columns(source, fields, fields, NINE_DIGITS) == {"v": "lookalike"}


def test_column_that_keeps_zeros_pads_no_later_cell(location: Path | str) -> None:
    with store(location, "varchar(30)", RESIDENTS) as source:
        assert source.scan_identifiers(BSN).zeros_max == 0


def test_one_corrected_cell_does_not_make_a_column_keep_zeros(location: Path | str) -> None:
    cells = [*(f"9999002{digit}" for digit in range(9)), "088880001", "999990019"]
    with store(location, "varchar(30)", cells) as source:
        assert look_up(source, BSN, "099990020", "088880001") == [0, 9]


def test_rare_form_is_found_although_the_sample_misses_a_frequent_one(
    location: Path | str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(number_columns, "SAMPLE_ROWS", 3)
    monkeypatch.setattr(number_columns, "UNUSUAL_CELLS_MAX", 4)
    cells = ["1/1", "1/2", "1/3", *(f"AB-{number}" for number in range(9)), "cd 5"]
    with store(location, "varchar(30)", cells) as source:
        source.scan_identifiers(PLATE)
        with pytest.raises(SourceDataError, match="resembles"):
            look_up(source, PLATE, "CD-5")


@pytest.mark.parametrize("cells", [["2005", "2006", "01001", "10002", "10003"], ["2005", "10002"]])
def test_local_number_that_has_lost_its_zeros_fails_its_lookup(
    location: Path | str, cells: list[str]
) -> None:
    with store(location, "varchar(30)", cells) as source:
        source.scan_identifiers(PLATE)
        with pytest.raises(SourceDataError, match="resembles"):
            look_up(source, PLATE, "02005")


@pytest.mark.parametrize(("odd", "statements"), [([], 1), (["unknown"], 2)])
def test_table_is_scanned_again_only_if_a_cell_has_another_shape(
    tmp_path: Path, odd: list[str], statements: int
) -> None:
    with (
        store(f"sqlite:///{tmp_path}/people", "text", ["1", None, *odd, "2"]) as source,
        patch.object(SqlSource, "_scan", autospec=True, side_effect=SqlSource._scan) as spy,
        source.scan_column(BSN, ["[0-9]"]) as found,
    ):
        assert (found.skipped, list(found.cells), spy.call_count) == (2, odd, statements)
