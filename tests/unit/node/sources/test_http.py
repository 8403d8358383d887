"""`node.sources.http` against a real HTTP server, and source configuration."""

import gzip
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.json_api import CODE, ID, Call, JsonApi, Reply, as_rows, json_api, make_people, read

from contracts.catalogue import QueryRefused, SourceField
from node.drafting.datasets import find_spelling_problems
from node.errors import ConfigInvalid
from node.server.source_monitor import find_source_errors
from node.sources.base import (
    SourceConfigError,
    SourceDataError,
    SourceQueryFailed,
    SourceUnavailable,
)
from node.sources.config import load_sources
from node.sources.export import write_export


@pytest.fixture
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        yield server


PEOPLE = make_people(7)
BY_CODE: dict[str, Any] = {"filters": {"code": ["="]}}


def filter_by_every_parameter(call: Call) -> object:
    return [p for p in PEOPLE if all(str(p.get(k)) == v for k, v in call.query.items())]


def test_only_declared_parameters_are_sent(api: JsonApi) -> None:
    api.respond = filter_by_every_parameter
    source = api.create_source(**BY_CODE)
    assert read(source) == as_rows(PEOPLE)
    assert read(source, code="SYN-2", id={">": 0}, limit=5) == [(2, "SYN-2")]
    assert read(source, id={">=": 7}) == [(7, "SYN-7")]
    assert [call.query for call in api.calls] == [{}, {"code": "SYN-2"}, {}]


def test_lookup_reads_only_the_named_persons(api: JsonApi) -> None:
    api.respond = filter_by_every_parameter
    source = api.create_source(**BY_CODE)
    assert read(source, code="SYN-7777") == []
    assert read(source, code={"in": ["SYN-3", "SYN-4", "SYN-3"]}) == as_rows(PEOPLE[2:4])
    assert [call.query["code"] for call in api.calls] == ["SYN-7777", "SYN-3", "SYN-4"]


def test_lookup_without_a_declared_filter_sends_nothing(api: JsonApi) -> None:
    source = api.create_source(filters={"id": ["="]})
    with pytest.raises(SourceConfigError, match="add code to filters"):
        read(source, code="SYN-2", id=2)
    assert "add code to filters" in source.sample([ID, CODE])["code"].message
    assert api.calls == []


@pytest.mark.parametrize("settings", [{}, {"sample": {}}])
def test_checks_read_nobody(api: JsonApi, settings: dict[str, Any]) -> None:
    source = api.create_source(**BY_CODE, **settings)
    assert find_source_errors("people", source, (ID, CODE)) == []
    assert find_spelling_problems(source, CODE) == []
    if not settings:
        assert source.sample([ID]) == {}
        with pytest.raises(SourceConfigError, match="name a test record in sample"):
            source.describe()
    assert [(call.method, call.path) for call in api.calls] == [("OPTIONS", "/")]


def test_checks_read_the_declared_test_record(api: JsonApi) -> None:
    api.respond = filter_by_every_parameter
    source = api.create_source(**BY_CODE, sample={"code": "SYN-1"})
    assert [(c.name, c.type) for c in source.describe()] == [("id", "integer"), ("code", "text")]
    assert source.sample([ID, CODE]) == {}
    assert list(source.sample([SourceField("id", "date"), CODE])) == ["id"]
    assert all(call.query == {"code": "SYN-1"} for call in api.calls)
    misnamed = api.create_source(**BY_CODE, sample={"code": "SYN-1"}, filter_names={"code": "c"})
    assert "no row matches sample" in misnamed.sample([ID, CODE])["code"].message


def test_ignored_filter_is_refused_after_one_page(api: JsonApi) -> None:
    api.reply_with(Reply(PEOPLE, headers={"Link": '</more>; rel="next"'}))
    with pytest.raises(SourceDataError, match="ignored the filter on code") as raised:
        read(api.create_source(**BY_CODE, pagination="link"), code="SYN-1", limit=1)
    assert len(api.calls) == 1 and "SYN" not in str(raised.value)


def test_upstream_that_ignores_case_neither_widens_nor_repeats(api: JsonApi) -> None:
    api.reply_with([{"id": 1, "code": "a"}, {"id": 2, "code": "A"}, {"id": 3, "code": "Á "}])
    assert read(api.create_source(**BY_CODE), code={"in": ["A", "a"]}) == [(2, "A"), (1, "a")]


