"""Reads the operations of a WSDL 1.1 description that have a SOAP 1.1 or 1.2 binding."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from lxml import etree
from lxml.etree import _Element as Element

from contracts.services import Operation, SubjectLocator
from node.drafting.identifiers import IdentifierMatcher, matches_given
from node.drafting.interfaces import (
    Interface,
    InvalidDescription,
    OperationDraft,
    SkippedOperation,
    StepBudget,
    UnsupportedOperation,
    describe_missing_file,
)

WSDL = "{http://schemas.xmlsoap.org/wsdl/}"
XSD = "{http://www.w3.org/2001/XMLSchema}"
_SOAP = ("{http://schemas.xmlsoap.org/wsdl/soap/}", "{http://schemas.xmlsoap.org/wsdl/soap12/}")
_DECLARATIONS = (f"{XSD}element", f"{XSD}attribute", f"{WSDL}part")
_LOCATORS_MAX = 64

_ITEMS = ("item", "string", "long", "int", "value", "extension")
"""Names of the values inside an identifier that is a list or a structure."""

_SIMPLE_TYPES = ("swaRef", "base64Binary", "hexBinary", "string")
"""Types of standard schemas that descriptions import, but rarely come with."""


def read_wsdl(data: bytes, matcher: IdentifierMatcher, names: Sequence[str] = ()) -> Interface:
    """Read a WSDL description, without its imports. Raises InvalidDescription.

    Args:
        names: The steward's names for identifiers. They are also sought in the messages whose
            content is not fully declared, and in all messages if nothing declares them.
    """
    return _WsdlReader(parse_wsdl(data), matcher, names).read()


def create_parser() -> etree.XMLParser:
    """Return a parser that reads no external entity or DTD."""
    return etree.XMLParser(resolve_entities=False, no_network=True, remove_comments=True)


def parse_wsdl(data: bytes) -> Element:
    """Return the `definitions` element of a WSDL 1.1 file. Raises InvalidDescription."""
    try:
        root = etree.fromstring(data, create_parser())
    except etree.XMLSyntaxError as error:
        raise InvalidDescription(f"the file is not well-formed XML: {error}") from None
    if root.getroottree().docinfo.doctype:
        raise InvalidDescription("the file has a DTD", "Remove its DOCTYPE declaration.")
    if root.tag == "{http://www.w3.org/ns/wsdl}description":
        raise InvalidDescription(
            "the file is a WSDL 2.0 description",
            "Use the service's WSDL 1.1 description, which most servers return for `?wsdl`.",
        )
    if root.tag != f"{WSDL}definitions":
        raise InvalidDescription(
            "the file is XML, but not a WSDL 1.1 description",
            "Use the file that the service returns for `?wsdl`.",
        )
    return root


def get_title(root: Element) -> str:
    """Return the name of a WSDL file, or else of its first service."""
    service = root.find(f"{WSDL}service")
    service_name = "" if service is None else service.get("name", "")
    return root.get("name") or service_name


def resolve_name(element: Element, name: str) -> tuple[str, str]:
    """Return the namespace and the local part of a name in one of an element's attributes."""
    prefix, _, local = name.rpartition(":")
    return element.nsmap.get(prefix or None, ""), local


@dataclass(slots=True)
class _Contents:
    """What one definition declares, without the definitions that it uses.

    Attributes:
        paths: The XPath of each identifier.
        uses: Other definitions, each with the name of the element that contains it.
        is_open: Whether it allows elements that the description does not declare.
    """

    paths: set[str] = field(default_factory=set)
    uses: set[tuple[Element, str]] = field(default_factory=set)
    is_open: bool = False


