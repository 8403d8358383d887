"""The generic SQLAlchemy route delivers what the driver of an embedded Firebird reads."""

import importlib
import operator
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.interop_tools import FIREBIRD_PACKAGES
from support.requirements import needs_file, skip_or_fail
from support.source_values import ROUTES, check_values, make_fields, read_rows

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import EmptySource, Notations, Source
from node.gateway.sources.config import load_sources
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.interop

MOMENT = datetime.fromisoformat("2024-01-31 08:15:00.1234")
COLUMNS: dict[str, tuple[str, str, Any, Any]] = {
    "id": ("varchar(3) PRIMARY KEY", "text", "007", "7"),
    "name": ("varchar(4) COLLATE unicode_ci_ai", "text", "王五", "Zoë"),
    "town": ("varchar(4) CHARACTER SET win1252 UNIQUE", "text", "Köln", "Kiel"),
    "code": ("char(5)", "text", "01", ""),
    "note": ("blob sub_type text", "text", "a\r\nb", "a"),
    "memo": ("blob sub_type text CHARACTER SET win1252", "text", "Köln süd", "a"),
    "share": ("float", "decimal", 0.5, -2.25),
    "rooms": ("smallint UNIQUE", "integer", -1, 3),
    "cents": ("bigint", "integer", 2**63 - 1, 0),
    "fee": ("numeric(9,2) UNIQUE", "decimal", Decimal("1.50"), Decimal("-0.01")),
    "area": ("double precision", "decimal", 0.1, 1234567.891),
    "is_open": ("boolean", "boolean", True, False),
    "born": ("date", "date", date(1900, 2, 28), date.max),
    "seen": ("timestamp", "timestamp", MOMENT, MOMENT.replace(year=1969)),
}
"""The declaration, the field type and two values of each column."""

FIELDS = make_fields(**{name: column[1] for name, column in COLUMNS.items()})
Register = tuple[Source, list[Any]]


@pytest.fixture(scope="module")
def register(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Register]:
    """Provide a source, and its rows as the driver reads them."""
    needs_file(str(FIREBIRD_PACKAGES))
    if not any(Path("/usr/lib").glob("*/firebird/*/plugins/libEngine*.so")):
        skip_or_fail("not installed: Firebird")
    file = tmp_path_factory.mktemp("firebird") / "registry.fdb"
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(FIREBIRD_PACKAGES)
        patch.setenv("FIREBIRD_LOCK", str(file.parent))
        rows = create_register(file)
        url = f"firebird+firebird://sysdba@/{file}?charset=UTF8"
        declared = {"kind": "sql", "dataset": "d", "url": url, "table": "register"}
        [(_, source)] = load_sources({"register": declared}, Path())
        with closing(source):
            yield source, rows