def test_nested_and_optional_columns(api: JsonApi) -> None:
    rows = [{"ID": 1, "codes": [{"v": "a"}]}, {"ID": 2, "codes": None}, {"ID": 3, "codes": []}]
    api.reply_with(rows)
    columns = {"code": "codes.0.v"}
    source = api.create_source(columns=columns, optional=["code"])
    assert read(source) == [(1, "a"), (2, None), (3, None)]
    with pytest.raises(SourceDataError, match="add code to optional"):
        read(api.create_source(columns=columns))


def test_single_object_need_not_repeat_the_identifier(api: JsonApi) -> None:
    api.reply_with({"data": {"id": 1}}, {"data": None}, {"message": "quota exceeded"})
    source = api.create_source("/{code}", single=True, rows="$.data", optional=["code"])
    assert read(source, code={"in": ["a", "b"]}) == [(1, "a")]
    with pytest.raises(SourceDataError, match="no object at rows"):
        read(source, code="c")


@pytest.mark.parametrize("alias", ["SYN-1 ", " SYN-1", "SYN-1.json", "SYN-*", "+1", "SYN-\uff11"])
def test_unconfirmed_identifier_must_be_plain(api: JsonApi, alias: str) -> None:
    """A lenient upstream would return SYN-1's record, and the receipt would tag the alias."""
    api.respond = lambda _: {"id": 1}
    source = api.create_source("/{code}", single=True, optional=["code"])
    with pytest.raises(QueryRefused, match="letters, digits"):
        read(source, code=alias)
    assert not api.calls
    assert read(source, code="SYN-1") == [(1, "SYN-1")]


@pytest.mark.parametrize(
    "body",
    [
        *(b"<html>", b"", b"{}", b"null", b'"[]"', b"[1]", b"[null]", b'"\xff"', b"[" * 100_000),
        *(b'[{"id": 1}]', b'[{"id": 1, "code": 5.5}]', b'[{"id": NaN, "code": "a"}]'),
        b'[{"id": 1, "code": "a", "code": "b"}]',
    ],
    ids=lambda body: repr(body[:40]),
)
def test_malformed_response_is_refused(api: JsonApi, body: bytes) -> None:
    api.reply_with(body)
    with pytest.raises(SourceDataError):
        read(api.create_source())


def test_failure_with_status_200_does_not_mean_nobody(api: JsonApi) -> None:
    source = api.create_source(rows="$.data", error="$.errors", expect={"$.code": 0})
    for failure in ({"code": 1001}, {}, {"code": 0, "errors": ["no quota"]}):
        api.reply_with({"data": []} | failure)
        with pytest.raises(SourceDataError, match="reports an error"):
            read(source)
    api.reply_with({"data": [], "code": 0, "errors": []})
    assert read(source) == []


def test_rows_may_be_missing_if_the_total_is_zero(api: JsonApi) -> None:
    api.reply_with({"total": 0}, {"total": 3})
    source = api.create_source(rows="$.entry", total="$.total")
    assert read(source) == []
    with pytest.raises(SourceDataError, match="no array of objects"):
        read(source)


def test_size_is_limited_after_decompression_and_before_parsing(api: JsonApi) -> None:
    bomb = Reply(gzip.compress(b" " * 20_000_000), headers={"Content-Encoding": "gzip"})
    for reply in (bomb, [0] * 500_000):
        api.reply_with(reply)
        with pytest.raises(SourceDataError, match="too large"):
            read(api.create_source())


@pytest.mark.parametrize(
    ("status", "for_lookup", "for_all"),
    [
        *((status, SourceUnavailable, SourceUnavailable) for status in (401, 429, 502, 503, 504)),
        *((status, SourceQueryFailed, SourceQueryFailed) for status in (403, 500)),
        *((status, SourceDataError, SourceConfigError) for status in (202, 302, 400, 404)),
    ],
)
def test_status_decides_about_the_receipt(
    api: JsonApi, status: int, for_lookup: type[Exception], for_all: type[Exception]
) -> None:
    api.reply_with(Reply([], status, {"Location": "/elsewhere/SYN-1"}))
    source = api.create_source(**BY_CODE)
    cases: list[tuple[dict[str, Any], Any]] = [({"code": "SYN-1"}, for_lookup), ({}, for_all)]
    for where, expected in cases:
        with pytest.raises(expected) as raised:
            read(source, **where)
        assert type(raised.value) is expected and "SYN" not in str(raised.value)
    assert [call.path for call in api.calls] == ["/people"] * 2


