"""What members may read of a service's description."""

import json
import re
from hashlib import sha256
from io import BytesIO

import pytest
import yaml
import zeep
from msgspec.structs import replace
from support.descriptions import content, obj, openapi, ref

from node.gateway.drafting.json_schemas import follow_pointer
from node.gateway.drafting.published_files import FileWithheld, derive_file, select_published
from node.gateway.drafting.services import propose_service

SECRET_URL = "https://reader:canary@canary.internal/api"
EXAMPLE = {"name": "Canary"}


def describe(data, *, subject="ssn"):
    """Describe the file's operations, except `dump`, with the digest of the original."""
    description = propose_service(data).description
    operations = tuple(each for each in description.service.operations if each.name != "dump")
    service = replace(description.service, operations=operations)
    return replace(description, service=service, subject_field=subject)


def derive(data, *, subject="ssn"):
    """Return the derived file, after checking that a consumer's node would pass it on."""
    description = describe(data, subject=subject)
    derived = derive_file(data, description.service.operations, subject).data
    service = replace(description.service, description_digest=sha256(derived).digest())
    for held in (data, derived):
        assert select_published(held, replace(description, service=service), ()) == derived
    assert propose_service(derived).service.operations == service.operations
    return derived


def build(operation=None, root=None, paths=None, **components):
    get = {"operationId": "get", "responses": {"200": {"description": "ok"}}} | (operation or {})
    document = json.loads(openapi({"/beds": {"get": get}} | (paths or {}), **components))
    return json.dumps(document | (root or {})).encode()


def returning(schema, **members):
    return {"responses": {"200": {"content": {"application/json": {"schema": schema} | members}}}}


def header(name, **members):
    return {"parameters": [{"name": name, "in": "header", **members}]}


def dumping(schema):
    return {"/canary": {"get": {"operationId": "dump", "tags": ["canary"], **returning(schema)}}}


def swagger(**members):
    paths = {"/beds": {"get": {"responses": {"200": {"description": "ok"}}}}}
    return json.dumps({"swagger": "2.0", "paths": paths} | members).encode()


def wsdl(*, address="http://canary.internal/", types="", extra="", operations=("get",)):
    def repeat(template):
        return "".join(template.format(name) for name in operations)

    return f"""<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:t="urn:token:clinic"
     xmlns:s="http://schemas.xmlsoap.org/wsdl/soap/" xmlns:x="http://www.w3.org/2001/XMLSchema"
     xmlns:v="urn:vendor" targetNamespace="urn:token:clinic">{extra}
    <types><x:schema targetNamespace="urn:token:clinic">{types}<x:complexType name="Base"/>
    {
        repeat('''<x:element name="{0}" type="t:{0}Type"/>
      <x:element name="{0}Twin" type="t:{0}Type"/>
      <x:complexType name="{0}Type"><x:complexContent><x:extension base="t:Base"><x:sequence>
      <x:element name="example" type="x:string"/></x:sequence></x:extension></x:complexContent>
      </x:complexType>''')
    }</x:schema></types>
    {repeat('<message name="{0}In"><part name="p" element="t:{0}"/></message>')}
    <portType name="P">{repeat('<operation name="{0}"><input message="t:{0}In"/></operation>')}
    </portType><binding name="B" type="t:P">
    <s:binding transport="http://schemas.xmlsoap.org/soap/http"/>
    {
        repeat('''<operation name="{0}"><s:operation soapAction="urn:token:{0}-action"/>
      <input><s:body use="literal"/></input></operation>''')
    }</binding>
    <service name="S"><port name="Q" binding="t:B"><s:address location="{address}"/></port>
    </service></definitions>""".encode()


def annotation(text):
    return f"<x:annotation>{text}</x:annotation>"


SERVERS = {"servers": [{"url": SECRET_URL}]}
VARIABLE = {"url": "/{password}", "variables": {"password": {"default": "canary"}}}
FLOWS = {"type": "oauth2", "flows": {"password": {"tokenUrl": SECRET_URL, "scopes": {}}}}
CALLBACK = {"done": {SECRET_URL: {"post": {}}}}
API_KEY = {"k": {"type": "apiKey", "in": "header", "name": "X-Pin"}}
SHARED_EXAMPLE = {"one": {"$ref": "#/components/examples/One"}}

