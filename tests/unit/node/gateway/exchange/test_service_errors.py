"""`service_errors`: which responses say that a service failed."""

from unittest.mock import Mock

import pytest
from support.soap import build_envelope

from contracts.services import ResponseHead
from node.gateway.exchange.service_errors import is_service_error


def build_fault(code: str, *, detail: str = "") -> bytes:
    return build_envelope(f"<s:Fault><faultcode>{code}</faultcode>{detail}</s:Fault>")


def classify(status: int, *body: bytes, content_type: str = "text/xml") -> bool:
    chunks = (b"head", *body)
    head = ResponseHead(status, (("content-type", content_type),))
    return is_service_error(head, Mock(count=len(chunks), chunk=chunks.__getitem__))


def test_every_status_from_500_on_is_an_error() -> None:
    assert [each for each in range(200, 600) if classify(each)] == list(range(500, 600))


@pytest.mark.parametrize(
    "body",
    [
        build_fault("s:Client"),
        build_fault(" s:Client.Validation.Ssn\n"),
        build_fault("<![CDATA[Client]]>"),
        build_fault("s:MustUnderstand"),
        build_envelope(
            "<s:Fault><s:Code><s:Value>s:Sender</s:Value></s:Code></s:Fault>", "", "1.2"
        ),
    ],
)
def test_fault_that_blames_the_caller_is_no_error_with_status_500(body: bytes) -> None:
    assert not classify(500, body)
    assert classify(503, body)
    parts = b"--b\r\nContent-Type: application/xop+xml\r\n\r\n" + body + b"\r\n--b--\r\n"
    assert not classify(500, parts, content_type="multipart/related; boundary=b")


@pytest.mark.parametrize(
    "body",
    [
        build_fault("s:Server"),
        build_fault("Server.ClientProxy.Timeout"),
        build_fault("s:ClientProxy"),
        build_fault(""),
        build_fault("s:Server", detail="<detail><faultcode>s:Client</faultcode></detail>"),
        build_fault("s:Client")[:-5],
        b"<html>Client</html>",
        b'{"faultcode": "Client"}',
        b"\xff\x00",
        b"",
    ],
)
@pytest.mark.parametrize("content_type", ["text/xml", "", "multipart/related", "a/b; charset=x"])
def test_any_other_body_is_an_error(body: bytes, content_type: str) -> None:
    assert classify(500, body, content_type=content_type)
