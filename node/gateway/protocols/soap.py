"""Reads SOAP 1.1 and 1.2 messages, with or without attachments (SwA and MTOM).

A service may choose the operation by the element in the body, the SOAP action, the WS-Addressing
action or X-Road's service code. A request is accepted only if all of them name the same operation.
"""

import re
from dataclasses import dataclass
from typing import Literal

from lxml import etree

from contracts.services import Operation, Service
from node.gateway.protocols.bodies import get_media_type
from node.gateway.protocols.messages import (
    CallRefused,
    HttpRequest,
    OperationMatch,
    invalid_call,
)
from node.gateway.protocols.multipart import InvalidMultipart, Part, parse_first_part, parse_root
from node.gateway.protocols.xml import (
    Element,
    InvalidXml,
    XmlDocument,
    get_children,
    get_local_name,
    read_text,
)
from node.gateway.protocols.xroad import XRoadHeader, read_xroad_header

Version = Literal["1.1", "1.2"]

NAMESPACES: dict[Version, str] = {
    "1.1": "http://schemas.xmlsoap.org/soap/envelope/",
    "1.2": "http://www.w3.org/2003/05/soap-envelope",
}
MEDIA_TYPES: dict[Version, str] = {"1.1": "text/xml", "1.2": "application/soap+xml"}

_MULTIPART = "multipart/related"
_SENDER_FAULTS = ("Client", "Sender", "VersionMismatch", "MustUnderstand", "DataEncodingUnknown")
_ACTION_PARAMETER = re.compile(
    r"""action[\s*\d]*=\s*(?:\\?"([^"]*?)\\?"|([^;"]*))""", re.IGNORECASE
)
_NO_OTHER_RECIPIENT = (
    "http://www.w3.org/2005/08/addressing/anonymous",
    "http://www.w3.org/2005/08/addressing/none",
    "http://schemas.xmlsoap.org/ws/2004/08/addressing/role/anonymous",
)


@dataclass(frozen=True, slots=True)
class SoapRequest:
    """A request whose envelope is unambiguous.

    Attributes:
        element: The name of the body's child, as `{namespace}name`. Empty if there is none.
        action: The action that all headers agree on, or empty.
        destinations: The URLs in WS-Addressing's `To`.
    """

    envelope: XmlDocument
    element: str
    action: str
    destinations: tuple[str, ...]
    xroad: XRoadHeader | None


def read_request(request: HttpRequest) -> SoapRequest:
    """Parse a SOAP request. Raises CallRefused if it is malformed or ambiguous."""
    if request.method != "POST" or request.path not in ("", "/") or request.query:
        raise invalid_call(
            "a SOAP request is a POST to the service's URL, without a path or a query"
        )
    content_type = dict(request.headers).get("content-type", "")
    try:
        if get_media_type(content_type) == _MULTIPART:
            root = parse_root(content_type, request.body)
        elif "multipart/" in content_type.lower():
            raise invalid_call("attachments must be sent as multipart/related")
        else:
            root = Part({"content-type": content_type}, request.body)
        content_type += ";" + root.headers.get("content-type", "")
        envelope = XmlDocument(root.body, content_type)
        envelope.check_includes(attachments=root.attachments)
        blocks, payload = _split_envelope(envelope.root)
        _check_request(envelope.root, root, blocks, payload)
        addressing = [block for block in blocks if "addressing" in str(block.tag).lower()]
        _check_recipients(addressing)
        return SoapRequest(
            envelope=envelope,
            element=str(payload[0].tag) if payload else "",
            action=_read_action(request, content_type, addressing),
            destinations=tuple(_read_blocks(addressing, "To")),
            xroad=read_xroad_header(envelope.root, blocks),
        )
    except (InvalidXml, InvalidMultipart) as error:
        raise invalid_call(str(error)) from None


def match_request(service: Service, request: HttpRequest) -> OperationMatch:
    """Find a request's operation, and where it names persons. Raises CallRefused or InvalidXml."""
    message = read_request(request)
    operation = _match_operation(service, message)
    values: list[tuple[str, object]] = [
        (locator.expression, value)
        for locator in operation.request_subjects
        for value in message.envelope.find_values(locator.expression)
    ]
    return OperationMatch(operation, values, xroad=message.xroad)


