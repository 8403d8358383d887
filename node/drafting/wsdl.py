"""Reads the operations of a WSDL 1.1 description that have a SOAP 1.1 or 1.2 binding."""

from collections import deque
from collections.abc import Iterable, Iterator

from lxml import etree
from lxml.etree import _Element as Element

from contracts.services import Operation, SubjectLocator
from node.drafting.identifiers import LOCATORS_MAX, IdentifierMatcher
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

NODES_MAX = 10_000
"""Maximum number of schema nodes that are visited in one message, the outermost first."""

_Path = tuple[str, ...]


def read_wsdl(data: bytes, matcher: IdentifierMatcher) -> Interface:
    """Read a WSDL description, without its imports. Raises InvalidDescription."""
    return _WsdlReader(parse_wsdl(data), matcher).read()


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
        for extension in root.iter(f"{XSD}extension"):
            key = ("extension", _strip_prefix(extension.get("base", "")))
            self._definitions.setdefault(key, []).append(extension)

    def read(self) -> Interface:
        address = next(self._root.iter(*(f"{soap}address" for soap in _SOAP)), None)
        url = "" if address is None else address.get("location", "")
        interface = Interface("soap", get_title(self._root), url, warnings=self._warnings)
        for each in self._root.iter(f"{WSDL}import", f"{XSD}import", f"{XSD}include"):
            if location := each.get("schemaLocation") or each.get("location"):
                interface.warnings.append(describe_missing_file(location))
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
        if message is None or not self._matcher.names:
            return ()
        body = ("Body", "*") if is_rpc else ("Body",)
        headers = {each.get("part") for each in message.iter(*(f"{s}header" for s in _SOAP))}
        starts = [(part, ("Header",) if part.get("name") in headers else body) for part in parts]
        paths = dict.fromkeys("/".join(("/Envelope", *path)) for path in self._walk(starts))
        return tuple(SubjectLocator("xml", path) for path in paths)[:LOCATORS_MAX]

    def _walk(self, starts: Iterable[tuple[Element, _Path]]) -> Iterator[_Path]:
        """Yield the paths of the identifiers. A type that contains itself is entered twice."""
        queue: deque[tuple[Element, _Path, tuple[Element, ...]]]
        queue = deque((node, path, ()) for node, path in starts)
        for _ in range(NODES_MAX):
            if not queue:
                return
            node, path, ancestors = queue.popleft()
            name, array_type = node.get("name", ""), node.get(f"{WSDL}arrayType", "")
            types = self._look_up("complexType", node.get("type") or array_type.partition("[")[0])
            if array_type:  # SOAP encoding does not name the items of an array.
                path = (*path, "*")
            elif node.tag in _DECLARATIONS and name and "element" not in node.attrib:
                parent = next(each for each in reversed(path) if each != "*")
                path = (*path, f"@{name}" if node.tag == f"{XSD}attribute" else name)
                if self._is_value(node, types) and self._matcher.matches(name, parent):
                    yield path
            for used in (*types, *self._list_references(node, is_complex=bool(types))):
                if ancestors.count(used) < 2:
                    queue.append((used, path, (*ancestors, used)))
            children = node.iterchildren(etree.Element)
            queue += (
                (each, path, ancestors) for each in children if each.tag != f"{XSD}annotation"
            )
        self._warnings.append(
            "a message is too large to find all its identifiers; check the locators"
        )

    def _list_references(self, node: Element, *, is_complex: bool) -> list[Element]:
        """Return the definitions that a node includes, or that may stand in for it."""
        return [
            *(self._look_up("extension", node.get("type")) if is_complex else ()),
            *self._look_up("complexType", node.get("base")),
            *self._look_up("element", node.get("element")),
            *self._look_up(etree.QName(node).localname, node.get("ref")),
            *self._look_up("substitute", node.get("ref")),
        ]

    def _is_value(self, declaration: Element, types: list[Element]) -> bool:
        definitions = [*types, *declaration.iterfind(f"{XSD}complexType")]
        is_simple = all(each.find(f"{XSD}simpleContent") is not None for each in definitions)
        return is_simple and _strip_prefix(declaration.get("type", "")) != "boolean"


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