CREDENTIALS = {
    "servers": build(root=SERVERS),
    "operation's servers": build(SERVERS),
    "path's servers": build(paths={"/other": SERVERS}),
    "awkward password": build(root={"servers": [{"url": "http://a:b@canary/#c@db.internal"}]}),
    "server variable": build(root={"servers": [VARIABLE]}),
    "key in a URL": build(root={"servers": [{"url": "/api?api_key=canary"}]}),
    "OAuth": build(securitySchemes={"o": FLOWS}),
    "callback": build({"callbacks": CALLBACK}),
    "link": build({"responses": {"200": {"links": {"next": {"server": {"url": SECRET_URL}}}}}}),
    "extension": build({"x-backend": {"password": "canary"}}),
    "extension of responses": build({"responses": {"x-backend": SECRET_URL}}),
    "missing file": build(returning({"$ref": f"{SECRET_URL}/person.json"})),
    "prose": build({"description": "Try it with Authorization: Bearer canary1"}),
    "letters in prose": build({"description": "Token: xCanaryZq is for tests"}),
    "word as a password": build({"description": "User: admin\nPassword: canary\nThat is all."}),
    "only value": build(header("X-Token", schema={"enum": ["canary"]})),
    "URL among values": build(header("Source", schema={"enum": [SECRET_URL, "none"]})),
    "default": build(header("X-Api-Key", schema={"default": "canary"})),
    "declared key": build(header("x-pin", example="canary"), securitySchemes=API_KEY),
    "example": build(returning({}, example={"client_secret": "canary"})),
    "YAML comment": yaml.safe_dump(json.loads(build())).encode() + b"# password: canary",
    "Swagger host": swagger(host="reader:canary@canary.internal"),
    "WSDL address": wsdl(address=SECRET_URL),
    "WSDL comment": wsdl(extra="<!-- password=canary -->"),
    "WSDL extension": wsdl(extra="<v:login><v:password>canary</v:password></v:login>"),
    "WSDL attribute": wsdl(extra='<documentation v:password="canary"/>'),
    "WSDL default": wsdl(types='<x:element name="password" default="canary"/>'),
    "WSDL import": wsdl(types=f'<x:import namespace="urn:a" schemaLocation="{SECRET_URL}"/>'),
}
EXAMPLES = {
    "media type": build(returning({}, example=EXAMPLE)),
    "property": build(returning(obj(name={"examples": ["Canary"]}))),
    "parameter": build(header("Name", example="Canary")),
    "shared": build(returning({}, examples=SHARED_EXAMPLE), examples={"One": {"value": EXAMPLE}}),
    "unused schema": build(schemas={"Unused": {"example": EXAMPLE}}),
    "prose": build({"description": f"A bed. For example: {json.dumps(EXAMPLE)}"}),
    "sample": build({"description": "A bed. Sample: Canary"}),
    "sample message": build({"description": "See this sample response: Canary"}),
    "code block": build({"description": "A bed.\n```yaml\nname: Canary\n```"}),
    "short number": build({"description": "A patient, e.g. P12345 (Canary)"}),
    "number in prose": build({"description": "A person, for example Canary, BSN 123456782."}),
    "structured default": build(returning({"default": EXAMPLE})),
    "structured constant": build(returning({"const": [EXAMPLE]})),
    "default": build(header("Who", schema={"default": "Canary 123456782"})),
    "constant": build(header("Who", schema={"const": "Canary 123456782"})),
    "WSDL default": wsdl(address="", types='<x:element name="a" default="Canary 123456782"/>'),
    "WSDL fixed": wsdl(address="", types='<x:attribute name="a" fixed="Canary 123456782"/>'),
    "Swagger": swagger(responses={"Ok": {"examples": {"application/json": EXAMPLE}}}),
    "WSDL prose": wsdl(address="", extra="<documentation>Example: Canary</documentation>"),
}
OTHER_EXAMPLES = {
    "extension": build(header("Name", **{"x-example": "Canary"})),
    "number in an extension": build({"x-test-person": "Canary 123456782"}),
    "number in a comment": wsdl(extra="<!-- Canary 123456782 -->"),
    "WSDL markup": wsdl(extra="<documentation>A <name>Canary</name>.</documentation>"),
    "WSDL appinfo": wsdl(types=annotation("<x:appinfo><v:example>Canary</v:example></x:appinfo>")),
}
OMITTED = {
    "schemas": build(
        root={"tags": [{"name": "canary"}]},
        paths=dumping(ref("Canary")),
        schemas={"Canary": obj(a=ref("Canary2")), "Canary2": {}, "Canaries": ref("Canary2")},
    ),
    "method": build(
        paths={"/beds": {"get": {}, "put": {"operationId": "dump", "summary": "canary"}}}
    ),
    "Swagger": swagger(
        paths={
            "/a": {"get": {}},
            "/canary": {
                "get": {"operationId": "dump", "parameters": [{"$ref": "#/parameters/canary"}]}
            },
        },
        parameters={"canary": {"in": "body", "schema": {"$ref": "#/definitions/Canary"}}},
        definitions={"Canary": {}},
    ),
    "WSDL": wsdl(operations=("get", "dump")),
}
HOSTS = {
    "servers": build(
        {"description": "See http://canary.internal/a"}, {"servers": [{"url": "//canary.internal"}]}
    ),
    "server variable": build(
        {"description": "At canary.internal"},
        {
            "servers": [
                {"url": "https://{host}/a", "variables": {"host": {"default": "canary.internal"}}}
            ]
        },
    ),
    "contact": build(
        root={"info": {"contact": {"url": "http://canary"}}, "x-team": {"a": "canary"}}
    ),
    "Swagger": swagger(host="canary.internal:8080"),
    "repeated key": b'{"paths": {"/canary": {}}, ' + build()[1:],
    "WSDL": wsdl(extra="<?canary?><!-- canary --><documentation>canary.internal</documentation>"),
}


