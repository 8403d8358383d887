"""Reads the SOAP headers of the X-Road message protocol, version 4.0."""

from dataclasses import dataclass

from contracts.text_formatting import is_printable
from node.gateway.protocols.xml import Element, InvalidXml, get_children, get_local_name, read_text

_XROAD = "{http://x-road.eu/xsd/xroad.xsd}"
_IDENTIFIERS = "{http://x-road.eu/xsd/identifiers}"
_MEMBER = ("xRoadInstance", "memberClass", "memberCode")
_SUBSYSTEM = (*_MEMBER, "subsystemCode")
_TEXT_LENGTH_MAX = 200


@dataclass(frozen=True, slots=True)
class XRoadHeader:
    """What a request claims. Absent values are empty.

    Attributes:
        client: The caller, as `instance/class/member` or `instance/class/member/subsystem`.
        provider: The owner of the service, in the same form.
        service_code: The name of the operation in the WSDL.
        case: The `issue`, or else the message's `id`.
        official: The `userId`.
    """

    client: str
    provider: str
    service_code: str
    case: str
    official: str


def read_xroad_header(envelope: Element, blocks: list[Element]) -> XRoadHeader | None:
    """Read the X-Road headers among an envelope's header blocks, or return None without any.

    Raises:
        InvalidXml: A header is incomplete, or a service could take another element for it.
    """
    has_identifier = any(block.find(".//{*}memberCode") is not None for block in blocks)
    if not has_identifier and envelope.find(f".//{_XROAD}*") is None:
        return None
    client, service = (_find_block(envelope, blocks, name) for name in ("client", "service"))
    if client is None or service is None:
        raise InvalidXml("an X-Road request needs the headers client and service")
    texts = {
        name: read_text(block).strip()
        for name in ("id", "issue", "userId")
        if (block := _find_block(envelope, blocks, name)) is not None
    }
    if any(len(text) > _TEXT_LENGTH_MAX or not is_printable(text) for text in texts.values()):
        raise InvalidXml(f"id, issue and userId may have {_TEXT_LENGTH_MAX} printable characters")
    caller = _read_codes(client, required=_MEMBER, optional=("subsystemCode",))
    callee = _read_codes(
        service, required=(*_MEMBER, "serviceCode"), optional=("subsystemCode", "serviceVersion")
    )
    return XRoadHeader(
        client="/".join(caller[name] for name in _SUBSYSTEM if name in caller),
        provider="/".join(callee[name] for name in _SUBSYSTEM if name in callee),
        service_code=callee["serviceCode"],
        case=texts.get("issue") or texts.get("id", ""),
        official=texts.get("userId", ""),
    )


def _find_block(envelope: Element, blocks: list[Element], name: str) -> Element | None:
    same_local_name = [each for block in blocks for each in block.iter("{*}" + name)]
    exact = list(envelope.iter(_XROAD + name))
    if same_local_name != exact or len(exact) > 1 or (exact and exact[0] not in blocks):
        raise InvalidXml(f"X-Road's {name} must occur once, in the Header and in its namespace")
    return exact[0] if exact else None


def _read_codes(
    block: Element, *, required: tuple[str, ...], optional: tuple[str, ...]
) -> dict[str, str]:
    children = get_children(block)
    codes = {str(child.tag).removeprefix(_IDENTIFIERS): read_text(child) for child in children}
    if (
        len(codes) < len(children)
        or not {*required} <= codes.keys() <= {*required, *optional}
        or any(not str(child.tag).startswith(_IDENTIFIERS) for child in children)
        or any(not code or "/" in code for code in codes.values())
    ):
        raise InvalidXml(f"X-Road's {get_local_name(block)} has missing, repeated or invalid codes")
    return codes
