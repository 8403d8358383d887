"""`http` against a real HTTP server, and source configuration."""

import gzip
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import pytest
from support.json_api import (
    CODE,
    ID,
    Call,
    JsonApi,
    Reply,
    as_rows,
    json_api,
    make_people,
    read,
    serve,
)

from contracts.catalogue import FieldType, Query, QueryRefused, SourceField
from node.admin.server.source_monitor import find_source_errors
from node.errors import ConfigInvalid
from node.gateway.sources.base import (
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)
from node.gateway.sources.config import load_sources
from node.gateway.sources.export import write_export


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
    with pytest.raises(QueryRefused, match="cannot look up persons by code"):
        read(source, code="SYN-2", id=2)
    assert api.calls == []


@pytest.mark.parametrize("settings", [{}, {"sample": {}}])
def test_checks_read_nobody(api: JsonApi, settings: dict[str, Any]) -> None:
    source = api.create_source(**BY_CODE, **settings)
    [error] = find_source_errors("people", source, (ID, CODE))
    assert "personal data needs a test record" in str(error)
    if not settings:
        assert source.sample([ID]) == {}
        with pytest.raises(SourceDataError, match="name a test record in sample"):
            source.describe()
    assert [(call.method, call.path) for call in api.calls] == [("OPTIONS", "/")]


def test_checks_read_the_declared_test_record(api: JsonApi) -> None:
    api.respond = filter_by_every_parameter
    source = api.create_source(**BY_CODE, sample={"code": "SYN-1"})
    assert [(c.name, c.type) for c in source.describe()] == [("id", "integer"), ("code", "text")]
    assert source.sample([ID, CODE]) == {}
    assert list(source.sample([SourceField("id", "date"), CODE])) == ["id"]
    assert {call.query["code"] for call in api.calls} == {"SYN-1", "syn-1", "SYN-1 ", "SYN1"}
    misnamed = api.create_source(**BY_CODE, sample={"code": "SYN-1"}, filter_names={"code": "c"})
    with pytest.raises(SourceDataError, match="no row matches sample"):
        misnamed.sample([ID, CODE])


def test_ignored_filter_is_refused_after_one_page_if_data_is_not_personal(api: JsonApi) -> None:
    api.reply_with(Reply(PEOPLE, headers={"Link": '</more>; rel="next"'}))
    source = api.create_source(filters={"id": ["="]}, pagination="link")
    with pytest.raises(SourceDataError, match="ignored the filter on id"):
        serve(source, [ID], id=1)
    assert len(api.calls) == 1


def test_lookup_sends_only_the_identifier_and_placeholders(api: JsonApi) -> None:
    api.reply_with([{"id": 1, "code": "a", "town": "Hill"}])
    source = api.create_source(
        "/{town}", filters={"code": ["="], "id": ["="]}, sample={"code": "a", "town": "Hill"}
    )
    fields = [ID, CODE, SourceField("town", "text")]
    assert serve(source, fields, code="a", id=2, town="Hill") == []
    assert (api.calls[-1].path, api.calls[-1].query) == ("/Hill", {"code": "a"})


def test_limit_does_not_shorten_a_lookup(api: JsonApi) -> None:
    api.respond = filter_by_every_parameter
    codes = ["SYN-1", "SYN-2", "SYN-99"]
    assert read(api.create_source(**BY_CODE), code={"in": codes}, limit=1) == [(1, "SYN-1")]
    assert [call.query["code"] for call in api.calls] == codes


def test_lookup_with_too_many_values_sends_nothing(api: JsonApi) -> None:
    source = api.create_source(**BY_CODE, sample={"code": "SYN-1"})
    with pytest.raises(QueryRefused, match="over 20 requests"):
        serve(source, [ID, CODE], code={"in": [str(number) for number in range(21)]})
    assert api.calls == []


@pytest.mark.parametrize("code", ["a", "somebody else"])
def test_lookup_does_not_follow_endless_pages(api: JsonApi, code: str) -> None:
    api.respond = lambda _: [{"id": len(api.calls), "code": code}]
    with pytest.raises(SourceDataError, match="over 20 requests"):
        read(api.create_source(**BY_CODE, pagination="page", page_parameter="page"), code="a")
    assert len(api.calls) == 20


@pytest.mark.parametrize("other", [{"id": 2}, {"id": "invalid"}, {}])
def test_rows_of_other_persons_have_no_effect(api: JsonApi, other: dict[str, Any]) -> None:
    """They are repeated, and their pages would exceed the limit of requests."""
    page = [{"code": "b"} | other]
    links = [Reply(page, headers={"Link": f'</{number}>; rel="next"'}) for number in range(2)]
    api.reply_with(*links, [{"id": 1, "code": "a"}], [])
    codes = ["a", *map(str, range(19))]
    assert read(api.create_source(**BY_CODE, pagination="link"), code={"in": codes}) == [(1, "a")]


def test_rows_that_a_search_excludes_have_no_effect(api: JsonApi) -> None:
    api.reply_with([{"id": 10}, {"id": 11, "code": 1.5}, {"id": 1, "code": "a"}])
    assert read(api.create_source(filters={"id": ["="]}), id=1) == [(1, "a")]