def cases(**groups):
    return [
        pytest.param(data, kind, id=f"{kind}: {name}")
        for kind, group in groups.items()
        for name, data in group.items()
    ]


@pytest.mark.parametrize(
    ("data", "kind"),
    cases(credentials=CREDENTIALS, examples=EXAMPLES | OTHER_EXAMPLES, omitted=OMITTED),
)
def test_original_is_withheld_and_derived_file_is_clean(data, kind):
    subject = "ssn" if kind == "examples" else None
    with pytest.raises(FileWithheld, match=f"has {kind}"):
        select_published(data, describe(data, subject=subject), ())
    derived = derive(data, subject=subject).lower()
    assert b"canar" not in derived and b"dump" not in derived


@pytest.mark.parametrize(("data", "kind"), cases(hosts=HOSTS))
def test_hosts_are_removed_but_do_not_withhold_an_original(data, kind):
    assert select_published(data, describe(data), ()) == data
    assert b"canary" not in derive(data)


@pytest.mark.parametrize(("data", "kind"), cases(examples=EXAMPLES))
def test_service_that_is_not_about_people_keeps_its_examples(data, kind):
    assert b"Canary" in derive(data, subject=None)


def test_example_of_an_omitted_operation_is_removed_from_any_service():
    dump = {"operationId": "dump", **returning({}, examples=SHARED_EXAMPLE)}
    data = build(paths={"/all": {"get": dump}}, examples={"One": {"value": EXAMPLE}})
    assert b"Canary" not in derive(data, subject=None)


def test_default_of_a_located_identifier_is_an_example():
    data = build(header("ssn", schema={"default": "Canary"}))
    operations = propose_service(data, identifiers=["ssn"]).service.operations
    assert b"Canary" not in derive_file(data, operations, "ssn").data


def test_values_of_a_located_identifier_are_examples():
    data = build(header("ssn", schema={"enum": ["123456782", "999993653"]}))
    operations = propose_service(data, identifiers=["ssn"]).service.operations
    assert b"123456782" not in derive_file(data, operations, "ssn").data


def derive_prose(text):
    return json.loads(derive(build({"description": text})))["paths"]["/beds"]["get"]["description"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Returns a person, for example Jan Jansen, BSN 123456782.", "Returns a person"),
        ("The citizen number (e.g. BSN 123456782)", "The citizen number"),
        ("A person, such as Jan. His BSN is 123456782.", "A person"),
        ("A bed. Test with J. Jansen,\n999993653. He is ill.\n\nFree.", "A bed.\n\nFree."),
        ("Een persoon. Bijvoorbeeld Jan Jansen (123456782).", "Een persoon."),
        ("查询居民。张三的号码是11010519491231002X。", "查询居民。"),
    ],
)
def test_prose_loses_the_passage_about_a_person(text, expected):
    assert derive_prose(text) == expected


