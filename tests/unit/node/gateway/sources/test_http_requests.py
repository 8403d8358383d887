"""`http_requests`: which requests a query becomes, and how values are escaped."""

import json
from typing import Any

import httpx2
import pytest

from contracts.catalogue import Condition, QueryRefused, SourceField
from node.gateway.sources.http_requests import RequestSettings, RequestTemplate

CODE_FIELD, BORN = SourceField("code", "text", "local"), SourceField("born", "date")


def build(*conditions: Condition, **settings: Any) -> list[httpx2.URL]:
    template = RequestTemplate(RequestSettings(**{"url": "http://h/p"} | settings), {})
    return [template.build(sent).url for sent in template.plan(conditions)]


@pytest.mark.parametrize(
    "value",
    ["..", ".", "", " ", "a/b", "a\\b", "%2e", "..;", "a;b", "a\nb", "a#", "a?", "a\uff0fb"],
)
def test_value_cannot_leave_its_path_segment(value: str) -> None:
    with pytest.raises(QueryRefused, match="reserved character"):
        build(Condition(CODE_FIELD, "=", value), url="http://h/p/{code}/address")


def test_placeholders_are_escaped_and_required() -> None:
    url = "http://h/a%2Fb/{code}?c={code}&f=json"
    [built] = build(Condition(CODE_FIELD, "=", "ä &x=1"), url=url)
    value = "%C3%A4%20%26x%3D1"
    assert str(built) == f"http://h/a%2Fb/{value}?c={value}&f=json"
    with pytest.raises(QueryRefused, match="needs a condition = or in on code"):
        build(Condition(CODE_FIELD._replace(type="integer"), ">", 1), url=url)


@pytest.mark.parametrize(
    ("syntax", "expected"),
    [
        ("odata", {"$filter": """code in ('x'' or ''1','a,")') and born ge 2020-01-31"""}),
        ("arcgis", {"where": """code in ('x'' or ''1','a,")') and born >= DATE '2020-01-31'"""}),
        ("soql", {"$where": """code in ('x'' or ''1','a,")') and born >= '2020-01-31'"""}),
        ("postgrest", {"code": """in.("x' or '1","a,\\")")""", "born": "gte.2020-01-31"}),
    ],
)
def test_values_are_quoted(syntax: str, expected: dict[str, str]) -> None:
    [url] = build(
        Condition(CODE_FIELD, "in", ("x' or '1", 'a,")')),
        Condition(BORN, ">=", "2020-01-31"),
        filter_syntax=syntax,
        filters={"code": ("in",), "born": (">=",)},
    )
    assert dict(url.params) == expected


def test_fixed_expression_is_kept() -> None:
    settings: dict[str, Any] = {"filter_syntax": "arcgis", "filters": {"code": ("=",)}}
    [url] = build(Condition(CODE_FIELD, "=", "a"), url="http://h/?where=x or y", **settings)
    assert url.params.multi_items() == [("where", "(x or y) and code = 'a'")]
    with pytest.raises(QueryRefused):
        build(Condition(CODE_FIELD, "=", "a\\"), **settings)


def test_blank_identifier_is_not_sent_as_an_empty_filter() -> None:
    with pytest.raises(QueryRefused, match="blank"):
        build(Condition(CODE_FIELD, "=", ""), filters={"code": ("=",)})


def test_lists_are_split_and_bounded() -> None:
    listed = Condition(CODE_FIELD, "in", tuple(map(str, range(1_001))))
    urls = build(listed, filter_syntax="json", filters={"code": ("in",)})
    batches = [json.loads(url.params["filters"])["code"] for url in urls]
    assert len(urls) == 21 and tuple(code for batch in batches for code in batch) == listed.value
    with pytest.raises(QueryRefused, match="list fewer values"):
        build(listed, filters={"code": ("=",)})


def test_list_includes_the_decomposed_spelling() -> None:
    [url] = build(
        Condition(CODE_FIELD, "=", "é"), filter_syntax="soql", filters={"code": ("=", "in")}
    )
    assert url.params["$where"] == "code in ('é','e\u0301')"
