"""REST responses: their data subjects, their granted parts and their headers."""

import base64
import json
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from contracts.services import Operation, ResponseField, SubjectLocator
from node.protocols.calls import Subjects, parse_request
from node.protocols.messages import CallRefused, HttpRequest, InvalidResponse
from node.protocols.responses import ResponseReader
from unit.node.protocols.datasets import JSON, build_dataset, restrict

GET = Operation(
    "get",
    "read",
    "GET",
    "/persons/{id}",
    response_headers=("link", "set-cookie", "x-total"),
    request_subjects=(SubjectLocator("path", "id"),),
    response_subjects=(SubjectLocator("json", "$.parents[*].id", ("get.parents",)),),
    response_fields=(
        ResponseField("get.names", "$..name"),
        ResponseField("get.other", "$"),
        ResponseField("get.parents", "$.parents"),
    ),
)
LIST = replace(
    GET,
    response_subjects=(),
    response_fields=(
        ResponseField("get.name", "$.results[*].name"),
        ResponseField("get.income", "$.results[*].income"),
        ResponseField("get.other", "$"),
    ),
    paging_members=("$.count", "$.next"),
)
AS_JSON, AS_PDF = [("content-type", JSON)], [("content-type", "application/pdf")]
ALL = ("get", "get.names", "get.other", "get.parents")
PERSON = (
    '{"name": "Zoë", "n": [1.10, 1E400, -0], "parents": [{"id": "02", "name": "B"}, {"id": 3}]}'
)


def build_reader(
    operation: Operation, fields: tuple[str, ...], query: str = "", **terms: Any
) -> ResponseReader:
    dataset = build_dataset(operation, normalization=("unpad",))
    parsed = parse_request(dataset, HttpRequest(operation.method, "/persons/01", query, (), b""))
    restrictions = restrict(dataset, operation, fields, **terms)
    return ResponseReader(restrictions, parsed, parse_bytes_max=200)


def release(
    body: bytes, fields: tuple[str, ...], media_type: str = JSON, status: int = 200
) -> tuple[bytes, Subjects]:
    reader = build_reader(GET, fields)
    output = reader.read(status, [("content-type", media_type)], iter([body[:5], body[5:]]))
    return b"".join(output.body), reader.subjects


def release_page(page: Any, *granted: str, query: str = "", link: str = "") -> Any:
    reader = build_reader(LIST, ("get", "get.name", *granted), query)
    output = reader.read(200, [*AS_JSON, ("link", link)], iter([json.dumps(page).encode()]))
    return json.loads(b"".join(output.body))


@pytest.mark.parametrize(
    ("granted", "expected"),
    [
        ("names other parents", PERSON),
        ("names other", '{"name":"Zoë","n":[1.10,1E400,-0]}'),
        ("other parents", '{"n":[1.10,1E400,-0],"parents":[{"id":"02"},{"id":3}]}'),
        ("names", '{"name":"Zoë"}'),
        ("parents", '{"parents":[{"id":"02"},{"id":3}]}'),
        ("", "{}"),
    ],
)
def test_only_granted_parts_are_released_and_their_persons_tagged(
    granted: str, expected: str
) -> None:
    fields = ("get", *(f"get.{name}" for name in granted.split()))
    parents = dict.fromkeys("23" if "parents" in granted else "", frozenset(["get.parents"]))
    subjects = {"1": frozenset(fields) - {"get.parents"}, **parents}
    assert release(PERSON.encode(), fields) == (expected.encode(), subjects)


def test_filtering_keeps_the_declared_charset() -> None:
    body = '{"name": "é\\u4e2d", "x": 1}'.encode("latin-1")
    released, _ = release(body, ("get", "get.names"), f"{JSON};charset=ISO-8859-1")
    assert released == b'{"name":"\\u00e9\\u4e2d"}'


@pytest.mark.parametrize("fields", [ALL, ("get", "get.other")])
@pytest.mark.parametrize(
    ("body", "media_type", "status"),
    [
        (b"<p>", "text/html", 200),
        (b"<a/>", "application/xml", 200),
        (b"{}", f"{JSON}; charset=utf-7", 200),
        (b'{"parents": [', JSON, 200),
        (b'{"parents": [{"id": 2}], "parents": []}', JSON, 200),
        (b'"{\\"parents\\": []}"', JSON, 200),
        (b"{}" + b" " * 200, JSON, 200),
    ],
)
def test_response_that_cannot_be_inspected_is_refused(
    fields: tuple[str, ...], body: bytes, media_type: str, status: int
) -> None:
    with pytest.raises((CallRefused, InvalidResponse)):
        release(body, fields, media_type, status)


