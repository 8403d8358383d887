"""PostgreSQL, MariaDB and MySQL sources deliver what the database's own driver reads.

Each table has one column of every type in a group. The truth is read back after the
database has rounded or replaced what was inserted, and both forms are searched for.
"""

import operator
import re
import struct
import sys
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import zip_longest
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import databases
from support import source_values as values
from support.source_values import check_refused, check_values, make_fields, read_rows

from contracts.catalogue import SourceField
from node.gateway.sources import charsets, sql_columns
from node.gateway.sources.base import SourceDataError
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.slow

INTEROP = pytest.mark.interop
MARIADB_AND_MYSQL = ["mariadb", pytest.param("mysql", marks=INTEROP)]
COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


@dataclass(frozen=True)
class ColumnType:
    """A column type, the field type that it is published as, and values to insert.

    Attributes:
        generated: Values beyond the `examples`.
        truth: The expression that the database's driver reads.
    """

    declared: str
    field_type: str
    examples: Sequence[Any]
    generated: st.SearchStrategy[Any] = st.nothing()
    truth: str = "{}"


def text(declared: str, truth: str = "{}") -> ColumnType:
    examples = ["王五", "周恒", "\U0002f929五", "Zoë", "Zoe\u0308", "zoe ", "K?", "Ⅲ", "€\x81", ""]
    return ColumnType(declared, "text", examples, values.TEXTS, truth)


def printed(declared: str, *examples: str) -> ColumnType:
    """Describe a type that is published as the database prints it."""
    return ColumnType(declared, "text", examples, truth="concat({})")


def integer(declared: str, low: int, high: int) -> ColumnType:
    return ColumnType(declared, "integer", [low, 1, high], st.integers(low, high))


def decimal(declared: str, precision: int, scale: int) -> ColumnType:
    examples = [Decimal(f"{digits}e-{scale}") for digits in (0, -1, "123456789"[:precision])]
    return ColumnType(declared, "decimal", examples, values.decimals(precision, scale))


MOMENT = datetime.fromisoformat("2024-10-27 02:30:00.123456")
LOCAL_TIMES = [MOMENT, *map(datetime.fromisoformat, ["1000-01-01", "9999-12-31 23:59:59"])]
INSTANTS = [each.replace(tzinfo=UTC) for each in LOCAL_TIMES]
UNIX_TIMES = st.integers(1, 2**31 - 1).map(lambda unix_s: datetime.fromtimestamp(unix_s, UTC))
UUID = "6f1e7a52-0000-4000-8000-00000000000A"
JSON = '{"b": 1.50,  "a": "王\\n"}'

STANDARD_TYPES = [
    integer("smallint", -(2**15), 2**15 - 1),
    integer("bigint", -(2**63), 2**63 - 1),
    decimal("decimal(12,2)", 12, 2),
    decimal("decimal(38,10)", 37, 10),
    decimal("double precision", 17, 9),
    ColumnType("date", "date", [date.min, date(1582, 10, 10), date.max], values.DATES),
]
POSTGRESQL_TYPES = [
    *STANDARD_TYPES,
    decimal("numeric", 30, 12),
    decimal("numeric(9,-3)", 11, 0),
    decimal("numeric(3,5)", 3, 5),
    decimal("real", 9, 2),
    decimal("amount", 12, 2),
    decimal("fee", 12, 2),
    ColumnType("boolean", "boolean", [True, False]),
    ColumnType("timestamp", "timestamp", LOCAL_TIMES, values.LOCAL_TIMES),
    ColumnType("timestamp(2)", "timestamp", LOCAL_TIMES),
    ColumnType("timestamptz", "timestamp", INSTANTS, values.INSTANTS),
    ColumnType("instant", "timestamp", INSTANTS),
    printed("money", "1234.50", "-0.01"),
    printed("time(3)", "08:15:00.5", "24:00:00"),
    printed("timetz", "08:15+05:45"),
    printed("interval", "1 year -2 days 03:00:00.5"),
    printed("uuid", UUID),
    printed("json", JSON, "null"),
    printed("jsonb", JSON, '"a"'),
    printed("bit(4)", "0010"),
    printed("inet", "10.0.0.1", "::1/64"),
    printed("text[]", '{王,NULL,"a,b"}'),
    printed("codes", "{01,02}"),
    printed("state", "open", "王", ""),
    printed('"char"', "a", " ", "ab"),
]
POSTGRESQL_TEXTS = [text("text"), text("varchar(200)"), text("char(200)", truth="rtrim({})")]
POSTGRESQL_COLLATIONS = [
    *map(text, ["citext", "name", "text COLLATE insensitive", 'text COLLATE "zh-x-icu"']),
    text("code", truth="rtrim({})"),
]
POSTGRESQL_SCHEMA = """
    CREATE EXTENSION citext;
    CREATE EXTENSION hstore;
    CREATE TYPE public.date AS ENUM ('soon', 'never');
    CREATE COLLATION insensitive
        (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
    CREATE TYPE state AS ENUM ('王', 'open', '');
    CREATE DOMAIN amount AS numeric(12,2);
    CREATE DOMAIN fee AS amount;
    CREATE DOMAIN code AS char(200);
    CREATE DOMAIN codes AS char(2)[];
    CREATE DOMAIN instant AS timestamptz(3);
    ALTER ROLE postgres SET timezone = 'Europe/Berlin';
"""
POSTGRESQL_ENCODINGS = ("LATIN1", "EUC_CN", "EUC_JP", "SQL_ASCII")

