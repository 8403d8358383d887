"""Derives the published file from a WSDL 1.1 description."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from lxml import etree
from lxml.etree import _Element as Element

from contracts.services import Operation
from node.gateway.drafting.redaction import (
    CREDENTIALS,
    EXAMPLES,
    OMITTED,
    PLACEHOLDER_URL,
    Redactor,
    find_identifier,
    find_private,
    is_secret,
)
from node.gateway.drafting.wsdl import WSDL, XSD, find_bound_operations, parse_wsdl

_STANDARD = re.compile(r"\{http://(schemas\.xmlsoap\.org|www\.w3\.org|docs\.oasis-open\.org)/")
"""Matches the names of elements and attributes that are no vendor's extensions."""

_XROAD_LABELS = frozenset({"notes", "techNotes", "title", "version"})
_ENDPOINTS = frozenset({"Address", "EndpointReference", "Issuer"})  # of WS-* policies
_DOCUMENTATION = frozenset({f"{WSDL}documentation", f"{XSD}documentation", f"{XSD}appinfo"})
_REFERENCES = ("base", "itemType", "memberTypes", "substitutionGroup", "type", f"{WSDL}arrayType")
_PUBLISHED = "published"


def redact_wsdl(data: bytes, operations: Sequence[Operation], redactor: Redactor) -> bytes:
    """Return the file in UTF-8."""
    root = parse_wsdl(data)
    for comment in re.findall(rb"<!--(.*?)(?:-->|\Z)", data, re.DOTALL):
        redactor.redact_prose(comment.decode(errors="replace"))
    etree.strip_tags(root, etree.ProcessingInstruction)
    for address in root.iterfind(f"{WSDL}service/{WSDL}port/{{*}}address"):
        redactor.add_host(address.get("location", ""))
        redactor.note_removed(address.get("location", ""))
        address.set("location", PLACEHOLDER_URL)
    _redact_element(root, redactor, is_prose=False)
    omitted = _remove_operations(root, operations, redactor)
    _remove_definitions(root, omitted)
    return etree.tostring(root, xml_declaration=True, encoding="utf-8")


def _redact_element(element: Element, redactor: Redactor, *, is_prose: bool) -> None:
    is_prose |= element.tag in _DOCUMENTATION
    for child in list(element):
        name = etree.QName(child).localname
        is_allowed = not is_prose and _STANDARD.match(str(child.tag)) and name not in _ENDPOINTS
        if is_allowed or name in _XROAD_LABELS:
            _redact_element(child, redactor, is_prose=is_prose)
            continue
        for each in child.iter():
            for key, text in ((str(each.tag), each.text), *each.items()):
                redactor.note_removed(f"{key.rpartition('}')[2]}>{(text or '').strip()}")
        if redactor.is_about_people and str(element.tag).endswith("}documentation"):
            redactor.findings.add(EXAMPLES)  # markup there is usually a message
        _remove(child)
    for key, value in element.items():
        if key in ("default", "fixed") and value and is_secret(element.get("name", "")):
            redactor.findings.add(CREDENTIALS)
            del element.attrib[key]
        elif key in ("default", "fixed") and redactor.is_about_people and find_identifier(value):
            redactor.findings.add(EXAMPLES)
            del element.attrib[key]
        elif (key.startswith("{") and not _STANDARD.match(key)) or key == "source":
            redactor.note_removed(f"{etree.QName(key).localname}>{value}")
            del element.attrib[key]
        elif key in ("location", "schemaLocation"):
            element.set(key, _redact_location(value, element.get("namespace", ""), redactor))
        elif "://" in value and key != "value":  # messages must match patterns and enumerations
            element.set(key, redactor.redact_credentials(value))
    element.text = element.text and redactor.redact_prose(element.text)
    for child in element:
        child.tail = child.tail and redactor.redact_prose(child.tail)