SPELLINGS: dict[str, list[tuple[Any, Any, dict[str, Any]]]] = {
    "text": [("a", "a", {})],
    "integer": [(1000, 1000, {}), ("1.000", 1000, {"decimal_sign": ","})],
    "decimal": [("1.50", "1.5", {})],
    "boolean": [(1, True, {})],
    "date": [
        ("2024-03-01", "2024-03-01", {}),
        ("2024-03-01 00:00:00", "2024-03-01", {}),
        ("01.03.2024", "2024-03-01", {"dates": "day-first"}),
    ],
    "timestamp": [("2024-03-01 11:00:00", "2024-03-01T11:00:00", {})],
}
"""For each field type: a stored value, the same value in a query, and the source's settings."""


@pytest.mark.parametrize("kind", get_args(FieldType))
def test_search_finds_a_value_in_the_spelling_of_the_api(api: JsonApi, kind: str) -> None:
    row: dict[str, Any] = {}
    api.respond = lambda call: [row] if call.query in ({}, {"value": str(row["value"])}) else []
    for stored, requested, settings in SPELLINGS[kind]:
        row["value"] = stored
        source = api.create_source(filters={"value": ["="]}, sample={}, **settings)
        assert len(serve(source, [SourceField("value", kind)], value=requested)) == 1


CHILDREN: dict[str, Any] = {"rows": "$.people[*].children[*]", "columns": {"code": "../code"}}


def test_pages_of_a_nested_list_count_the_records(api: JsonApi) -> None:
    people = [{"code": "a"}, {"code": "b", "children": [{"id": 1}, {"id": 2}, {"id": 3}]}]
    api.respond = lambda call: {"people": people[int(call.query.get("skip", 0)) :][:1], "n": 2}
    source = api.create_source(**CHILDREN, pagination="offset", page_parameter="skip", total="$.n")
    assert read(source) == [(1, "b"), (2, "b"), (3, "b")]


@pytest.mark.parametrize(
    "content", [{}, {"people": None}, {"people": {"error": {}}}, {"people": [{"children": "x"}]}]
)
def test_wildcard_does_not_take_another_shape_for_nobody(api: JsonApi, content: object) -> None:
    api.reply_with(content)
    with pytest.raises(SourceDataError, match="no array of objects"):
        read(api.create_source(**CHILDREN))


@pytest.mark.parametrize(
    ("settings", "content", "rows"),
    [
        ({"rows": "$.children[*]", "single": True}, {"code": "a", "children": [{"id": 1}]}, 1),
        ({"rows": "$.children[*]", "single": True}, {"code": "a"}, 0),
        ({"rows": "$.hits[*].source"}, {"hits": [{"code": "a", "source": {"id": 1}}]}, 1),
        ({"rows": "$.*.children[*]"}, {"key": {"code": "a", "children": [{"id": 1}]}}, 1),
    ],
)
def test_wildcards(api: JsonApi, settings: dict[str, Any], content: object, rows: int) -> None:
    api.reply_with(content)
    assert read(api.create_source(**CHILDREN | settings)) == [(1, "a")] * rows


def test_list_is_json_text_with_exact_numbers_but_never_an_identifier(api: JsonApi) -> None:
    api.reply_with('[{"id": 1, "code": ["Zoë", 0.10, {"a": null}]}]'.encode())
    source = api.create_source()
    assert serve(source, [SourceField("code", "text")]) == [('["Zoë",0.10,{"a":null}]',)]
    with pytest.raises(SourceDataError, match="of type list"):
        read(source)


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


@pytest.mark.parametrize("status", [202, 302, 400, 401, 403, 404, 429, 500, 502, 503, 504])
def test_every_status_means_that_the_source_was_reached(api: JsonApi, status: int) -> None:
    api.reply_with(Reply([], status, {"Location": "/elsewhere/SYN-1"}))
    with pytest.raises((SourceUnavailable, SourceDataError), match=f"status {status}") as raised:
        read(api.create_source(**BY_CODE), code="SYN-1")
    assert not isinstance(raised.value, SourceNotReached) and "SYN" not in str(raised.value)
    assert [call.path for call in api.calls] == ["/people"]


def test_source_was_reached_although_a_later_connection_fails(api: JsonApi) -> None:
    def respond_and_stop(_: Call) -> Reply:
        api.shutdown()
        api.socket.close()
        return Reply([])

    api.respond = respond_and_stop
    source = api.create_source(**BY_CODE)
    with pytest.raises(SourceUnavailable) as raised:
        read(source, code={"in": ["a", "b"]})
    assert not isinstance(raised.value, SourceNotReached)
    with pytest.raises(SourceNotReached):
        read(source, code="a")


def test_export_needs_all_rows_in_one_response(api: JsonApi) -> None:
    def export() -> int:
        return write_export(
            api.create_source(pagination="link"),
            fields=[ID, CODE],
            query=Query(),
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
        ({"rows": "$..items"}, "names, indexes and wildcards"),
        ({"columns": {"code": "../code"}}, "needs a nested list"),
        ({"url": "http://h/{code}", "sample": {}}, "a value for the placeholder code"),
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