def create_register(file: Path) -> list[Any]:
    driver = importlib.import_module("firebird.driver")
    declared = ", ".join(f"{name} {column[0]}" for name, column in COLUMNS.items())
    _, _, *rows = zip(*COLUMNS.values(), strict=True)
    with (
        driver.create_database(str(file), user="sysdba", charset="UTF8") as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(f"CREATE TABLE register ({declared})")
        connection.commit()
        cursor.execute("INSERT INTO register (id, note) VALUES ('0', ?)", ["王 " * 30_000])
        cursor.executemany(f"INSERT INTO register VALUES ({', '.join('?' * len(COLUMNS))})", rows)
        connection.commit()
        cursor.stream_blob_threshold = 10**6
        selected = ", ".join(COLUMNS).replace("code", "trim(TRAILING FROM code)")
        return list(cursor.execute(f"SELECT {selected} FROM register"))


def test_columns_are_described(register: Register) -> None:
    source, _ = register
    source.check_access()
    described = [(column.name, column.type, column.is_key) for column in source.describe()]
    assert described == [(field.name, field.type, field == FIELDS[0]) for field in FIELDS]


def test_values_arrive(register: Register) -> None:
    source, rows = register
    assert rows[1] == tuple(column[2] for column in COLUMNS.values())
    check_values(source, FIELDS, rows)
    for route in ROUTES:
        assert read_rows(source, FIELDS[:2], route, {"name": "王五"}) == [("007", "王五")]
    first = source.read(
        fields=FIELDS[:1], query=Query(limit=2), rows_max=9, bytes_max=99, timeout_s=30
    )
    assert len(first.rows) == 2


def test_rows_are_sorted_by_value_before_a_limit(register: Register) -> None:
    source, _ = register
    [note] = [field for field in FIELDS if field.name == "note"]  # a large object
    query = Query(limit=2, sorted_rows_max=100)
    first = source.read(
        fields=[note, *FIELDS[:2]], query=query, rows_max=9, bytes_max=99, timeout_s=30
    )
    assert {row[0] for row in first.rows} == {"a", "a\r\nb"}


@pytest.mark.parametrize(
    ("name", "operand"),
    [
        ("id", "longer than the column"),
        ("name", "zoe"),
        ("town", "王"),
        ("code", "01 "),
        ("rooms", 2**40),
        ("fee", Decimal("1.501")),
        ("fee", Decimal("1.499")),
        ("fee", Decimal("9e17")),
        ("seen", MOMENT.replace(microsecond=123401)),
    ],
)
def test_operand_that_the_column_cannot_store(register: Register, name: str, operand: Any) -> None:
    source, rows = register
    index = list(COLUMNS).index(name)
    stored = [row[index] for row in rows if row[index] is not None]
    for symbol, compare in {"=": operator.eq, "<": operator.lt, ">": operator.gt}.items():
        if symbol == "=" or not isinstance(operand, str):
            found = read_rows(source, FIELDS, "query", {name: {symbol: operand}})
            expected = Counter(value for value in stored if compare(value, operand))
            assert Counter(row[index] for row in found) == expected


@pytest.mark.usefixtures("register")
@pytest.mark.parametrize("expression", ["coalesce({0}, {0})", "CASE WHEN id > '' THEN {0} END"])
def test_values_arrive_through_a_view(tmp_path: Path, expression: str) -> None:
    file = tmp_path / "registry.fdb"
    rows = create_register(file)
    columns = ", ".join(f"{expression.format(name)} AS {name}" for name in COLUMNS)
    query = f"SELECT {columns} FROM register UNION ALL SELECT * FROM register"
    driver = importlib.import_module("firebird.driver")
    with driver.connect(str(file), user="sysdba", charset="UTF8") as connection:
        connection.execute_immediate(f"CREATE VIEW twice AS {query}")
        connection.commit()
    url = f"firebird+firebird://sysdba@/{file}?charset=UTF8"
    with closing(SqlSource("twice", url=url, table="twice")) as source:
        check_values(source, FIELDS, 2 * rows)


def test_null_matches_in_every_column(register: Register) -> None:
    source, _ = register
    limits: dict[str, Any] = {"rows_max": 100, "bytes_max": 10**7, "timeout_s": 30}
    for column in source.describe():
        field = SourceField(column.name, column.type or "text")
        rows = source.read(fields=[field], query=Query(), **limits).rows
        found = source.read(fields=[field], query=Query((Condition(field, "=", None),)), **limits)
        assert list(found.rows) == [row for row in rows if row == (None,)]


def test_lookup_of_many_persons_is_split_into_lists(register: Register) -> None:
    source, _ = register
    field = SourceField("id", "text", "local")
    query = Query((Condition(field, "in", tuple(f"{number:03}" for number in range(1, 3_000))),))
    found = source.read(fields=[field], query=query, rows_max=9, bytes_max=99, timeout_s=30)
    assert found.rows == (("007",),)


@pytest.mark.usefixtures("register")
@pytest.mark.parametrize("change", ["DELETE FROM register", "UPDATE register SET code = '-'"])
def test_empty_table_fails(tmp_path: Path, change: str) -> None:
    file = tmp_path / "registry.fdb"
    create_register(file)
    driver = importlib.import_module("firebird.driver")
    with driver.connect(str(file), user="sysdba", charset="UTF8") as connection:
        connection.execute_immediate(change)
        connection.commit()
    code = SourceField("code", "text", "local")
    url = f"firebird+firebird://sysdba@/{file}?charset=UTF8"
    notations = Notations(null_values=frozenset(["-", "longer than the column"]))
    with closing(SqlSource("register", url=url, table="register", notations=notations)) as source:
        for query in (Query(limit=1), Query((Condition(code, "=", "01"),))):
            with pytest.raises(EmptySource):
                source.read(fields=[code], query=query, rows_max=9, bytes_max=99, timeout_s=30)
