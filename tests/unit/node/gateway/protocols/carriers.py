"""Requests that carry a resident number in each place where a service can locate one."""

import json
from urllib.parse import quote

from msgspec.structs import replace

from contracts.services import Operation, Parameter, Service, SubjectLocator
from node.gateway.protocols.messages import HttpRequest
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
