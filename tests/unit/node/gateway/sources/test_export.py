"""Exports as a whole: their values, types, errors and resources. `test_casts` covers spellings."""

import csv
import json
import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import chain, repeat
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import duckdb
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from support.requirements import needs_file

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, parse_query
from node.gateway.sources.base import (
    Column,
    Notations,
    Row,
    Source,
    SourceDataError,
    SourceUnavailable,
)
from node.gateway.sources.casts import TIMESTAMPTZ
from node.gateway.sources.export import ExportCancelled, FileFormat, write_export
from node.gateway.sources.files import FileSource
from node.gateway.sources.snapshots import CsvSnapshot, Snapshot, SnapshotColumn

pytestmark = pytest.mark.slow

FIELDS = ID, NAME, ROOMS, INCOME, ACTIVE, BORN, SEEN = (
    SourceField("id", "text", "resident", ("A[0-9]",)),
    SourceField("name", "text"),
    SourceField("rooms", "integer"),
    SourceField("income", "decimal"),
    SourceField("active", "boolean"),
    SourceField("born", "date"),
    SourceField("seen", "timestamp"),
)
ROWS: list[Row] = [
    ("A1", 'Zoë,\r\n"李"', -3, "12.50", True, "0001-01-31", "2024-01-31T09:00:00.500000+00:00"),
    ("A2", "", 2**63 - 1, "-0.125", False, "9999-12-31", "0001-01-01T00:00:00+00:00"),
    ("A3", None, None, None, None, None, None),
]
FORMATS: tuple[FileFormat, ...] = ("parquet", "csv")


class FakeSource(Source):
    """Serves the given rows, or the given snapshot."""

    name = "fake"

    def __init__(self, rows: Iterable[Row] = (), snapshot: Snapshot | None = None) -> None:
        self._rows, self._snapshot = rows, snapshot

    def stream(self, **_: Any) -> Generator[Row]:
        yield from self._rows

    def open_snapshot(self, **_: Any) -> AbstractContextManager[Snapshot | None]:
        return nullcontext(self._snapshot)

    def describe(self) -> tuple[Column, ...]:
        return ()

    def check_access(self) -> None:
        pass

    def close(self) -> None:
        pass


def export(
    source: Source,
    fields: Sequence[SourceField] = FIELDS,
    file_format: FileFormat = "parquet",
    **overrides: Any,
) -> bytes:
    pieces: list[bytes] = []
    defaults: dict[str, Any] = {
        "query": Query(),
        "write": pieces.append,
        "cancelled": threading.Event(),
        "timeout_s": 60,
    }
    write_export(source, fields=fields, file_format=file_format, **defaults | overrides)
    return b"".join(pieces)


def read_back(
    folder: Path, content: bytes, fields: Sequence[SourceField]
) -> tuple[list[str], Counter[tuple[Any, ...]]]:
    """Return an export's column types, and its rows in the form that `parse` gives them."""
    path = folder / "export"
    path.write_bytes(content)
    table = f"read_parquet('{path}')"
    if not content.startswith(b"PAR1"):
        columns = {field.name: "VARCHAR" for field in fields}
        table = f"read_csv('{path}', columns={columns}, header=true, auto_detect=false, "
        table += "allow_quoted_nulls=false, new_line='\\n', strict_mode=false)"
    relation = duckdb.sql(f"FROM {table}")
    assert relation.columns == [field.name for field in fields]
    rows = relation.select("COLUMNS(*)::VARCHAR").fetchall()
    return [str(each) for each in relation.types], parse(rows, fields)


def parse(rows: Iterable[Sequence[Any]], fields: Sequence[SourceField]) -> Counter[tuple[Any, ...]]:
    parsers: dict[str, Callable[[str], object]] = {
        "text": str,
        "integer": int,
        "decimal": Decimal,
        "boolean": str.lower,
        "date": date.fromisoformat,
        "timestamp": datetime.fromisoformat,
    }
    return Counter(
        tuple(v if v is None else parsers[f.type](str(v)) for f, v in zip(fields, row, strict=True))
        for row in rows
    )


def write_file(
    folder: Path,
    kind: Any,
    rows: Sequence[Sequence[Any]],
    fields: Sequence[SourceField] = FIELDS,
    notations: Notations = Notations("point"),  # noqa: B008 - frozen
) -> FileSource:
    """Write a file whose columns are strings, or JSON's own types."""
    path, names = folder / f"it's.{kind}", [field.name for field in fields]
    if kind == "csv":
        with path.open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([names, *rows])
    elif kind == "json":
        path.write_text(json.dumps([dict(zip(names, row, strict=True)) for row in rows]))
    else:
        cells = f"({', '.join(['?::VARCHAR'] * len(names))})"
        table = f"FROM (VALUES {', '.join([cells] * len(rows))}) t({', '.join(names)})"
        duckdb.sql(table, params=list(chain(*rows))).write_parquet(str(path))
    return FileSource("file", path=path, file_format=kind, notations=notations)