MYSQL_TYPES = [
    *STANDARD_TYPES,
    integer("tinyint(1)", -128, 127),
    integer("int unsigned", 0, 2**32 - 1),
    integer("year", 0, 2155),
    integer("bit(12)", 0, 2**12 - 1),
    decimal("float(10,2)", 9, 2),
    decimal("double(16,4)", 15, 4),
    decimal("decimal(8,2) zerofill", 8, 2),
    ColumnType("bit(1)", "boolean", [True, False]),
    ColumnType("datetime", "timestamp", LOCAL_TIMES),
    ColumnType("datetime(6)", "timestamp", LOCAL_TIMES, values.LOCAL_TIMES),
    ColumnType("timestamp(3) NULL", "timestamp", INSTANTS[:1], UNIX_TIMES),
    printed("int(5) zerofill", "1067", "0", "1234567"),
    printed("time(3)", "08:15:00.5", "-838:59:59"),
    printed("json", JSON, "null"),
    printed("enum('2','1','王','') CHARSET utf8mb3", "1", "2", "王", "", "unlisted"),
    printed("set('b','a','1')", "a,b", "1", ""),
]
MYSQL_CHARSETS = [
    text(f"varchar(60) CHARSET {charset}")
    for charset in ("utf8mb3", "gbk", "gb2312", "big5", "latin1", "ascii", "utf16", "ucs2", "sjis")
]
MYSQL_COLLATIONS = [
    *map(text, ["char(60)", "char(60) CHARSET gbk", "mediumtext CHARSET utf8mb3"]),
    *(text(f"varchar(60) COLLATE utf8mb4_{name}") for name in ("bin", "general_ci", "turkish_ci")),
    text("varchar(60) COLLATE latin1_german2_ci"),
]
MARIADB_ONLY = [text("char(60) COLLATE utf8mb4_nopad_bin"), printed("uuid", UUID)]
MYSQL_ONLY = [text("varchar(60) CHARSET gb18030"), text("char(60) COLLATE utf8mb4_0900_as_cs")]

TABLES = [
    pytest.param("postgresql", POSTGRESQL_TYPES, id="postgresql-types"),
    pytest.param("mariadb", MYSQL_TYPES, id="mariadb-types"),
    pytest.param("mariadb", MYSQL_CHARSETS, id="mariadb-charsets"),
    *(
        pytest.param(server, column_types, id=f"{server}-{name}", marks=INTEROP)
        for server, name, column_types in [
            ("postgresql", "collations", POSTGRESQL_TEXTS + POSTGRESQL_COLLATIONS),
            *((each, "texts", POSTGRESQL_TEXTS) for each in POSTGRESQL_ENCODINGS),
            ("mariadb", "collations", MYSQL_COLLATIONS + MARIADB_ONLY),
            ("mysql", "types", MYSQL_TYPES),
            ("mysql", "charsets", MYSQL_CHARSETS),
            ("mysql", "collations", MYSQL_COLLATIONS + MYSQL_ONLY),
        ]
    ),
]


