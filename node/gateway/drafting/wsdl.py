"""Reads the operations of a WSDL 1.1 description that have a SOAP 1.1 or 1.2 binding."""

from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress

from lxml import etree
from lxml.etree import _Element as Element

from contracts.services import Operation, SubjectLocator
from node.gateway.drafting.identifiers import IdentifierMatcher
from node.gateway.drafting.interfaces import (
    Interface,
    InvalidDescription,
    OperationDraft,
    SkippedOperation,
    StepBudget,
    UnsupportedOperation,
    describe_missing_file,
)
from node.gateway.drafting.path_search import Member, Path, PathSearch
from node.gateway.protocols.xml import InvalidXml, check_nesting

WSDL = "{http://schemas.xmlsoap.org/wsdl/}"
XSD = "{http://www.w3.org/2001/XMLSchema}"
_SOAP = ("{http://schemas.xmlsoap.org/wsdl/soap/}", "{http://schemas.xmlsoap.org/wsdl/soap12/}")
_DECLARATIONS = (f"{XSD}element", f"{XSD}attribute", f"{WSDL}part")
_ARRAY_TYPE = f"{WSDL}arrayType"

ELEMENTS_MAX = 300_000
"""Maximum elements in one file. A generated schema of 8 MiB has about half as many."""

_Content = tuple[Element, ...]
"""The parts of a message, or all the complex types that one element may have."""


def read_wsdl(data: bytes, matcher: IdentifierMatcher) -> Interface:
    """Read a WSDL description, without its imports. Raises InvalidDescription."""
    return _WsdlReader(parse_wsdl(data), matcher).read()


def find_bound_operations(root: Element, paths: Collection[str]) -> dict[Element, Element]:
    """Map each SOAP operation whose `Operation.path` is one of `paths` to its binding."""
    reader, found = _WsdlReader(root, IdentifierMatcher(())), {}
    for binding, bound in _list_bound_operations(root):
        with suppress(UnsupportedOperation):
            if reader.read_operation(binding, bound).operation.path in paths:
                found[bound] = binding
    return found


def _list_bound_operations(root: Element) -> Iterator[tuple[Element, Element]]:
    for binding in root.iterfind(f"{WSDL}binding"):
        if _find_soap(binding, "binding") is not None:
            yield from ((binding, bound) for bound in binding.iterfind(f"{WSDL}operation"))


def parse_xml(data: bytes) -> Element:
    """Parse one file of a description, without reading an external entity or a DTD.

    Raises:
        XMLSyntaxError: It is not well-formed.
        InvalidDescription: It has too many elements, attributes or namespaces.
    """
    parser = etree.XMLParser(resolve_entities=False, no_network=True, remove_comments=True)
    root = etree.fromstring(data, parser)
    if root.xpath(f"count(//*) > {ELEMENTS_MAX}"):
        raise InvalidDescription(
            f"a file of the description has more than {ELEMENTS_MAX:,} elements",
            "Publish a file with fewer operations.",
        )
    try:
        check_nesting(root)
    except InvalidXml as error:
        raise InvalidDescription(str(error)) from None
    return root


def parse_wsdl(data: bytes) -> Element:
    """Return the `definitions` element of a WSDL 1.1 file. Raises InvalidDescription."""
    try:
        root = parse_xml(data)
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


