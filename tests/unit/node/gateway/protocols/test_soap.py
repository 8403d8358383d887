"""Tests of reading SOAP calls, mostly attempts to make node and service read them differently."""

import itertools
from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace
from support.soap import (
    CLIENT,
    DETAILS,
    PROVIDER,
    SERVICE,
    build_envelope,
    build_xroad_block,
    build_xroad_header,
)

from contracts.catalogue import Dataset, DatasetOffer
from contracts.services import Service, SubjectLocator
from node.gateway.protocols import calls
from node.gateway.protocols.messages import CallRefused, HttpRequest, ParsedRequest
from node.gateway.protocols.responses import find_subjects
from node.gateway.protocols.soap import NAMESPACES, Version, encode_fault
from node.gateway.protocols.xroad import XRoadHeader
from unit.node.gateway.protocols.datasets import PATTERNS

SOAP_12 = "application/soap+xml"
XROAD = build_xroad_header()
MTOM = 'multipart/related; type="application/xop+xml"; boundary=edge; start="<root>"'


def build_dataset(service: Service) -> Dataset:
    offer = DatasetOffer("people", "personal", "conditional", True)
    return Dataset(
        "tax",
        offer,
        "People",
        (),
        "ssn",
        bytes(32),
        1,
        "offered",
        1,
        0,
        (),
        (("ssn", "resident"),),
        service=service,
    )


def parse(
    body: bytes, content_type: str = "text/xml", *actions: str, service: Service = SERVICE
) -> ParsedRequest:
    headers = (("content-type", content_type), *(("soapaction", each) for each in actions))
    return calls.parse_request(
        build_dataset(service), HttpRequest("POST", "", "", headers, body), PATTERNS
    )


def respond(body: bytes, content_type: str = "text/xml") -> set[str]:
    """Check that a response is released unchanged, and return the persons in it."""
    chunks = (body[offset : offset + 100] for offset in range(0, len(body), 100))
    subjects, released = find_subjects(
        build_dataset(SERVICE),
        SERVICE.operations[2],
        content_type,
        chunks,
        patterns=PATTERNS,
        parse_bytes_max=4000,
    )
    assert b"".join(released) == body
    return subjects


def attach(envelope: bytes, root_type: str = 'application/xop+xml; type="text/xml"') -> bytes:
    return (
        f"--edge\r\nContent-ID: <root>\r\nContent-Type: {root_type}\r\n\r\n".encode()
        + envelope
        + b"\r\n--edge\r\nContent-ID: <file>\r\n\r\n"
        + bytes(range(256)) * 40
        + b"\r\n--edge--\r\n"
    )


@pytest.mark.parametrize(
    "arguments",
    [
        (build_envelope(), "text/xml"),
        (build_envelope(), "text/xml; charset=utf-8", '""'),
        (build_envelope(header=XROAD), "text/xml", '"urn:personDetails"'),
        (build_envelope(header="<a:Action>urn:personDetails</a:Action>"), "text/xml"),
        (build_envelope(version="1.2"), f'{SOAP_12}; action="urn:personDetails"'),
        (attach(build_envelope()), MTOM),
        (
            attach(build_envelope(version="1.2")),
            f'{MTOM}; start-info="{SOAP_12}; action=\\"urn:personDetails\\""',
        ),
    ],
    ids=itertools.count(),
)
def test_a_request_is_matched_and_forwarded_unchanged(arguments: tuple[bytes, str]) -> None:
    parsed = parse(*arguments)
    assert (parsed.call.operation, parsed.call.subjects) == ("person_details", ("SYN-1235",))
    assert (parsed.body, *dict(parsed.call.headers).values()) == arguments


def test_xroad_headers_give_client_case_and_official() -> None:
    expected = XRoadHeader(CLIENT, PROVIDER, "personDetails", case="case-1", official="EE1")
    assert parse(build_envelope(header=XROAD)).xroad == expected
    assert parse(build_envelope()).xroad is None


