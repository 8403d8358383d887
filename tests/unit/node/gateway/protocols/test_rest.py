"""REST requests: what ordinary clients send is accepted, and anything ambiguous is refused."""

import httpx2
import pytest
from msgspec.structs import replace

from contracts.services import Discriminator, Operation, Parameter, SubjectLocator
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest, ParsedRequest
from unit.node.gateway.protocols.datasets import FORM, JSON, PATTERNS, build_dataset

MULTIPART = "multipart/form-data; boundary=b"
IN_PATH = (SubjectLocator("path", "id"),)
OPERATIONS = (
    Operation("get", "read", "GET", "/persons/{id}", request_subjects=IN_PATH),
    Operation("everybody", "read", "GET", "/persons/all"),
    Operation("rebuild", "write", "POST", "/persons/rebuild"),
    Operation("pdf", "read", "GET", "/files/{id}-{year}.pdf", request_subjects=IN_PATH),
    Operation("first", "read", "GET", "/a/{x}"),
    Operation("notes", "read", "GET", "/a/{x}/notes"),
    Operation("second", "read", "GET", "/{x}/b"),
    Operation(
        "list",
        "read",
        "GET",
        "/persons",
        parameters=(Parameter("id"), Parameter("ids", ","), Parameter("name")),
        headers=("authorization", "x-person"),
        request_subjects=(
            SubjectLocator("query", "id"),
            SubjectLocator("query", "ids"),
            SubjectLocator("header", "x-person"),
        ),
    ),
    Operation(
        "look_up",
        "read",
        "POST",
        "/persons",
        request_types=(JSON, "text/plain"),
        request_subjects=(
            SubjectLocator("json", "$.ids[*]"),
            SubjectLocator("json", "$.spouse.personId"),
        ),
        discriminator=Discriminator("type", ("ById",)),
    ),
    Operation(
        "search",
        "read",
        "POST",
        "/persons",
        request_types=(JSON,),
        discriminator=Discriminator("type", ("ByName",)),
    ),
    Operation(
        "file",
        "write",
        "POST",
        "/notices",
        request_types=(JSON, FORM, "multipart/form-data", "text/plain"),
        request_subjects=(SubjectLocator("json", "$.id"),),
    ),
    Operation(
        "upload",
        "write",
        "POST",
        "/persons/{id}/photo",
        request_types=("image/*", FORM),
        request_subjects=IN_PATH,
    ),
)


DATASET = build_dataset(*OPERATIONS)


def parse(
    line: str, body: str | bytes = b"", media_type: str = JSON, *headers: tuple[str, str]
) -> ParsedRequest:
    method, target = line.split(" ", 1)
    path, _, query = target.partition("?")
    data = body.encode() if isinstance(body, str) else body
    request = HttpRequest(method, path, query, (("content-type", media_type), *headers), data)
    parsed = parse_request(DATASET, request, PATTERNS)
    call = parsed.call
    forwarded = HttpRequest(call.method, call.path, call.query, call.headers, data)
    assert parse_request(DATASET, forwarded, PATTERNS) == parsed, "the provider reads the same call"
    return parsed


def multipart(*parts: str) -> str:
    return "".join(f"--b\r\nContent-Disposition: form-data; {each}\r\n" for each in parts) + "--b--"