class _WsdlReader:
    def __init__(self, root: Element, matcher: IdentifierMatcher) -> None:
        self._root = root
        self._matcher = matcher
        self._budget = StepBudget()
        self._warnings: list[str] = []
        # Schemas that are included in others lack a namespace, so local names are more reliable.
        self._definitions: dict[tuple[str, str], list[Element]] = {}
        for parent in (root, *root.iter(f"{XSD}schema")):
            for child in parent.iterchildren(etree.Element):
                key = (etree.QName(child).localname, child.get("name", ""))
                self._definitions.setdefault(key, []).append(child)
                if head := _strip_prefix(child.get("substitutionGroup", "")):
                    self._definitions.setdefault(("substitute", head), []).append(child)
                for extension in child.iterfind(f"{XSD}*/{XSD}extension"):
                    base = _strip_prefix(extension.get("base", ""))
                    self._definitions.setdefault(("subtype", base), []).append(child)
        self._types: dict[str, _Content] = {}
        self._paths = PathSearch(self._list_members, matcher, self._budget, self._warnings)

    def read(self) -> Interface:
        address = next(self._root.iter(*(f"{soap}address" for soap in _SOAP)), None)
        url = "" if address is None else address.get("location", "")
        interface = Interface("soap", get_title(self._root), url, warnings=self._warnings)
        for each in self._root.iter(f"{WSDL}import", f"{XSD}import", f"{XSD}include"):
            if location := each.get("schemaLocation") or each.get("location"):
                interface.warnings.append(describe_missing_file(location))
        drafts: dict[tuple[str, str], OperationDraft] = {}
        for binding, bound in _list_bound_operations(self._root):
            try:
                draft = self.read_operation(binding, bound)
                drafts.setdefault((draft.operation.name, draft.operation.path), draft)
            except UnsupportedOperation as error:
                interface.skipped.append(SkippedOperation(bound.get("name", ""), str(error)))
        interface.operations += drafts.values()
        return interface

    def _look_up(self, kind: str, reference: str | None) -> list[Element]:
        found = self._definitions.get((kind, _strip_prefix(reference)), []) if reference else []
        self._budget.spend(1 + len(found))
        return found

    def read_operation(self, binding: Element, bound: Element) -> OperationDraft:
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
        is_rpc = style == "rpc"
        operation = Operation(
            name=name,
            effect="write",
            method="POST",
            path=_name_body_element(bound, request, is_rpc=is_rpc),
            request_subjects=self._locate(request, bound.find(f"{WSDL}input"), is_rpc=is_rpc),
            response_subjects=self._locate(response, bound.find(f"{WSDL}output"), is_rpc=is_rpc),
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

    def _locate(
        self, parts: list[Element], message: Element | None, *, is_rpc: bool
    ) -> tuple[SubjectLocator, ...]:
        """Return a locator with the exact path of each identifier in a message of a binding."""
        if not self._matcher.names:
            return ()
        bound = () if message is None else message.iter(*(f"{soap}header" for soap in _SOAP))
        headers = tuple(
            part
            for header in bound
            for declared in self._look_up("message", header.get("message"))
            for part in declared.iterfind(f"{WSDL}part")
            if part.get("name") == header.get("part")
        )
        body = tuple(part for part in parts if part not in headers)
        wrapper = (None,) if is_rpc else ()
        paths = [("Body", *wrapper, *path) for path in self._paths.find(body, "Body")]
        paths += [("Header", *path) for path in self._paths.find(headers, "Header")]
        xpaths = ("/Envelope/" + "/".join(step or "*" for step in path) for path in paths)
        return tuple(SubjectLocator("xml", xpath) for xpath in dict.fromkeys(xpaths))

    def _list_members(self, content: _Content) -> Iterator[Member[_Content]]:
        """Yield the elements and attributes that definitions declare, inherit or refer to."""
        queue, seen = deque(content), set()
        while queue:
            node = queue.popleft()
            self._budget.spend()
            if node in seen or node.tag == f"{XSD}annotation":
                continue
            seen.add(node)
            if node.tag in _DECLARATIONS and node.get("name") and "element" not in node.attrib:
                yield from self._read_declaration(node)
                continue
            queue += node.iterchildren(etree.Element)
            for kind, attribute in (
                ("complexType", "base"),
                ("element", "element"),
                (etree.QName(node).localname, "ref"),
                ("substitute", "ref"),
            ):
                if attribute in node.attrib:
                    queue += self._look_up(kind, node.get(attribute))

    def _read_declaration(self, node: Element) -> Iterator[Member[_Content]]:
        name, type_name = node.get("name", ""), node.get("type", "")
        path: Path = (f"@{name}" if node.tag == f"{XSD}attribute" else name,)
        types = (*self._get_types(type_name), *node.iterfind(f"{XSD}complexType"))
        array = types[0].find(f"*/*/*[@{_ARRAY_TYPE}]") if types else None
        if array is not None:  # SOAP encoding does not name the items of an array.
            type_name = array.get(_ARRAY_TYPE, "").partition("[")[0]
            path, types = (*path, None), self._get_types(type_name)
        is_simple = all(each.find(f"{XSD}simpleContent") is not None for each in types)
        if is_simple and _strip_prefix(type_name) != "boolean":
            yield Member(name, path, None)
        if types:
            yield Member(name, path, types)

    def _get_types(self, name: str) -> _Content:
        """Return a complex type, and all that `xsi:type` may put in its place."""
        if name not in self._types:
            queue, found = deque(self._look_up("complexType", name)), dict[Element, None]()
            while queue:
                definition = queue.popleft()
                if definition not in found:
                    found[definition] = None
                    queue += self._look_up("subtype", definition.get("name"))
            self._types[name] = tuple(found)
        self._budget.spend(len(self._types[name]) // 10)
        return self._types[name]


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