@pytest.mark.parametrize("value", [b"{}", b"2.0", b"true", b'"\\ud800"'])
def test_malformed_identifier_in_a_response_is_refused(value: bytes) -> None:
    with pytest.raises(InvalidResponse):
        release(b'{"parents": [{"id": %s}]}' % value, ALL)


@pytest.mark.parametrize(
    ("body", "media_type", "quoted"),
    [
        (PERSON.encode(), JSON, {"2", "3"}),
        (b'[{"a": {"ID": [["04"], 5]}}]', "text/plain", {"4", "5"}),
        (b'{"id": "QQ 12 C"}', JSON, {"QQ 12 C"}),
        (b'{"parents": [{"id": ["Is required."]}], "id": null}', JSON, set()),
        (b'<a xmlns="urn:a" id="4"><b><Id> 5<!-- -->6 </Id></b></a>', "text/xml", {"4", "56"}),
    ],
)
def test_error_is_searched_at_any_depth(body: bytes, media_type: str, quoted: set[str]) -> None:
    released, subjects = release(body, ALL, media_type, 409)
    assert (released, set(subjects)) == (body, {"1", *quoted})


@pytest.mark.parametrize(
    "body",
    [
        b"<h1>",
        b'"2"',
        b'{"id": 2, "id": 3}',
        b"{}" + b" " * 200,
        b'{"a": {"id": {"digits": 2}}}',
        b'{"id": 2.0}',
        b'{"id": "2\\u200e"}',
    ],
)
def test_error_body_that_cannot_be_inspected_is_dropped(body: bytes) -> None:
    assert release(body, ALL, status=404)[0] == b""


def test_error_is_replaced_if_a_field_is_withheld() -> None:
    released, subjects = release(PERSON.encode(), ("get", "get.parents"), status=409)
    assert set(json.loads(released)) == {"type", "title", "status", "detail"}
    assert set(subjects) == {"1"}


def test_xml_error_with_a_structured_identifier_is_dropped() -> None:
    assert release(b"<a><id><value>2</value></id></a>", ALL, "text/xml", 409)[0] == b""


def test_replaced_error_loses_the_headers_that_could_repeat_its_body() -> None:
    headers = (("location", "/persons/2"), ("retry-after", "1"), ("x-error", "diagnosis"))
    head, _ = build_reader(GET, ALL, by_consent=True).read(409, headers, iter(()))
    assert [name for name, _ in head.headers] == ["content-type", "retry-after"]
    assert set(head.withheld) == {"body", "location", "x-error"}


def test_person_without_identifier_is_missed_unless_a_locator_selects_her() -> None:
    body = b'{"parents": [{"id": 2}, {"name": "B"}]}'
    assert set(release(body, ALL)[1]) == {"1", "2"}
    guard = SubjectLocator("json", "$.parents[?!@.id]", ("get.parents",))
    reader = build_reader(replace(GET, response_subjects=(*GET.response_subjects, guard)), ALL)
    assert list(reader.read(200, AS_JSON, iter([PERSON.encode()])).body) == [PERSON.encode()]
    with pytest.raises(InvalidResponse):
        reader.read(200, AS_JSON, iter([body]))


def test_json_with_a_default_media_type_is_searched() -> None:
    released, subjects = release(PERSON.encode(), ALL, "text/html")
    assert (released, set(subjects)) == (PERSON.encode(), {"1", "2", "3"})


def test_document_about_the_named_person_streams_as_a_lookup() -> None:
    def body() -> Iterator[bytes]:
        yield b"%PDF"
        raise AssertionError("read ahead")

    reader = build_reader(replace(GET, document_types=("application/pdf",)), ALL)
    assert next(reader.read(200, AS_PDF, body()).body) == b"%PDF"
    assert reader.mode == "lookup"


def test_any_other_unreadable_response_is_a_search() -> None:
    reader = build_reader(GET, ALL, modes=("lookup", "search"))
    assert list(reader.read(200, AS_PDF, iter([b"%PDF"])).body) == [b"%PDF"]
    assert (reader.mode, set(reader.subjects)) == ("search", {"1"})


@pytest.mark.parametrize(
    ("fields", "terms", "code"),
    [
        (ALL, {}, "mode-not-granted"),
        (ALL, {"modes": ("lookup", "search"), "subjects_max": 5}, "mode-not-granted"),
        (ALL, {"by_consent": True}, "consent-not-applicable"),
        (("get",), {"modes": ("lookup", "search")}, "field-not-granted"),
    ],
)
def test_unreadable_response_is_refused_if_the_grant_depends_on_its_content(
    fields: tuple[str, ...], terms: dict[str, Any], code: str
) -> None:
    with pytest.raises(CallRefused, match=code):
        build_reader(GET, fields, **terms).read(200, AS_PDF, iter([b"%PDF"]))


