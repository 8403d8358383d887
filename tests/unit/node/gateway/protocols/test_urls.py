"""Links lead through the nodes, and everything else keeps its bytes."""

import json
from urllib.parse import parse_qs, urlencode

import pytest

from contracts.services import Call, ResponseHead
from node.gateway.protocols.messages import CallRefused, ReleasedResponse
from node.gateway.protocols.urls import BaseUrls, UrlRewriter, check_base_url

SERVICE, PATH = "http://service:81/api", "/v1/services/registry/persons"
CALLER = f"https://node{PATH}"
REWRITER = UrlRewriter(
    [
        BaseUrls(SERVICE, CALLER),
        BaseUrls(f"{SERVICE}/types", f"{CALLER}-types", "/api/types"),
        BaseUrls("http://archive", f"{CALLER}-archive"),
        BaseUrls(SERVICE, f"{CALLER}-copy"),
    ]
)
AS_JSON = ("content-type", "application/hal+json")


def rewrite(text: str, *headers: tuple[str, str]) -> tuple[ResponseHead, str]:
    data = text.encode()
    chunks = (data[start : start + 9973] for start in range(0, len(data), 9973))
    head, body = REWRITER.rewrite_response(ReleasedResponse(ResponseHead(200, headers), chunks))
    return head, b"".join(body).decode()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f'["{SERVICE}", "{SERVICE}?a"]', [CALLER, f"{CALLER}?a"]),
        (r'["https:\/\/service:81\/api\/a"]', [f"{CALLER}/a"]),
        (
            f'["{SERVICE}/types/7", "http://archive/1"]',
            [f"{CALLER}-types/7", f"{CALLER}-archive/1"],
        ),
        ('{"href": "/api/types/7", "next": "/1"}', {"href": f"{PATH}-types/7", "next": "/1"}),
        ('{"href": "/api/a", "folder": "/api/a"}', {"href": f"{PATH}/a", "folder": "/api/a"}),
    ],
)
def test_links_in_json_get_the_callers_base(text: str, expected: object) -> None:
    head, body = rewrite(text, AS_JSON, ("digest", "sha-256=1"))
    assert (json.loads(body), head.withheld) == (expected, ("digest",))


def test_similar_urls_and_their_digest_stay() -> None:
    text = f'[1.10, "{SERVICE}2", "{SERVICE}.old", "http://service:810/api", {{"href": "//api"}}]'
    head, body = rewrite(text, AS_JSON, ("digest", "sha-256=1"))
    assert (body, head.withheld) == (text, ())


def test_downloaded_file_stays() -> None:
    text = f'["{SERVICE}"]'
    assert rewrite(text, AS_JSON, ("content-disposition", "attachment"))[1] == text


def test_links_that_span_chunks_are_rewritten() -> None:
    text = json.dumps([f"{SERVICE}/{number}" for number in range(50_000)])
    assert rewrite(text, AS_JSON)[1] == text.replace(SERVICE, CALLER)


def test_links_in_headers_get_the_callers_base() -> None:
    head, _ = rewrite("", ("location", "/api/1"), ("link", f"</api/2>, <{SERVICE}/3>, <4>"))
    assert dict(head.headers) == {"location": f"{PATH}/1", "link": f"<{PATH}/2>, <{CALLER}/3>, <4>"}


def test_links_in_a_request_get_the_services_base() -> None:
    call = Call("put", "PUT", "/", urlencode({"case": f"{CALLER}/1"}), (AS_JSON,), "", 0, ())
    call, body = REWRITER.rewrite_request(call, f'["{CALLER}/2", "{CALLER}-old"]'.encode())
    assert call.query == urlencode({"case": f"{SERVICE}/1"})
    assert json.loads(body) == [f"{SERVICE}/2", f"{CALLER}-old"]


@pytest.mark.parametrize("link", [f"{CALLER}-types/7", f"{CALLER}-types/api/types/7"])
def test_link_to_another_service_is_translated_in_any_encoding(link: str) -> None:
    expected = f"{SERVICE}/types/7"
    query = f"a={link}&{urlencode({'b': link})}&{urlencode({'c': link}).lower()}"
    as_form = ("content-type", "application/x-www-form-urlencoded")
    call = Call("put", "PUT", "/", query, (as_form,), "", 0, ())
    call, form = REWRITER.rewrite_request(call, query.encode())
    assert parse_qs(call.query) == parse_qs(form.decode()) == {name: [expected] for name in "abc"}
    escaped = json.dumps([link, "é"], ensure_ascii=False).replace("/", r"\/").encode()
    _, body = REWRITER.rewrite_request(Call("put", "PUT", "/", "", (AS_JSON,), "", 0, ()), escaped)
    assert json.loads(body) == [expected, "é"]


@pytest.mark.parametrize("url", ['http://a","approved":"yes', "http://a b", "http://a/\\1", "a"])
def test_base_url_cannot_add_content_to_a_response(url: str) -> None:
    with pytest.raises(CallRefused):
        check_base_url(url)
