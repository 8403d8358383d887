"""Reads bodies past each limit, and prints the outcomes as JSON. It runs under resource caps."""

import json
import sys

from contracts.services import Operation, SubjectLocator
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.multipart import InvalidMultipart, parse_root
from node.gateway.protocols.responses import find_subjects
from unit.node.gateway.protocols.datasets import FORM, JSON, build_dataset

BYTES_MAX = 16 * 1024 * 1024
PATTERNS = ("[0-9]{9}",)
XML = "application/xml"
LOCATORS = (SubjectLocator("json", "$[*].id"), SubjectLocator("xml", "/a/id"))
POST = Operation("post", "read", "POST", "/", request_subjects=LOCATORS, response_subjects=LOCATORS)
DATASET = build_dataset(POST)
PART = b'--e\r\nContent-Disposition: form-data; name="a"\r\n\r\n\r\n'


def send(content_type: str, body: bytes) -> object:
    request = HttpRequest("POST", "/", "", (("content-type", content_type),), body)
    try:
        return parse_request(DATASET, request, PATTERNS).call.subjects
    except CallRefused as error:
        return error.detail


def receive(content_type: str, body: bytes) -> list[str]:
    subjects, released = find_subjects(
        DATASET, POST, content_type, iter([body]), patterns=PATTERNS, parse_bytes_max=BYTES_MAX
    )
    assert b"".join(released) == body
    return sorted(subjects)


def attach(body: bytes) -> object:
    try:
        return parse_root("multipart/related; boundary=e", body).headers
    except InvalidMultipart as error:
        return str(error)


def fill(piece: bytes) -> bytes:
    return piece * (BYTES_MAX // len(piece) - 1)


if __name__ == "__main__":
    persons = b"".join(b"<id>%d</id>" % (999_000_000 + number) for number in range(20_000))
    outcomes = {
        "values": send(JSON, b"[" + fill(b"0,") + b"0]"),
        "levels": send(JSON, b"[" * 300 + b"]" * 300),
        "elements": send(XML, b"<a>" * 300 + b"</a>" * 300),
        "fields": send(FORM, fill(b"a=1&")),
        "form parts": send("multipart/form-data; boundary=e", fill(PART) + b"--e--"),
        "attachments": attach(fill(PART) + b"--e--"),
        "persons": send(XML, b"<a>" + persons + b"</a>"),
        "large response": receive(JSON, b'[{"id": "999000001"}]' + b" " * BYTES_MAX),
        "deep response": receive(XML, fill(b"<a>")),
        "long response": receive(JSON, b"[" + b'"",' * 800_000 + b'{"id": "999000001"}]'),
    }
    json.dump(outcomes, sys.stdout)