@pytest.fixture(autouse=True)
def no_leaks() -> Iterator[None]:
    def list_pipes() -> list[str]:
        return sorted(each.name for each in Path("/dev/fd").iterdir() if each.is_fifo())

    pipes = list_pipes()
    yield
    assert list_pipes() == pipes
    assert not [each for each in threading.enumerate() if each.name.startswith("export_")]


CELLS = st.tuples(
    st.sampled_from([" a1", "B2\u3000", "é3"]),
    st.none() | st.text('ae\u0301李 ,"\n\\NA', max_size=4),
    st.sampled_from([None, " ", "NA", "1", "+7", "1.200", "-5,0", "1e3"]),
    st.sampled_from([None, "NA", "0", "12,50", "1.234,5", "-,001", "1,5e20"]),
    st.sampled_from([None, "t", " FALSE", "1"]),
    st.sampled_from([None, "31.01.2024", "1-12-1999", "2024-01-31 00:00"]),
    st.sampled_from([None, "31.01.2024 9:30+01:00", "2024-01-31T08:30:00Z"]),
)
CONDITIONS = [
    Condition(NAME, "in", ("", "é", "a")),
    Condition(ROOMS, ">", 1),
    Condition(INCOME, "<=", "12.5"),
    Condition(ACTIVE, "=", True),
    Condition(BORN, "<", "2000-01-01"),
    Condition(SEEN, ">=", "2024-01-31T08:30:00+00:00"),
]


@pytest.mark.parametrize("kind", ["csv", "parquet", "json"])
@settings(max_examples=6, deadline=None, phases=[Phase.generate])
@given(
    rows=st.lists(CELLS, min_size=5, max_size=30),
    fields=st.lists(st.sampled_from(FIELDS), min_size=2, unique=True),
    conditions=st.lists(st.sampled_from(CONDITIONS), max_size=2),
    file_format=st.sampled_from(FORMATS),
)
def test_an_export_has_the_rows_that_a_query_returns(
    tmp_path_factory: pytest.TempPathFactory,
    kind: str,
    rows: list[Row],
    fields: list[SourceField],
    conditions: list[Condition],
    file_format: FileFormat,
) -> None:
    folder = tmp_path_factory.mktemp("export")
    notations = Notations("comma", "day-first", frozenset({"NA"}))
    source = write_file(folder, kind, rows, notations=notations)
    query = Query(tuple(conditions))
    expected = source.read(fields=fields, query=query, rows_max=99, bytes_max=10**6, timeout_s=60)
    source.stream = None  # type: ignore[assignment, method-assign]  # no Python code per row
    content = export(source, fields, file_format, query=query)
    assert read_back(folder, content, fields)[1] == parse(expected.rows, fields)


@pytest.fixture(params=["stream", "file", "bulk"])
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Source:
    """A source of `ROWS` for each way of reading them."""
    if request.param == "stream":
        return FakeSource(ROWS)
    if request.param == "file":
        return write_file(tmp_path, "parquet", ROWS)
    data = (
        'a1,"Zoë,\r\n""李""",-3,12.50,t,0001-01-31,2024-01-31 09:00:00.5+00\n'
        'A2,"",9223372036854775807,-0.125,f,9999-12-31,0001-01-01 00:00:00+00\nA3,,,,,,\n'
    ).encode()
    types = ["VARCHAR", "VARCHAR", "BIGINT", "DECIMAL(9,3)", "BOOLEAN", "DATE", TIMESTAMPTZ]
    columns = {f.name: SnapshotColumn(type=t) for f, t in zip(FIELDS, types, strict=True)}
    return FakeSource(snapshot=CsvSnapshot([data[:7], data[7:]], columns))


def test_parquet_has_the_types_of_the_fields(source: Source, tmp_path: Path) -> None:
    types, rows = read_back(tmp_path, export(source), FIELDS)
    assert types.pop(3).startswith("DECIMAL")
    assert types == ["VARCHAR", "VARCHAR", "BIGINT", "BOOLEAN", "DATE", "TIMESTAMP WITH TIME ZONE"]
    assert rows == parse(ROWS, FIELDS)


def test_csv_has_canonical_values_and_tells_null_from_empty(source: Source) -> None:
    assert export(source, file_format="csv").decode() == (
        "id,name,rooms,income,active,born,seen\n"
        'A1,"Zoë,\r\n""李""",-3,12.50,true,0001-01-31,2024-01-31T09:00:00.500000+00:00\n'
        'A2,"",9223372036854775807,-0.125,false,9999-12-31,0001-01-01T00:00:00+00:00\nA3,,,,,,\n'
    )