def _match_operation(service: Service, request: SoapRequest) -> Operation:
    """Return the only operation that a request can mean. Raises CallRefused otherwise."""
    by_element = [each for each in service.operations if each.path == request.element]
    if not by_element:
        raise CallRefused(
            "unknown-operation", "no operation has this body element; check its name and namespace"
        )
    by_action = [each for each in service.operations if each.soap_action == request.action]
    # Clients may omit the action, unless the empty action stands for some other operation.
    matches = [
        each for each in by_element if each in by_action or not (request.action or by_action)
    ]
    if len(matches) > 1 and request.xroad and request.xroad.service_code:
        named = _find_by_name(service, request.xroad.service_code)
        matches = [each for each in matches if each in named]
    if len(matches) != 1:
        raise invalid_call("the SOAP action does not match the body; send the action from the WSDL")
    (operation,) = matches
    if request.xroad and request.xroad.service_code:
        if _find_by_name(service, request.xroad.service_code) != [operation]:
            raise invalid_call("X-Road's serviceCode does not name the operation in the body")
        if service.xroad_id not in ("", request.xroad.provider):
            raise invalid_call("X-Road's service header names another provider")
    for url in request.destinations:
        if _find_by_name(service, url.rstrip("/").rpartition("/")[2]) not in ([], [operation]):
            raise invalid_call("WS-Addressing's To names another operation than the body")
    return operation


def set_wsdl_address(wsdl: bytes, url: str) -> bytes:
    """Return a WSDL 1.1 file, in UTF-8, whose SOAP ports have this URL. Raises InvalidXml."""
    root = XmlDocument(wsdl).root
    for binding in ("soap", "soap12"):
        for address in root.iter(f"{{http://schemas.xmlsoap.org/wsdl/{binding}/}}address"):
            address.set("location", url)
    return etree.tostring(root, xml_declaration=True, encoding="utf-8")


def detect_version(content_type: str) -> Version:
    """Return the version of a request by its Content-Type, so that it need not be well-formed."""
    return "1.2" if MEDIA_TYPES["1.2"] in content_type.lower() else "1.1"


def encode_fault(version: Version, code: str, detail: str, *, is_sender: bool) -> bytes:
    """Encode one of the gateway's own errors as a SOAP fault, in UTF-8.

    Args:
        code: The error code. It refines the fault code, as in `Client.unknown-operation`.
        is_sender: Whether the request is at fault.
    """
    prefix = f"{{{NAMESPACES[version]}}}"
    detail = "".join(each if each.isprintable() else " " for each in detail)
    add = etree.SubElement
    envelope = etree.Element(prefix + "Envelope", nsmap={"soap": NAMESPACES[version]})
    fault = add(add(envelope, prefix + "Body"), prefix + "Fault")
    if version == "1.1":
        add(fault, "faultcode").text = f"soap:{'Client' if is_sender else 'Server'}.{code}"
        add(fault, "faultstring").text = detail
    else:
        codes = add(fault, prefix + "Code")
        add(codes, prefix + "Value").text = "soap:Sender" if is_sender else "soap:Receiver"
        add(add(codes, prefix + "Subcode"), prefix + "Value").text = code
        language = {"{http://www.w3.org/XML/1998/namespace}lang": "en"}
        add(add(fault, prefix + "Reason"), prefix + "Text", language).text = detail
    return etree.tostring(envelope, xml_declaration=True, encoding="utf-8")


