"""Descriptions and request handlers of small HAL, OData, FHIR and SOAP services."""

from typing import Any
from urllib.parse import parse_qs, parse_qsl, quote, unquote, urlencode

from support.services import Received, Reply

Json = dict[str, Any]

PERSONS = ADA, BEN, CLEO = "SYN-0101", "SYN-0102", "SYN-0103"
PAGE_SIZE = 2


def record(*strings: str, **schemas: Json) -> Json:
    properties = {name: {"type": "string"} for name in strings} | schemas
    return {"type": "object", "properties": properties}


def array(items: Json) -> Json:
    return {"type": "array", "items": items}


def content(schema: Json, media_type: str = "application/json") -> Json:
    return {media_type: {"schema": schema}}


def parameter(name: str, location: str = "query") -> Json:
    schema = {"type": "string"}
    return {"name": name, "in": location, "required": location == "path", "schema": schema}


def operation(name: str, response: Json, *parameters: Json, body: Json | None = None) -> Json:
    """Describe an operation. `response` is its content, and `body` the schema of a JSON request."""
    responses = {"200": {"description": "Success", "content": response}}
    described = {"operationId": name, "parameters": list(parameters), "responses": responses}
    if body is not None:
        described["requestBody"] = {"content": content(body)}
    return described


PDF_CONTENT = content({"type": "string", "format": "binary"}, "application/pdf")

_HAL = "application/hal+json"
_HOUSE = record("ssn", "value", _links=record(self=record("href")))
_HOUSES = record(_links=record(next=record("href")), _embedded=record(houses=array(_HOUSE)))
HAL_PATHS = {"/houses": {"get": operation("houses", content(_HOUSES, _HAL), parameter("page"))}}


def respond_like_hal(request: Received) -> Reply:
    """List three houses on two pages, with relative links."""
    houses = [
        {"ssn": ssn, "value": "high", "_links": {"self": {"href": f"houses/{number}"}}}
        for number, ssn in enumerate(PERSONS)
    ]
    if request.target.endswith("page=2"):
        links, page = {}, houses[PAGE_SIZE:]
    else:
        links, page = {"next": {"href": "houses?page=2"}}, houses[:PAGE_SIZE]
    return Reply({"_links": links, "_embedded": {"houses": page}}, headers={"Content-Type": _HAL})


_ENTITY = record("Ssn", "Name", "District", "Income")
_ENTITY_SET = record("@odata.count", value=array(_ENTITY))
_OPTIONS = [parameter(name) for name in ("$filter", "$top", "$skip", "$count", "$select")]
ODATA_PATHS = {
    "/Persons": {"get": operation("list_persons", content(_ENTITY_SET), *_OPTIONS)},
    "/Persons('{Ssn}')": {
        "get": operation(
            "get_person", content(_ENTITY), parameter("Ssn", "path"), parameter("$select")
        )
    },
}
"""As in OASIS's mapping to OpenAPI, neither `$skiptoken` nor `@odata.nextLink` is declared."""


def respond_like_odata(request: Received) -> Reply:
    """Serve an entity set of OData 4 with server-driven paging. `$filter` supports only `eq`."""
    base_url = f"http://{request.headers['host']}/api"
    path, _, query = request.target.partition("?")
    options = dict(parse_qsl(query))
    headers = {"Content-Type": "application/json;odata.metadata=minimal", "OData-Version": "4.0"}
    body: Json = {"@odata.context": f"{base_url}/$metadata#Persons"}
    found = [{"Ssn": s, "Name": "Sample", "District": "Old Town", "Income": "low"} for s in PERSONS]

    if path != "/api/Persons":
        [person] = [each for each in found if unquote(path) == f"/api/Persons('{each['Ssn']}')"]
        names = options["$select"].split(",") if "$select" in options else person
        return Reply(body | {name: person[name] for name in names}, headers=headers)

    if "$filter" in options:
        name, _, literal = options["$filter"].partition(" eq ")
        found = [each for each in found if f"'{each[name]}'" == literal]
    if "$count" in options:
        body["@odata.count"] = len(found)
    found = found[: int(options.get("$top", len(found)))]
    found = [each for each in found if f"Ssn-'{each['Ssn']}'" > options.get("$skiptoken", "")]
    body["value"] = found[:PAGE_SIZE]
    if len(found) > PAGE_SIZE:
        options["$skiptoken"] = f"Ssn-'{found[PAGE_SIZE - 1]['Ssn']}'"
        next_query = urlencode(options, safe="$", quote_via=quote)
        body["@odata.nextLink"] = f"{base_url}/Persons?{next_query}"
    return Reply(body, headers=headers)