@pytest.mark.parametrize(
    "number",
    [
        *("12345678", "123 456 782", "1234.56.782", "123-45-6789", "85.07.30-033.61", "999999990"),
        *("19811218-9876", "19811218 9876", "811218+9876", "780123/3540", "131052A308T"),
        *("110105 1949-12-31 002X", "S1234567D", "A123456(3)", "12345678Z", "?q=Jan+123456782"),
    ],
)
def test_number_is_recognized_in_any_spelling(number):
    assert derive_prose(f"A bed. Try {number} first.") == "A bed."


@pytest.mark.parametrize(
    "text",
    [
        "Blood sample ID: the laboratory's number. Sample type: serum. Urine sample: optional.",
        "Authorization: required",
        "Authorization: Basic authentication. Token: expires after an hour. Password: optional",
        "Uses Basic OAuth2 flow; Bearer RFC6750 tokens, as in Authorization: Bearer YOUR_TOKEN",
        "Continue with ?page_token=abc123def, or see https://docs.example.org:8443?x=a@b",
        "Set ```status``` to closed.",
        "A date, e.g. 19900131, 31-01-1990 12:00, 2027-01-05 09:30:00.123456789 or 20270105093000",
        "Regulations 2016/679 and 1907/2006, laws such as BWBR0033715, Kamerstuk 2017/18 34 851",
        "Version 10.0.19041.1 of 2.16.840.1.113883.2.4.6.3, at 192.168.100.200 or +31 20 123 4567",
        "Limits such as 10000, 100.000.000, 999999999, 10485760 or 2147483647, in 2026-2027",
        "Request 550e8400-e29b-41d4-a716-446655440000 is at 52.37021573",
    ],
)
def test_harmless_prose_is_published_as_written(text):
    assert derive_prose(text) == text


@pytest.mark.parametrize(
    ("name", "schema"),
    [
        ("topSecret", {"enum": ["yes", "no"], "default": "no"}),
        ("statusToken", {"enum": ["OPEN", "CLOSED"], "default": "OPEN"}),
        ("scope", {"enum": ["token:read_all", "token:write_all"]}),
        ("diagnosis", {"enum": ["840539006", "38341003"], "default": "840539006"}),
        ("system", {"const": "urn:oid:2.16.840.1.113883.2.4.6.3"}),
        ("since", {"default": "2020-01-01T00:00:00Z", "pattern": "^[0123456789T:Z-]+$"}),
        ("paging", {"default": {"size": 20}}),
        ("fields", {"default": ["name", "born"]}),
    ],
)
def test_codes_and_ordinary_defaults_are_published_as_written(name, schema):
    data = build(header(name, schema=schema))
    assert derive(data) == select_published(data, describe(data), ()) == data


@pytest.mark.parametrize("name", ["pageToken", "next_token", "Continuation-Token", "statusToken"])
def test_cursor_or_code_is_no_credential(name):
    schema = {"enum": ["abc123def", "other"]} if name == "statusToken" else {}
    operation = header(name, schema=schema, example="abc123def")
    data = build(operation | returning({}, example={"nextPageToken": "abc123", "token": "string"}))
    assert select_published(data, describe(data, subject=None), ()) == data


def test_names_that_look_like_keywords_survive():
    names = ("example", "examples", "servers", "host", "links", "x-a", "default", "password")
    schema = obj(**dict.fromkeys(names, "string")) | {"required": list(names)}
    schema["properties"]["properties"] = obj(example={"enum": [{"servers": 1}]})
    response = content(ref("example")) | {"headers": {"x-request-id": {"schema": {}}}}
    data = build(
        header("example") | {"responses": {"default": response}}, schemas={"example": schema}
    )
    assert derive(data) == data


def test_schemas_that_published_operations_need_survive():
    inside = "#/paths/~1canary/get/responses/200/content/application~1json/schema/properties/tree"
    pet = {"discriminator": {"propertyName": "kind", "mapping": {"d": "Dog"}}}
    schemas = {"Pet": pet, "Cat": {"allOf": [ref("Pet")]}, "Dog": {}, "Unused": {}}
    hidden = obj(tree=obj(child={"$ref": inside}), a=ref("Cat"), b=ref("Dog"), canary="string")
    used = returning(obj(pet=ref("Pet"), tree={"$ref": inside}))
    derived = derive(build(used, paths=dumping(hidden), schemas=schemas))
    assert json.loads(derived)["components"]["schemas"] == schemas | {
        "tree": obj(child=ref("tree"))
    }
    assert b"canary" not in derived


