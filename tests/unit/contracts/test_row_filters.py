"""Row filters: their canonical form, their syntax, and the contracts that accept them."""

import json
from itertools import product
from operator import eq, ge, gt, le, lt

import pytest
from msgspec.structs import replace

from contracts.access_modes import classify_query
from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    Dataset,
    QueryRefused,
    parse_dataset,
    parse_query,
    source_fields,
)
from contracts.row_filters import (
    InvalidRowFilter,
    RowCondition,
    RowFilter,
    format_row_filter,
    normalize_row_filter,
    parse_row_condition,
)
from contracts.state import dataset_key
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    description,
    grant_request,
    offer,
)

TYPES = {
    "person": "text",
    "district": "text",
    "age": "integer",
    "rent": "decimal",
    "born": "date",
    "seen": "timestamp",
    "insured": "boolean",
}


def where(*texts: str) -> RowFilter:
    return tuple(map(parse_row_condition, texts))


@pytest.fixture(scope="module")
def dataset() -> Dataset:
    scenario = Scenario()
    document = description(list(TYPES), **TYPES)
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer("typed"), document=document))
    return parse_dataset(scenario.state[dataset_key(PROVIDER, "typed")])


@pytest.mark.parametrize(
    ("conditions", "canonical"),
    [
        (["insured=true", "district=Hill"], "district = Hill and insured = true"),
        (["district in (Hill , Lake )"], "district in (Hill, Lake)"),
        (["insured=NULL"], "insured = null"),
        (["insured in (null , false)"], "insured in (false, null)"),
        (["insured in (false, null)", "insured in (true, null)"], "insured = null"),
        (['district in (null, "null", Null)'], 'district in (Null, "null", null)'),
        (["age in (20, null)", "age>=18"], "age = 20"),
        (["seen in (null, 2024-01-31T09:30:00)"], "seen in (2024-01-31T09:30:00, null)"),
        (["age in (10, 9, 10)"], "age in (9, 10)"),
        (["district in (Hill, Lake)", "district in (Lake, Port)"], "district = Lake"),
        (["age<70", "age>=18", "age>18", "age<=70"], "age > 18 and age < 70"),
        (["age in (5, 20, 30)", "age>=18"], "age in (20, 30)"),
        (["rent in (1.50, 1.5, 1e2, -0.0, 2.00)"], "rent in (0, 1.5, 2, 100)"),
        (["seen>=2024-01-31T09:30:00+08:00"], "seen >= 2024-01-31T01:30:00+00:00"),
        (['district in ("Lake, East", "a ""b""")'], 'district in ("Lake, East", "a ""b""")'),
    ],
)
def test_canonical_form(dataset: Dataset, conditions: list[str], canonical: str) -> None:
    row_filter = normalize_row_filter(where(*conditions), dataset)
    assert format_row_filter(row_filter) == canonical
    assert normalize_row_filter(row_filter, dataset) == row_filter
    assert where(*(format_row_filter([each]) for each in row_filter)) == row_filter


def test_normalizing_keeps_exactly_the_rows_that_match_all_conditions(dataset: Dataset) -> None:
    compare = {"=": eq, "in": eq, "<": lt, "<=": le, ">": gt, ">=": ge}

    def matching(row_filter: RowFilter) -> set[int]:
        return {
            age
            for age in range(7)
            if all(any(compare[c.operator](age, int(v)) for v in c.values) for c in row_filter)
        }

    texts = [f"age{operator}{age}" for operator in ("=", "<", "<=", ">", ">=") for age in (2, 4)]
    for conditions in product(where(*texts, "age in (2, 3)", "age in (3, 4)"), repeat=3):
        if matching(conditions):
            assert matching(normalize_row_filter(conditions, dataset)) == matching(conditions)
        else:
            with pytest.raises(InvalidRowFilter, match="no value of age"):
                normalize_row_filter(conditions, dataset)


