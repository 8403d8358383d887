"""Merges a WSDL file and the files that it imports into one WSDL file for the same messages.

1. An imported schema becomes a schema in `types`, and its imports lose their `schemaLocation`.
2. The declarations of an included schema join those of the schema that includes it.
3. The definitions of an imported WSDL file move to the first file's namespace. That renames port
   types and bindings, but no element of a SOAP message.
"""

from collections import deque

from lxml import etree
from lxml.etree import _Element as Element

from node.gateway.drafting.interfaces import StepBudget
from node.gateway.drafting.references import FileReader, UnusableReference
from node.gateway.drafting.wsdl import WSDL, XSD, parse_wsdl, parse_xml, resolve_name

_ORDER = ("documentation", "", "import", "types", "message", "portType", "binding", "service")
"""The order of a WSDL file's children. The empty name stands for extensions."""

_PREFIX = "bundle"
"""Stands for the target namespace in rewritten references."""


def bundle_wsdl(files: FileReader) -> bytes:
    """Return the merged file, or the original if nothing was merged. Raises InvalidDescription."""
    data = files.read(files.root)
    merged = _WsdlBundler(files, parse_wsdl(data)).merge()
    return etree.tostring(merged, xml_declaration=True, encoding="utf-8") if files.used else data


class _WsdlBundler:
    def __init__(self, files: FileReader, root: Element) -> None:
        self._files = files
        self._root = root
        self._namespace = _get_namespace(root)
        self._budget = StepBudget()
        self._documents = {files.root: root}
        self._pending_schemas: deque[tuple[str, Element]] = deque()
        # A schema without a namespace is merged once for each namespace that includes it.
        self._seen = {(files.root, self._namespace)}

    def merge(self) -> Element:
        nsmap = self._root.nsmap | ({_PREFIX: self._namespace} if self._namespace else {})
        merged = etree.Element(self._root.tag, dict(self._root.attrib), nsmap)
        merged.text = "\n"
        definitions = [etree.Element(f"{WSDL}types"), *self._collect_definitions()]
        self._move_to_namespace(definitions)
        for definition in sorted(definitions, key=_get_rank):
            if definition.tag != f"{WSDL}types":
                self._copy(definition, merged)
                continue
            types = etree.SubElement(merged, definition.tag)
            while self._pending_schemas:
                self._add_schema(*self._pending_schemas.popleft(), types)
        return merged

    def _follow(self, link: Element, base: str, namespace: str) -> list[tuple[str, Element]] | None:
        """Return a link's location and document, nothing if it is known, or None on failure."""
        reference = (link.get("schemaLocation") or link.get("location") or "").strip()
        if not reference:
            return None
        try:
            location = self._files.locate(reference, base)
            document = self._parse(location)
            _check_target(link, document, namespace)
        except UnusableReference as error:
            self._files.warn(reference, error)
            return None
        key = (location, _get_namespace(document) or namespace)
        if key in self._seen:
            return []
        self._seen.add(key)
        self._files.used.add(location)
        return [(location, document)]

    def _parse(self, location: str) -> Element:
        if location not in self._documents:
            try:
                document = parse_xml(self._files.read(location))
            except etree.XMLSyntaxError:
                document = etree.Element("malformed")
            self._documents[location] = document
        return self._documents[location]

    def _collect_definitions(self) -> list[Element]:
        """Return the children of all WSDL files, and queue their schemas."""
        definitions = []
        pending = deque([(self._files.root, self._root)])
        while pending:
            location, document = pending.popleft()
            if document.tag == f"{XSD}schema":
                self._pending_schemas.append((location, document))
                continue
            for child in document.iterchildren(etree.Element):
                if child.tag == f"{WSDL}types":
                    pending.extend((location, each) for each in child.iterfind(f"{XSD}schema"))
                elif child.tag == f"{WSDL}import":
                    imported = self._follow(child, location, "")
                    if imported is None:
                        definitions.append(child)
                    pending.extend(imported or ())
                elif child.tag != f"{WSDL}documentation" or document is self._root:
                    definitions.append(child)
        return definitions

    def _move_to_namespace(self, definitions: list[Element]) -> None:
        """Give the definitions distinct names, and correct the references to them."""
        names: dict[tuple[str, str, str], str] = {}
        taken = set()
        for number, definition in enumerate(definitions):
            if name := definition.get("name"):
                kind = etree.QName(definition).localname
                unique = f"{name}_{number}" if (kind, name) in taken else name
                taken.add((kind, unique))
                definition.set("name", unique)
                namespace = _get_namespace(definition.getroottree().getroot())
                names.setdefault((kind, namespace, name), unique)
        kinds = {"message": "message", "type": "portType", "binding": "binding"}
        for element in (each for top in definitions for each in top.iter(etree.Element)):
            for attribute, kind in kinds.items():
                if attribute not in element.attrib:
                    continue
                old = resolve_name(element, element.get(attribute, ""))
                new = names.get((kind, *old))
                if new and (self._namespace, new) != old and element.tag != f"{WSDL}part":
                    element.set(attribute, f"{_PREFIX}:{new}" if self._namespace else new)

    def _add_schema(self, location: str, schema: Element, types: Element) -> None:
        links: list[Element] = []
        declarations: list[Element] = []
        pending = deque([(location, schema)])
        namespace = _get_namespace(schema)
        while pending:
            base, document = pending.popleft()
            if not namespace and document is not schema and _get_namespace(document):
                self._pending_schemas.append((base, document))  # included by an empty wrapper
                continue
            _keep_forms(document, schema)
            for child in document.iterchildren(etree.Element):
                self._budget.spend()
                if child.tag in (f"{XSD}include", f"{XSD}redefine"):
                    included = self._follow(child, base, namespace)
                    if included is None:
                        links.append(child)
                    pending.extend(included or ())
                elif child.tag == f"{XSD}import":
                    imported = self._follow(child, base, child.get("namespace", ""))
                    if imported is not None:
                        child.attrib.pop("schemaLocation", "")
                        self._pending_schemas.extend(imported)
                    if imported is None or child.get("namespace", "") != namespace:
                        links.append(child)
                else:
                    declarations.append(child)
        merged = etree.SubElement(types, schema.tag, dict(schema.attrib), schema.nsmap)
        for child in links + declarations:
            is_chameleon = not _get_namespace(next(child.iterancestors()))
            self._copy(child, merged, namespace if is_chameleon else "")

    def _copy(self, element: Element, parent: Element, default_namespace: str = "") -> None:
        """Append a copy. Moving an element would lose the prefixes that attribute values use."""
        nsmap = element.nsmap
        self._budget.spend(1 + len(element.text or "") // 100 + len(nsmap) // 16)
        if not nsmap.get(None) and (default_namespace or parent.nsmap.get(None)):
            nsmap[None] = default_namespace
        copy = etree.SubElement(parent, element.tag, dict(element.attrib), nsmap)
        copy.text, copy.tail = element.text, element.tail
        for child in element.iterchildren(etree.Element):
            self._copy(child, copy, default_namespace)


def _get_namespace(document: Element) -> str:
    return document.get("targetNamespace", "")


def _get_rank(definition: Element) -> int:
    name = str(definition.tag).removeprefix(WSDL)
    return _ORDER.index(name if name in _ORDER else "")


def _check_target(link: Element, document: Element, namespace: str) -> None:
    """Raise UnusableReference unless a document is what an import or include asks for."""
    is_wsdl = (link.tag, document.tag) == (f"{WSDL}import", f"{WSDL}definitions")
    if not is_wsdl and document.tag != f"{XSD}schema":
        raise UnusableReference("it is not a well-formed schema or WSDL file; replace it")
    if namespace and _get_namespace(document) not in ("", namespace):
        raise UnusableReference(f"its target namespace is not {namespace}; replace it")
    if link.tag == f"{XSD}redefine":
        raise UnusableReference("xs:redefine is not supported; write its types in place")


def _keep_forms(included: Element, schema: Element) -> None:
    """State the form of local declarations, if the including schema has another default."""
    for kind in ("element", "attribute"):
        form = included.get(f"{kind}FormDefault", "unqualified")
        if form != schema.get(f"{kind}FormDefault", "unqualified"):
            for declaration in included.iterfind(f"*//{XSD}{kind}[@name]"):
                declaration.set("form", declaration.get("form", form))