def test_unreadable_body_that_accompanies_a_status_is_dropped() -> None:
    head, body = build_reader(GET, ALL).read(201, [("location", "/2")], iter([b"Created"]))
    assert (head.status, head.headers, head.withheld) == (201, (("location", "/2"),), ("body",))
    assert not list(body)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [(ALL, "etag link location x-other x-page x-total"), (("get",), "x-page x-total")],
)
def test_each_header_is_released_or_named(fields: tuple[str, ...], expected: str) -> None:
    names = ("etag", "link", "location", "set-cookie", "x-other", "x-page", "x-total")
    head, _ = build_reader(GET, fields).read(200, [(name, "1") for name in names], iter(()))
    assert [name for name, _ in head.headers] == expected.split()
    assert set(head.withheld) == set(names) - set(expected.split())


def test_filtered_response_keeps_only_the_paging_links() -> None:
    link = '</clinics/7>; rel="related", </p?page=2>; title="a, b"; rel=next'
    head, _ = build_reader(GET, ("get",)).read(200, [("link", link)], iter(()))
    assert head.headers == (("link", '</p?page=2>; rel="next"'),)


@pytest.mark.parametrize(
    ("items", "expected"),
    [([], []), ([{"name": "A", "income": 2000}, {"income": 1}], [{"name": "A"}, {}])],
)
def test_filtered_list_keeps_its_length_and_paging(items: Any, expected: Any) -> None:
    paging = {"count": 2000, "next": "/p?offset=2000"}
    released = release_page(paging | {"results": items, "nextOfKin": "B"})
    assert released == paging | {"results": expected}


def test_withheld_member_is_removed_from_an_undeclared_structure() -> None:
    assert release_page([{"name": "A", "income": 1}], "get.other") == [{"name": "A"}]


@pytest.mark.parametrize(
    "cursor",
    [
        "52000",
        base64.b64encode(b"o=1&p=52000").decode(),
        base64.urlsafe_b64encode(b'{"last": {"income": 52000}}').decode().rstrip("="),
        b"52000".hex(),
    ],
)
def test_cursor_cannot_reveal_a_withheld_value(cursor: str) -> None:
    page, url = {"results": [{"income": 52000}]}, f"http://service/p?cursor={cursor}"
    with pytest.raises(CallRefused, match="paging link"):
        release_page(page | {"next": url}, query="guesses=51000,52000")
    with pytest.raises(CallRefused, match="paging link"):
        release_page(page, link=f"<{url}>; rel=next")


def test_link_that_repeats_the_query_does_not_confirm_a_guess() -> None:
    page = {"results": [{"income": 52000}], "next": "/p?q=52000"}
    assert release_page(page, query="q=52000")["next"] == "/p?q=52000"


def test_fhir_identifier_is_tagged_and_json_schema_is_not() -> None:
    parents = [{"id": [{"system": "urn:a", "value": "2"}]}, {"id": {"type": "string"}}]
    _, subjects = release(json.dumps({"parents": parents}).encode(), ALL)
    assert set(subjects) == {"1", "2"}
    with pytest.raises(InvalidResponse):
        release(b'{"parents": [{"id": {"type": "string", "text": "2"}}]}', ALL)


def test_response_to_head_keeps_its_counts_but_no_cursor() -> None:
    reader = build_reader(replace(LIST, method="HEAD"), ("get", "get.name"))
    head, _ = reader.read(200, [("next-page", "/p?after=52000"), ("total-records", "3")], iter(()))
    assert head.headers == (("total-records", "3"),)


def test_undeclared_page_is_no_lookup_even_without_response_locators() -> None:
    reader = build_reader(replace(GET, response_subjects=(), response_fields=()), ("get",))
    with pytest.raises(CallRefused, match="mode-not-granted"):
        reader.read(200, [("content-type", "text/html")], iter([b"<option>2</option>"]))


def test_expansion_does_not_repeat_a_withheld_member_inside_a_granted_one() -> None:
    page = {"results": [{"name": {"bearer": {"income": 1}}}]}
    assert release_page(page, query="%24expand=name") == {"results": [{"name": {"bearer": {}}}]}


@pytest.mark.parametrize(
    ("body", "expected"), [(b'{"a": 1, "income": 2}', b'{"a":1}'), (b'{"a": 1}', b'{"a": 1}')]
)
def test_operation_without_response_fields_loses_what_another_withholds(
    body: bytes, expected: bytes
) -> None:
    patch = Operation("patch", "write", "PATCH", "/persons/{id}")
    dataset = build_dataset(LIST, patch)
    parsed = parse_request(dataset, HttpRequest("PATCH", "/persons/1", "", (), b""))
    restrictions = restrict(dataset, patch, ("get", "get.name", "patch"))
    reader = ResponseReader(restrictions, parsed, parse_bytes_max=200)
    assert b"".join(reader.read(200, AS_JSON, iter([body])).body) == expected
