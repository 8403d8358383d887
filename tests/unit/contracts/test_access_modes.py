"""Access modes, and the declarations on which they rest: subject fields and their kinds."""

import json
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from support.identifiers import resident
from support.provider_pipeline import MARRIAGES

from contracts.access_modes import TABLE_MODES, classify_query, find_query_refusal, named_subjects
from contracts.catalogue import Description, Field, Query, QueryRefused, parse_query, source_fields
from ledger.codec import encode
from unit.contracts.harness import PROVIDER, Scenario, grant_request, offer

IMPERSONAL = Description("Trees", "", (Field("number", "integer", ""),), None)
MIXED = replace(MARRIAGES, subject_kinds=(("person", "resident"), ("spouse", "local")))


def parse(where: Any, description: Description = MARRIAGES) -> Query:
    fields = source_fields(description)
    return parse_query(json.dumps({"where": where}).encode(), fields, published=fields)


@pytest.mark.parametrize(
    ("query", "mode"),
    [
        (parse({"person": "A", "income": {">": 1}}), "lookup"),
        (parse({"spouse": {"in": ["A"]}}), "lookup"),
        (parse({"income": 1}), "search"),
        (parse({}), "export"),
        (parse({"number": 1}, IMPERSONAL), "lookup"),
        (parse({"number": {">": 1}}, IMPERSONAL), "search"),
    ],
)
def test_query_is_classified_by_its_conditions(query: Query, mode: str) -> None:
    assert classify_query(query) == mode


def test_only_a_local_number_gets_a_prefix() -> None:
    query = parse({"person": "1001", "spouse": {"in": ["1001", "e\u0301 "]}}, MIXED)
    assert named_subjects(query) == {"1001", "spouse:1001", "spouse:\u00e9 "}


@pytest.mark.parametrize("name", ["person", "spouse"])
@pytest.mark.parametrize("operand", [1001, {"in": [1001]}, {">=": "1001"}, None])
def test_identifier_is_only_compared_with_equal_strings(name: str, operand: Any) -> None:
    with pytest.raises(QueryRefused, match=name):
        parse({name: operand}, MIXED)


@pytest.mark.parametrize(
    ("modes", "query", "is_allowed"),
    [
        (("search",), parse({"income": 1}), True),
        (("search",), parse({"person": "A"}), False),
        (("export", "search"), parse({"spouse": "A"}, MIXED), False),
        (("lookup", "search"), parse({}), False),
    ],
)
def test_grant_restricts_modes_and_identifiers(modes: Any, query: Query, is_allowed: bool) -> None:
    assert (find_query_refusal(grant_request(modes=modes), query) is None) == is_allowed


def test_grant_counts_searches_and_exports() -> None:
    scenario = Scenario()
    grant_id = scenario.add_grant(modes=TABLE_MODES, exchanges_max=0, rows_max=0)
    scenario.accept(scenario.receipts(2, grant_id=grant_id, mode="export"))
    exported_ms = scenario.time_ms
    scenario.accept(scenario.receipts(3, grant_id=grant_id, mode="search"))
    scenario.accept(scenario.receipts(4, grant_id=grant_id))
    grant = scenario.grant(grant_id)
    assert (grant.exchanges, grant.searches, grant.exports) == (9, 3, 2)
    assert grant.exported_ms == exported_ms


def with_field(field: Field) -> dict[str, Any]:
    return {"fields": (*(each for each in MARRIAGES.fields if each.name != field.name), field)}


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        (
            with_field(Field("child", "text", "", "child"))
            | {"subject_kinds": resident("child", "person", "spouse")},
            None,
        ),
        (with_field(Field("child", "text", "", "child")), "invalid-dataset"),
        (with_field(Field("child", "integer", "", "child")), "invalid-dataset"),
        (with_field(Field("age", "integer", "", "nobody")), "invalid-dataset"),
        (with_field(Field("age", "integer", "", "district")), "invalid-dataset"),
        (with_field(Field("born", "date", "", "born")), "invalid-dataset"),
        (with_field(Field("person", "text", "", "spouse")), "invalid-dataset"),
        ({"subject_kinds": ()}, "invalid-dataset"),
        ({"subject_kinds": resident("district", "person", "spouse")}, "invalid-dataset"),
        ({"subject_kinds": MARRIAGES.subject_kinds[::-1]}, "invalid-dataset"),
        (with_field(Field("district", "text", "", "spouse")), "incompatible-change"),
        (with_field(Field("spouse_income", "integer", "")), "incompatible-change"),
        ({"subject_kinds": MIXED.subject_kinds}, "incompatible-change"),
        ({"change_field": "missing"}, "invalid-dataset"),
        ({"change_field": "district"}, "invalid-dataset"),
        ({"change_field": "spouse_income"}, "invalid-dataset"),
        ({"change_field": None}, "incompatible-change"),
    ],
)
def test_subject_declarations_are_valid_and_immutable(changes: Any, code: str | None) -> None:
    scenario, body = Scenario(), offer("marriages")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", body, document=encode(MARRIAGES)))
    document = encode(msgspec.structs.replace(MARRIAGES, **changes))
    change = scenario.sign(PROVIDER, "dataset.change", body, document=document)
    if code is None:
        scenario.accept(change)
    else:
        assert scenario.codes(change) == [code]


def test_change_column_can_be_declared_later_but_is_no_identifier() -> None:
    scenario, body = Scenario(), msgspec.structs.replace(offer("trees"), classification="public")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", body, document=encode(IMPERSONAL)))
    declared = msgspec.structs.replace(IMPERSONAL, change_field="number")
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", body, document=encode(declared)))
    personal = msgspec.structs.replace(declared, subject_field="number")
    submission = scenario.sign(PROVIDER, "dataset.publish", offer("x"), document=encode(personal))
    assert scenario.codes(submission) == ["invalid-dataset"]
