"""REST responses: their data subjects, their granted parts and their headers."""

import json
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from contracts.services import Operation, ResponseField, ResponseHead, SubjectLocator
from node.protocols.calls import (
    Subjects,
    build_forwarded_call,
    build_head,
    grant_withholds_errors,
    may_tag_others,
    named_subjects,
    parse_request,
    read_response,
)
from node.protocols.messages import HttpRequest, InvalidResponse
from unit.node.protocols.datasets import JSON, build_dataset

GET = Operation(
    "get",
    "read",
    "GET",
    "/persons/{id}",
    headers=("if-none-match", "range"),
    response_headers=("link", "set-cookie", "x-total"),
    request_subjects=(SubjectLocator("path", "id"),),
    response_subjects=(SubjectLocator("json", "$.parents[*].id", ("get.parents",)),),
    response_fields=(
        ResponseField("get.names", "$..name"),
        ResponseField("get.other", "$"),
        ResponseField("get.parents", "$.parents"),
    ),
)
DATASET = build_dataset(GET, normalization=("unpad",))
HEADERS = (("if-none-match", '"1"'), ("range", "bytes=0-9"))
PARSED = parse_request(DATASET, HttpRequest("GET", "/persons/01", "", HEADERS, b""))
ALL = ("get", "get.names", "get.other", "get.parents")
PERSON = (
    '{"name": "Zoë", "n": [1.10, 1E400, -0], "parents": [{"id": "02", "name": "B"}, {"id": 3}]}'
)


def release(
    body: bytes, fields: tuple[str, ...], media_type: str = JSON, status: int = 200
) -> tuple[bytes, Subjects]:
    head = ResponseHead(status, (("content-type", media_type),))
    subjects = named_subjects(DATASET, PARSED, fields)
    chunks = iter([body[:5], body[5:]])
    output = read_response(DATASET, PARSED, fields, head, chunks, subjects, parse_bytes_max=200)
    return b"".join(output.body), subjects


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
        (b"{}", "text/html", 200),
        (b"<a/>", "application/xml", 200),
        (b"{}", JSON, 206),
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
    with pytest.raises(InvalidResponse):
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
        b'{"a": {"id": {"value": 2}}}',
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
    assert build_head(GET, 412, [("ETag", "1")], ("get",)).headers == ()


def test_xml_error_with_a_structured_identifier_is_dropped() -> None:
    assert release(b"<a><id><value>2</value></id></a>", ALL, "text/xml", 409)[0] == b""


def test_replaced_error_loses_the_headers_that_could_repeat_its_body() -> None:
    dataset = build_dataset(GET)
    parsed = parse_request(dataset, HttpRequest("GET", "/persons/1", "", (), b""))
    headers = (("location", "/persons/2"), ("retry-after", "1"), ("x-error", "diagnosis"))
    released = read_response(
        dataset,
        parsed,
        ALL,
        ResponseHead(409, headers),
        iter(()),
        {},
        parse_bytes_max=200,
        withhold_errors=True,
    )
    assert [name for name, _ in released.head.headers] == ["content-type", "retry-after"]


def test_only_a_released_error_body_can_add_persons_to_a_receipt() -> None:
    operation = replace(GET, response_subjects=())
    assert may_tag_others(operation, ALL, 404, withhold_errors=False)
    assert not may_tag_others(operation, ALL, 200, withhold_errors=False)
    assert not may_tag_others(operation, ALL, 304, withhold_errors=False)
    assert not may_tag_others(operation, ALL, 404, withhold_errors=True)
    assert not may_tag_others(operation, ("get",), 404, withhold_errors=False)


def test_operation_without_response_fields_cannot_quote_what_another_withholds() -> None:
    patch = replace(GET, name="patch", method="PATCH", response_fields=(), response_subjects=())
    dataset = build_dataset(GET, patch)
    assert grant_withholds_errors(dataset, patch, ("get", "patch"), by_consent=False)
    assert not grant_withholds_errors(dataset, patch, (*ALL, "patch"), by_consent=False)
    assert not grant_withholds_errors(dataset, patch, ("patch",), by_consent=False)


def test_person_without_identifier_is_missed_unless_a_locator_selects_her() -> None:
    body = b'{"parents": [{"id": 2}, {"name": "B"}]}'
    assert set(release(body, ALL)[1]) == {"1", "2"}
    guard = SubjectLocator("json", "$.parents[?!@.id]", ("get.parents",))
    guarded = replace(GET, response_subjects=(*GET.response_subjects, guard))
    dataset, head = build_dataset(guarded), ResponseHead(200, (("content-type", JSON),))
    parsed = parse_request(dataset, HttpRequest("GET", "/persons/1", "", (), b""))

    def read(data: bytes) -> list[bytes]:
        pieces = iter([data])
        return list(read_response(dataset, parsed, ALL, head, pieces, {}, parse_bytes_max=200).body)

    assert read(PERSON.encode()) == [PERSON.encode()]
    with pytest.raises(InvalidResponse):
        read(body)


def test_document_streams_without_being_read_ahead() -> None:
    dataset = build_dataset(Operation("pdf", "read", "GET", "/"))
    parsed = parse_request(dataset, HttpRequest("GET", "", "", (), b""))

    def body() -> Iterator[bytes]:
        yield b"%PDF"
        raise AssertionError("read ahead")

    head = ResponseHead(200, (("content-type", "application/pdf"),))
    assert next(read_response(dataset, parsed, ["pdf"], head, body(), {}, parse_bytes_max=1).body)


def test_headers_do_not_reveal_removed_parts() -> None:
    names = ("Content-Type", "ETag", "Link", "Location", "Set-Cookie", "X-Other", "X-Total")

    def list_released(fields: tuple[str, ...]) -> str:
        head = build_head(GET, 200, [(name, "1") for name in names], fields)
        return " ".join(name for name, _ in head.headers)

    assert list_released(ALL) == "content-type etag link location x-total"
    assert list_released(("get", "get.other")) == "content-type x-total"
    assert build_forwarded_call(PARSED, ("get", "get.other"), by_consent=False).headers == ()
