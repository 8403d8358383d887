"""SOAP messages and a description for them, modelled on X-Road's test service."""

from hashlib import sha256

from contracts.services import Operation, Service, SubjectLocator
from node.gateway.protocols.soap import NAMESPACES, Version

PRODUCER = "http://test.x-road.global/producer"
PROVIDER = "PLAYGROUND/GOV/8765432-1/TestService"
CLIENT = "PLAYGROUND/COM/1234567-8/TestClient"
WSDL = (
    b'<definitions xmlns="http://schemas.xmlsoap.org/wsdl/"><service><port><address'
    b' xmlns="http://schemas.xmlsoap.org/wsdl/soap/" location="http://internal/"/></port>'
    b"</service></definitions>"
)

_CODES = ("xRoadInstance", "memberClass", "memberCode", "subsystemCode", "serviceCode")
_SSN = (SubjectLocator("xml", "//ssn"),)


def _define(name: str, element: str) -> Operation:
    path, action = f"{{{PRODUCER}}}{element}", f"urn:{element}"
    return Operation(
        name,
        "read",
        "POST",
        path,
        request_subjects=_SSN,
        response_subjects=_SSN,
        soap_action=action,
    )


SERVICE = Service(
    protocol="soap",
    description_digest=sha256(WSDL).digest(),
    operations=(
        _define("get_attachments", "getAttachments"),
        _define("list_people", "listPeople"),
        _define("person_details", "personDetails"),
        _define("store_attachments", "storeAttachments"),
    ),
    xroad_id=PROVIDER,
)

DETAILS = "<p:personDetails><p:ssn>SYN-1235</p:ssn></p:personDetails>"


def build_envelope(body: str = DETAILS, header: str = "", version: Version = "1.1") -> bytes:
    """Return an envelope that declares the prefixes s, p, a (WS-Addressing), x and i (X-Road)."""
    return (
        f'<s:Envelope xmlns:s="{NAMESPACES[version]}" xmlns:p="{PRODUCER}"'
        ' xmlns:a="http://www.w3.org/2005/08/addressing" xmlns:x="http://x-road.eu/xsd/xroad.xsd"'
        ' xmlns:i="http://x-road.eu/xsd/identifiers">'
        f"<s:Header>{header}</s:Header><s:Body>{body}</s:Body></s:Envelope>"
    ).encode()


def build_xroad_block(name: str, identifier: str) -> str:
    """Return the header block `client` or `service` for an identifier with slashes."""
    pairs = zip(_CODES, identifier.split("/"), strict=False)
    codes = "".join(f"<i:{code}>{value}</i:{code}>" for code, value in pairs)
    return f"<x:{name}>{codes}</x:{name}>"


def build_xroad_header(client: str = CLIENT, service: str = f"{PROVIDER}/personDetails") -> str:
    """Return the header blocks of an X-Road request."""
    blocks = build_xroad_block("client", client) + build_xroad_block("service", service)
    return blocks + "<x:id>m-1</x:id><x:userId>EE1</x:userId><x:issue>case-1</x:issue>"
