"""Parquet files with every column type, compared with the values that were written."""

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from support import source_values as values
from support.source_values import (
    ODD_TEXTS,
    Row,
    check_refused,
    check_values,
    make_fields,
    trim,
    with_codes,
)

from contracts.catalogue import SourceField
from node.gateway.sources.files import FileSource

pytestmark = pytest.mark.slow

NANOSECOND_RANGE = st.builds(
    datetime.combine, st.dates(date(1678, 1, 1), date(2261, 1, 1)), st.times()
)

COLUMNS: dict[str, st.SearchStrategy[Any]] = {
    "VARCHAR": values.TEXTS,
    "ENUM('01', 'NA')": st.sampled_from(["01", "NA"]),
    "UUID": st.uuids().map(str),
    "JSON": st.sampled_from(['{"a": 1.50}', "null", '"\\u00e9"']),
    "TIME": st.times().map(lambda time: time.isoformat("seconds")),
    "BOOLEAN": st.booleans(),
    "TINYINT": st.integers(-128, 127),
    "USMALLINT": st.integers(0, 2**16 - 1),
    "UINTEGER": st.integers(0, 2**32 - 1),
    "BIGINT": values.INTEGERS,
    "UBIGINT": st.integers(0, 2**63 - 1),
    "DECIMAL(4,3)": values.decimals(4, 3),
    "DECIMAL(18,0)": values.decimals(18, 0),
    "DECIMAL(38,38)": values.decimals(38, 38),
    "FLOAT": values.decimals(6, 3),  # every decimal of six digits has its own 32-bit float
    "DOUBLE": st.floats(allow_nan=False, allow_infinity=False),
    "DATE": values.DATES,
    "TIMESTAMP_MS": values.LOCAL_TIMES.map(lambda time: time.replace(microsecond=5_000)),
    "TIMESTAMP": values.LOCAL_TIMES,
    "TIMESTAMP_NS": NANOSECOND_RANGE,
    "TIMESTAMPTZ": values.INSTANTS,
    "TIMESTAMPTZ_NS": NANOSECOND_RANGE.map(lambda time: time.replace(tzinfo=UTC)),
}
"""The values of each type, by DuckDB's name for it."""


def to_text(value: object) -> str | None:
    if isinstance(value, Decimal):
        return f"{value:f}"
    return None if value is None else str(value)


@contextmanager
def open_file(types: Sequence[str], rows: Sequence[Row]) -> Iterator[FileSource]:
    """Provide a file with the text column `v0`, and the columns `v1`, `v2` ... of these types."""
    select = ", ".join(
        f"unnest(?::JSON::VARCHAR[])::{name} AS v{index}"
        for index, name in enumerate(["VARCHAR", *types])
    )
    columns = [json.dumps(list(map(to_text, column))) for column in zip(*rows, strict=True)]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "register.parquet"
        copy = f"COPY (SELECT {select}) TO '{path}' (ROW_GROUP_SIZE 2048)"
        with values.connect_plain_duckdb() as database:
            database.execute(copy, columns)
        with closing(FileSource("register", path=path, file_format="parquet")) as source:
            yield source


def get_declared_fields(source: FileSource) -> tuple[SourceField, ...]:
    types = {column.name: column.type for column in source.describe() if column.type}
    assert len(types) == len(source.describe())
    return make_fields(**types)


@pytest.mark.interop
@settings(phases=[Phase.generate])  # shrinking takes minutes
@given(st.data(), st.lists(st.sampled_from(list(COLUMNS)), min_size=4, max_size=6, unique=True))
def test_each_type_delivers_what_was_written(data: st.DataObject, types: list[str]) -> None:
    rows = data.draw(values.tables(*(COLUMNS[name] for name in types)))
    with open_file(types, rows) as source:
        check_values(source, get_declared_fields(source), [map(trim, row) for row in rows])


@pytest.mark.parametrize(
    ("declared", "column"),
    [
        ("VARCHAR", ODD_TEXTS),
        ("TIMESTAMPTZ_NS", [datetime(2024, 1, 31, 9, tzinfo=UTC)]),  # as pandas writes it
        ("DOUBLE", [2.0**81, -(2.0**91), 2.0**807, 5e-324, 1.234]),
        ("FLOAT", [Decimal("1e-40"), Decimal("0.1"), Decimal("3.4e38")]),
        ("JSON", ['{"a": 1.50}']),
        ("TIME_NS", ["09:00:00.000000001"]),
    ],
)
def test_odd_values_arrive_after_thousands_of_nulls(declared: str, column: list[Any]) -> None:
    rows = with_codes(zip([*[None] * 2_100, *column]))
    with open_file([declared], rows) as source:
        check_values(
            source,
            get_declared_fields(source),
            [map(trim, row) for row in rows],
            searched_rows=len(column),
        )


@pytest.mark.interop
@pytest.mark.parametrize(
    ("declared", "ordinary", "odd"),
    [
        ("UBIGINT", 1, 2**63),
        ("DOUBLE", 1.5, "nan"),
        ("FLOAT", 1.5, "inf"),
        ("DATE", "2024-01-31", "10000-01-01"),
        ("TIMESTAMP", "2024-01-31", "infinity"),
        ("TIMESTAMPTZ_NS", "2024-01-31", "2024-01-31 09:00:00.000000001"),
    ],
)
def test_a_late_value_beyond_its_field_type_is_refused(
    declared: str, ordinary: object, odd: object
) -> None:
    with open_file([declared], with_codes(zip([*[ordinary] * 2_100, odd]))) as source:
        check_refused(source, get_declared_fields(source), match="v1 is published as")


@pytest.mark.parametrize(
    ("declared", "value", "kind", "reason"),
    [
        ("DECIMAL(2,1)[]", "[1.5]", "decimal", "v1 has objects or arrays"),
        ("DATE[]", "[2024-01-31]", "text", "v1 has objects or arrays"),
        ("STRUCT(a INT)", "{a: 1}", "text", "v1 has objects or arrays"),
        ("BLOB", "a", "text", "v1 .* of type bytes"),
    ],
)
def test_columns_without_a_field_type_are_refused(
    declared: str, value: str, kind: str, reason: str
) -> None:
    with open_file([declared], [("1", value)]) as source:
        assert source.describe()[1].type is None
        check_refused(source, make_fields(v0="text", v1=kind), match=reason)


def test_only_a_resident_number_is_respelled() -> None:
    others = ["e\u0301\0x", "\uf9e1", "가\u11a7"]
    fields = [
        SourceField("v0", "text", "resident", ("A[0-9]",)),
        SourceField("v1", "text", "local"),
    ]
    unchanged = [(stored, stored) for stored in others]
    with open_file(["VARCHAR"], [*unchanged, *[("a1 ", "a1 ")] * 3]) as source:
        check_values(source, fields, [*unchanged, *[("A1", "a1")] * 3], searched_rows=1)
        check_values(
            source, fields[1:], [(each,) for each in [*["a1"] * 3, *others]], searched_rows=4
        )


def test_a_time_column_does_not_change_the_export_of_a_double() -> None:
    rows = [("1", "09:00:00", 1e-300)]
    with open_file(["TIME", "DOUBLE"], rows) as source:
        check_values(source, get_declared_fields(source), rows, routes=["parquet"])