@pytest.mark.parametrize("file_format", FORMATS)
@pytest.mark.parametrize("rows", [[], [(None,), ("",), (None,)], [("x" * 9_000_000,)] * 3])
def test_empty_tables_null_rows_and_long_rows_survive_the_pipe(
    tmp_path: Path, rows: list[Row], file_format: FileFormat
) -> None:
    content = export(FakeSource(rows), [NAME], file_format)
    if file_format == "csv":
        lines = ["name", *('""' if value == "" else str(value or "") for (value,) in rows)]
        assert content.decode().splitlines() == lines
    else:
        assert read_back(tmp_path, content, [NAME])[1] == Counter(rows)


def test_the_numeric_types_of_a_parquet_file_are_kept(tmp_path: Path) -> None:
    path, fields = tmp_path / "typed.parquet", [INCOME, SourceField("rate", "decimal"), SEEN]
    select = "SELECT 1.5::DECIMAL(5,2) income, 1e-300 rate, TIMESTAMP '2024-01-31 10:00' seen"
    duckdb.sql(select).write_parquet(str(path))
    content = export(FileSource("file", path=path, file_format="parquet"), fields)
    assert read_back(tmp_path, content, fields) == (
        ["DECIMAL(5,2)", "DOUBLE", "TIMESTAMP"],
        parse([("1.5", "1e-300", "2024-01-31T10:00")], fields),
    )


@pytest.mark.parametrize("is_file", [True, False])
def test_decimals_are_exact_or_refused(tmp_path: Path, is_file: bool) -> None:
    def make(*values: str) -> Source:
        rows = [(value,) for value in values]
        return write_file(tmp_path, "csv", rows, [INCOME]) if is_file else FakeSource(rows)

    large, small = "-" + "9" * 36 + ".25", "0." + "0" * 30 + "1"
    for value in (large, small):
        content = export(make("1", value), [INCOME])
        assert read_back(tmp_path, content, [INCOME])[1] == parse([("1",), (value,)], [INCOME])
    with pytest.raises(SourceDataError, match=r"income has a number .* export it as CSV"):
        export(make(large, small), [INCOME])
    assert export(make(large, small), [INCOME], "csv").decode().split() == ["income", large, small]


@pytest.mark.parametrize("file_format", FORMATS)
@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [(ROOMS, "1", "4711.5"), (INCOME, "1", "x4711"), (SEEN, "2024-01-31T10:00Z", "4711-01-31")],
)
def test_an_invalid_value_is_reported_by_its_field_only(
    tmp_path: Path, field: SourceField, valid: str, invalid: str, file_format: FileFormat
) -> None:
    source = write_file(tmp_path, "csv", [(valid,), (invalid,)], [field])
    with pytest.raises(SourceDataError) as raised:
        export(source, [field], file_format)
    assert raised.value.public_detail.startswith(field.name)
    assert "4711" not in f"{raised.value} {raised.value.public_detail} {raised.value.__context__}"


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_rows_outside_the_filter_have_no_effect(tmp_path: Path, has_snapshot: bool) -> None:
    fields, conditions = [INCOME, SEEN], [Condition(ROOMS, ">", 0), Condition(ACTIVE, "=", True)]

    def export_rows(*rows: Row) -> bytes:
        folder = Path(mkdtemp(dir=tmp_path))
        source = write_file(folder, "csv", rows, [ROOMS, ACTIVE, *fields])
        if not has_snapshot:
            source.open_snapshot = lambda **_: nullcontext()  # type: ignore[assignment, method-assign]
        return export(source, fields, query=Query(tuple(conditions)))

    inside = ("1", "t", "1.5", "2024-01-31T10:00Z")
    outside = [("1", "f", "1e-30", "2024-01-31T10:00"), ("bad", "f", "bad", "bad")]
    assert export_rows(*outside, inside) == export_rows(inside)
    with pytest.raises(SourceDataError, match="rooms"):
        export_rows(("bad", *inside[1:]))


def test_a_condition_whose_result_depends_on_a_missing_zone_is_refused(tmp_path: Path) -> None:
    source = write_file(tmp_path, "parquet", ROWS)
    with pytest.raises(QueryRefused, match="time zone"):
        export(source, query=Query((Condition(SEEN, ">", "2024-01-31T10:00:00"),)))


def test_a_parquet_file_that_is_overwritten_during_the_export_is_an_error(tmp_path: Path) -> None:
    source = write_file(tmp_path, "parquet", ROWS[2:])
    with pytest.raises(SourceUnavailable, match="changed"):
        export(source, write=lambda _: os.utime(tmp_path / "it's.parquet", (0, 0)))


def endless_rows() -> Iterator[Row]:
    return repeat((os.urandom(4_000).hex(),))


def test_an_error_of_write_stops_the_source() -> None:
    def write(_: bytes) -> None:
        raise OSError("the disk is full")

    with pytest.raises(OSError, match="the disk is full"):
        export(FakeSource(endless_rows()), [NAME], "csv", write=write)


