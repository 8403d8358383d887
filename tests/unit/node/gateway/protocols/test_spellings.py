"""A number in a service's declared spelling names the same person as the official one."""

import json
from xml.sax.saxutils import escape

import pytest
from msgspec.structs import replace

from common.identifiers import NumberFormat
from contracts.catalogue import Dataset
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.responses import find_subjects
from node.gateway.protocols.subrequests import parse_subrequest
from unit.node.gateway.protocols.carriers import (
    ADA,
    BEN,
    CARRIERS,
    GET,
    PATTERNS,
    REST,
    SOAP,
    post,
)
from unit.node.gateway.protocols.datasets import JSON

DOTTED = "####.##.###"
SPELLINGS = (
    DOTTED,
    "#### ## ###",  # like a list
    "###,###,###",
    "######.###",  # like a decimal fraction
    "+#########",
    "######/###",  # like two segments of a path
    "####.#####.",  # like a sentence
    "NL#########",
    "19#########",
)


def declare(dataset: Dataset, spelling: str) -> Dataset:
    assert dataset.service is not None
    return replace(dataset, service=replace(dataset.service, spelling=spelling))


def read_subjects(
    request: HttpRequest, spelling: str, patterns: tuple[str, ...] = PATTERNS
) -> tuple[str, ...]:
    parsed = parse_request(declare(REST if request.path else SOAP, spelling), request, patterns)
    assert (parsed.call.query, parsed.body) == (request.query, request.body)
    assert parsed.call.path == request.path
    return parsed.call.subjects


def read_response(body: str, media_type: str, spelling: str) -> tuple[set[str], bool]:
    noticed: list[bool] = []
    found, released = find_subjects(
        declare(REST, spelling),
        GET,
        media_type,
        iter([body.encode()]),
        patterns=PATTERNS,
        parse_bytes_max=1000,
        on_unreadable=lambda: noticed.append(True),
    )
    assert b"".join(released).decode() == body
    return found, bool(noticed)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_request_names_the_official_number_wherever_it_is_located(spelling: str) -> None:
    spelled = NumberFormat(PATTERNS, spelling).spell(ADA)
    for build in CARRIERS.values():
        assert read_subjects(build(spelled), spelling) == (ADA,)
        assert read_subjects(build(ADA), spelling) == (ADA,)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_list_names_each_person_once(spelling: str) -> None:
    spell = NumberFormat(PATTERNS, spelling).spell
    for separator in (",", ", ", " ", ";", "|"):
        listed = separator.join([spell(ADA), ADA, spell(BEN)])
        assert read_subjects(CARRIERS["query"](listed), spelling) == (ADA, BEN)
        assert read_response(json.dumps({"id": listed}), JSON, spelling) == ({ADA, BEN}, False)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_spelling_is_read_within_other_notations(spelling: str) -> None:
    spelled = NumberFormat(PATTERNS, spelling).spell(ADA)
    for value in (
        f" {spelled} ",
        f"urn:example:id|{spelled}",
        f"Patient/{spelled}",
        f"'{spelled}'",
        f"https://registry.example/persons/{spelled}.json",
        {"system": "urn:example:id", "value": spelled},
    ):
        body = json.dumps({"id": value})
        assert read_subjects(post(body, JSON), spelling) == (ADA,)
        assert read_response(body, JSON, spelling) == ({ADA}, False)
    assert read_response(f"<id>{escape(spelled)}</id>", "text/xml", spelling) == ({ADA}, False)


def test_spelling_of_digits_is_read_from_a_json_number() -> None:
    body = f'{{"id": 19{ADA}}}'
    assert read_subjects(post(body, JSON), "19#########") == (ADA,)
    assert read_response(body, JSON, "19#########") == ({ADA}, False)


def test_spelling_is_tried_before_the_patterns() -> None:
    patterns = (*PATTERNS, "[A-Z]{2}[0-9]{9}")
    listed = CARRIERS["json"](f"NL{ADA},BE{ADA}")
    assert read_subjects(listed, "NL#########", patterns) == (ADA, f"BE{ADA}")


def test_subrequest_of_a_proxy_names_the_official_number() -> None:
    request = CARRIERS["path"]("0999.90.027")
    call = parse_subrequest(declare(REST, DOTTED), request, PATTERNS, has_body=False)
    assert call.subjects == (ADA,)


@pytest.mark.parametrize(
    "value", ["0999-90-027", "999.90.027", "10999.90.027", "0999.90.0271", "0999.90.02*"]
)
def test_another_spelling_is_refused_or_noticed(value: str) -> None:
    with pytest.raises(CallRefused, match=f"write it as {DOTTED}") as refused:
        read_subjects(CARRIERS["path"](value), DOTTED)
    assert value not in refused.value.detail
    found, is_noticed = read_response(json.dumps({"id": value}), JSON, DOTTED)
    assert is_noticed and ADA not in found


def test_slash_of_a_spelling_opens_no_other_route() -> None:
    for value in ("099990/all", "099990/027/notes", f"{ADA}/027"):
        with pytest.raises(CallRefused, match="%2F"):
            read_subjects(CARRIERS["path"](value), "######/###")


def test_refusal_says_how_to_declare_a_spelling() -> None:
    with pytest.raises(CallRefused, match="concordat dataset declare SERVICE --spelling"):
        read_subjects(CARRIERS["path"]("0999.90.027"), "")
