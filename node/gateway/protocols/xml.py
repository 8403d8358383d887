"""Parses XML bodies safely, and finds the identifiers of data subjects in them."""

import re
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from urllib.parse import unquote

from lxml import etree

Element = etree._Element

NESTING_MAX = 256
"""Maximum number of open elements and namespace declarations, and of attributes on one element."""

_XSI = "{http://www.w3.org/2001/XMLSchema-instance}"
_XOP_INCLUDE = "{http://www.w3.org/2004/08/xop/include}Include"
_XINCLUDES = [f"{{http://www.w3.org/{year}/XInclude}}include" for year in (2001, 2003)]
_DECLARED_ENCODING = re.compile(rb"""(?:\xef\xbb\xbf)?<\?xml\s[^>]*?encoding\s*=\s*["']([^"']*)""")
_CHARSET = re.compile(r"""charset\*?\s*=\s*[\\"]*([^;\\"\s]*)""", re.IGNORECASE)
# In these encodings a byte below 128 is always its ASCII character, so markup cannot be disguised.
_ENCODINGS = re.compile(r"utf-?8|us-ascii|iso-8859-(?:[1-9]|1[0356])|windows-125[0-8]|gb2312")
_DOCTYPE = re.compile(r"\ufeff?(?:\s|<!--.*?-->|<\?.*?\?>)*+<!", re.DOTALL)
_HAS_REFERENCES = (
    "boolean(//@href[starts-with(normalize-space(), '#')]"
    " | //@*[local-name() = 'ref'][namespace-uri() = 'http://www.w3.org/2003/05/soap-encoding'])"
)


class InvalidXml(ValueError):
    """A document is malformed or could be read in more than one way. The message has no data."""


class XmlDocument:
    """An XML 1.0 document without a DTD, and therefore without entities or external resources.

    Args:
        content_type: The Content-Type header. Every charset that it mentions must decode the data
            to the same text as the encoding in the XML declaration, which is UTF-8 by default.

    Raises:
        InvalidXml: The document is malformed, or its encoding is unsupported or ambiguous.
    """

    def __init__(self, data: bytes, content_type: str = "") -> None:
        text = _decode(data, content_type)
        if _DOCTYPE.match(text):
            raise InvalidXml("the XML has a document type declaration; remove it")
        self._utf8 = text.encode()
        self.root = _parse(self._utf8)
        if self.root.getroottree().docinfo.xml_version != "1.0":
            raise InvalidXml("only XML 1.0 is supported")
        check_nesting(self.root)

    def check_includes(self, *, attachments: Collection[str]) -> None:
        """Raise InvalidXml if a request could make the service read a file or a URL.

        Args:
            attachments: The Content-IDs that `xop:Include` may refer to (RFC 2392).
        """
        if next(self.root.iter(*_XINCLUDES), None) is not None:
            raise InvalidXml("the XML uses XInclude; write the content in place")
        for element in self.root.iter(_XOP_INCLUDE):
            scheme, _, content_id = element.get("href", "").partition(":")
            is_attached = content_id in attachments or unquote(content_id) in attachments
            if scheme != "cid" or not is_attached:
                raise InvalidXml("xop:Include must refer to an attachment, as cid:CONTENT-ID")

    def find_values(self, expression: str) -> list[object]:
        """Return the nonempty values that an XPath 1.0 expression selects, without outer spaces.

        An element that has children is no string, so `...` stands for it, unless it only wraps
        another selected element.

        Args:
            expression: Selects elements, attributes or text. Namespaces are ignored.

        Raises:
            InvalidXml: The expression does not select nodes, or the document has references.
        """
        selected = self._select(expression)
        wrappers = _find_ancestors(each for each in selected if isinstance(each, Element))
        values = (_read_value(each, is_wrapper=each in wrappers) for each in selected)
        return [value for value in values if value]

    def _select(self, expression: str) -> list[object]:
        try:
            selected = self._without_namespaces.getroottree().xpath(expression)
        except etree.XPathError:
            selected = None
        if not isinstance(selected, list):
            raise InvalidXml("a subject locator is not an XPath to nodes; ask the steward")
        return selected

    @cached_property
    def _without_namespaces(self) -> Element:
        if self.root.xpath(_HAS_REFERENCES):
            raise InvalidXml("the XML has references (href, multiRef); write the values in place")
        root = _parse(self._utf8)  # unlike a copy, this releases the GIL
        for element in root.iter(etree.Element):
            element.tag = get_local_name(element)
            for name, value in element.items():
                if name.startswith("{") and not name.startswith(_XSI):
                    local_name = name.rpartition("}")[2]
                    if element.get(local_name, value) != value:
                        raise InvalidXml("two attributes differ only in namespace; remove one")
                    del element.attrib[name]
                    element.set(local_name, value)
        return root