def test_a_byte_order_mark_in_the_first_value_is_kept() -> None:
    snapshot = CsvSnapshot(["\ufeffAda\n".encode()], {"name": SnapshotColumn()})
    assert "\ufeffAda".encode() in export(FakeSource(snapshot=snapshot), [NAME], "csv")


def test_csv_keeps_values_that_a_spreadsheet_would_run_or_alter() -> None:
    content = b"=1+1\na;=1+1\n-1\n007\n"
    snapshot = CsvSnapshot([content], {"name": SnapshotColumn()})
    assert export(FakeSource(snapshot=snapshot), [NAME], "csv") == b"name\n" + content


def test_cancelling_stops_the_source() -> None:
    cancelled = threading.Event()
    with pytest.raises(ExportCancelled):
        export(
            FakeSource(endless_rows()),
            [NAME],
            "csv",
            write=lambda _: cancelled.set(),
            cancelled=cancelled,
        )


def test_the_timeout_stops_the_source() -> None:
    with pytest.raises(SourceUnavailable, match="timed out"):
        export(FakeSource(endless_rows()), [NAME], timeout_s=0.3)


def test_a_source_that_dies_midway_leaves_no_complete_file() -> None:
    def rows() -> Iterator[Row]:
        yield from repeat(("x" * 10_000,), 300)
        raise SourceUnavailable("the connection was lost")

    written = bytearray()
    with pytest.raises(SourceUnavailable, match="connection was lost"):
        export(FakeSource(rows()), [NAME], write=written.extend)
    assert not written[4:].endswith(b"PAR1")


def test_a_statement_that_fails_stops_the_source_and_quotes_nothing() -> None:
    chunks = repeat(b"4711,too,many\n" * 10_000)
    with pytest.raises(SourceDataError) as raised:
        export(FakeSource(snapshot=CsvSnapshot(chunks, {"name": SnapshotColumn()})), [NAME])
    assert "4711" not in str(raised.value)
    assert raised.value.__suppress_context__


READERS = """
import json, sys, pandas, polars
parquet, csv = sys.argv[1:]
frames = [pandas.read_parquet(parquet), pandas.read_csv(csv)]
tables = [[list(row) for row in frame.itertuples(index=False)] for frame in frames]
tables += [polars.read_parquet(parquet).rows(), polars.read_csv(csv).rows()]
print(json.dumps(tables, default=str))
"""


@pytest.mark.interop
def test_pandas_polars_and_duckdb_open_both_formats(tmp_path: Path) -> None:
    python = Path(sys.prefix) / "api-tools" / "bin" / "python"
    needs_file(str(python))
    seen = datetime(2024, 1, 31, 9, tzinfo=UTC).isoformat()
    rows: list[Row] = [("A1", 'Zoë,\n"李"', -3, "12.50", True, "1990-01-31", seen)]
    paths = [tmp_path / f"export.{each}" for each in FORMATS]
    for path, file_format in zip(paths, FORMATS, strict=True):
        path.write_bytes(export(FakeSource(rows), file_format=file_format))
    result = subprocess.run([python, "-c", READERS, *paths], capture_output=True, check=True)
    tables = json.loads(result.stdout)
    tables += [duckdb.sql(f"SELECT COLUMNS(*)::VARCHAR FROM '{path}'").fetchall() for path in paths]
    assert [parse(table, FIELDS) for table in tables] == [parse(rows, FIELDS)] * 6


@pytest.mark.parametrize("kind", ["csv", "json"])
def test_text_is_released_unchanged_and_compared_in_nfc(tmp_path: Path, kind: Any) -> None:
    texts = ["a\r\nb\rc", "e\u0301\0e\u0301", "e\u0301", "\U0002ebf0\uf900", "a" + "\u0301" * 40]
    rows: list[Row] = [(text,) for text in texts]
    path = tmp_path / f"names.{kind}"
    with path.open("w", encoding="utf-8", newline="") as file:
        if kind == "csv":
            csv.writer(file).writerows([("name",), *rows])
        else:
            json.dump([{"name": text} for text in texts], file)
    with closing(FileSource("names", path=path, file_format=kind)) as source:
        for text in texts:
            query = parse_query(json.dumps({"where": {"name": text}}).encode(), [NAME])
            found = source.read(fields=[NAME], query=query, rows_max=9, bytes_max=999, timeout_s=60)
            assert found.rows == ((text,),)
            content = export(source, [NAME], query=query)
            assert read_back(tmp_path, content, [NAME])[1] == Counter(found.rows)
    for file_format in FORMATS:
        content = export(FakeSource(rows), [NAME], file_format)
        assert read_back(tmp_path, content, [NAME])[1] == Counter(rows)