class Database:
    """A connection of the database's own driver, in UTC. The node's sessions have another zone."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.is_postgresql = url.startswith("postgresql")
        self.connection: Any
        if self.is_postgresql:
            self.connection = psycopg.connect(
                url, autocommit=True, client_encoding="utf8", cursor_factory=psycopg.ClientCursor
            )
            self.run("SET timezone = 'UTC'")
        else:
            self.connection = pymysql.connect(
                host="127.0.0.1", port=urlsplit(url).port, user="gateway", database="registry"
            )
            self.run("SET autocommit = 1, sql_mode = '', time_zone = '+00:00'")
            self.run("SET GLOBAL time_zone = '+08:00'")

    def run(self, statement: str, *parameters: Any) -> list[Any]:
        with self.connection.cursor() as cursor:
            cursor.execute(statement, parameters or None)
            return list(cursor.fetchall()) if cursor.description else []

    @contextmanager
    def table(self, declared: Sequence[str], rows: Sequence[Sequence[Any]]) -> Iterator[SqlSource]:
        """Create the table `register` with the columns `id`, `c0`, `c1` and so on."""
        columns = [f"c{index} {each}" for index, each in enumerate(declared)]
        for index, each in enumerate(declared):
            # With an index, MySQL converts the operand to the column's type.
            if not self.is_postgresql and not re.match(r"json|\w*text", each):
                columns.append(f"KEY (c{index})")
        self.run("DROP TABLE IF EXISTS register")
        self.run(f"CREATE TABLE register (id varchar(9) PRIMARY KEY, {', '.join(columns)})")
        for row in values.with_codes(rows):
            markers = ", ".join(["%s"] * len(row))
            self.run(f"INSERT INTO register VALUES ({markers})", *map(self._to_storable, row))
        with closing(SqlSource("register", url=self.url, table="register")) as source:
            yield source

    @contextmanager
    def view(self, query: str, kind: str = "VIEW") -> Iterator[SqlSource]:
        """Create the view `derived`, and drop it afterwards."""
        self.run(f"CREATE {kind} derived AS {query}")
        try:
            with closing(SqlSource("derived", url=self.url, table="derived")) as source:
                yield source
        finally:
            self.run(f"DROP {kind} derived")

    def read_column(self, name: str, column_type: ColumnType) -> list[Any]:
        truth = column_type.truth.format(name)
        rows = self.run(f"SELECT {name} IS NULL, {truth} FROM register ORDER BY id")
        return [None if is_null else self._parse(value, column_type) for is_null, value in rows]

    def read_by_id(self, table: str, name: str, column_type: ColumnType) -> dict[str, Any]:
        """Read a column whose type a view may have changed."""
        truth = name
        if column_type.field_type == "text":
            # PostgreSQL's cast removes the padding that its comparisons ignore.
            is_cast = self.is_postgresql and column_type.truth != "concat({})"
            truth = f"{name}::text" if is_cast else f"concat({name})"
        elif column_type.declared.startswith("bit"):
            truth = f"{name} + 0"
        rows = self.run(f"SELECT id, {name} IS NULL, {truth} FROM {table}")
        return {
            key: None if is_null else self._parse(value, column_type)
            for key, is_null, value in rows
        }

    def _to_storable(self, value: Any) -> Any:
        if self.is_postgresql and isinstance(value, str):  # the others store a question mark
            return "".join(filter(self._can_store, value))
        return value

    def _can_store(self, character: str) -> bool:
        if character.isascii():
            return character != "\0"
        try:
            self.run("SELECT %s", character)
        except psycopg.DataError:
            return False
        return True

    def _parse(self, value: Any, column_type: ColumnType) -> Any:
        if isinstance(value, bytes):  # BIT
            return any(value) if column_type.field_type == "boolean" else int.from_bytes(value)
        if column_type.field_type in ("boolean", "integer"):
            return bool(value) if column_type.field_type == "boolean" else int(value)
        if column_type.declared.startswith("timestamp") and not self.is_postgresql:
            return value.replace(tzinfo=UTC)
        return Decimal(repr(value)) if isinstance(value, float) else value


class Databases(dict[str, Database]):
    """Starts each database on first use. The name of an encoding stands for PostgreSQL in it."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    def __missing__(self, name: str) -> Database:
        if name in ("mariadb", "mysql"):
            database = Database(self._stack.enter_context(getattr(databases, name)()))
        elif name == "postgresql":
            database = Database(self._stack.enter_context(databases.postgres()))
            database.run(POSTGRESQL_SCHEMA)
        else:
            server = self["postgresql"]
            server.run(f'CREATE DATABASE "{name}" ENCODING {name} TEMPLATE template0')
            database = Database(server.url.removesuffix("postgres") + name)
        self._stack.callback(database.connection.close)
        self[name] = database
        return database


