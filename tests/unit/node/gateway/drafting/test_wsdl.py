"""`wsdl` and the XPaths that it proposes, checked against envelopes."""

import pytest
from support.soap import build_envelope

from contracts.services import Operation
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.services import propose_service
from node.gateway.protocols.xml import XmlDocument


def describe(types: list[str], definitions: str = "") -> bytes:
    """Return a WSDL file in which operation N takes the type TN, with this content."""

    def repeat(template: str) -> str:
        return "".join(template.format(n=n, content=each) for n, each in enumerate(types))

    return "".join(
        [
            '<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:t="urn:t"',
            ' xmlns:s="http://schemas.xmlsoap.org/wsdl/soap/"',
            ' xmlns:w="http://schemas.xmlsoap.org/wsdl/"',
            ' xmlns:x="http://www.w3.org/2001/XMLSchema"><types><x:schema targetNamespace="urn:t">',
            repeat('<x:complexType name="T{n}"><x:choice>{content}</x:choice></x:complexType>'),
            f"{definitions}</x:schema></types>",
            repeat('<message name="M{n}"><part name="p" type="t:T{n}"/></message>'),
            '<portType name="P">',
            repeat('<operation name="o{n}"><input message="t:M{n}"/></operation>'),
            '</portType><binding name="B" type="t:P"><s:binding style="rpc"/>',
            repeat('<operation name="o{n}"><input><s:body/></input></operation>'),
            "</binding></definitions>",
        ]
    ).encode()


def element(name: str, kind: str = "x:string") -> str:
    return f'<x:element name="{name}" type="{kind}"/>'


def derive(name: str, base: str, content: str, method: str = "extension") -> str:
    derivation = f'<x:{method} base="{base}">{content}</x:{method}>'
    kind = "simpleContent" if base == "x:string" else "complexContent"
    return f'<x:complexType name="{name}"><x:{kind}>{derivation}</x:{kind}></x:complexType>'


def array(name: str, item: str) -> str:
    attribute = f'<x:attribute ref="e:arrayType" w:arrayType="{item}[]"/>'
    return derive(name, "e:Array", attribute, "restriction")


def propose(data: bytes, identifier: str = "ssn") -> tuple[Operation, ...]:
    return propose_service(data, identifiers=[identifier]).service.operations


def find_persons(operation: Operation, content: str, header: str = "") -> list[str]:
    document = XmlDocument(build_envelope(f"<o><p>{content}</p></o>", header))
    expressions = [locator.expression for locator in operation.request_subjects]
    assert not any("//" in each for each in expressions)
    return [value for each in expressions for value in document.find_values(each)]


SSN = element("ssn")
SEQUENCE = f"<x:sequence>{SSN}</x:sequence>"


@pytest.mark.parametrize(
    ("content", "definitions", "message"),
    [
        pytest.param(SSN, "", "<ssn>1</ssn><a><ssn>2</ssn></a>", id="exact path"),
        pytest.param('<x:element ref="t:ssn"/>', SSN, "<ssn>1</ssn>", id="reference"),
        pytest.param(
            '<x:group ref="t:G"/>',
            f'<x:group name="G">{SEQUENCE}<x:group ref="t:G"/></x:group>',
            "<ssn>1</ssn>",
            id="cyclic group",
        ),
        pytest.param(
            '<x:element ref="t:code"/>',
            element("code") + '<x:element name="ssn" substitutionGroup="t:code"/>',
            "<code>2</code><ssn>1</ssn>",
            id="substitute",
        ),
        pytest.param(
            element("a", "t:B"),
            derive("A", "t:None", SEQUENCE) + derive("B", "t:A", ""),
            "<a><ssn>1</ssn></a>",
            id="base type",
        ),
        pytest.param(
            element("a", "t:A"),
            derive("A", "t:C", "") + derive("B", "t:A", "") + derive("D", "t:B", SEQUENCE),
            "<a><ssn>1</ssn></a>",
            id="subtype of a subtype",
        ),
        pytest.param(
            element("ssn", "t:A"),
            derive("A", "x:string", '<x:attribute name="country"/>'),
            '<ssn country="EE">1</ssn>',
            id="text with attributes",
        ),
        pytest.param(
            element("a", "t:A"),
            array("A", "t:B") + derive("B", "t:None", SEQUENCE),
            "<a><item><ssn>1</ssn></item></a>",
            id="encoded array of records",
        ),
        pytest.param(
            element("ssn", "t:A"),
            array("A", "x:string"),
            "<ssn><item>1</item></ssn>",
            id="encoded array of values",
        ),
    ],
)
def test_xpath_selects_the_identifier(content: str, definitions: str, message: str) -> None:
    [operation] = propose(describe([content], definitions))
    assert find_persons(operation, message) == ["1"]


def test_header_may_be_a_part_of_another_message() -> None:
    data = describe([""], SSN).replace(b"<s:body/>", b'<s:body/><s:header message="t:H" part="h"/>')
    message = b'<message name="H"><part name="h" element="t:ssn"/></message>'
    [operation] = propose(data.replace(b"<portType", message + b"<portType"))
    assert find_persons(operation, "<ssn>2</ssn>", header="<p:ssn>1</p:ssn>") == ["1"]


def test_items_of_a_list_are_named_with_their_parent() -> None:
    data = describe([element("who", "t:T1") + element("what", "t:T1"), element("string")])
    message = "<who><string>1</string><string>2</string></who><what><string>3</string></what>"
    assert find_persons(propose(data, "who.string")[0], message) == ["1", "2"]


def test_undeclared_content_gets_no_locator() -> None:
    contents = ["<x:any/>", element("a", "x:anyType"), element("a", "t:Missing"), SSN]
    assert [len(each.request_subjects) for each in propose(describe(contents))] == [0, 0, 0, 1]


def test_unknown_name_is_refused_with_the_candidates() -> None:
    with pytest.raises(InvalidDescription, match="element named who") as refused:
        propose(describe([element("wholesale")]), "who")
    assert "It has these names: wholesale." in refused.value.remedy


@pytest.mark.slow
def test_hundreds_of_operations_share_recursive_types() -> None:
    types = [
        "".join(element(f"m{k}", f"t:T{(n * 7 + k) % 330}") for k in range(20)) + SSN
        for n in range(330)
    ]
    message = "<ssn>1</ssn><m19><ssn>2</ssn></m19>"
    assert [find_persons(each, message) for each in propose(describe(types))] == [["1", "2"]] * 330


def test_long_cycle_of_types_keeps_every_operation() -> None:
    types = [element("next", f"t:T{(n + 1) % 330}") for n in range(330)]
    types[0] += SSN
    operations = propose(describe(types))
    assert len(operations) == 330
    assert find_persons(operations[-1], "<next><ssn>1</ssn></next>") == ["1"]
