"""A request reaches a service about residents only if each located value is a resident number."""

import pytest
from msgspec.structs import replace

from contracts.catalogue import Dataset
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.responses import find_subjects
from unit.node.gateway.protocols.carriers import (
    ADA,
    BEN,
    CARRIERS,
    GET,
    PATTERNS,
    REST,
    SOAP,
    post,
    post_envelope,
    post_part,
)
from unit.node.gateway.protocols.datasets import JSON


def read_subjects(request: HttpRequest, dataset: Dataset = REST) -> tuple[str, ...]:
    return parse_request(dataset if request.path else SOAP, request, PATTERNS).call.subjects


@pytest.mark.parametrize("carrier", CARRIERS)
def test_value_that_is_no_number_is_refused_without_being_repeated(carrier: str) -> None:
    # Each group of the second would be a number if its leading zeros were restored.
    for value in ("export", "9999 90 019", "9999.90.019", "9999*", f"{ADA},x", "|", BEN * 30):
        with pytest.raises(CallRefused, match="invalid-call") as refused:
            read_subjects(CARRIERS[carrier](value))
        assert PATTERNS[0] in refused.value.detail and value not in refused.value.detail


@pytest.mark.parametrize("carrier", CARRIERS)
def test_number_and_list_of_numbers_name_each_person(carrier: str) -> None:
    build = CARRIERS[carrier]
    assert read_subjects(build(ADA.lstrip("0"))) == (ADA,)
    assert read_subjects(build("850101/1234")) == ("850101/1234",)
    for separator in (",", ", ", " ", "|"):
        assert read_subjects(build(f"{ADA}{separator}{BEN}")) == (ADA, BEN)


@pytest.mark.parametrize(
    "sent",
    [
        CARRIERS["path"](".json"),
        CARRIERS["json"]("9999\u00a090019"),
        CARRIERS["json"](f"{BEN}\u200b"),
        CARRIERS["xml"]("9999<b/>90019"),
        CARRIERS["xml"](f"<value>{BEN}</value>"),
        post_envelope("9999<b/>90019"),
        post_part(BEN, '; filename="a"'),
        post('{"id": true}', JSON),
        post('{"id": {"$gt": ""}}', JSON),
        post(f'{{"id": [["{BEN}"]]}}', JSON),
    ],
)
def test_value_that_the_node_cannot_read_is_refused(sent: HttpRequest) -> None:
    with pytest.raises(CallRefused, match="resident number"):
        read_subjects(sent)


@pytest.mark.parametrize("value", ["null", '""', '" "', "[]", "{}", '{"system": "urn:a"}'])
def test_absent_value_names_nobody(value: str) -> None:
    assert read_subjects(post(f'{{"id": {value}}}', JSON)) == ()


def test_element_may_wrap_another_located_one() -> None:
    assert read_subjects(CARRIERS["xml"](f" <id>{ADA}</id><kind>a</kind> ")) == (ADA,)


def test_local_number_may_be_any_text() -> None:
    patients = replace(REST, subject_kinds=(("id", "local"),))
    assert read_subjects(CARRIERS["path"]("a 1,2"), patients) == ("id:a 1,2",)


@pytest.mark.parametrize(
    ("body", "media_type", "is_noticed"),
    [
        ('{"id": "9999 90 019"}', JSON, True),
        ('{"id": "9999\u00a090019"}', JSON, True),
        ('{"id": 9.99990019e8}', JSON, True),
        ("<id>9999<b/>90019</id>", "text/xml", True),
        (f'{{"id": "{ADA},{BEN}"}}', JSON, False),
        ('{"id": [null, "", "It is taken."]}', JSON, False),
    ],
)
def test_response_with_such_a_value_is_noticed_and_passes(
    body: str, media_type: str, is_noticed: bool
) -> None:
    noticed: list[bool] = []
    _, released = find_subjects(
        REST,
        GET,
        media_type,
        iter([body.encode()]),
        patterns=PATTERNS,
        parse_bytes_max=1000,
        on_unreadable=lambda: noticed.append(True),
    )
    assert (b"".join(released).decode(), bool(noticed)) == (body, is_noticed)