class _WsdlReader:
    def __init__(self, root: Element, matcher: IdentifierMatcher, names: Sequence[str]) -> None:
        self._root = root
        self._matcher = matcher
        self._budget = StepBudget()
        self._contents: dict[tuple[Element, str], _Contents] = {}
        self._names = [name for name in names if re.fullmatch(r"[^\W\d][\w.-]*", name)]
        declared = {each.get("name", "") for each in root.iter(*_DECLARATIONS)}
        self._undeclared = [n for n in self._names if not any(_declares(d, n) for d in declared)]
        self._headers = {each.get("part") for each in root.iter(*(f"{s}header" for s in _SOAP))}
        # Schemas that are included in others lack a namespace, so local names are more reliable.
        self._definitions: dict[tuple[str, str], list[Element]] = {}
        for parent in (root, *root.iter(f"{XSD}schema")):
            for child in parent.iterchildren(etree.Element):
                key = (etree.QName(child).localname, child.get("name", ""))
                self._definitions.setdefault(key, []).append(child)
                if head := _strip_prefix(child.get("substitutionGroup", "")):
                    self._definitions.setdefault(("substitute", head), []).append(child)
        for extension in root.iter(f"{XSD}extension"):
            key = ("extension", _strip_prefix(extension.get("base", "")))
            self._definitions.setdefault(key, []).append(extension)

    def read(self) -> Interface:
        address = next(self._root.iter(*(f"{soap}address" for soap in _SOAP)), None)
        url = "" if address is None else address.get("location", "")
        interface = Interface("soap", get_title(self._root), url)
        for each in self._root.iter(f"{WSDL}import", f"{XSD}import", f"{XSD}include"):
            if location := each.get("schemaLocation") or each.get("location"):
                interface.warnings.append(describe_missing_file(location))
        interface.warnings += [
            f"the file does not declare {name}, so every message is searched for exactly this name"
            for name in self._undeclared
        ]
        drafts: dict[tuple[str, str], OperationDraft] = {}
        for binding in self._root.iterfind(f"{WSDL}binding"):
            if _find_soap(binding, "binding") is None:
                continue
            for bound in binding.iterfind(f"{WSDL}operation"):
                try:
                    draft = self._read_operation(binding, bound)
                    drafts.setdefault((draft.operation.name, draft.operation.path), draft)
                except UnsupportedOperation as error:
                    interface.skipped.append(SkippedOperation(bound.get("name", ""), str(error)))
        interface.operations += drafts.values()
        return interface

    def _look_up(self, kind: str, reference: str | None) -> list[Element]:
        found = self._definitions.get((kind, _strip_prefix(reference)), []) if reference else []
        self._budget.spend(1 + len(found))
        return found

    def _read_operation(self, binding: Element, bound: Element) -> OperationDraft:
        name = bound.get("name", "")
        self._budget.spend(sum(map(len, self._look_up("portType", binding.get("type")))) // 10)
        declared = [
            operation
            for port_type in self._look_up("portType", binding.get("type"))
            for operation in port_type.iterfind(f"{WSDL}operation")
            if operation.get("name") == name
        ]
        if not declared:
            raise UnsupportedOperation("its port type is not in the file")
        if declared[0].find(f"{WSDL}input") is None:
            raise UnsupportedOperation("it has no request")
        request, response = (self._get_parts(declared[0], side) for side in ("input", "output"))
        action, style = "", ""
        for element in (_find_soap(binding, "binding"), _find_soap(bound, "operation")):
            if element is not None:
                action, style = element.get("soapAction", action), element.get("style", style)
        operation = Operation(
            name=name,
            effect="write",
            method="POST",
            path=_name_body_element(bound, request, is_rpc=style == "rpc"),
            request_subjects=self._locate(request),
            response_subjects=self._locate(response),
            soap_action=action,
        )
        documentation = declared[0].find(f"{WSDL}documentation")
        texts = () if documentation is None else documentation.itertext()
        return OperationDraft(operation, next((str(t) for t in texts if t.strip()), ""))

    def _get_parts(self, operation: Element, side: str) -> list[Element]:
        return [
            part
            for each in operation.iterfind(f"{WSDL}{side}")
            for message in self._look_up("message", each.get("message"))
            for part in message.iterfind(f"{WSDL}part")
        ]

    def _locate(self, parts: Iterable[Element]) -> tuple[SubjectLocator, ...]:
        """Find the identifiers among all elements and attributes that a message can contain."""
        paths: set[str] = set()
        names = self._undeclared
        for part in parts:
            seen = {(part, "")}
            pending = list(seen)
            while pending:
                contents = self._get_contents(*pending.pop())
                paths |= contents.paths
                pending += contents.uses - seen
                seen |= contents.uses
                if contents.is_open and part.get("name") not in self._headers:
                    names = self._names
            # A cached definition takes a fraction of the time of other steps.
            self._budget.spend(1 + sum(1 + len(self._contents[each].uses) for each in seen) // 100)
        for name in names:
            paths |= {f"//{name}", f"//@{name}", f"//{'/'.join(filter(None, name.split('.')))}"}
        return _to_locators(paths)

    def _get_contents(self, definition: Element, container: str) -> _Contents:
        """Read a definition only once, however many messages can reach it."""
        if contents := self._contents.get((definition, container)):
            return contents
        contents = self._contents[definition, container] = _Contents()
        pending = [(definition, container)]
        while pending:
            node, parent = pending.pop()
            if node.tag == f"{XSD}annotation":
                continue
            kind, name = etree.QName(node).localname, node.get("name", "")
            type_name = node.get("type") or node.get(f"{WSDL}arrayType", "").partition("[")[0]
            types = self._look_up("complexType", type_name)
            used = types + (self._look_up("extension", type_name) if types else [])
            used += self._look_up("complexType", node.get("base"))
            used += self._look_up("element", node.get("element"))
            used += self._look_up(kind, node.get("ref"))
            used += self._look_up("substitute", node.get("ref"))
            contents.is_open |= not used and self._is_open(node)
            if node.tag in _DECLARATIONS and name and "element" not in node.attrib:
                if self._is_value(node, types) and (path := self._find_path(kind, name, parent)):
                    contents.paths.add(path)
                parent = name
            contents.uses.update((each, parent) for each in used)
            pending += [(each, parent) for each in node.iterchildren(etree.Element)]
        return contents

    def _find_path(self, kind: str, name: str, parent: str) -> str | None:
        step = f"@{name}" if kind == "attribute" else name
        if self._matcher.matches(name, parent):
            return f"//{step}" if self._matcher.matches(name) else f"//{parent}/{step}"
        if name.lower() in _ITEMS and self._matcher.matches(parent):
            return f"//{parent}/{step}"
        return None

    def _is_open(self, node: Element) -> bool:
        """Return whether a node that uses no known definition can stand for any elements."""
        if node.tag == f"{XSD}attribute":
            return False
        reference = next(filter(None, map(node.get, ("type", "base", "element", "ref"))), None)
        if reference is None:
            has_type = any(child.tag != f"{XSD}annotation" for child in node)
            return node.tag == f"{XSD}any" or (node.tag == f"{XSD}element" and not has_type)
        namespace, name = resolve_name(node, reference)
        if f"{{{namespace}}}" == XSD:
            return name == "anyType"
        return name not in _SIMPLE_TYPES and not self._look_up("simpleType", name)

    def _is_value(self, declaration: Element, types: list[Element]) -> bool:
        definitions = [*types, *declaration.iterfind(f"{XSD}complexType")]
        is_simple = all(each.find(f"{XSD}simpleContent") is not None for each in definitions)
        return is_simple and _strip_prefix(declaration.get("type", "")) != "boolean"


def _declares(element: str, given: str) -> bool:
    return matches_given(given, element, parent=given.rpartition(".")[0])


def _to_locators(paths: Iterable[str]) -> tuple[SubjectLocator, ...]:
    """Return a locator for each path, or for several together if they are too many."""
    ordered = sorted(paths)
    size = 1 + max(len(ordered) - 1, 0) // _LOCATORS_MAX
    groups = (ordered[start : start + size] for start in range(0, len(ordered), size))
    return tuple(SubjectLocator("xml", " | ".join(group)) for group in groups)


def _strip_prefix(name: str) -> str:
    return name.rpartition(":")[2]


def _find_soap(parent: Element, name: str) -> Element | None:
    return next(parent.iter(*(soap + name for soap in _SOAP)), None)


def _name_body_element(bound: Element, parts: list[Element], *, is_rpc: bool) -> str:
    """Return the name of the element in a request's SOAP body, as `{namespace}name`."""
    request = bound.find(f"{WSDL}input")
    body = None if request is None else _find_soap(request, "body")
    if request is None or body is None:
        raise UnsupportedOperation("its binding has no SOAP body")
    if is_rpc:
        namespace, name = body.get("namespace"), bound.get("name", "")
    else:
        listed = body.get("parts")
        headers = {each.get("part") for each in request.iter(*(f"{s}header" for s in _SOAP))}
        elements = [part for part in parts if "element" in part.attrib]
        if listed is not None:
            elements = [part for part in elements if part.get("name") in listed.split()]
        elif len(elements) > 1:
            elements = [part for part in elements if part.get("name") not in headers]
        if len(elements) != 1:
            raise UnsupportedOperation("the body of its request is not exactly one element")
        namespace, name = resolve_name(elements[0], elements[0].get("element", ""))
    return f"{{{namespace}}}{name}" if namespace else name