@pytest.mark.parametrize(
    ("conditions", "message"),
    [
        (["person=SYN-1"], "identifies people"),
        (["person>=SYN-1"], "identifies people"),
        (["district<20000"], "district is text, which has no order.*--type"),
        (["district=Hill", "district>=A"], "has no order"),
        (["height=1"], "has no field height"),
        (["age=old"], "such as 18"),
        (["age=9999999999999999999"], "such as 18"),
        (["insured=yes"], "such as true"),
        (["born=31.01.2024"], "such as 2024-01-31"),
        (["rent=NaN"], "such as 1234.5"),
        (["seen>2024-01-01T00:00:00", "seen<2025-01-01T00:00:00Z"], "time zone"),
        (["district=" + "x" * 1_025], "1024 bytes"),
    ],
)
def test_invalid_filter(dataset: Dataset, conditions: list[str], message: str) -> None:
    with pytest.raises(InvalidRowFilter, match=message):
        normalize_row_filter(where(*conditions), dataset)


@pytest.mark.parametrize("change", [{"name": ACCESS_LOG_DATASET}, {"delivery": "external"}])
def test_access_logs_and_external_datasets_take_no_filter(
    dataset: Dataset, change: dict[str, str]
) -> None:
    other = replace(dataset, offer=replace(dataset.offer, **change))
    assert normalize_row_filter((), other) == ()
    with pytest.raises(InvalidRowFilter):
        normalize_row_filter(where("district=Hill"), other)


@pytest.mark.parametrize("condition", ["district=SYN-2", "age>18"])
def test_fields_about_other_people_take_no_filter(dataset: Dataset, condition: str) -> None:
    with_spouse = replace(dataset, about=(("district", "district"), ("age", "district")))
    with pytest.raises(InvalidRowFilter, match=r"identifies people|another person"):
        normalize_row_filter(where(condition), with_spouse)


@pytest.mark.parametrize("text", ["", "age", "age= ", "age!=1", "age==1", "age=1,2", 'a="b'])
def test_malformed_condition(text: str) -> None:
    with pytest.raises(InvalidRowFilter, match="write"):
        parse_row_condition(text)


@pytest.mark.parametrize(
    "row_filter",
    [
        where("person=SYN-1"),
        where("insured=yes", "district=Hill"),
        where("district in (Lake, Hill)"),
        (RowCondition("district", "=", ("Hill", "Lake")),),
    ],
)
def test_requests_and_approvals_need_a_valid_canonical_filter(row_filter: RowFilter) -> None:
    scenario = Scenario()
    request = scenario.sign(CONSUMER, "grant.request", grant_request(row_filter=row_filter))
    approval = scenario.approve_part(PROVIDER, scenario.add_request(), row_filter=row_filter)
    assert scenario.codes(request, approval) == 2 * ["invalid-row-filter"]


def test_approvers_can_only_tighten_filter_and_modes() -> None:
    scenario = Scenario()
    scenario.accept(scenario.publish("guarded", co_approvers=(THIRD_PARTY,)))
    grant_id = scenario.add_request(
        dataset="guarded", row_filter=where("district in (Hill, Lake)"), modes=("lookup", "search")
    )

    def approve(department: str, *texts: str, **changes: object) -> list[str]:
        record = scenario.approve_part(department, grant_id, row_filter=where(*texts), **changes)
        return scenario.codes(record)

    assert approve(PROVIDER, "district=Port") == ["approvals-disjoint"]
    assert approve(PROVIDER, modes=("export",)) == ["exceeds-request"]
    assert approve(PROVIDER, "district in (Hill, Port)", modes=("search",)) == []
    assert approve(THIRD_PARTY, "district=Lake") == ["approvals-disjoint"]
    assert approve(THIRD_PARTY, modes=("lookup",)) == ["approvals-disjoint"]
    assert approve(THIRD_PARTY, "insured=yes") == []
    terms = scenario.grant(grant_id).request
    assert (terms.row_filter, terms.modes) == (where("district=Hill", "insured=yes"), ("search",))