FHIR_SYSTEM = "http://town.example/fhir/sid/resident"
_RESOURCE = content({"type": "object"}, "application/fhir+json")
_CRITERIA = [parameter("identifier"), parameter("birthdate")]
FHIR_PATHS = {
    "/": {"post": operation("transaction", _RESOURCE) | {"requestBody": {"content": _RESOURCE}}},
    "/Patient": {"get": operation("search_patients", _RESOURCE, *_CRITERIA)},
    "/Patient/_search": {"post": operation("post_search", _RESOURCE, *_CRITERIA)},
    "/Patient/{id}": {"get": operation("read_patient", _RESOURCE, parameter("id", "path"))},
}
"""As in HAPI's description, resources have no schema, and `_count` and paging are not declared."""

_PATIENTS = [
    {
        "resourceType": "Patient",
        "id": str(number),
        "identifier": [{"system": FHIR_SYSTEM, "value": ssn}],
        "birthDate": f"199{number}-06-01",
    }
    for number, ssn in enumerate(PERSONS, 1)
]


def respond_like_fhir(request: Received) -> Reply:
    """Read and search patients in FHIR R4. As in HAPI, further pages are at the base URL."""
    origin = f"http://{request.headers['host']}"
    path, _, query = request.target.partition("?")
    headers = {"Content-Type": "application/fhir+json;charset=utf-8"}
    if (number := path.removeprefix("/api/Patient/")).isdigit():
        return Reply(_PATIENTS[int(number) - 1], headers=headers)

    criteria = parse_qs(query or request.body.decode())
    found = [patient for patient in _PATIENTS if _matches(patient, criteria)]
    links = [{"relation": "self", "url": origin + request.target}]
    bundle = {"resourceType": "Bundle", "type": "searchset", "total": len(found), "link": links}
    start = int(criteria.get("_getpagesoffset", ["0"])[0])
    end = start + PAGE_SIZE
    if end < len(found):
        page = f"_getpages=5f0c9a1e&_getpagesoffset={end}&_count=2&_bundletype=searchset"
        links.append({"relation": "next", "url": f"{origin}/api?{page}"})
    if "_summary" not in criteria:
        bundle["entry"] = [
            {"fullUrl": f"{origin}/api/Patient/{patient['id']}", "resource": patient}
            for patient in found[start:end]
        ]
    return Reply(bundle, headers=headers)


def _matches(patient: Json, criteria: dict[str, list[str]]) -> bool:
    token, born = "{system}|{value}".format(**patient["identifier"][0]), patient["birthDate"]
    conditions = [token in tokens.split(",") for tokens in criteria.get("identifier", [])]
    for bound in criteria.get("birthdate", []):
        conditions.append(born >= bound[2:] if bound.startswith("ge") else born <= bound[2:])
    return all(conditions)


XSD = """\
<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:town"
    elementFormDefault="qualified">
  <element name="getResident">
    <complexType><sequence><element name="codiceFiscale" type="string"/></sequence></complexType>
  </element>
  <element name="name" type="string"/>
</schema>"""

WSDL = """\
<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:xs="http://www.w3.org/2001/XMLSchema"
    xmlns:soap="http://schemas.xmlsoap.org/wsdl/soap/" xmlns:t="urn:town"
    targetNamespace="urn:town" name="Town">
  <types><xs:schema><xs:import namespace="urn:town" schemaLocation="town.xsd"/></xs:schema></types>
  <message name="In"><part name="body" element="t:getResident"/></message>
  <message name="Out"><part name="body" element="t:name"/></message>
  <portType name="Town">
    <operation name="getResident"><input message="t:In"/><output message="t:Out"/></operation>
  </portType>
  <binding name="Town" type="t:Town">
    <soap:binding style="document" transport="http://schemas.xmlsoap.org/soap/http"/>
    <operation name="getResident">
      <soap:operation soapAction="getResident"/>
      <input><soap:body use="literal"/></input><output><soap:body use="literal"/></output>
    </operation>
  </binding>
  <service name="Town">
    <port name="Town" binding="t:Town"><soap:address location="http://town.example/soap"/></port>
  </service>
</definitions>"""

_ENVELOPE = """\
<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/" xmlns="urn:town">
  <s:Body>{}</s:Body>
</s:Envelope>"""
SOAP_REQUEST = _ENVELOPE.format(f"<getResident><codiceFiscale>{ADA}</codiceFiscale></getResident>")
SOAP_RESPONSE = _ENVELOPE.format("<name>Ada</name>").encode()
