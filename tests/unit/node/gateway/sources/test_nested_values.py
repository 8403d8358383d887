"""Lists and objects are recognized in the text that each kind of source makes of them."""

import json
from contextlib import closing
from pathlib import Path

import duckdb
import psycopg
import pytest
from support.databases import postgres

from contracts.catalogue import SourceField
from node.gateway.sources.base import Source
from node.gateway.sources.files import FileSource
from node.gateway.sources.nested_values import is_nested
from node.gateway.sources.samples import read_sample
from node.gateway.sources.sql import SqlSource

VALUES = [[], {}, [{"id": 1}], {"id": 1}, ["Ada"], [1001], [-1.5, 2], [None, "Ada"], [[1]], [True]]


@pytest.mark.parametrize("value", VALUES, ids=json.dumps)
def test_json_is_nested_however_it_is_written(value: object) -> None:
    compact, indented = json.dumps(value), json.dumps(value, indent=2)
    for text in (compact, indented, f"\ufeff {compact}\n", *map(json.dumps, (compact, indented))):
        assert is_nested(text), text


@pytest.mark.parametrize(
    "value",
    [
        None,
        1,
        "",
        "Ada",
        '"Ada"',
        "[unknown]",
        "[2024] No. 12",
        "{3F2504E0-4F89-11D3-9A0C-0305E82C3301}",
    ],
)
def test_ordinary_value_is_not_nested(value: object) -> None:
    assert not is_nested(value)


@pytest.mark.parametrize(
    "text", [json.dumps("\n[1001]\n"), '[NaN, {"id": 1}]', '(x,"[{""id"": 1}]")', "[A-1, A-2]"]
)
def test_list_in_an_unusual_notation_is_nested(text: str) -> None:
    assert is_nested(text)


def assert_nested(source: Source, *names: str) -> None:
    with closing(source):
        [row] = read_sample(source, [SourceField(name, "text") for name in names])
    assert all(map(is_nested, row)), row


@pytest.mark.parametrize("suffix", ["csv", "json", "parquet"])
def test_lists_in_files(tmp_path: Path, suffix: str) -> None:
    path = tmp_path / f"people.{suffix}"
    with duckdb.connect() as database:
        options = "(ARRAY true)" if suffix == "json" else ""
        database.execute(f"COPY (SELECT 1 id, to_json([{{id: 2}}]) children) TO '{path}' {options}")
    assert_nested(FileSource("people", path=path, file_format=suffix, delimiter=","), "children")


@pytest.mark.slow
def test_lists_in_postgresql() -> None:
    with postgres() as url:
        with psycopg.connect(url.replace("+psycopg", "")) as database:
            database.execute("""
                CREATE TABLE people AS SELECT ' [1]'::json a, '{"id": 1}'::jsonb b, ARRAY['Ada'] c,
                '[0:1]={1,2}'::int[] d, to_jsonb('[{"id": 1}]'::text) e, ARRAY['{}'::json] f
            """)
        assert_nested(SqlSource("people", url=url, table="people"), *"abcdef")
