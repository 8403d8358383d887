"""`file_indexes`: a lookup reads few rows, and has the outcome of a scan."""

import json
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs
from support.file_registers import (
    FORMATS,
    Statement,
    open_file,
    read_outcome,
    record_statements,
    write_file,
)

from contracts.catalogue import Query, SourceField, parse_query
from node.gateway.sources import file_indexes
from node.gateway.sources.base import Source
from node.gateway.sources.files import FileSource

ROWS = 300
ROWS_READ_MAX = 20

OWNER = SourceField("owner", "text", "resident", ("[0-9]{9}",))
PLATE, METER = SourceField("plate", "text", "local"), SourceField("meter", "text", "local")
ROOMS, TOWN = SourceField("rooms", "integer"), SourceField("town", "text")
PERSONAL = OWNER, PLATE, METER, ROOMS, TOWN

CODE, NAME = SourceField("code", "text"), SourceField("name", "text")
PUBLIC = TOWN, NAME, ROOMS, CODE, SourceField("serial", "integer")
SERIAL = 440_300_000_000


def list_persons() -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = [
        {
            "owner": f"{n * 7 % 250 * 1_000_003 + 11:09}",
            "plate": f"粤BK-{n}",
            "meter": 1000 + n,
            "rooms": n % 7,
            "town": "AB"[n % 2],
        }
        for n in range(ROWS)
    ]
    rows[10]["owner"] = f" {rows[10]['owner']}"
    rows[11]["owner"] = f"'{rows[11]['owner']}"
    rows[12]["owner"] = None
    rows[13]["plate"] = "粤bk 13"
    rows[14]["plate"] = "粤B\N{KELVIN SIGN}-14"
    rows[15]["plate"] = "粤BK-15 "
    rows[16]["rooms"], rows[266]["rooms"] = "many", "few"
    return rows


def list_person_queries() -> list[dict[str, Any]]:
    owners = [f"{n * 7 % 250 * 1_000_003 + 11:09}" for n in range(18)]
    return [
        *({"owner": owners[n]} for n in (0, 1, 10, 11, 12, 16)),
        *({"plate": f"粤BK-{n}"} for n in (1, 13, 14, 15, 16, 999)),
        *({"meter": each} for each in ("1001", "01001", "1016", "7", "x", "9" * 30)),
        {"owner": "999999999"},
        {"owner": {"in": [owners[5], "999999999", *owners[:5]]}},
        {"owner": {"in": [owners[1], owners[11]]}},
        {"owner": owners[1], "plate": "粤BK-251"},
        {"owner": owners[1], "meter": "1002"},
        {"owner": owners[16], "rooms": 2},
    ]


def list_companies() -> list[dict[str, Any]]:
    return [
        {
            "town": "AB"[n % 2],
            "name": f"The company that is called Café {n}",
            "rooms": n % 2,
            "code": f"{n * 7:05}",
            "serial": SERIAL + n * 400_000,
        }
        for n in range(ROWS)
    ]


def parse(where: object, fields: tuple[SourceField, ...], town: str | None = None) -> Query:
    query = parse_query(json.dumps({"where": where}).encode(), fields, published=fields)
    row_filter = parse({"town": town}, fields).conditions if town else ()
    return replace(query, conditions=row_filter + query.conditions, row_filter=row_filter)


def open_indexed(path: Path, fields: tuple[SourceField, ...], **settings: Any) -> Source:
    source = open_file(path, **settings)
    source.prepare(fields)
    source.check_access()
    assert isinstance(source, FileSource)
    for building in source._indexes.values():
        building.result()
    return source


def count_rows_read(statement: Statement) -> int:
    return sum(
        each["intermediate_rows"] if each["extra_info"].get("Type") == "Index Scan" else ROWS
        for each in statement.list_operators()
        if each["type"] == "TABLE_SCAN"
    )


@pytest.fixture
def statements(monkeypatch: pytest.MonkeyPatch) -> list[Statement]:
    monkeypatch.setattr(file_indexes, "INDEXED_ROWS_MIN", 100)
    return record_statements(monkeypatch)


def compare_with_scan(
    path: Path,
    fields: tuple[SourceField, ...],
    conditions: list[dict[str, Any]],
    statements: list[Statement],
    **settings: Any,
) -> list[object]:
    """Return the outcomes, of which each must be that of a scan, and read few rows."""
    indexed, scanned = open_indexed(path, fields, **settings), open_file(path, **settings)
    outcomes = []
    for number, where in enumerate(conditions):
        query = parse(where, fields, town=(None, "A", None, None, "B")[number % 5])
        expected = read_outcome(scanned, fields, query)
        assert "FROM copy" not in statements[-1].sql
        statements.clear()
        assert read_outcome(indexed, fields, query) == expected, where
        [statement] = statements
        assert count_rows_read(statement) <= ROWS_READ_MAX, where
        outcomes.append(expected)
    return outcomes


@pytest.mark.parametrize("kind", FORMATS)
def test_lookup_of_persons_has_the_outcome_of_a_scan(
    tmp_path: Path, statements: list[Statement], kind: str
) -> None:
    path = write_file(tmp_path / f"t.{kind}", list_persons(), {"meter": "BIGINT"})
    conditions = list_person_queries()
    if kind not in ("csv", "json", "parquet"):  # The others are stored like JSON.
        conditions = [conditions[n] for n in (0, 2, 3, 12, 18)]
    outcomes = str(compare_with_scan(path, PERSONAL, conditions, statements))
    assert all(each in outcomes for each in ("resembles", "粤BK-250", "()"))


