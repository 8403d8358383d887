"""`contracts.dataset_lifecycle`: correcting the type of a published field."""

import msgspec
import pytest
from support.identifiers import resident

from contracts.access_modes import named_subjects
from contracts.catalogue import (
    ACCESS_LOG_DATASET,
    Dataset,
    Description,
    Field,
    Normalization,
    get_dataset,
    normalize_identifier,
    parse_description,
    parse_query,
    source_fields,
)
from contracts.row_filters import RowCondition
from contracts.services import Operation, Service
from ledger.codec import encode
from ledger.records import Record
from node.gateway.exchange.provider.subject_collector import SubjectCollector
from unit.contracts.harness import DATASET, PROVIDER, Scenario, description, offer

ADULTS = (RowCondition("insured", ">=", ("18",)),)


def write(
    scenario: Scenario, verb: str, name: str = DATASET, steps: Normalization = (), **types: str
) -> Record:
    parsed = parse_description(description(**types))
    document = encode(msgspec.structs.replace(parsed, normalization=steps))
    return scenario.sign(PROVIDER, f"dataset.{verb}", offer(name), document=document)


def stored(scenario: Scenario, name: str = DATASET) -> Dataset:
    dataset = get_dataset(scenario.state, PROVIDER, name)
    assert dataset is not None
    return dataset


def test_type_is_corrected_in_a_new_version_under_the_same_grant(scenario: Scenario) -> None:
    scenario.accept(write(scenario, "change", insured="boolean"))
    assert (stored(scenario).version, dict(stored(scenario).fields)["insured"]) == (2, "boolean")
    scenario.accept(scenario.receipts())


def test_identifiers_corrected_to_text_keep_their_tags(scenario: Scenario) -> None:
    scenario.accept(write(scenario, "publish", "numbered", person="integer"))
    grant = scenario.grant(scenario.add_grant(dataset="numbered"))
    assert scenario.codes(write(scenario, "change", "numbered")) == ["incompatible-change"]
    scenario.accept(write(scenario, "change", "numbered", ("unpad",)))

    fields = source_fields(stored(scenario, "numbered"))
    query = parse_query(b'{"where": {"person": "0123"}}', fields, published=fields)
    assert query.conditions[0].value == "0123", "the source is asked for the zero"
    in_access_log = normalize_identifier("0123", grant.normalization)
    assert named_subjects(query) == {in_access_log} == {"123"}
    person = [field for field in fields if field.is_subject]
    collector = SubjectCollector(person, query, "lookup", {"person": frozenset({"person"})})
    assert list(collector.collect([("0123",)])) == [("0123",)]
    assert set(collector.subjects) == {in_access_log}
    assert scenario.codes(write(scenario, "change", "numbered")) == ["incompatible-change"]


@pytest.mark.parametrize(("steps", "kind"), [((), "integer"), (("unpad",), "text")])
def test_type_correction_that_would_change_tags_is_refused(
    scenario: Scenario, steps: Normalization, kind: str
) -> None:
    change = write(scenario, "change", steps=steps, person=kind)
    assert scenario.codes(change) == ["incompatible-change"]


def test_new_dataset_cannot_declare_unpad(scenario: Scenario) -> None:
    assert scenario.codes(write(scenario, "publish", "other", ("unpad",))) == ["invalid-dataset"]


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


def test_identifier_is_in_nfc_after_its_case_has_changed() -> None:
    """Otherwise its tag, which is derived from the NFC form, would not be in the access log."""
    assert normalize_identifier("i\u0307-1", ("uppercase",)) == "\u0130-1"
    assert normalize_identifier("J\u030c-1", ("lowercase",)) == "\u01f0-1"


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
