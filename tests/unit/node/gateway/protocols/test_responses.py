"""The persons in a response, whose body is never changed or refused."""

from collections.abc import Iterator
from itertools import chain, repeat

import pytest

from contracts.services import Operation, SubjectLocator
from node.gateway.protocols.headers import build_response_head
from node.gateway.protocols.messages import InvalidResponse
from node.gateway.protocols.responses import find_subjects
from unit.node.gateway.protocols.datasets import JSON, PATTERNS, build_dataset

GET = Operation(
    "get",
    "read",
    "GET",
    "/persons/{id}",
    response_subjects=(SubjectLocator("json", "$.parents[*].id"), SubjectLocator("xml", "/a/id")),
)
DATASET = build_dataset(GET)
XML, MTOM = "application/xml", 'multipart/related; boundary=edge; start="<root>"'
PARENTS = b'{"id": "1", "parents": [{"id": "02", "kin": {"id": "4"}}, {"id": 3}, {}]}'
ROOT_PART = b"--edge\r\nContent-ID: <root>\r\n\r\n<a><id>2</id></a>\r\n--edge\r\n\r\n"


def find(body: bytes, content_type: str = JSON) -> set[str]:
    """Check that a body passes unchanged, and return the persons in it."""
    chunks = (body[offset : offset + 7] for offset in range(0, len(body), 7))
    subjects, released = find_subjects(
        DATASET, GET, content_type, chunks, patterns=PATTERNS, parse_bytes_max=200
    )
    assert b"".join(released) == body
    return subjects


@pytest.mark.parametrize(
    "media_type", [JSON, "application/problem+json", f"{JSON}; charset=gbk", "text/html", ""]
)
def test_persons_are_found_only_where_a_locator_points(media_type: str) -> None:
    assert find(PARENTS, media_type) == {"2", "3"}


@pytest.mark.parametrize("media_type", [XML, "text/plain"])
def test_persons_are_found_in_xml(media_type: str) -> None:
    assert find(b'<a xmlns="urn:a"><id> 02 </id><b><id>4</id></b></a>', media_type) == {"2"}


@pytest.mark.parametrize(
    "value", ['"urn:a|2"', '"Patient/2"', '"/persons/2/"', '{"system": "a", "value": "2"}']
)
def test_identifier_is_unwrapped(value: str) -> None:
    assert find(f'{{"parents": [{{"id": {value}}}]}}'.encode()) == {"2"}


@pytest.mark.parametrize("value", ["true", "null", "1.5", '""', '"\\ud800"', '{"type": "string"}'])
def test_value_that_is_no_identifier_does_not_hide_the_others(value: str) -> None:
    assert find(f'{{"parents": [{{"id": {value}}}, {{"id": 3}}]}}'.encode()) == {"3"}


@pytest.mark.parametrize(
    ("body", "media_type"),
    [
        (b"", JSON),
        (b'{"error": "no parent 2", "id": "2"}', JSON),
        (b"<p>Internal error", "text/html"),
        (b"%PDF\xff", "application/pdf"),
        (PARENTS, f"{JSON}; charset=utf-7"),
        (PARENTS, f"{JSON}; charset"),
        (PARENTS[:-1], JSON),
        (PARENTS + b"\xff", JSON),
        (PARENTS + b" " * 200, JSON),
        (b'{"parents": [{"id": 2}], "parents": []}', JSON),
        (b'"text"', JSON),
        (b'<!DOCTYPE a [<!ENTITY e "2">]><a><id>&e;</id></a>', XML),
        (b"<a><id>2</id></a>" + b" " * 200, XML),
        (b'<a><id href="#b"/><multiRef id="b">2</multiRef></a>', XML),
        (ROOT_PART, "multipart/related"),
        (ROOT_PART.replace(b"<a>", b"<a>" + b" " * 200), MTOM),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_error_or_unreadable_body_passes_and_names_nobody(body: bytes, media_type: str) -> None:
    assert find(body, media_type) == set()


def test_root_part_is_searched_whatever_the_size_of_the_attachments() -> None:
    assert find(ROOT_PART + bytes(1000) + b"\r\n--edge--\r\n", MTOM) == {"2"}


@pytest.mark.parametrize(
    ("media_type", "chunks_read"), [(MTOM, 2), (JSON, 2), ("application/pdf", 0)]
)
def test_large_body_is_not_read_ahead(media_type: str, chunks_read: int) -> None:
    chunks: Iterator[bytes] = chain([ROOT_PART], repeat(bytes(100), 99))
    find_subjects(
        DATASET, GET, media_type, chunks, patterns=PATTERNS, parse_bytes_max=len(ROOT_PART)
    )
    assert len(list(chunks)) == 100 - chunks_read


def test_each_header_is_released_or_named() -> None:
    released = (("content-type", JSON), ("etag", '"1"'), ("x-total", "2"))
    head = build_response_head("GET", 404, [*released, ("set-cookie", "a"), ("x-note", "a\nb")])
    assert (head.status, head.headers, head.withheld) == (404, released, ("set-cookie", "x-note"))


def test_response_with_two_media_types_is_invalid() -> None:
    with pytest.raises(InvalidResponse):
        build_response_head("GET", 200, [("content-type", JSON), ("content-type", XML)])
