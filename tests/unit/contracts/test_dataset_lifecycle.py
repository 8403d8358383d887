"""`contracts.dataset_lifecycle`: correcting the type of a published field."""

import pytest
from support.identifiers import resident

from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    Dataset,
    Description,
    Field,
    get_dataset,
)
from contracts.row_filters import RowCondition
from contracts.services import Operation, Service
from ledger.codec import encode
from ledger.records import Record
from unit.contracts.harness import DATASET, PROVIDER, Scenario, description, offer

ADULTS = (RowCondition("insured", ">=", ("18",)),)


def write(scenario: Scenario, verb: str, name: str = DATASET, **types: str) -> Record:
    document = description(**types)
    return scenario.sign(PROVIDER, f"dataset.{verb}", offer(name), document=document)


def stored(scenario: Scenario, name: str = DATASET) -> Dataset:
    dataset = get_dataset(scenario.state, PROVIDER, name)
    assert dataset is not None
    return dataset


def test_type_is_corrected_in_a_new_version_under_the_same_grant(scenario: Scenario) -> None:
    scenario.accept(write(scenario, "change", insured="boolean"))
    assert (stored(scenario).version, dict(stored(scenario).fields)["insured"]) == (2, "boolean")
    scenario.accept(scenario.receipts())


def test_type_of_filtered_field_is_fixed_until_the_grant_ends(scenario: Scenario) -> None:
    scenario.accept(write(scenario, "change", insured="integer"))
    approved = scenario.add_grant(row_filter=ADULTS)
    requested = scenario.add_request()
    scenario.accept(scenario.approve_part(PROVIDER, requested, row_filter=ADULTS))
    scenario.accept(write(scenario, "change", insured="decimal", district="integer"))
    assert stored(scenario).pinned == (("insured", 2),)
    for grant_id in (approved, requested):
        assert scenario.codes(write(scenario, "change")) == ["incompatible-change"]
        scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    scenario.accept(write(scenario, "change"))


LOG_FIELDS = ("part", "person")


def describe_log_as_service() -> bytes:
    operations = tuple(Operation(name, "read", "GET", f"/{name}") for name in LOG_FIELDS)
    fields = tuple(Field(name, "operation", name) for name in LOG_FIELDS)
    service = Service("rest", bytes(32), operations)
    return encode(
        Description("Doors", "Door readers", fields, "person", resident("person"), service=service)
    )


@pytest.mark.parametrize(
    ("terms", "document"),
    [
        pytest.param({}, describe_log_as_service(), id="service"),
        pytest.param({}, description((*LOG_FIELDS, "door")), id="further field"),
        pytest.param({}, description(LOG_FIELDS, part="integer"), id="other type"),
        pytest.param({}, description(LOG_FIELDS, "part"), id="other subject"),
        pytest.param(
            {"classification": "internal"}, description(LOG_FIELDS, None), id="no subject"
        ),
        pytest.param({"delivery": "external"}, description(LOG_FIELDS), id="external"),
    ],
)
@pytest.mark.parametrize("kind", ["dataset.publish", "dataset.change"])
def test_name_access_log_is_reserved(
    scenario: Scenario, kind: str, terms: dict[str, str], document: bytes
) -> None:
    if kind == "dataset.change":
        log, built_in = offer(ACCESS_LOG_DATASET), description(LOG_FIELDS)
        scenario.accept(scenario.sign(PROVIDER, "dataset.publish", log, document=built_in))
    record = scenario.sign(PROVIDER, kind, offer(ACCESS_LOG_DATASET, **terms), document=document)
    [refused] = scenario.execute(record).refused
    assert refused.refusal.code == "invalid-dataset" and "reserved" in refused.refusal.detail
