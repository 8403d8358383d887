"""`node.drafting.wsdl` on large and incomplete descriptions."""

import pytest

from contracts.services import Operation
from node.drafting.services import propose_service
from node.protocols.xml import XmlDocument


def describe(types: list[str]) -> bytes:
    """Return a WSDL file in which operation N takes the type TN, with this content."""

    def repeat(template: str) -> str:
        return "".join(template.format(n=n, content=each) for n, each in enumerate(types))

    return "".join(
        [
            '<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:t="urn:t"',
            ' xmlns:s="http://schemas.xmlsoap.org/wsdl/soap/"',
            ' xmlns:x="http://www.w3.org/2001/XMLSchema"><types><x:schema targetNamespace="urn:t">',
            repeat('<x:complexType name="T{n}"><x:choice>{content}</x:choice></x:complexType>'),
            "</x:schema></types>",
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


def find_persons(operation: Operation, content: str) -> list[str]:
    document = XmlDocument(f"<p>{content}</p>".encode())
    return [
        value
        for locator in operation.request_subjects
        for value in document.find_identifiers(locator.expression, strict=True)
    ]


def test_hundreds_of_operations_share_recursive_types() -> None:
    types = [element("next", f"t:T{(n + 1) % 330}") + element("a") * 5 for n in range(330)]
    types[0] += element("ssn")
    operations = propose_service(describe(types)).service.operations
    assert [find_persons(each, "<next><ssn>1</ssn></next>") for each in operations] == [["1"]] * 330


@pytest.mark.parametrize(
    "content",
    ["<x:any/>", element("a", "x:anyType"), element("a", "t:Missing"), '<x:element name="a"/>'],
)
def test_given_identifier_is_sought_where_the_content_is_not_declared(content: str) -> None:
    data = describe([content, element("who"), element("a")])
    operations = propose_service(data, identifiers=["who"]).service.operations
    assert [find_persons(each, "<a><who>1</who></a>") for each in operations] == [["1"], ["1"], []]


def test_given_identifier_that_nothing_declares_is_sought_everywhere() -> None:
    proposal = propose_service(describe([element("wholesale")]), identifiers=["who"])
    assert find_persons(proposal.service.operations[0], '<a who="1"/>') == ["1"]
    assert "does not declare who" in proposal.warnings[0]


def test_identifier_may_be_a_list() -> None:
    data = describe([element("who", "t:T1"), element("string")])
    operation = propose_service(data, identifiers=["who"]).service.operations[0]
    assert find_persons(operation, "<who><string>1</string><string>2</string></who>") == ["1", "2"]


def test_message_may_have_more_identifiers_than_an_operation_has_locators() -> None:
    names = [f"heir{number}Ssn" for number in range(100)]
    [operation] = propose_service(describe(["".join(map(element, names))])).service.operations
    found = find_persons(operation, "".join(f"<{name}>{name}</{name}>" for name in names))
    assert sorted(found) == sorted(names)
