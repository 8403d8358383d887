"""Tests of safe XML parsing and of finding identifiers."""

import pytest

from node.gateway.protocols.xml import InvalidXml, XmlDocument, read_text

XSI = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'


def find(xml: str, expression: str = "//id") -> list[str]:
    return XmlDocument(xml.encode()).find_values(expression)


@pytest.mark.parametrize(
    ("xml", "expression", "expected"),
    [
        ('<a xmlns="urn:a"><id>1</id><b:id xmlns:b="urn:b">2</b:id></a>', "/a/id", ["1", "2"]),
        ("<a><id>\n &#49;2\n</id></a>", "//id/text()", ["12"]),
        ('<a xmlns:b="urn:b" b:id="1"/>', "/a/@id", ["1"]),
        (f'<a {XSI}><id xsi:nil="true"/></a>', "//id", []),
        ("<a><id> 1<!-- --><![CDATA[2]]></id><id> </id></a>", "//id", ["12"]),
        ("<id>1<b>2</b></id>", "//id", [...]),
        ("<a><id/><note><![CDATA[<!DOCTYPE html>]]></note></a>", "//id", []),
    ],
)
def test_identifiers_are_found_without_namespaces(
    xml: str, expression: str, expected: list[str]
) -> None:
    assert find(xml, expression) == expected


@pytest.mark.parametrize(
    "xml",
    [
        '<a><b href="#x"/><multiRef id="x">1</multiRef></a>',
        '<a xmlns:e="http://www.w3.org/2003/05/soap-encoding"><id e:ref="x"/></a>',
        '<a xmlns:b="urn:b" id="1" b:id="2"/>',
    ],
)
def test_a_document_that_no_locator_can_read_is_refused(xml: str) -> None:
    with pytest.raises(InvalidXml):
        find(xml)


@pytest.mark.parametrize(
    "xml",
    [
        "<id>1<!-- -->2</id>",
        "<id>1<b>2</b></id>",
        "<id>1<![CDATA[2]]></id>",
        '<id href="cid:a">1</id>',
        f'<id {XSI} xsi:nil="true">1</id>',
    ],
)
def test_a_header_with_two_readings_is_refused(xml: str) -> None:
    root = XmlDocument(xml.encode()).root
    with pytest.raises(InvalidXml):
        read_text(root)


@pytest.mark.parametrize("expression", ["string(//id)", "//[", "//x:id"])
def test_an_expression_must_select_nodes(expression: str) -> None:
    with pytest.raises(InvalidXml, match="steward"):
        find("<id>1</id>", expression)


@pytest.mark.parametrize(
    ("data", "content_type", "message"),
    [
        (b'<!DOCTYPE a [<!ENTITY e "1">]><a>&e;</a>', "", "document type"),
        (b'\xef\xbb\xbf<?x?><!-- --> <!DOCTYPE a SYSTEM "file:///x"><a/>', "", "document type"),
        (b"<a>&e;</a>", "", "well-formed"),
        (b"<a/><a/>", "", "well-formed"),
        (b'<?xml version="1.1"?><a/>', "", "1.0"),
        ("<a/>".encode("utf-16"), "", "declared encoding"),
        ('<?xml version="1.0"?><!DOCTYPE a><a/>'.encode("utf-16-le"), "", "well-formed"),
        (b'<?xml version="1.0" encoding="UTF-7"?><a/>', "", "not supported"),
        (b"<a/>", "text/xml; charset=utf-16", "not supported"),
        (b"<a/>", 'text/xml; x=";charset=utf-7"; charset=utf-8', "not supported"),
        ("<a>é</a>".encode(), "text/xml; charset=ISO-8859-1", "contradicts"),
    ],
)
def test_a_dangerous_or_ambiguous_document_is_refused(
    data: bytes, content_type: str, message: str
) -> None:
    with pytest.raises(InvalidXml, match=message):
        XmlDocument(data, content_type)


def test_a_document_that_is_slow_to_search_is_refused() -> None:
    attributes = " ".join(f'a{number}="urn:a"' for number in range(257))
    for xml in (
        "<a>" * 257 + "</a>" * 257,
        f"<a {attributes}/>",
        f"<a {attributes}/>".replace(" a", " xmlns:a"),
    ):
        with pytest.raises(InvalidXml, match="too many"):
            find(xml)
    assert len(find("<a>" + '<id xmlns="urn:a">1</id>' * 1000 + "</a>")) == 1000


def test_a_single_byte_encoding_is_accepted_if_declared() -> None:
    data = "<?xml version='1.0' encoding='ISO-8859-1'?><a>é</a>".encode("latin-1")
    assert XmlDocument(data, 'text/xml; charset="iso-8859-1"').root.text == "é"