@pytest.mark.parametrize(
    ("line", "body", "media_type", "operation", "subjects"),
    [
        ("GET /persons/a-1", "", JSON, "get", ("A-1",)),
        ("GET /persons/010101%2B123A", "", JSON, "get", ("010101+123A",)),
        ("GET /persons/all", "", JSON, "everybody", ()),
        ("GET /persons/1.json", "", JSON, "get", ("1",)),
        ("GET /persons?name=a;id=1", "", JSON, "list", ("1",)),
        ("GET /files/7-2026.pdf", "", JSON, "pdf", ("7",)),
        ("GET /persons?name=de+Vries%3B%25&", "", JSON, "list", ()),
        ("GET /persons?ids=1,2&ids=3%2C4&%69d=5", "", JSON, "list", ("1", "2", "3", "4", "5")),
        ("POST /persons", '{"type":"ByName","ids":["1"]}', JSON, "search", ()),
        (
            "POST /persons",
            '{"type":"ById","ids":["1",2],"spouse":{"person\\u0049d":"3"},"note":null}',
            "Application/JSON; charset=UTF-8",
            "look_up",
            ("1", "2", "3"),
        ),
        ("GET /persons/850101%2F1234", "", JSON, "get", ("850101/1234",)),
        ("GET /persons?id=&name=%CD%F5&name=a;b", "", JSON, "list", ()),
        ("GET /persons?id=urn:oid:1.2%7Ca1,http://example.org/id|2", "", JSON, "list", ("2", "A1")),
        ("GET /persons?id=Patient/7", "", JSON, "list", ("7",)),
        ("GET /persons/'7'", "", JSON, "get", ("7",)),
        ("POST /notices", '{"id":null,"a":1,"A":2}', JSON, "file", ()),
        ("POST /notices", '{"id":"https://a.example:8/persons/7/"}', JSON, "file", ("7",)),
        ("POST /notices", '{"id":"/api/persons/7.json?format=json"}', JSON, "file", ("7",)),
        ("POST /notices", '{"id":"850101/1234"}', JSON, "file", ("850101/1234",)),
        ("POST /notices", "id=1&tags[]=a", FORM, "file", ("1",)),
        ("POST /persons/rebuild", '{"a":', JSON, "rebuild", ()),
        ("POST /notices", "id=1&text=a+b&id=2", FORM, "file", ("1", "2")),
        ("POST /persons/1/photo", b"\xff\xd8", "image/jpeg", "upload", ("1",)),
        ("POST /persons/1/photo", "id=1", FORM, "upload", ("1",)),
    ],
)
def test_ordinary_request_is_matched_and_left_unchanged(
    line: str, body: str | bytes, media_type: str, operation: str, subjects: tuple[str, ...]
) -> None:
    call = parse(line, body, media_type).call
    assert (call.operation, call.subjects) == (operation, subjects)
    assert f"{call.method} {call.path}?{call.query}".rstrip("?") == line


def test_upload_names_the_person_in_its_form() -> None:
    files = {"scan": ("résumé; 1.pdf", b"%PDF\r\n\r\n--\xff")}
    request = httpx2.Request("POST", "http://node", data={"id": "7"}, files=files)
    parsed = parse("POST /notices", request.read(), request.headers["content-type"])
    assert (parsed.call.subjects, parsed.body) == (("7",), request.content)


@pytest.mark.parametrize(
    "target",
    [
        "/persons/..",
        "/persons/%2e%2E",
        "/persons/1/../all",
        "//persons/1",
        "/persons//1",
        "/persons/1%2Fphoto",
        "/persons/1%5Cx",
        "/persons/1\\x",
        "/persons/1;x=2",
        "/persons/1%3Bx",
        "/persons/1%00",
        "/persons/%2531",
        "/persons/%zz",
        "/persons/%C0%AF",
        "/persons/%31",
        "/persons/%61ll",
        "/persons/1#x",
        "/persons/ALL",
        "/persons/all.json",
        "/persons/all%20",
        "/persons/all.",
        "/persons/rebuild",
        "/a/b",
        "persons/1",
        "/persons/+1",
        "/persons/%2B1",
        "/persons/1e3",
        "/persons/123.0",
        "/persons/0x7b",
        "/persons/é",
        "/persons?x=1;_method=DELETE",
        "/persons?_HttpMethod=DELETE",
        "/persons?_url=/persons/all",
        "/persons?access_token=1",
        "/a/1%2F..%2F..%2Fpersons",
        "/a/1%2Fnotes",
        "/persons/756.1234.5678.97",
        "/persons?id=urn:a%7C1,urn:a%7C",
        "/persons?ids=1,%C3%9D2",
        "/persons?name=%00",
        "/persons?_method=DELETE",
        pytest.param("/persons?name=a" + "&" * 1000 + "id=1", id="ignored-by-express"),
    ],
)
def test_ambiguous_url_is_refused(target: str) -> None:
    with pytest.raises(CallRefused, match="invalid-call"):
        parse(f"GET {target}")


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("GET /Persons/1", ""),
        ("GET /persons/1/", ""),
        ("GET /persons/", ""),
        ("GET /files/1-2-3.pdf", ""),
        ("DELETE /persons/1", ""),
        ("HEAD /notices", ""),
        ("POST /persons", "{}"),
        ("POST /persons", '{"type":"byname"}'),
        ("POST /persons", '{"type":["ByName"]}'),
    ],
)
def test_undeclared_operation_is_unknown(line: str, body: str) -> None:
    with pytest.raises(CallRefused, match="unknown-operation"):
        parse(line, body)