@pytest.mark.parametrize(
    ("document", "code"),
    [
        (description(("district", "person")), "field-in-use"),
        (description(insured="boolean"), "incompatible-change"),
    ],
)
def test_filtered_field_cannot_be_removed_or_retyped(document: bytes, code: str) -> None:
    scenario = Scenario()
    scenario.add_grant(row_filter=where("insured=yes"))
    change = scenario.sign(PROVIDER, "dataset.change", offer(), document=document)
    assert scenario.codes(change) == [code]


@pytest.mark.parametrize(
    ("conditions", "message"),
    [
        (["person=null"], "identifies people"),
        (["age>null"], "null has no order"),
        (["age=null", "age>1"], "no value of age"),
        (["district=null", 'district="null"'], "no value of district"),
    ],
)
def test_invalid_null_test_in_a_filter_is_refused(
    dataset: Dataset, conditions: list[str], message: str
) -> None:
    with pytest.raises(InvalidRowFilter, match=message):
        normalize_row_filter(where(*conditions), dataset)


@pytest.mark.parametrize(
    "condition", [{"person": None}, {"person": {"in": ["A", None]}}, {"age": {"<": None}}]
)
def test_invalid_null_test_in_a_query_is_refused(dataset: Dataset, condition: object) -> None:
    with pytest.raises(QueryRefused, match="null"):
        parse_query(json.dumps({"where": condition}).encode(), source_fields(dataset))


@pytest.mark.parametrize("subject", ["person", None])
@pytest.mark.parametrize("operand", [None, {"in": [1, None]}])
def test_null_test_makes_no_query_a_lookup(
    dataset: Dataset, subject: str | None, operand: object
) -> None:
    fields = source_fields(replace(dataset, subject_field=subject))
    for key, mode in (({}, "search"), ({"person": "A"}, "lookup")):
        text = json.dumps({"where": {"age": operand, **key}}).encode()
        assert classify_query(parse_query(text, fields, published=fields)) == mode


AMBIGUOUS_VALUES = [
    *(f"Hill{joint}insured = true" for joint in (" and ", " AND ", " or ", "&&", ";", ", ", " ")),
    *(f"东区{joint}insured=true" for joint in ("且", " 并且 ", "，", "；", "和")),
    *("Hill or Lake", "Hill and insured", "Hill and", "Hill || Lake", "Hill & Lake", "Hill;"),
    *("东区或西区", "东区、西区", "东区，西区", "东区 和 西区", "Hill age in (1)", "Hill age≥1"),
    *("'Hill'", "“Hill”", "‘Hill’", "「东区」", "(Hill)", 'Hill"', "in (Hill)"),
]


@pytest.mark.parametrize("value", AMBIGUOUS_VALUES)
def test_value_that_looks_like_more_than_a_value_needs_quotes(value: str) -> None:
    for text in (f"district = {value}", f"district in (Port, {value})"):
        with pytest.raises(InvalidRowFilter, match=r"each condition separately.*double quotes"):
            parse_row_condition(text)
    condition = RowCondition("district", "=", (value,))
    assert parse_row_condition(format_row_filter([condition])) == condition


@pytest.mark.parametrize(
    "text", ['district = "Hill" and name = "Ada"', "district in (Hill) or age in (1, 2)"]
)
def test_second_condition_after_a_quote_or_list_is_refused(text: str) -> None:
    with pytest.raises(InvalidRowFilter, match="each condition separately"):
        parse_row_condition(text)


@pytest.mark.parametrize(
    "value",
    ["Sandy Shore", "OR", "R&D", "'s-Hertogenbosch", "Hill (East)", "<18", "且末县", "和平区"],
)
def test_ordinary_value_needs_no_quotes(value: str) -> None:
    assert parse_row_condition(f"district = {value}").values == (value,)