@pytest.mark.parametrize("declared", ["DOUBLE", "DECIMAL(20, 2)"])
def test_identifiers_are_found_in_any_numeric_column(
    tmp_path: Path, statements: list[Statement], declared: str
) -> None:
    path = write_file(tmp_path / "t.parquet", list_persons(), {"meter": declared})
    conditions = [each for each in list_person_queries() if "meter" in each]
    assert "粤BK-1" in str(compare_with_scan(path, PERSONAL, conditions, statements)[0])


@pytest.mark.parametrize(
    ("kind", "declared", "has_bad_cells"),
    [
        ("csv", "", False),
        ("json", "", True),
        ("parquet", "BIGINT", True),
        ("parquet", "DECIMAL(18, 0)", False),
    ],
)
def test_lookup_by_another_key_has_the_outcome_of_a_scan(
    tmp_path: Path, statements: list[Statement], kind: str, declared: str, has_bad_cells: bool
) -> None:
    rows = list_companies()
    rows[2]["name"] = "Cafe\N{COMBINING ACUTE ACCENT}"
    rows[3]["serial"] = None
    if not declared:
        rows[4]["serial"] = f" {rows[4]['serial']}.0"
    if has_bad_cells:
        rows[8]["rooms"], rows[21]["code"] = "many", "147"
    path = write_file(tmp_path / f"t.{kind}", rows, {"serial": declared})
    conditions: list[dict[str, Any]] = [
        *({"serial": SERIAL + n * 400_000} for n in (4, 2, 7, 3, 8, -5)),
        {"serial": {"in": [SERIAL + 400_000, -1, 0, SERIAL, 2**62]}},
        *({"code": each} for each in ("00007", "00014", "00147", "absent")),
        {"name": "The company that is called Café 5", "rooms": 1},
        {"name": "Café"},
    ]
    outcomes = compare_with_scan(path, PUBLIC, conditions, statements, code_widths={"code": 5})
    assert "Café 4" in str(outcomes[0])
    assert ("leading zeros" in str(outcomes)) == has_bad_cells


def test_key_that_may_be_anybodys_fails_every_lookup(
    tmp_path: Path, statements: list[Statement]
) -> None:
    rows = list_companies()
    rows[0]["serial"], rows[0]["code"] = "unknown", "1.23457E+11"
    path = write_file(tmp_path / "t.csv", rows)
    outcomes = compare_with_scan(path, PUBLIC, [{"serial": 1}, {"code": "00007"}], statements)
    assert all("line 2 of the file" in str(each) for each in outcomes)


def test_file_that_is_too_large_to_index_is_scanned(
    tmp_path: Path, statements: list[Statement], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_indexes, "INDEX_BYTES_MAX", 100 * ROWS)
    with capture_logs() as logs:
        source = open_indexed(write_file(tmp_path / "t.csv", list_persons()), PERSONAL)
    assert [each["index_bytes_max"] for each in logs] == [100 * ROWS]
    assert read_outcome(source, [TOWN], parse({"meter": "1001"}, PERSONAL)) == (("B",),)
    assert count_rows_read(statements[-1]) == ROWS


def test_lookup_does_not_wait_for_an_index(
    tmp_path: Path, statements: list[Statement], monkeypatch: pytest.MonkeyPatch
) -> None:
    builds, may_end = threading.Semaphore(0), threading.Event()

    def build_index(*_: object) -> None:
        builds.release()
        assert may_end.wait(30)

    monkeypatch.setattr(file_indexes, "build_index", build_index)
    source = open_file(write_file(tmp_path / "t.csv", list_persons()))
    source.sample(PERSONAL)  # as before its publication
    query = parse({"meter": "1001"}, PERSONAL)
    for _ in range(2):
        source.check_query(query, timeout_s=30)
        assert read_outcome(source, [TOWN], query) == (("B",),)
    assert builds.acquire(timeout=30)
    may_end.set()
    assert not builds.acquire(blocking=False)


def test_new_edition_is_examined_and_indexed_for_each_dataset_before_it_is_served(
    tmp_path: Path, statements: list[Statement]
) -> None:
    rows = list_persons()
    path = write_file(tmp_path / "t.csv", rows)
    first, second = open_indexed(path, (OWNER, TOWN)), open_indexed(path, (METER, ROOMS))
    write_file(path, [*rows, rows[0] | {"meter": 7, "rooms": 9}])
    first.check_access()
    statements.clear()
    assert read_outcome(second, [ROOMS], parse({"meter": "7"}, (METER, ROOMS))) == ((9,),)
    assert list(map(count_rows_read, statements)) == [1]


def test_type_of_a_column_is_determined_once(tmp_path: Path, statements: list[Statement]) -> None:
    source = open_indexed(write_file(tmp_path / "t.json", list_persons()), PERSONAL)
    statements.clear()
    for _ in range(3):
        with pytest.raises(Exception, match="without leading zeros"):
            source.check_query(parse({"meter": "01001"}, PERSONAL), timeout_s=30)
    assert len(statements) == 1


def test_first_edition_is_served_before_it_is_indexed(
    tmp_path: Path, statements: list[Statement], monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end = threading.Event()
    monkeypatch.setattr(file_indexes, "build_index", lambda *_: may_end.wait() and None)
    source = open_file(write_file(tmp_path / "t.csv", list_persons()))
    query = parse({"meter": "1001"}, PERSONAL)
    try:
        source.check_query(query, timeout_s=5)
        assert read_outcome(source, [TOWN], query) == (("B",),)
    finally:
        may_end.set()
