"""`contracts.dataset_lifecycle`: removing a field from a table."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from contracts.catalogue import (
    REMOVED_FIELDS_MAX,
    Dataset,
    Description,
    Field,
    RemovedField,
    get_dataset,
)
from contracts.row_filters import RowCondition
from ledger.codec import encode
from ledger.records import Record
from unit.contracts.builders import amendment, emergency, publish_co_approved
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    description,
    grant_request,
    offer,
)

KEPT = ("district", "person")
INSURED = (RowCondition("insured", "=", ("yes",)),)

VEHICLES = Description(
    "Vehicles",
    "",
    (
        Field("person", "text", ""),
        Field("name", "text", ""),
        Field("plate", "text", "", "plate"),
        Field("colour", "text", "", "plate"),
        Field("changed", "date", ""),
    ),
    "person",
    (("person", "resident"), ("plate", "local")),
    change_field="changed",
)


def stored(scenario: Scenario, name: str = DATASET) -> Dataset:
    dataset = get_dataset(scenario.state, PROVIDER, name)
    assert dataset is not None
    return dataset


def keep(scenario: Scenario, names: tuple[str, ...] = KEPT, name: str = DATASET) -> Record:
    body = stored(scenario, name).offer
    return scenario.sign(PROVIDER, "dataset.change", body, document=description(names))


def publish_vehicles(scenario: Scenario) -> None:
    document = encode(VEHICLES)
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", offer("cars"), document=document))


def drop_from_vehicles(scenario: Scenario, name: str) -> Record:
    fields = tuple(field for field in VEHICLES.fields if field.name != name)
    document = encode(replace(VEHICLES, fields=fields))
    return scenario.sign(PROVIDER, "dataset.change", offer("cars"), document=document)


def test_unused_field_is_removed_and_other_grants_keep_working(scenario: Scenario) -> None:
    scenario.accept(keep(scenario))
    scenario.accept(keep(scenario))
    assert tuple(dict(stored(scenario).fields)) == KEPT
    last_description = sha256(description()).digest()
    assert stored(scenario).removed == (RemovedField("insured", None, last_description),)
    scenario.accept(scenario.receipts())
    assert scenario.codes(keep(scenario, ("insured", "person"))) == ["field-in-use"]


def test_removed_field_cannot_be_requested(scenario: Scenario) -> None:
    scenario.accept(keep(scenario))
    named = scenario.sign(CONSUMER, "grant.request", grant_request(fields=("insured",)))
    filtered = scenario.sign(CONSUMER, "grant.request", grant_request(row_filter=INSURED))
    assert scenario.codes(named, filtered) == ["unknown-field", "invalid-row-filter"]


@pytest.mark.parametrize("terms", [{"fields": ("insured",)}, {"row_filter": INSURED}])
def test_field_stays_until_its_grant_is_closed(
    scenario: Scenario, terms: dict[str, object]
) -> None:
    grant_id = scenario.add_request(**terms)
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id))
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    scenario.accept(scenario.decide(PROVIDER, "suspend", grant_id))
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    scenario.accept(keep(scenario))


def test_expired_grant_keeps_its_field_because_it_can_be_renewed(scenario: Scenario) -> None:
    grant_id = scenario.add_grant(fields=("insured",))
    scenario.time_ms += 2 * DAY_MS
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    scenario.accept(keep(scenario))


def test_pending_amendment_keeps_its_field(scenario: Scenario) -> None:
    scenario.accept(amendment(scenario, fields=("insured",)))
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    assert scenario.codes(keep(scenario, ("insured", "person"))) == ["field-in-use"]
    scenario.accept(scenario.reply(PROVIDER, "refuse", scenario.grant_id, 2))
    scenario.accept(keep(scenario))


def test_field_that_an_approval_withheld_can_be_removed(scenario: Scenario) -> None:
    grant_id = scenario.add_request(fields=("district", "insured"))
    scenario.accept(scenario.approve_part(PROVIDER, grant_id, fields=("district",)))
    scenario.accept(keep(scenario))


def test_filter_of_a_co_approver_keeps_its_field(scenario: Scenario) -> None:
    name = publish_co_approved(scenario)
    grant_id = scenario.add_request(dataset=name)
    scenario.accept(scenario.approve_part(THIRD_PARTY, grant_id, row_filter=INSURED))
    assert scenario.codes(keep(scenario, name=name)) == ["field-in-use"]


def test_provider_frees_the_field_of_an_unconfirmed_emergency(scenario: Scenario) -> None:
    started = emergency(scenario, fields=("insured",))
    scenario.accept(started)
    assert scenario.codes(keep(scenario)) == ["field-in-use"]
    refusal = scenario.reply(THIRD_PARTY, "refuse", started.record_id)
    assert scenario.codes(refusal) == ["not-the-provider"]
    scenario.accept(scenario.reply(PROVIDER, "refuse", started.record_id))
    scenario.accept(keep(scenario))


@pytest.mark.parametrize("name", ["person", "plate", "changed"])
def test_subject_fields_and_change_column_stay(scenario: Scenario, name: str) -> None:
    publish_vehicles(scenario)
    [refused] = scenario.execute(drop_from_vehicles(scenario, name)).refused
    assert refused.refusal.code == "incompatible-change"
    assert f"{name} is" in refused.refusal.detail and "cannot be removed" in refused.refusal.detail


def test_removal_does_not_overstate_the_coverage_of_an_amended_grant(scenario: Scenario) -> None:
    publish_vehicles(scenario)
    grant_id = scenario.add_grant(dataset="cars", fields=("colour", "name"))

    def narrow(version: int) -> None:
        scenario.accept(amendment(scenario, grant_id=grant_id, dataset="cars", fields=("name",)))
        scenario.accept(scenario.reply(PROVIDER, "approve", grant_id, version))

    narrow(2)
    scenario.accept(drop_from_vehicles(scenario, "colour"))
    narrow(3)
    assert scenario.grant(grant_id).coverage == "partial"


def test_number_of_removed_fields_is_limited(scenario: Scenario) -> None:
    names = [f"extra_{number}" for number in range(REMOVED_FIELDS_MAX)]
    for added in (names[:100], names[100:-1], names[-1:]):
        scenario.accept(keep(scenario, (*KEPT, *added)))
    assert len(stored(scenario).removed) == REMOVED_FIELDS_MAX
    assert scenario.codes(keep(scenario)) == ["incompatible-change"]