def test_undeclared_head_is_a_call_of_the_get_operation() -> None:
    call = parse("HEAD /persons/1").call
    assert (call.operation, call.method, call.subjects) == ("get", "HEAD", ("1",))


@pytest.mark.parametrize("line", ["GET /persons/1/", "DELETE /persons/1"])
def test_wrong_method_or_slash_is_told_the_closest_operation(line: str) -> None:
    with pytest.raises(CallRefused, match=r"the closest: GET /persons/\{id\}"):
        parse(line, "")


@pytest.mark.parametrize(
    "members",
    [
        '"type":"ByName"',
        '"TYPE":"ByName"',
        '"ids":["1"],"\\u0069ds":["2"]',
        '"IDS":["1"]',
        '"id\u017f":["1"]',
        '"\u0131ds":["1"]',
        '"ids\\u0000x":["1"]',
        '"spouse":{"person_id":"1"}',
        '"x":NaN',
        '"_method":"DELETE"',
        '"x":1}{"ids":["1"]',
        pytest.param('"x":' + "[" * 200 + "]" * 200, id="deep"),
        pytest.param('"x":' + "[" * 50_000 + "]" * 50_000, id="deeper than the parser's stack"),
        pytest.param('"x":[' + "0," * 200_000 + "0]", id="wide"),
    ],
)
def test_ambiguous_json_is_refused(members: str) -> None:
    with pytest.raises(CallRefused, match="invalid-call"):
        parse("POST /persons", f'{{"type":"ById",{members}}}')


@pytest.mark.parametrize(
    ("line", "body", "media_type"),
    [
        ("POST /persons/rebuild", '{"a":1,"a":2,"\\u005fmethod":"DELETE"}', JSON),
        ("POST /persons/rebuild", "a=1;%5Fmethod=DELETE", FORM),
        ("POST /persons/rebuild", '<!DOCTYPE a SYSTEM "b"><a/>'.encode("utf-16"), "text/plain"),
        ("POST /persons?type=ByName", '{"type":"ById"}', JSON),
        ("POST /persons/1/photo", "_method=DELETE", FORM),
        ("POST /notices", '\ufeff{"id":"1"}', JSON),
        ("POST /notices", '{"id":"1"}'.encode("utf-16"), JSON),
        ("POST /notices", '{"id":"1"}', f"{JSON}; charset=utf-7"),
        ("POST /notices", '{"id":"1"}', f"{JSON}; charset=utf-7; charset=utf-8"),
        ("POST /notices", '{"id":"1"}', f"{JSON}, {FORM}"),
        ("POST /notices", '{"id":"1"}', "text/plain"),
        ("POST /notices", '{"id":"1","+AGk-d":"2"}', f"{JSON}; charset*=utf-8''utf-7"),
        ("POST /notices", '{"id":"1","+AGk-d":"2"}', f'{JSON}; x="; charset=utf-7;"'),
        ("POST /notices?sort=%2BAGk-ncome", "", f"{JSON}; charset=utf-7"),
        ("POST /notices", '"{\\"id\\":\\"1\\"}"', JSON),
        ("POST /notices", "ID=1", FORM),
        ("POST /notices", multipart('name="x"; name="id"\r\n\r\n1'), MULTIPART),
        ("POST /notices", multipart("name=x; name*=utf-8''id\r\n\r\n1"), MULTIPART),
        ("POST /notices", multipart("name=x\r\n\r\n\n--b\nx"), MULTIPART),
        ("POST /notices", multipart("name=x\r\n\r\n") + multipart("name=id\r\n\r\n1"), MULTIPART),
        (
            "POST /notices",
            multipart("name=id\r\nContent-Transfer-Encoding: base64\r\n\r\nMQ=="),
            MULTIPART,
        ),
    ],
)
def test_ambiguous_body_is_refused(line: str, body: str | bytes, media_type: str) -> None:
    with pytest.raises(CallRefused, match="invalid-call"):
        parse(line, body, media_type)


