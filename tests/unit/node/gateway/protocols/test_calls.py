"""Which undeclared parts of a request are refused, and which values name a person."""

import pytest
from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.services import Call, Operation, Parameter, SubjectLocator
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from unit.node.gateway.protocols.datasets import JSON, PATTERNS, build_dataset

FIND = Operation(
    "find",
    "read",
    "POST",
    "/persons",
    parameters=(Parameter("id"), Parameter("filter[*]")),
    request_types=(JSON,),
    request_subjects=(SubjectLocator("query", "id"), SubjectLocator("json", "$.id")),
)
NOTIFY = Operation("notify", "write", "POST", "/notices", request_types=(JSON,))
DATASET = build_dataset(FIND, NOTIFY)
STRICT = {
    "closed": build_dataset(replace(FIND, closed=True), replace(NOTIFY, closed=True)),
    "co-approvers": replace(DATASET, offer=replace(DATASET.offer, co_approvers=("privacy",))),
}


def parse(target: str, body: str = "", media_type: str = JSON, dataset: Dataset = DATASET) -> Call:
    path, _, query = target.partition("?")
    request = HttpRequest("POST", path, query, (("content-type", media_type),), body.encode())
    return parse_request(dataset, request, PATTERNS).call


def test_undeclared_parameter_and_body_pass() -> None:
    call = parse("/persons?id=1&$top=2")
    assert (call.query, call.subjects) == ("id=1&$top=2", ("1",))
    assert parse("/notices", "a,b", "text/csv").body_bytes == 3


@pytest.mark.parametrize("reason", STRICT)
def test_refusal_of_undeclared_parts_has_the_command(reason: str) -> None:
    assert parse("/persons?id=1&filter[a]=2", "{}", dataset=STRICT[reason]).subjects == ("1",)
    with pytest.raises(CallRefused, match=reason) as refused:
        parse("/notices?$top=2", "a,b", "text/csv", STRICT[reason])
    assert refused.value.detail.endswith(
        "A steward of registry can allow it with: concordat dataset declare persons "
        "--operation notify --parameter '$top' --request-type text/csv"
    )


@pytest.mark.parametrize("value", ["1e3", "123.0", "-0", "9007199254740993", '"+1"', '"0x7b"'])
def test_ambiguous_number_is_refused_only_at_a_locator(value: str) -> None:
    assert parse("/persons", f'{{"other": {value}}}').subjects == ()
    with pytest.raises(CallRefused, match="plain digits"):
        parse("/persons", f'{{"id": {value}}}')


@pytest.mark.parametrize(("body", "media_type"), [('{"id":', JSON), ('{"id": 1}', "text/plain")])
def test_unreadable_body_is_refused_only_if_it_has_a_locator(body: str, media_type: str) -> None:
    assert parse("/notices", body, media_type).body_bytes == len(body)
    with pytest.raises(CallRefused, match="invalid-call"):
        parse("/persons", body, media_type)


@pytest.mark.parametrize(
    "value",
    ["true", "null", '""', '"a\\u0007"', "{}", '{"$gt": "1"}', '[["1"]]', f'"{"a" * 201}"'],
    ids=lambda value: value[:12],
)
def test_value_that_is_no_local_number_passes_and_names_nobody(value: str) -> None:
    patients = replace(DATASET, subject_kinds=(("id", "local"),))
    assert parse("/persons?id=7", f'{{"id": {value}}}', dataset=patients).subjects == ("id:7",)


def test_repeated_parameter_names_each_person() -> None:
    assert parse("/persons?id=2&%69d=1&id=").subjects == ("1", "2")


@pytest.mark.parametrize(
    ("written", "tagged"),
    [("ee1", "EE1"), ("%20EE1", "EE1"), ("007", "7"), ("1E23", "1E23")],
)
def test_call_is_forwarded_as_written_and_tags_the_official_spelling(
    written: str, tagged: str
) -> None:
    call = parse(f"/persons?id={written}")
    assert (call.query, call.subjects) == (f"id={written}", (tagged,))


def test_local_number_of_a_service_is_no_resident_number() -> None:
    patients = replace(DATASET, subject_kinds=(("id", "local"),))
    assert parse("/persons?id=7&id=07", dataset=patients).subjects == ("id:07", "id:7")
