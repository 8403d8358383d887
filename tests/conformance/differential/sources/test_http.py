"""HTTP APIs, compared with the records that the server has."""

import json
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support import source_values as values
from support.json_api import Call, JsonApi, Reply, json_api
from support.source_values import (
    ODD_TEXTS,
    Row,
    check_refused,
    check_values,
    make_fields,
    read_rows,
    with_codes,
)

from contracts.catalogue import QueryRefused
from node.gateway.sources.base import Source

TEXT_FIELDS = make_fields(id="text", v="text")


@pytest.fixture(scope="module")
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        yield server


def to_json(value: object) -> str:
    return str(value) if isinstance(value, Decimal) else json.dumps(value, default=str)


def serve(
    api: JsonApi,
    rows: Sequence[Row],
    names: Sequence[str] = ("id", "v"),
    *,
    filters: Sequence[str] = ("id",),
    collate: Callable[[str], str] = str,
) -> Source:
    """Serve rows from an API that compares its parameters with them after applying `collate`."""

    def respond(call: Call) -> bytes:
        objects = []
        for row in rows:
            record = dict(zip(names, row, strict=True))
            if all(collate(record[name]) == collate(text) for name, text in call.query.items()):
                members = (f'"{name}": {to_json(value)}' for name, value in record.items())
                objects.append("{" + ",".join(members) + "}")
        return f"[{','.join(objects)}]".encode()

    api.respond = respond
    return api.create_source(filters={name: ["="] for name in filters})


@pytest.mark.interop
@given(
    rows=values.tables(
        values.TEXTS,
        values.INTEGERS,
        values.decimals(30, 3),
        st.booleans(),
        values.DATES,
        values.INSTANTS,
    )
)
def test_each_type_delivers_what_the_server_has(api: JsonApi, rows: list[Row]) -> None:
    fields = make_fields(
        id="text", a="text", b="integer", c="decimal", d="boolean", e="date", f="timestamp"
    )
    check_values(serve(api, rows, [field.name for field in fields]), fields, rows)


@pytest.mark.slow
def test_text_keeps_its_spelling_and_each_row_is_found_once(api: JsonApi) -> None:
    rows = with_codes(zip(ODD_TEXTS))
    source = serve(
        api, rows, filters=["id", "v"], collate=lambda text: unicodedata.normalize("NFD", text)
    )
    check_values(source, TEXT_FIELDS, rows, searched_rows=len(rows))


@pytest.mark.parametrize("name", ["id", "v"])
def test_an_api_that_compares_code_points_finds_the_spelling_of_the_query(
    api: JsonApi, name: str
) -> None:
    rows = [(text, text) for text in ("Zo\u00eb", "Zoe\u0308", "\uf9e1")]
    source = serve(api, rows, filters=["id", "v"])
    assert read_rows(source, TEXT_FIELDS, "query", {name: "Zoe\u0308"}) == rows[:2]
    assert read_rows(source, TEXT_FIELDS, "query", {name: {"in": ["\uf9e1", "a"]}}) == rows[2:]


def test_an_identifier_that_the_response_omits_is_sent_only_as_it_is_tagged(api: JsonApi) -> None:
    api.respond = lambda call: [] if call.path == "/K1" else [{"v": "about somebody else"}]
    source = api.create_source("/{id}", optional=["id"])
    assert read_rows(source, TEXT_FIELDS, "query", {"id": "\N{KELVIN SIGN}1"}) == []


def test_spellings_count_towards_the_limit_of_requests(api: JsonApi) -> None:
    where = {"id": {"in": [f"e\u0301{number}" for number in range(11)]}}
    with pytest.raises(QueryRefused, match="over 20 requests"):
        read_rows(serve(api, []), TEXT_FIELDS, "query", where)


def test_an_identifier_with_a_control_character_is_refused(api: JsonApi) -> None:
    with pytest.raises(QueryRefused, match="id is blank or has a reserved character"):
        read_rows(serve(api, [("a\r\nb", "")]), TEXT_FIELDS, "query", {"id": "a\r\nb"})


@pytest.mark.parametrize(
    ("charset", "text"),
    [("utf-16", "\U00020bb7"), ("gbk", "王五"), ("gbk", "郑伟"), ("iso-8859-1", "Zoë")],
)
def test_a_declared_charset_is_decoded(api: JsonApi, charset: str, text: str) -> None:
    content = json.dumps([{"id": "1", "v": text}], ensure_ascii=False).encode(charset)
    api.reply_with(Reply(content, headers={"Content-Type": f"application/json; charset={charset}"}))
    assert read_rows(api.create_source(), TEXT_FIELDS, "query") == [("1", text)]


@pytest.mark.interop
@pytest.mark.parametrize(
    ("kind", "ordinary", "odd"),
    [
        ("integer", 1, 2**63),
        ("integer", 1, True),
        ("decimal", 1.5, "1,5"),
        ("text", "a", "\ud800"),
        ("text", "a", ["\ud800"]),
        ("integer", 1, [1]),
        ("date", "2024-01-31", "2024-02-30"),
    ],
)
def test_a_late_value_of_another_type_is_refused(
    api: JsonApi, kind: str, ordinary: object, odd: object
) -> None:
    source = serve(api, with_codes(zip([*[ordinary] * 2_100, odd])))
    check_refused(source, make_fields(id="text", v=kind), match="^v .*row 2101")