def _parse(utf8: bytes) -> Element:
    parser = etree.XMLParser(
        encoding="utf-8",
        resolve_entities=False,
        no_network=True,
        strip_cdata=False,
        huge_tree=True,  # Allows large inline documents. Callers limit the size of the data.
    )
    try:
        return etree.fromstring(utf8, parser)
    except etree.XMLSyntaxError as error:
        raise InvalidXml(f"the XML is not well-formed at line {error.lineno}") from None


def get_local_name(element: Element) -> str:
    """Return an element's name without its namespace."""
    return str(element.tag).rpartition("}")[2]


def get_children(element: Element) -> list[Element]:
    """Return the child elements, without comments."""
    return list(element.iterchildren(etree.Element))


def read_text(element: Element) -> str:
    """Return an element's text. Raises InvalidXml unless every XML library would return the same.

    Many programs read only the first text node, follow `href`, or ignore text under `xsi:nil`.
    """
    if len(element) or b"<![CDATA[" in etree.tostring(element, with_tail=False):
        raise InvalidXml("an identifier has elements, comments or CDATA; send it as plain text")
    _check_not_overridden(element, has_value=bool(element.text))
    return element.text or ""


def _find_ancestors(elements: Iterable[Element]) -> set[Element]:
    ancestors: set[Element] = set()
    for element in elements:
        while (parent := element.getparent()) is not None and parent not in ancestors:
            ancestors.add(parent)
            element = parent
    return ancestors


def _read_value(selected: object, *, is_wrapper: bool) -> object:
    if not isinstance(selected, Element):
        return selected.strip() if isinstance(selected, str) else ""
    if is_wrapper and not selected.xpath("text()[normalize-space()]"):
        return ""
    text = str(selected.xpath("string()") if len(selected) else selected.text or "").strip()
    return ... if text and get_children(selected) else text


def _check_not_overridden(element: Element, *, has_value: bool) -> None:
    for each in (element, *element.iterancestors()):
        is_nil = each.get(_XSI + "nil", "false").strip() not in ("false", "0")
        if each.get("href") is not None or (is_nil and has_value):
            raise InvalidXml("an identifier is overridden by href or xsi:nil; remove the attribute")


def check_nesting(root: Element) -> None:
    """Bound the lists that libxml2 searches linearly, which would otherwise take quadratic time."""
    depth = 0
    for event, item in etree.iterwalk(root, events=("start", "end", "start-ns", "end-ns")):
        depth += 1 if event.startswith("start") else -1
        if depth > NESTING_MAX or (isinstance(item, Element) and len(item.attrib) > NESTING_MAX):
            raise InvalidXml(
                "the XML is nested too deeply or has too many attributes (more than "
                f"{NESTING_MAX}); simplify it"
            )


def _decode(data: bytes, content_type: str) -> str:
    texts = set()
    for encoding in set(_list_encodings(data, content_type)):
        if not _ENCODINGS.fullmatch(encoding):
            raise InvalidXml("the character encoding is not supported; use UTF-8")
        try:
            texts.add(data.decode(encoding))
        except UnicodeDecodeError:
            raise InvalidXml("the XML is not in its declared encoding; use UTF-8") from None
    if len(texts) > 1:
        raise InvalidXml("the charset in Content-Type contradicts the XML declaration; use UTF-8")
    return texts.pop()


def _list_encodings(data: bytes, content_type: str) -> Iterator[str]:
    declared = _DECLARED_ENCODING.match(data)
    yield declared[1].decode("latin-1").lower() if declared else "utf-8"
    yield from _CHARSET.findall(content_type.lower())
