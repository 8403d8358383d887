"""A request reaches a service about residents only if each located value is a resident number."""

import json
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.services import Operation, Parameter, Service, SubjectLocator
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.responses import find_subjects
from unit.node.gateway.protocols.datasets import FORM, JSON, build_dataset

PATTERNS = ("[0-9]{9}", "[0-9]{6}/[0-9]{4}")
ADA, BEN = "099990027", "999990019"

GET = Operation(
    "get",
    "read",
    "GET",
    "/persons/{id}",
    request_subjects=(SubjectLocator("path", "id"),),
    response_subjects=(SubjectLocator("json", "$.id"), SubjectLocator("xml", "//id")),
)
POST = Operation(
    "post",
    "write",
    "POST",
    "/persons",
    parameters=(Parameter("id"),),
    headers=("x-person",),
    request_subjects=(
        SubjectLocator("query", "id"),
        SubjectLocator("header", "x-person"),
        SubjectLocator("json", "$.id"),
        SubjectLocator("json", "$.ids[*]"),
        SubjectLocator("xml", "//id"),
    ),
)
REST = build_dataset(GET, POST)
FIND = Operation("find", "read", "POST", "{a:b}find", request_subjects=POST.request_subjects[-1:])
SOAP = replace(REST, service=Service("soap", bytes(32), (FIND,)))


def post(body: str, media_type: str, query: str = "", *headers: tuple[str, str]) -> HttpRequest:
    headers = (("content-type", media_type), *headers)
    return HttpRequest("POST", "/persons", query, headers, body.encode())


def post_envelope(value: str) -> HttpRequest:
    body = (
        '<Envelope xmlns="http://schemas.xmlsoap.org/soap/envelope/"><Body>'
        f'<find xmlns="a:b"><id>{value}</id></find></Body></Envelope>'
    )
    return HttpRequest("POST", "", "", (("content-type", "text/xml"),), body.encode())


def post_part(value: str, parameters: str = "") -> HttpRequest:
    body = f'--b\r\nContent-Disposition: form-data; name="id"{parameters}\r\n\r\n{value}\r\n--b--'
    return post(body, "multipart/form-data; boundary=b")


CARRIERS = {
    "path": lambda value: HttpRequest("GET", f"/persons/{quote(value, safe='')}", "", (), b""),
    "query": lambda value: post("", JSON, f"id={quote(value)}"),
    "query-array": lambda value: post("", JSON, f"id[]={quote(value)}"),
    "query-case": lambda value: post("", JSON, f"ID={quote(value)}"),
    "header": lambda value: post("", JSON, "", ("x-person", value)),
    "json": lambda value: post(json.dumps({"id": value}), JSON),
    "json-array": lambda value: post(json.dumps({"ids": [value]}), JSON),
    "form": lambda value: post(f"id={quote(value)}", FORM),
    "form-array": lambda value: post(f"ids[0]={quote(value)}", FORM),
    "form-array-of-one": lambda value: post(f"ids={quote(value)}", FORM),
    "multipart": post_part,
    "xml": lambda value: post(f"<a><id>{value}</id></a>", "text/xml"),
    "soap": post_envelope,
}


def read_subjects(request: HttpRequest, dataset: Dataset = REST) -> tuple[str, ...]:
    return parse_request(dataset if request.path else SOAP, request, PATTERNS).call.subjects


@pytest.mark.parametrize("carrier", CARRIERS)
def test_value_that_is_no_number_is_refused_without_being_repeated(carrier: str) -> None:
    # Each group of the second would be a number if its leading zeros were restored.
    for value in ("export", "9999 90 019", "9999.90.019", "9999*", f"{ADA},x", "|", BEN * 30):
        with pytest.raises(CallRefused, match="invalid-call") as refused:
            read_subjects(CARRIERS[carrier](value))
        assert PATTERNS[0] in refused.value.detail and value not in refused.value.detail


@pytest.mark.parametrize("carrier", CARRIERS)
def test_number_and_list_of_numbers_name_each_person(carrier: str) -> None:
    build = CARRIERS[carrier]
    assert read_subjects(build(ADA.lstrip("0"))) == (ADA,)
    assert read_subjects(build("850101/1234")) == ("850101/1234",)
    for separator in (",", ", ", " ", "|"):
        assert read_subjects(build(f"{ADA}{separator}{BEN}")) == (ADA, BEN)


@pytest.mark.parametrize(
    "sent",
    [
        CARRIERS["path"](".json"),
        CARRIERS["json"]("9999\u00a090019"),
        CARRIERS["json"](f"{BEN}\u200b"),
        CARRIERS["xml"]("9999<b/>90019"),
        CARRIERS["xml"](f"<value>{BEN}</value>"),
        post_envelope("9999<b/>90019"),
        post_part(BEN, '; filename="a"'),
        post('{"id": true}', JSON),
        post('{"id": {"$gt": ""}}', JSON),
        post(f'{{"id": [["{BEN}"]]}}', JSON),
    ],
)
def test_value_that_the_node_cannot_read_is_refused(sent: HttpRequest) -> None:
    with pytest.raises(CallRefused, match="resident number"):
        read_subjects(sent)


@pytest.mark.parametrize("value", ["null", '""', '" "', "[]", "{}", '{"system": "urn:a"}'])
def test_absent_value_names_nobody(value: str) -> None:
    assert read_subjects(post(f'{{"id": {value}}}', JSON)) == ()


def test_element_may_wrap_another_located_one() -> None:
    assert read_subjects(CARRIERS["xml"](f" <id>{ADA}</id><kind>a</kind> ")) == (ADA,)


def test_local_number_may_be_any_text() -> None:
    patients = replace(REST, subject_kinds=(("id", "local"),))
    assert read_subjects(CARRIERS["path"]("a 1,2"), patients) == ("id:a 1,2",)


@pytest.mark.parametrize(
    ("body", "media_type", "is_noticed"),
    [
        ('{"id": "9999 90 019"}', JSON, True),
        ('{"id": "9999\u00a090019"}', JSON, True),
        ('{"id": 9.99990019e8}', JSON, True),
        ("<id>9999<b/>90019</id>", "text/xml", True),
        (f'{{"id": "{ADA},{BEN}"}}', JSON, False),
        ('{"id": [null, "", "It is taken."]}', JSON, False),
    ],
)
def test_response_with_such_a_value_is_noticed_and_passes(
    body: str, media_type: str, is_noticed: bool
) -> None:
    noticed: list[bool] = []
    _, released = find_subjects(
        REST,
        GET,
        media_type,
        iter([body.encode()]),
        patterns=PATTERNS,
        parse_bytes_max=1000,
        on_unreadable=lambda: noticed.append(True),
    )
    assert (b"".join(released).decode(), bool(noticed)) == (body, is_noticed)