@pytest.mark.parametrize(
    ("body", "header", "message"),
    [
        (DETAILS + "<p:listPeople/>", "", "several elements"),
        (DETAILS + "</s:Body><s:Body><p:listPeople/>", "", "one Body"),
        (DETAILS, "</s:Header><p:Body><p:listPeople/></p:Body><s:Header>", "one Body"),
        (DETAILS, "<p:w><s:Body><p:listPeople/></s:Body></p:w>", "second Body"),
        (DETAILS, "<p:w><p:personDetails/></p:w>", "second Body"),
        ("<p:personDetails><s:Body/></p:personDetails>", "", "second Body"),
        ("<personDetails/>", "", "no operation"),
        ('<p:personDetails xmlns:p="urn:other"/>', "", "no operation"),
        ("", "", "no operation"),
        ("<?x y?>" + DETAILS, "", "processing instructions"),
        (DETAILS, "<a:Action>urn:listPeople</a:Action>", "does not match"),
        (DETAILS, "<a:Action>urn:personDetails</a:Action><a:Action>x</a:Action>", "several"),
        (DETAILS, "<a:To>http://host/People/listPeople</a:To>", "another operation"),
        (DETAILS, "<a:ReplyTo><a:Address>http://thief/</a:Address></a:ReplyTo>", "gateway"),
        (DETAILS, XROAD.replace("personDetails", "listPeople"), "serviceCode"),
        (DETAILS, XROAD.replace("personDetails", "unpublished"), "serviceCode"),
        (DETAILS, XROAD.replace("TestService", "Other"), "another provider"),
        (DETAILS, XROAD.replace("COM", "C<!---->OM"), "plain text"),
        (DETAILS, XROAD.replace("COM", "COM/1"), "invalid codes"),
        (DETAILS, XROAD.replace("</x:client>", "<i:memberCode>1</i:memberCode></x:client>"), "rep"),
        (DETAILS, XROAD.replace("i:subsystemCode", "p:subsystemCode"), "invalid codes"),
        (DETAILS, XROAD.replace("x:", "p:"), "in its namespace"),
        (DETAILS, XROAD + build_xroad_block("client", "A/B/C"), "must occur once"),
        (DETAILS, f"<p:w>{XROAD}</p:w>", "must occur once"),
        (f"<p:personDetails>{XROAD}</p:personDetails>", "", "must occur once"),
        (DETAILS, build_xroad_block("client", CLIENT), "client and service"),
    ],
    ids=itertools.count(),
)
def test_an_envelope_with_two_readings_is_refused(body: str, header: str, message: str) -> None:
    with pytest.raises(CallRefused, match=message):
        parse(build_envelope(body, header))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((build_envelope(), "text/xml", '"urn:listPeople"'), "does not match"),
        ((build_envelope(), "text/xml", "urn:unpublished"), "does not match"),
        ((build_envelope(), "text/xml", '""', "urn:listPeople"), "several"),
        ((build_envelope(version="1.2"), f"{SOAP_12};Action=urn:listPeople"), "does not match"),
        ((build_envelope(version="1.2"), f"{SOAP_12};action=x", "urn:personDetails"), "several"),
        ((attach(build_envelope(), "text/xml; action=urn:listPeople"), MTOM), "does not match"),
        ((attach(build_envelope(), "text/xml; charset=utf-7"), MTOM), "encoding"),
        ((attach(build_envelope(), "application/fastinfoset"), MTOM), "must be sent as"),
        ((attach(build_envelope()), MTOM.replace("root", "file")), "envelope first"),
        ((build_envelope(), 'text/xml; x="multipart/related"; boundary=b'), "attachments"),
        ((build_envelope(), SOAP_12), "must be sent as"),
        ((b"<!DOCTYPE x>" + build_envelope(), "text/xml"), "document type"),
        ((b"<Envelope><Body/></Envelope>", "text/xml"), "not a SOAP"),
    ],
    ids=itertools.count(),
)
def test_headers_that_contradict_the_body_are_refused(
    arguments: tuple[bytes, str], message: str
) -> None:
    with pytest.raises(CallRefused, match=message):
        parse(*arguments)


@pytest.mark.parametrize(
    "target", [("GET", "", ""), ("POST", "/listPeople", ""), ("POST", "", "a")]
)
def test_a_request_cannot_choose_an_operation_by_url(target: tuple[str, str, str]) -> None:
    request = HttpRequest(*target, (("content-type", "text/xml"),), build_envelope())
    with pytest.raises(CallRefused, match="without a path"):
        calls.parse_request(build_dataset(SERVICE), request, PATTERNS)


