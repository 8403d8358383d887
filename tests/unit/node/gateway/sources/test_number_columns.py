"""`number_columns`: the check of a column agrees with what lookups find in it."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from sqlalchemy import create_engine, text
from support.databases import mariadb, postgres

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import Notations, Source
from node.gateway.sources.files import FileSource
from node.gateway.sources.number_columns import (
    count_cells,
    find_column_refusal,
    iter_malformed_cells,
)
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
        ["01234", "01.23-5", "01.23-6 ", "1237"],
        ["1.23-8", "01x23-9", "0124", "0"],
    ),
    "numeric": Case("[0-9]{9}", "", NUMERIC, [99990027, 999990019], [0, -99990028, 1999990019]),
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
def test_exactly_the_cells_that_lookups_miss_are_malformed(
    location: Path | str, name: str, declared: str
) -> None:
    case = CASES[name]
    field = BSN._replace(patterns=(case.pattern,))
    cells = [*case.found, *case.missed, None]
    with store(location, declared, cells, spelling=case.spelling) as source:
        is_official = source.get_number_format(field).is_official
        everybody = tuple(filter(is_official, read(source, field, Query())))
        lookup = Query((Condition(field, "in", everybody),))
        found = read(source, SourceField("id", "integer"), lookup)
        assert sorted(found) == list(range(len(case.found)))
        assert sorted(iter_malformed_cells(source, field)) == sorted(map(str, case.missed))
        counts = count_cells(source, field)
        assert (sum(counts), counts.malformed) == (len(cells) - 1, len(case.missed))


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
        (["1001", "1002", "999999999"], "every cell would need leading zeros"),
        (["P1", "P2", "999990019"], "most cells (2 of 3)"),
        (["99990027", "999990019", "P1", "", " ", "  ", None], None),
        ([""], None),
    ],
)
def test_column_of_another_number_is_refused(
    location: Path | str, cells: list[str | None], reason: str | None
) -> None:
    with store(location, "text", cells, null_values=frozenset(["999999999"])) as source:
        refusal = find_column_refusal(BSN, count_cells(source, BSN))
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