@pytest.fixture(scope="module")
def servers() -> Iterator[Databases]:
    with ExitStack() as stack:
        yield Databases(stack)


def normalize(value: Any) -> Any:
    return unicodedata.normalize("NFC", value) if isinstance(value, str) else value


def select(rows: Sequence[Any], comparison: str, operand: Any) -> Counter[Any]:
    """Return the (id, value) rows that meet a condition."""
    known = [row for row in rows if row[1] is not None]
    if comparison == "in":
        return Counter(row for row in known if normalize(row[1]) in map(normalize, operand))
    compare = COMPARISONS.get(comparison, operator.eq)
    return Counter(row for row in known if compare(normalize(row[1]), normalize(operand)))


def check_table(
    database: Database,
    column_types: Sequence[ColumnType],
    rows: Sequence[Sequence[Any]],
    *,
    filtered: int,
) -> None:
    """Check all routes, searches in each column, and a row filter on the column `filtered`."""
    by_name = {f"c{index}": each for index, each in enumerate(column_types)}
    fields = make_fields(id="text", **{name: each.field_type for name, each in by_name.items()})
    with database.table([each.declared for each in column_types], rows) as source:
        proposed = {column.name: column.type or "text" for column in source.describe()}
        assert proposed == {field.name: field.type for field in fields}
        columns = [database.read_column(name, each) for name, each in by_name.items()]
        stored = values.with_codes(zip(*columns, strict=True))
        check_values(source, fields, stored, searched_rows=0)
        assert read_rows(source, fields, "query", {"id": stored[0][0]}) == stored[:1]
        for index, field in enumerate(fields[1:]):
            pairs = [(row[0], row[index + 1]) for row in stored]
            candidates = [*(row[index] for row in rows), *columns[index]]
            operands = [each for each in dict.fromkeys(candidates) if each is not None]
            if column_types[index].declared == "uuid":  # any other spelling is refused
                operands = [str(each).lower() for each in operands]
            if not operands:
                continue
            searches: list[Any] = [("query", "=", operand) for operand in operands]
            if field.type not in ("boolean", "text"):
                searches += zip(["query"] * 4, COMPARISONS, operands * 4, strict=False)
            routes = values.ROUTES if index == filtered else ("query",)
            searches += [(route, "in", operands[::2]) for route in routes]
            for route, comparison, operand in searches:
                where = {field.name: {comparison: operand}}
                found = Counter(read_rows(source, [fields[0], field], route, where))
                label = f"{column_types[index].declared}: {route} {where!a}"
                assert found == select(pairs, comparison, operand), label


@pytest.mark.parametrize(("server", "column_types"), TABLES)
def test_known_values_arrive(
    servers: Databases, server: str, column_types: list[ColumnType]
) -> None:
    rows = list(zip_longest(*([*each.examples, None] for each in column_types)))
    check_table(servers[server], column_types, rows, filtered=0)