def test_operations_with_one_element_are_told_apart_by_action_or_service_code() -> None:
    details = SERVICE.operations[2]
    twin = replace(details, name="twin", soap_action="")
    service = replace(SERVICE, operations=(details, twin))
    assert parse(build_envelope(), service=service).operation == twin
    assert (
        parse(build_envelope(), "text/xml", details.soap_action, service=service).operation
        == details
    )
    service = replace(SERVICE, operations=(replace(details, soap_action=""), twin))
    header = build_xroad_header(service=f"{PROVIDER}/twin")
    assert parse(build_envelope(header=header), service=service).operation == twin
    with pytest.raises(CallRefused):
        parse(build_envelope(), service=service)


def test_the_action_is_required_if_the_empty_one_means_another_operation() -> None:
    operations = (replace(SERVICE.operations[1], soap_action=""), SERVICE.operations[2])
    with pytest.raises(CallRefused, match="does not match"):
        parse(build_envelope(), service=replace(SERVICE, operations=operations))


def test_a_locator_may_point_into_the_header() -> None:
    locators = (SubjectLocator("xml", "/Envelope/Header/userId"),)
    operations = (replace(SERVICE.operations[2], request_subjects=locators),)
    parsed = parse(build_envelope(header=XROAD), service=replace(SERVICE, operations=operations))
    assert parsed.call.subjects == ("EE1",)


def test_responses_faults_and_root_parts_are_searched() -> None:
    fault = build_envelope("<s:Fault><detail><ssn>7</ssn></detail></s:Fault>")
    assert respond(fault) == {"7"}
    assert respond(attach(build_envelope(version="1.2")), MTOM) == {"SYN-1235"}
    assert respond(b"", "") == set()


def test_real_xroad_messages_pass_unchanged(external_data: Path) -> None:
    def read(name: str) -> bytes:
        return (external_data / "data/service-interfaces/xroad-messages" / name).read_bytes()

    assert parse(read("personDetailsRequest.xml")).call.subjects == ("1235",)
    assert respond(read("personDetailsResponse.xml")) == {"1235"}
    assert parse(read("listPeopleRequest.xml")).call.subjects == ()
    assert respond(read("listPeopleResponse.xml")) == {f"123{digit}" for digit in range(6)}
    content_type = 'multipart/related; type="text/xml"; start="<rootpart>"; boundary=MIME_boundary'
    service = replace(SERVICE, xroad_id="FI_TEST/GOV/9876543-1/DemoService")
    stored = parse(read("storeAttachmentsRequest.txt"), content_type, service=service)
    assert stored.call.operation == "store_attachments"
    head, _, body = read("getAttachmentsResponse.txt").partition(b"\n\n")
    assert respond(body, head.decode().splitlines()[1].removeprefix("Content-Type: ")) == set()


@pytest.mark.parametrize(
    ("version", "texts"),
    [("1.1", ["soap:Client.no", "a < b"]), ("1.2", ["soap:Sender", "no", "a < b"])],
)
def test_a_fault_has_the_form_of_its_version(version: Version, texts: list[str]) -> None:
    envelope = etree.fromstring(encode_fault(version, "no", "a < b", is_sender=True))
    assert envelope[0][0].tag == f"{{{NAMESPACES[version]}}}Fault"
    assert list(envelope.itertext()) == texts


def test_an_include_cannot_make_the_service_read_a_url() -> None:
    def build(element: str) -> bytes:
        envelope = etree.fromstring(build_envelope())
        envelope[-1][0].append(etree.fromstring(element))
        return attach(etree.tostring(envelope))

    xop = '<Include xmlns="http://www.w3.org/2004/08/xop/include" href="{}"/>'
    assert parse(build(xop.format("cid:fil%65")), MTOM).operation.name == "person_details"
    for element in (
        *map(xop.format, ("file:///etc/passwd", "cid:http://intranet/", "http:file")),
        '<include xmlns="http://www.w3.org/2001/XInclude" href="http://intranet/"/>',
    ):
        with pytest.raises(CallRefused, match="Include"):
            parse(build(element), MTOM)