@pytest.mark.parametrize(
    "header",
    [
        ("x-http-method-override", "DELETE"),
        ("x_method_override", "DELETE"),
        ("content-encoding", "gzip"),
        ("content-type", FORM),
        ("x-person", "2"),
        ("accept", "a\r\nb: c"),
    ],
)
def test_ambiguous_header_is_refused(header: tuple[str, str]) -> None:
    with pytest.raises(CallRefused, match="invalid-call"):
        parse("GET /persons", b"", JSON, ("x-person", "1"), header)


@pytest.mark.parametrize(
    ("media_type", "is_forwarded"), [(JSON, True), (f"{JSON}; charset=ibm037", False)]
)
def test_media_type_of_post_without_body_is_forwarded_unless_it_has_parameters(
    media_type: str, is_forwarded: bool
) -> None:
    dataset = build_dataset(Operation("lock", "write", "POST", "/lock"))
    request = HttpRequest("POST", "/lock", "", (("content-type", media_type),), b"")
    assert parse_request(dataset, request, PATTERNS).call.headers == request.headers * is_forwarded


def test_only_declared_headers_are_forwarded_and_never_credentials() -> None:
    names = (
        "x-person",
        "accept",
        "accept",
        "authorization",
        "cookie",
        "cookie",
        "x-user",
        "x-original-url",
    )
    call = parse("GET /persons", b"", JSON, *((name, "1") for name in names)).call
    assert (call.headers, call.subjects) == ((("accept", "1, 1"), ("x-person", "1")), ("1",))


@pytest.mark.parametrize(
    ("line", "body", "media_type"),
    [
        ("GET /persons/1?$expand=parents($top=1;$skip=1)", "", JSON),
        ("GET /persons?id=1&id__gt=0", "", JSON),
        ("GET /persons/1", "{}", JSON),
        ("POST /persons/1/photo", "x", "text/html"),
        ("POST /persons/1/photo", "x", ""),
    ],
)
def test_request_that_could_name_others_keeps_its_person(
    line: str, body: str, media_type: str
) -> None:
    assert "1" in parse(line, body, media_type).call.subjects


@pytest.mark.parametrize("path", ["/a/export", "/a/Export.csv"])
def test_variable_does_not_reach_an_unpublished_path(path: str) -> None:
    assert DATASET.service is not None
    request = HttpRequest("GET", path, "", (), b"")
    assert parse_request(DATASET, request, PATTERNS).operation.name == "first"
    service = replace(DATASET.service, unpublished_paths=("/a/export",))
    with pytest.raises(CallRefused):
        parse_request(replace(DATASET, service=service), request, PATTERNS)


@pytest.mark.parametrize("value", ["urn:passport|7", "Practitioner/7", "/persons/7/"])
def test_qualified_identifier_is_unwrapped(value: str) -> None:
    assert parse(f"GET /persons?id={value}").call.subjects == ("7",)