@INTEROP
@pytest.mark.parametrize(("server", "column_types"), TABLES)
@settings(max_examples=settings().max_examples // 3)  # each example makes hundreds of queries
@given(data=st.data())
def test_generated_values_arrive(
    servers: Databases, server: str, column_types: list[ColumnType], data: st.DataObject
) -> None:
    cells = [each.generated | st.sampled_from([*each.examples, None]) for each in column_types]
    rows = data.draw(st.lists(st.tuples(*cells), min_size=2, max_size=5))
    filtered = data.draw(st.integers(0, len(column_types) - 1))
    check_table(servers[server], column_types, rows, filtered=filtered)


SAMPLES: dict[str, Sequence[Any]] = {
    "text": ["OPEN", "open", "Zoë", "a ", ""],
    "integer": [0, 1, 24],
    "decimal": [Decimal("-1.5"), Decimal("0.25"), Decimal(120)],
    "boolean": [True, False],
    "date": [date(1950, 2, 28), date(2024, 1, 31)],
    "timestamp": [MOMENT, MOMENT + timedelta(hours=1)],
}
MODIFIERS = {
    **dict.fromkeys(["char", "bpchar", "varchar", "bit"], "(8)"),
    **dict.fromkeys(["enum", "set"], "('open', 'Zoë', 'a')"),
}
VIEWS = {
    "union": ["{0}", "{0}"],
    "case": ["CASE WHEN id > '0' THEN {0} END"],
    "coalesce": ["coalesce({0}, NULL)"],
    "mixed-union": ["{0}", "{1}"],
    "mixed-case": ["CASE WHEN id <> '0000002' THEN {0} ELSE {1} END"],
    "mixed-coalesce": ["coalesce({0}, {1})"],
}
"""What each branch of a view selects, given a column and one of a similar type."""


def list_column_types(server: str) -> list[ColumnType]:
    """Return every type that the node classifies, followed by variants and unclassified types."""
    if server == "postgresql":
        kinds = sql_columns.POSTGRESQL_KINDS
        more = [*POSTGRESQL_TYPES, *POSTGRESQL_COLLATIONS, text("bpchar")]
        more += [printed("hstore", "a=>1"), printed("public.date", "soon", "never")]
    else:
        kinds = sql_columns.MYSQL_KINDS
        more = [*MYSQL_TYPES, *MYSQL_CHARSETS, *MYSQL_COLLATIONS]
        more += [*MARIADB_ONLY, printed("inet6", "::1")] if server == "mariadb" else MYSQL_ONLY
    classified = []
    for name, kind in kinds.items():
        field_type = sql_columns.FIELD_TYPES[kind]
        if kind != "uuid":  # `more` has it where it exists
            declared = name + MODIFIERS.get(name, "")
            classified.append(ColumnType(declared, field_type, SAMPLES[field_type]))
    return list({each.declared: each for each in [*classified, *more]}.values())


def build_view(database: Database, column_types: Sequence[ColumnType], shape: str) -> str:
    """Return the query of a view that passes each column of `register` through `VIEWS[shape]`."""

    def build_select(pairs: Sequence[tuple[str, str]]) -> str:
        branches = []
        for number, expression in enumerate(VIEWS[shape]):
            columns = ", ".join(f"{expression.format(*pair)} AS {pair[0]}" for pair in pairs)
            branches.append(f"SELECT concat(id, {number}) AS id, {columns} FROM register")
        return " UNION ALL ".join(branches)

    def can_combine(pair: tuple[str, str]) -> bool:
        try:
            database.run(f"CREATE VIEW trial AS {build_select([pair])}")
            database.run(f"SELECT 1 FROM trial WHERE concat({pair[0]}) = 'a'")
        except psycopg.ProgrammingError, pymysql.OperationalError:
            return False
        finally:
            database.run("DROP VIEW IF EXISTS trial")
        return True

    def get_family(column_type: ColumnType) -> str:
        """Keep apart the types that would change their meaning if they were mixed."""
        if column_type.truth == "concat({})":
            return column_type.declared
        special = re.match("bit|year|instant|timestamp(tz)?", column_type.declared)
        return column_type.field_type + (special[0] if special else "")

    pairs = []
    for index, own in enumerate(column_types):
        following = [*range(index + 1, len(column_types)), *range(index + 1)]
        similar = [each for each in following if get_family(column_types[each]) == get_family(own)]
        pairs.append(next(filter(can_combine, ((f"c{index}", f"c{each}") for each in similar))))
    return build_select(pairs)


def check_conditions(
    database: Database,
    source: SqlSource,
    name: str,
    column_type: ColumnType,
    routes: Sequence[values.Route],
) -> None:
    """Compare conditions on one column with the database's own WHERE clause."""
    field = SourceField(name, column_type.field_type)
    fields = [*make_fields(id="text"), field]
    stored = database.read_by_id(source.name, field.name, column_type)
    operands = [each for each in dict.fromkeys(stored.values()) if each is not None]

    def ask_database(comparison: str, operand: Any) -> set[str]:
        start = f"SELECT id FROM {source.name} WHERE"
        if operand is None:
            return {key for (key,) in database.run(f"{start} {field.name} IS NULL")}
        if field.type == "text":  # the node counts case and accents, whatever the collation
            return {key for key in stored if normalize(stored[key]) == normalize(operand)}
        literal = str(operand) if database.is_postgresql else operand  # takes the column's type
        left = name
        is_fixed_float = column_type.declared.startswith(("float(", "double("))
        if database.url.startswith("mysql") and is_fixed_float and operand < 0:
            # In a UNION, its own = misses negative values of DOUBLE(M,D).
            left = f"CAST(concat({name}) AS decimal(65,30))"
        return {key for (key,) in database.run(f"{start} {left} {comparison} %s", literal)}

    def check(route: values.Route, where: dict[str, Any], keys: set[str]) -> None:
        found = Counter(read_rows(source, fields, route, where))
        assert found == Counter((key, stored[key]) for key in keys), f"{route} {where!a}"

    conditions = [("=", each) for each in [*operands, None]]
    if field.type not in ("boolean", "text"):
        conditions += [(each, sorted(operands)[len(operands) // 2]) for each in COMPARISONS]
    for comparison, operand in conditions:
        check("query", {field.name: {comparison: operand}}, ask_database(comparison, operand))
    listed = [*operands[::2], None]
    row_filter = {field.name: {"in": listed}}
    keys = {key for each in listed for key in ask_database("=", each)}
    check("query", {"id": min(keys), **row_filter}, {min(keys)})
    for route in routes:
        check(route, row_filter, keys)


@pytest.mark.parametrize(
    ("shape", "routes"),
    [
        *(pytest.param(each, ["query"], id=each) for each in ("mixed-union", "mixed-coalesce")),
        *(
            pytest.param(each, ["query", "csv"], id=f"{each}-with-exports", marks=INTEROP)
            for each in ("table", *VIEWS)
        ),
    ],
)
@pytest.mark.parametrize("server", ["postgresql", *MARIADB_AND_MYSQL])
def test_conditions_select_what_the_database_selects(
    servers: Databases, server: str, shape: str, routes: Sequence[values.Route]
) -> None:
    database, column_types = servers[server], list_column_types(server)
    rows = list(zip_longest(*([*each.examples, None] for each in column_types)))
    failures = []
    if server == "mysql":  # it would round operands to the type of each branch of a UNION
        database.run("SET optimizer_switch = 'derived_condition_pushdown=off'")
    with ExitStack() as stack:
        source = stack.enter_context(database.table([each.declared for each in column_types], rows))
        if shape != "table":
            source = stack.enter_context(database.view(build_view(database, column_types, shape)))
        for column, column_type in zip(source.describe()[1:], column_types, strict=True):
            if "zerofill" in column_type.declared and column.type != "text":  # a view drops zeros
                column_type = ColumnType(column.native, str(column.type), [])
            if column_type.declared.startswith("bit") and "unsigned" in column.native:
                # MySQL declares an integer, but sends bytes.
                fields = [SourceField(column.name, "integer")]
                check_refused(source, fields, match="type bytes", routes=routes)
                continue
            try:
                check_conditions(database, source, column.name, column_type, routes)
            except (AssertionError, SourceDataError) as error:
                failures.append(f"{column_type.declared} as {column.native}: {error!r:.300}")
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("kind", ["VIEW", "MATERIALIZED VIEW"])
def test_char_column_has_no_padding_in_a_view(servers: Databases, kind: str) -> None:
    database = servers["postgresql"]
    query = (
        "SELECT id, coalesce(c0, 'NEW') AS a, CASE WHEN id > '' THEN c0 END AS b, c0 AS c"
        " FROM register UNION ALL SELECT 'archived', c0, c0, c1 FROM register"
    )
    fields = make_fields(id="text", a="text", b="text", c="text")
    with (
        database.table(["char(8)", "char(6)"], [("OPEN", "PAID")]),
        database.view(query, kind) as source,
    ):
        for route in values.ROUTES:
            found = read_rows(source, fields, route, dict.fromkeys("abc", "OPEN"))
            assert found == [("0000001", "OPEN", "OPEN", "OPEN")]


@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
@pytest.mark.parametrize("declared", ["decimal(8,2)", "double(8,2)", "float(8,2)"])
def test_computed_number_is_compared_as_it_is_shown(
    servers: Databases, server: str, declared: str
) -> None:
    database, query = servers[server], "SELECT id, c0 / 3 AS c0 FROM register"
    with database.table([declared], [(0.01,), (0.02,), (0.04,)]), database.view(query) as source:
        check_conditions(database, source, "c0", decimal(declared, 8, 2), ["query"])


def test_text_in_an_undeclared_encoding_is_not_reported_as_absent(servers: Databases) -> None:
    database, fields = servers["SQL_ASCII"], make_fields(id="text", c0="text")
    with database.table(["text"], [("Köln",), ("Kiel",)]) as source:
        assert read_rows(source, fields, "query", {"c0": "Köln"}) == [("0000001", "Köln")]
        database.run(r"INSERT INTO register VALUES ('latin', E'K\xf6ln')")
        assert read_rows(source, fields, "query", {"c0": "Kiel"}) == [("0000002", "Kiel")]
        for route in values.ROUTES:
            with pytest.raises(SourceDataError, match="cannot convert to Unicode"):
                read_rows(source, fields, route, {"c0": "Köln"})


@pytest.mark.parametrize("server", ["postgresql", *MARIADB_AND_MYSQL])
def test_search_beyond_the_range_of_a_column_is_answered(servers: Databases, server: str) -> None:
    zoned = "timestamptz" if server == "postgresql" else "timestamp(6)"
    fields = make_fields(id="text", c0="integer", c1="decimal", c2="decimal", c3="timestamp")
    declared = ["smallint", "decimal(4,2)", "real", zoned]
    bounds: dict[str, Any] = {
        "c0": (-(2**63), 2**63 - 1),
        "c1": ("0." + "9" * 90, "1." + "0" * 90 + "1"),
        "c2": ("1e-90", "1e90"),
        "c3": ("1000-01-01T00:00:00Z", "9000-01-01T00:00:00Z"),
    }
    with servers[server].table(declared, [(1, 1, 1, INSTANTS[0])]) as source:
        for name, (low, high) in bounds.items():
            assert read_rows(source, fields, "query", {name: {"in": [low, high]}}) == []
            assert read_rows(source, fields, "query", {name: {">": low, "<": high}}), name


@pytest.mark.parametrize("server", ["postgresql", *MARIADB_AND_MYSQL])
def test_binary_strings_are_refused(servers: Databases, server: str) -> None:
    binary = ["bytea"] if server == "postgresql" else ["varbinary(9)", "enum('ab') CHARSET binary"]
    for declared in binary:
        with servers[server].table([declared], [(b"ab",)]) as source:
            fields = make_fields(id="text", c0="text")
            if server == "mysql" and declared.startswith("enum"):  # it arrives as text there
                check_values(source, fields, values.with_codes([("ab",)]))
            else:
                check_refused(source, fields, match="c0 .* in a view")


@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
def test_unsigned_integer_beyond_63_bits_is_a_decimal(servers: Databases, server: str) -> None:
    rows = [(2**64 - 2,), (2**64 - 1,)]
    with servers[server].table(["bigint unsigned"], rows) as source:
        check_refused(source, make_fields(id="text", c0="integer"), match="publish it as decimal")
        expected = values.with_codes((Decimal(number),) for (number,) in rows)
        check_values(source, make_fields(id="text", c0="decimal"), expected)


@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
def test_timestamps_arrive_when_the_clocks_change(servers: Databases, server: str) -> None:
    spring, autumn = (datetime(2024, *day, 1, tzinfo=UTC) for day in [(3, 31), (10, 27)])
    for table, content in {
        "time_zone": "(1, 'N')",
        "time_zone_name": "('Berlin', 1)",
        "time_zone_transition_type": "(1, 0, 3600, 0, 'CET'), (1, 1, 7200, 1, 'CEST')",
        "time_zone_transition": f"(1, {spring.timestamp()}, 1), (1, {autumn.timestamp()}, 0)",
    }.items():
        servers[server].run(f"INSERT INTO mysql.{table} VALUES {content}")
    servers[server].run("SET GLOBAL time_zone = 'Berlin'")
    offsets = [timedelta(hours=hours) for hours in (-22.5, -0.5, 0.5, 1.5, 25.5)]
    rows = [(change + offset,) for change in (spring, autumn) for offset in offsets]
    check_table(servers[server], [ColumnType("timestamp NULL", "timestamp", [])], rows, filtered=0)


@INTEROP
@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
@given(number=st.floats(width=32, allow_nan=False, allow_infinity=False))
def test_float_keeps_every_bit(servers: Databases, server: str, number: float) -> None:
    """The driver is no judge here, because the server sends it only six digits."""
    fields = make_fields(id="text", c0="decimal")
    with servers[server].table(["float"], [(number,)]) as source:
        [row] = read_rows(source, fields, "query")
        assert struct.unpack("f", struct.pack("f", row[1])) == (number,)
        assert read_rows(source, fields, "query", {"c0": row[1]}) == [row]


@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
@pytest.mark.parametrize(
    ("charset", "stored"), [("gbk", "CDF5AAA1"), ("cp1250", "81"), ("big5", "A1C3")]
)
def test_character_without_unicode_equivalent_is_refused(
    servers: Databases, server: str, charset: str, stored: str
) -> None:
    """Registers keep rare names in GBK's user-defined area, which the server sends as `?`."""
    fields = make_fields(id="text", c0="text")
    with servers[server].table([f"varchar(9) CHARSET {charset}"], [("who?",)]) as source:
        servers[server].run(f"INSERT INTO register VALUES ('rare', X'{stored}')")
        check_refused(source, fields, match="c0 .* cannot convert to Unicode")
        for where in ({"id": "0000001"}, {"c0": "who?"}):
            assert read_rows(source, fields, "query", where) == [("0000001", "who?")]


@INTEROP
@pytest.mark.parametrize("encoding", ["SQL_ASCII", "EUC_CN"])
def test_postgresql_refuses_text_that_it_cannot_convert(servers: Databases, encoding: str) -> None:
    with servers[encoding].table(["text"], []) as source:
        servers[encoding].run(r"INSERT INTO register VALUES ('rare', E'\xcd\xf5\xaa\xa1')")
        check_refused(source, make_fields(id="text", c0="text"), match="cannot convert to Unicode")


CHARACTERS = [chr(code) for code in (*range(11, 0xD800), *range(0xE000, 0x10001), sys.maxunicode)]


def check_repertoire(charset: charsets.Charset, storable: set[str], name: str) -> None:
    wrong = [each for each in CHARACTERS if charset.can_store(each) is (each not in storable)]
    assert not wrong, name


@INTEROP
@pytest.mark.parametrize("server", MARIADB_AND_MYSQL)
def test_every_character_set_is_as_the_node_assumes(servers: Databases, server: str) -> None:
    for name, *_ in servers[server].run("SHOW CHARACTER SET WHERE charset <> 'binary'"):
        round_trip = f"SELECT convert(convert(%s USING {name}) USING utf8mb4)"
        [(result,)] = servers[server].run(round_trip, "\n".join(CHARACTERS))
        pairs = zip(CHARACTERS, result.split("\n"), strict=True)
        storable = {sent for sent, received in pairs if sent == received}
        check_repertoire(charsets.MYSQL.get(name, charsets.UNKNOWN), storable, name)


@INTEROP
def test_every_postgresql_encoding_is_as_the_node_assumes(servers: Databases) -> None:
    database = servers["postgresql"]
    database.run(
        "CREATE FUNCTION try_decode(code int, encoding name) RETURNS text LANGUAGE plpgsql AS"
        r" $$BEGIN RETURN convert_from(ltrim(int4send(code), '\x00'), encoding);"
        " EXCEPTION WHEN data_exception THEN RETURN NULL; END$$"
    )
    for name, charset in charsets.POSTGRESQL.items():
        if charset not in (charsets.UNICODE, charsets.UNDECLARED):
            last = 0xFFFF if name == "EUC_CN" else 0xFF
            rows = database.run("SELECT try_decode(generate_series(1, %s), %s)", last, name)
            check_repertoire(charset, {character for (character,) in rows}, name)