def _redact_location(location: str, namespace: str, redactor: Redactor) -> str:
    """Keep the host of an import only if its namespace names it too, as that of a standard does."""
    location = redactor.redact_hosts(location)
    host = re.match("[^/]*//([^/]*)/?", location)
    is_public = host is None or f"//{host[1]}/" in f"{namespace}/"
    return location if is_public else re.sub("^[^/]*//[^/]*/?", PLACEHOLDER_URL, location)


def _remove_operations(
    root: Element, operations: Sequence[Operation], redactor: Redactor
) -> list[Element]:
    """Remove and return the unpublished operations, and what is left without a purpose."""
    kept = find_bound_operations(root, {each.path for each in operations})
    bound = {(_get_local(binding.get("type")), each.get("name")) for each, binding in kept.items()}
    names = {name for _, name in bound}
    removed = []
    for parent in (*root.iterfind(f"{WSDL}binding"), *root.iterfind(f"{WSDL}portType")):
        for operation in parent.findall(f"{WSDL}operation"):
            key = parent.get("name"), operation.get("name")
            if not (key in bound if parent.tag == f"{WSDL}portType" else operation in kept):
                removed.append(operation)
                if operation.get("name") not in names:  # not only another binding of the same one
                    redactor.findings.add(OMITTED)
        if set(parent.iterfind(f"{WSDL}operation")).issubset(removed):
            removed.append(parent)
    bindings = {each.get("name") for each in removed if each.tag == f"{WSDL}binding"}
    for service in root.iterfind(f"{WSDL}service"):
        ports = service.findall(f"{WSDL}port")
        unbound = [each for each in ports if _get_local(each.get("binding")) in bindings]
        removed += [service] if unbound == ports else unbound
    return removed


def _remove_definitions(root: Element, omitted: list[Element]) -> None:
    """Remove omitted operations, and the messages, policies and declarations that only they use."""
    uses: defaultdict[str, set[str]] = defaultdict(set)
    for element in omitted:
        uses[OMITTED].update(_list_references(element))
        _remove(element)
    definitions = []
    for element in (*root, *root.iterfind(f"{WSDL}types/{XSD}schema/*")):
        kind = etree.QName(element).localname
        if kind in ("binding", "portType", "service"):
            uses[_PUBLISHED].update(_list_references(element))
        elif name := element.get("name") or element.xpath("string(@*[local-name()='Id'])"):
            key = f"{'type' if kind.endswith('Type') else kind} {name!s}"
            definitions.append((key, element))
            uses[key].update(_list_references(element))
            for derivation in element.iterfind(f"{XSD}complexContent/*[@base]"):
                uses[f"subtypes {_get_local(derivation.get('base'))}"] |= {
                    key,
                    f"subtypes {name!s}",
                }
            if head := _get_local(element.get("substitutionGroup")):
                uses[f"element {head}"].add(key)
    private = find_private(uses, published=_PUBLISHED, omitted=OMITTED)
    for key, element in definitions:
        if key in private:
            _remove(element)


def _list_references(definition: Element) -> Iterator[str]:
    """Yield kinds and local names. Included schemas lack a namespace, so it is disregarded."""
    for element in definition.iter():
        # `xsi:type` may replace a declared type by a subtype. Being a base does not allow that.
        if "type" in element.attrib:
            yield f"subtypes {_get_local(element.get('type'))}"
        kinds = dict.fromkeys(_REFERENCES, "type") | {"URI": "Policy"}
        kinds |= {"element": "element", "message": "message", "ref": etree.QName(element).localname}
        for attribute, kind in kinds.items():
            for name in element.get(attribute, "").split():
                yield f"{kind} {_get_local(name).partition('[')[0].lstrip('#')}"


def _get_local(name: str | None) -> str:
    return (name or "").rpartition(":")[2]


def _remove(element: Element) -> None:
    """Remove an element, but not the text that follows it."""
    parent, previous = element.getparent(), element.getprevious()
    assert parent is not None
    if (tail := element.tail or "").strip():
        if previous is None:
            parent.text = (parent.text or "") + tail
        else:
            previous.tail = (previous.tail or "") + tail
    parent.remove(element)
