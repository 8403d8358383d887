"""Tests for the state written by publishing, changing and withdrawing a dataset."""

from hashlib import sha256

import pytest

from contracts.catalogue import FIELDS_MAX, DatasetWithdraw, get_dataset, parse_description
from contracts.dataset_lifecycle import publish
from contracts.state import Context, Overlay
from ledger.errors import Malformed
from ledger.records import Record
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    FIELDS,
    PROVIDER,
    THIRD_PARTY,
    Ledger,
    Scenario,
    description,
    offer,
)


def change(scenario: Scenario, document: bytes, *, sharing: str = "conditional") -> Record:
    body = offer(sharing=sharing)
    return scenario.sign(PROVIDER, "dataset.change", body, document=document)


def test_publication_stores_offer_fields_and_document_digest(
    ledger: Ledger,
) -> None:
    document = description(insured="boolean")
    ledger.accept(ledger.sign(PROVIDER, "dataset.publish", offer(), document=document))
    known = get_dataset(ledger.state, PROVIDER, DATASET)
    assert known is not None
    assert (known.publisher, known.offer, known.title) == (PROVIDER, offer(), "Residents")
    assert known.document == sha256(document).digest()
    assert (known.version, known.status, known.changed_height) == (1, "offered", 1)
    assert known.subject_field == "person"
    assert [name for name, _ in known.fields] == list(FIELDS)
    assert dict(known.fields)["insured"] == "boolean" and "income" not in dict(known.fields)


def test_unpublished_dataset_is_not_found(ledger: Ledger) -> None:
    assert get_dataset(ledger.state, PROVIDER, DATASET) is None


def test_two_departments_may_use_same_dataset_name(ledger: Ledger) -> None:
    for department in (PROVIDER, THIRD_PARTY):
        document = description()
        ledger.accept(ledger.sign(department, "dataset.publish", offer(), document=document))
    assert get_dataset(ledger.state, PROVIDER, DATASET) != get_dataset(
        ledger.state, THIRD_PARTY, DATASET
    )


def test_change_may_add_and_reorder_fields_and_replace_offer(scenario: Scenario) -> None:
    more = description(("person", "income", "insured", "district"), income="decimal")
    scenario.accept(change(scenario, more, sharing="open"))
    known = get_dataset(scenario.state, PROVIDER, DATASET)
    assert known is not None
    assert (known.version, known.changed_height) == (2, scenario.tip.height)
    assert dict(known.fields)["income"] == "decimal"
    assert known.offer.sharing == "open"


def test_dataset_without_subject_field_cannot_gain_one(ledger: Ledger) -> None:
    nobody = description(("line",), subject=None)
    trips = offer("trips", classification="public")
    ledger.accept(ledger.sign("transport", "dataset.publish", trips, document=nobody))
    someone = description(("line",), subject="line")
    record = ledger.sign("transport", "dataset.change", trips, document=someone)
    assert ledger.codes(record) == ["incompatible-change"]


def test_withdrawal_retains_dataset_and_stops_its_grants(scenario: Scenario) -> None:
    before = get_dataset(scenario.state, PROVIDER, DATASET)
    assert before is not None
    withdrawal = scenario.sign(PROVIDER, "dataset.withdraw", DatasetWithdraw(DATASET, "superseded"))
    assert scenario.codes(withdrawal, scenario.receipts()) == ["dataset-withdrawn"]
    after = get_dataset(scenario.state, PROVIDER, DATASET)
    assert after is not None
    assert (after.status, after.changed_height) == ("withdrawn", scenario.tip.height)
    assert (after.fields, after.document, after.version) == (
        before.fields,
        before.document,
        before.version,
    )
    assert scenario.grant().status == "approved"


def test_field_count_is_limited(ledger: Ledger) -> None:
    most = tuple(f"field_{number}" for number in range(FIELDS_MAX))
    for name, names, codes in (
        ("most", most, []),
        ("more", (*most, "one"), ["invalid-dataset"]),
    ):
        document = description(names, subject=None)
        body = offer(name, classification="public")
        record = ledger.sign(CONSUMER, "dataset.publish", body, document=document)
        assert ledger.codes(record) == codes


@pytest.mark.parametrize("name", ["", "1st", "Name", "a-b", "a" * 64, "ä"])
def test_field_name_must_be_portable_identifier(ledger: Ledger, name: str) -> None:
    with pytest.raises(Malformed):
        parse_description(description((name,), subject=None))


def test_non_canonical_description_is_refused(ledger: Ledger) -> None:
    document = description()
    assert document[:1] == b"\x9b"
    second = b"\xdc\x00\x0b" + document[1:]
    record = ledger.sign(PROVIDER, "dataset.publish", offer(), document=second)
    assert ledger.codes(record) == ["invalid-dataset"]


def test_publication_without_document_is_refused(ledger: Ledger) -> None:
    context = Context(
        ledger_id=ledger.city.ledger_id,
        voters=ledger.tip.voters,
        state=Overlay(ledger.state),
        department=PROVIDER,
        actor="clerk",
        record_id=bytes(32),
        created_ms=1,
        time_ms=1,
        height=1,
        rules=1,
        document=None,
        items=0,
    )
    refusal = publish(context, offer())
    assert refusal is not None
    assert refusal.code == "invalid-dataset"
    assert (context.state.writes, context.state.items) == ({}, [])


def test_lookup_of_a_non_ascii_name_finds_nothing() -> None:
    """Web pages look up names from URLs, and must respond with 404."""
    state: dict[bytes, bytes] = {}
    assert get_dataset(state, "é", "居民") is None