def test_export_needs_all_rows_in_one_response(api: JsonApi) -> None:
    def export() -> int:
        return write_export(
            api.create_source(pagination="link"),
            fields=[ID, CODE],
            conditions=(),
            file_format="csv",
            write=lambda _: None,
            cancelled=threading.Event(),
            timeout_s=60,
        )

    api.reply_with(PEOPLE)
    assert export() == 7
    api.reply_with(Reply(PEOPLE[:3], headers={"Link": '</more>; rel="next"'}), PEOPLE[3:])
    with pytest.raises(QueryRefused, match="one response"):
        export()


@pytest.mark.parametrize(
    ("settings", "hint"),
    [
        ({"pagination": None}, "set pagination"),
        ({"pagination": "offset"}, "page_parameter"),
        ({"pagination": "cursor", "page_parameter": "after"}, "next is needed"),
        ({"rows": "$.items[*]"}, "JSONPath to one value"),
        ({"total": "meta.total"}, "JSONPath to one value"),
        ({"url": "http://{code}.example/"}, "placeholder|invalid"),
        ({"url": "http://h/?$filter=code eq '{code}'"}, "placeholder"),
        ({"url": "http://user:secret@h/"}, "password_file"),
        ({"url": "http://h/?code=1", "filters": {"code": ["="]}}, "fixed parameter"),
        ({"filters": {"code": ["in"]}}, "no operator in"),
        ({"filters": {"id": [">"]}}, "filter_names"),
        ({"body": {}}, "POST"),
        ({"sample": {"code": "a"}}, "each field in sample"),
        ({"oauth_client_id": "node"}, "set all of"),
    ],
)
def test_invalid_declaration_is_explained(settings: dict[str, Any], hint: str) -> None:
    table = {"kind": "http", "dataset": "d", "url": "http://h/", "pagination": "none"} | settings
    with pytest.raises(ConfigInvalid, match=hint):
        load_sources({"people": table}, Path())


@pytest.mark.parametrize(
    ("table", "hint"),
    [
        ({"kind": "sql", "dataset": "d", "url": "sqlite:///r.db", "tabel": "r"}, "table"),
        ({"kind": "sq", "dataset": "d"}, "one of 'sql'"),
        ({"kind": "csv", "datset": "d", "path": "r.csv"}, "did you mean dataset"),
        ({"knd": "csv", "dataset": "d", "path": "r.csv"}, "did you mean kind"),
        ({"kind": "csv", "path": "r.csv"}, "dataset is missing"),
        ({"kind": "csv", "dataset": "d"}, "path is missing"),
        ({"kind": "csv", "dataset": "d", "path": "r.csv", "encoding": "utf-9"}, "utf-9"),
        ({"kind": "csv", "dataset": "d", "path": "r.csv", "header_lines": "1"}, "Expected `int`"),
        ({"kind": "http", "dataset": "d", "url": "http://h/", "page_rows": -1}, ">= 1"),
        ({"kind": "http", "dataset": "d", "url": "http://h/", "filters": [1]}, "Expected `object`"),
        (
            {"kind": "sql", "dataset": "d", "url": "mssql://h/d", "table": "r"},
            "not installed: pyodbc",
        ),
    ],
)
def test_a_wrong_setting_is_named(tmp_path: Path, table: dict[str, Any], hint: str) -> None:
    with pytest.raises(ConfigInvalid, match=f"^node.toml: sources.residents.*{hint}"):
        load_sources({"residents": table}, tmp_path, file=Path("node.toml"))


def test_a_dataset_has_one_source(tmp_path: Path) -> None:
    table = {"kind": "csv", "dataset": "d", "path": "r.csv"}
    with pytest.raises(ConfigInvalid, match="already has a source"):
        load_sources({"a": table, "b": table}, tmp_path)
    sources = load_sources({"a": table}, tmp_path)
    assert sources.for_dataset("d") is not None and sources.for_dataset("e") is None
    sources.close()