def test_openapi_3_with_definitions_keeps_what_they_need():
    root = {"definitions": {"Bed": obj(ward=ref("Ward"))}}
    used = returning({"$ref": "#/definitions/Bed"})
    derived = derive(build(used, root, dumping(ref("Ward")), schemas={"Ward": {}}))
    assert json.loads(derived)["components"]["schemas"] == {"Ward": {}}


def test_licence_keeps_the_url_that_openapi_generator_requires():
    data = build(root={"info": {"license": {"name": "EUPL", "url": "https://eupl.eu/"}}})
    assert derive(data) == data


def test_yaml_keeps_its_types():
    data = b"""
    swagger: 2.0
    info: {version: 1.10}
    paths: {/a: {get: {parameters: [{name: no, in: query, required: true, enum: ['1', 2]}]}}}"""
    derived = json.loads(derive(data))
    assert (derived["swagger"], derived["info"]) == ("2.0", {"version": "1.10"})
    [parameter] = derived["paths"]["/a"]["get"]["parameters"]
    assert parameter == {"name": "no", "in": "query", "required": True, "enum": ["1", 2]}


def test_soap_client_builds_the_same_message_from_the_derived_file():
    subtype = """<x:complexType name="Sub"><x:complexContent><x:extension base="t:getType"/>
        </x:complexContent></x:complexType><x:element name="unused" type="x:string"/>"""
    data = wsdl(types=subtype, operations=("get", "dump"))
    original, derived = (zeep.Client(BytesIO(each)) for each in (data, derive(data)))
    messages = [
        each.create_message(each.service, "get", example="a") for each in (original, derived)
    ]
    assert len(set(map(zeep.wsdl.utils.etree_to_string, messages))) == 1
    assert derived.service._binding_options["address"] == "https://concordat.invalid/"
    assert derived.get_type("{urn:token:clinic}Sub") and derived.get_element(
        "{urn:token:clinic}unused"
    )


def test_file_that_cannot_be_examined_is_withheld():
    description = describe(build())
    service = replace(description.service, description_digest=sha256(b"%PDF").digest())
    assert select_published(b"%PDF", description, ()) is None
    with pytest.raises(FileWithheld, match="cannot be examined"):
        select_published(b"%PDF", replace(description, service=service), ())


@pytest.mark.parametrize("name", ["govstack-consent", "nl-brk", "nl-brp-personen", "nl-documenten"])
def test_real_description_keeps_its_operations_and_references(external_data, name):
    [file] = (external_data / "data/service-interfaces" / name).glob("*.yaml")
    operations = propose_service(file.read_bytes()).service.operations[::2]
    derived = derive_file(file.read_bytes(), operations, "bsn").data
    assert propose_service(derived).service.operations == operations
    assert derive_file(derived, operations, "bsn")[:2] == (derived, ())
    everything = propose_service(file.read_bytes()).service.operations
    assert not derive_file(file.read_bytes(), everything, None).findings
    document, references = json.loads(derived), re.findall(r'"\$ref": "#(.*)"', derived.decode())
    assert references and all(follow_pointer(document, each) is not None for each in references)


def test_derivation_is_stable():
    """Ledgers have these digests. Another output stops downloads until stewards publish again."""
    files = OMITTED["schemas"], OMITTED["WSDL"], CREDENTIALS["prose"], *EXAMPLES.values()
    derived = b"".join(map(derive, files))
    assert sha256(derived).hexdigest()[:16] == "59a854332ca25e08"


@pytest.mark.parametrize("subject", ["ssn", None])
def test_file_with_a_resident_number_in_its_prose_is_not_served(subject):
    patterns = ("SYN-[0-9]{4}",)
    data = build({"description": "Try it with resident SYN-0002."})
    with pytest.raises(FileWithheld, match="has a resident number"):
        select_published(data, describe(data, subject=subject), patterns)
    marked = data.replace(b"resident ", b"nonpersonal:")
    assert select_published(marked, describe(marked, subject=subject), patterns) == marked