def is_sender_fault(content_type: str, body: bytes) -> bool:
    """Return True if a response is a SOAP fault whose standard code blames the request."""
    try:
        if get_media_type(content_type) == _MULTIPART:
            root = parse_first_part(content_type, body)
            body, content_type = root.body, f"{content_type};{root.headers.get('content-type', '')}"
        envelope = XmlDocument(body, content_type).root
        _, payload = _split_envelope(envelope)
        codes = [
            code.text or ""
            for fault in payload
            if get_local_name(fault) == "Fault"
            for code in (*fault.iterfind("{*}faultcode"), *fault.iterfind("{*}Code/{*}Value"))
        ]
    except InvalidMultipart, InvalidXml:
        return False
    # SOAP 1.1 refines a code after a dot, as in `soap:Client.UnknownPerson`.
    return any(code.strip().split(":")[-1].split(".")[0] in _SENDER_FAULTS for code in codes)


def _split_envelope(envelope: Element) -> tuple[list[Element], list[Element]]:
    """Return the children of the header and those of the body."""
    namespace = etree.QName(envelope).namespace
    if namespace not in NAMESPACES.values() or get_local_name(envelope) != "Envelope":
        raise InvalidXml("the XML is not a SOAP 1.1 or 1.2 envelope")
    children = get_children(envelope)
    header, body = f"{{{namespace}}}Header", f"{{{namespace}}}Body"
    if [child.tag for child in children] not in ([body], [header, body]):
        raise InvalidXml("an envelope must have an optional Header, one Body, and nothing else")
    return get_children(children[0]) if len(children) == 2 else [], get_children(children[-1])


def _check_request(
    envelope: Element, root: Part, blocks: list[Element], payload: list[Element]
) -> None:
    version: Version = "1.1" if etree.QName(envelope).namespace == NAMESPACES["1.1"] else "1.2"
    media_type = get_media_type(root.headers.get("content-type", ""))
    if media_type not in (MEDIA_TYPES[version], "application/xop+xml"):
        raise invalid_call(f"a SOAP {version} envelope must be sent as {MEDIA_TYPES[version]}")
    if len(payload) > 1:
        raise invalid_call("the Body has several elements; send one operation per request")
    if envelope.xpath("boolean(//processing-instruction())"):
        raise invalid_call("SOAP does not allow processing instructions; remove them")
    # A service that searches by name would find a decoy first (compare XML signature wrapping).
    in_header = ["{*}Body", *(f"{{*}}{get_local_name(each)}" for each in payload)]
    in_body = [f"{{{namespace}}}Body" for namespace in NAMESPACES.values()]
    for elements, names in ((blocks, in_header), (payload, in_body)):
        if any(next(each.iter(*names), None) is not None for each in elements):
            raise invalid_call("the envelope has a second Body or operation element; remove it")


def _check_recipients(addressing: list[Element]) -> None:
    for block in addressing:
        if get_local_name(block) in ("ReplyTo", "FaultTo", "From"):
            addresses = [read_text(each).strip() for each in block.iter("{*}Address")]
            if any(address not in _NO_OTHER_RECIPIENT for address in addresses):
                raise invalid_call(
                    "the response must return through the gateway; use anonymous ReplyTo"
                )


def _read_action(request: HttpRequest, content_type: str, addressing: list[Element]) -> str:
    headers = [value for name, value in request.headers if name == "soapaction"]
    actions = {
        *(value.strip().removeprefix('"').removesuffix('"') for value in headers),
        *(quoted or bare.strip() for quoted, bare in _ACTION_PARAMETER.findall(content_type)),
        *_read_blocks(addressing, "Action"),
    } - {""}
    if len(actions) > 1 or len(headers) > 1:
        raise invalid_call(
            "the request has several SOAP actions; send only the action from the WSDL"
        )
    return actions.pop() if actions else ""


def _read_blocks(blocks: list[Element], name: str) -> list[str]:
    return [read_text(block).strip() for block in blocks if get_local_name(block) == name]


def _find_by_name(service: Service, name: str) -> list[Operation]:
    """Return the operations that a name from the WSDL can mean.

    The ledger has only the operation's element and its name in snake case.
    """
    by_element = [
        each
        for each in service.operations
        if each.path.rpartition("}")[2] in (name, name + "Request")
    ]
    return [
        each
        for each in service.operations
        if _fold(each.name) == _fold(name) or [each] == by_element
    ]


def _fold(name: str) -> str:
    return re.sub(r"[-_.]", "", name).lower()
