"""Tests for exchange batches, the grant counters they update, and item and request formats."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.exchanges import (
    LINES_MAX,
    Acknowledgement,
    Denial,
    ExchangeRequest,
    Item,
    Receipts,
    SignedRequest,
    Void,
    find_items_mismatch,
    parse_item,
    parse_request,
    parse_signed_request,
)
from ledger.codec import encode
from ledger.errors import Malformed
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    PURPOSE,
    THIRD_PARTY,
    Scenario,
    fake_id,
    items_of,
    lines_of,
    receipt,
    receipt_lines,
)

COUNTER_MAX = 2**63 - 1

ITEMS: tuple[Item, ...] = (
    receipt(1),
    Acknowledgement(fake_id("exchange"), fake_id("record"), fake_id("asked"), fake_id("answered")),
    Void(fake_id("exchange"), fake_id("record"), 17, "the line broke"),
    Denial(fake_id("exchange"), CONSUMER, fake_id("asked"), "grant-revoked", 3),
)


def test_receipts_update_counters_and_list_of_each_grant(scenario: Scenario) -> None:
    other = scenario.add_grant()
    record = scenario.receipts_for(
        {scenario.grant_id: [receipt(1, rows=2), receipt(2, rows=3)], other: [receipt(3, rows=7)]}
    )
    scenario.accept(record)
    mine, its = scenario.grant(), scenario.grant(other)
    assert (mine.exchanges, mine.rows, mine.size_bytes) == (2, 5, 500)
    assert (its.exchanges, its.rows, its.size_bytes) == (1, 7, 700)
    for number, grant_id in enumerate(sorted([scenario.grant_id, other])):
        place = record.record_id + number.to_bytes(2, "big")
        assert scenario.lists[b"list/receipts/" + grant_id] == [place]


def test_empty_response_counts_as_exchange(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(rows=50), scenario.receipts(rows=0))
    assert (scenario.grant().exchanges, scenario.grant().rows) == (2, 50)


def test_acknowledgements_and_voids_cannot_exceed_receipts(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(3))
    scenario.accept(scenario.acknowledgements(2), scenario.acknowledgements(), scenario.voids(3))
    codes = scenario.codes(scenario.acknowledgements(), scenario.voids())
    assert codes == ["exceeds-receipts", "exceeds-receipts"]
    known = scenario.grant()
    assert (known.exchanges, known.acknowledged, known.voided) == (3, 3, 3)


def test_receipts_can_be_settled_after_grant_ends(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(2), scenario.decide(PROVIDER, "revoke"))
    scenario.accept(scenario.acknowledgements(), scenario.voids())
    known = scenario.grant()
    assert (known.status, known.acknowledged, known.voided) == ("revoked", 1, 1)


def test_void_does_not_restore_quota(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(5), scenario.voids(5))
    assert scenario.codes(scenario.receipts()) == ["exchanges-exhausted"]


def test_denials_are_counted_on_providers_grant(scenario: Scenario) -> None:
    scenario.accept(scenario.denials(3))
    assert scenario.grant().denied == 3


@pytest.mark.parametrize("department", [CONSUMER, THIRD_PARTY])
def test_denials_by_other_department_leave_grant_unchanged(
    scenario: Scenario, department: str
) -> None:
    assert scenario.accept(scenario.denials(department=department)).writes == {}


def test_denials_for_unknown_grant_are_accepted_without_state_change(
    scenario: Scenario,
) -> None:
    block = scenario.accept(scenario.denials(grant_id=fake_id("none")))
    assert len(block.accepted) == 1
    assert block.writes == {}


def test_line_item_count_is_bounded(scenario: Scenario) -> None:
    [line] = receipt_lines({scenario.grant_id: [receipt(1)]})
    for count in (0, 10_001):
        body = Receipts((msgspec.structs.replace(line, count=count),))
        items = items_of({scenario.grant_id: [receipt(1)]})
        record = scenario.sign(PROVIDER, "exchange.receipts", body, items=items)
        assert scenario.codes(record) == ["malformed-body"]


def test_batch_requires_at_least_one_line(scenario: Scenario) -> None:
    record = scenario.sign(PROVIDER, "exchange.receipts", Receipts(()), items=(b"item",))
    assert scenario.codes(record) == ["malformed-body"]


@given(st.lists(st.integers(1, 4), min_size=1, max_size=LINES_MAX), st.data())
def test_lines_match_only_their_own_items(counts: list[int], draw: st.DataObject) -> None:
    batches = {
        fake_id(number): [receipt(100 * number + place) for place in range(count)]
        for number, count in enumerate(counts)
    }
    lines, items = lines_of(batches), list(items_of(batches))
    assert find_items_mismatch(lines, items) is None
    place = draw.draw(st.integers(0, len(items) - 1))
    without = items[:place] + items[place + 1 :]
    changed = [*items[:place], items[place] + b"!", *items[place + 1 :]]
    for others in (without, changed, [*items, b"more"], []):
        assert find_items_mismatch(lines, others) is not None


def test_line_error_distinguishes_surplus_from_wrong_items() -> None:
    batches = {fake_id("g"): [receipt(1)]}
    lines, items = lines_of(batches), items_of(batches)
    assert (
        find_items_mismatch(lines, [*items, b"more"])
        == "more items are attached than the lines count"
    )
    fault = find_items_mismatch(lines, [b"other"])
    assert fault is not None
    assert fault.endswith("do not match their root")


@pytest.mark.parametrize("item", ITEMS, ids=lambda item: type(item).__name__)
def test_item_round_trips_and_has_one_encoding(item: Item) -> None:
    raw = encode(item)
    assert parse_item(raw) == item
    with pytest.raises(Malformed):
        parse_item(raw + b"\x00")
    with pytest.raises(Malformed):
        parse_item(b"\xdc\x00" + bytes([raw[0] & 0x0F]) + raw[1:])


@given(st.binary(max_size=200))
def test_arbitrary_bytes_parse_as_request_or_are_malformed(data: bytes) -> None:
    for parse in (parse_item, parse_request, parse_signed_request):
        with pytest.raises(Malformed):
            parse(data)


def test_request_and_signed_request_round_trip() -> None:
    request = ExchangeRequest(
        version=1,
        ledger_id=fake_id("ledger"),
        grant_id=fake_id("grant"),
        exchange_id=fake_id("exchange"),
        consumer=CONSUMER,
        actor=bytes(32),
        grant_version=1,
        purpose=PURPOSE,
        fields=("person",),
        query=b"{}",
        request_blinding=fake_id("blinding"),
        case=fake_id("case"),
        created_ms=1,
    )
    raw = encode(request)
    assert parse_request(raw) == request
    signed = SignedRequest(raw, fake_id("key"), 2 * fake_id("signature"))
    assert parse_signed_request(encode(signed)) == signed


@pytest.mark.parametrize("field", ["rows", "size_bytes"])
def test_receipts_cannot_overflow_grant_counters(field: str) -> None:
    scenario = Scenario()
    grant_id = scenario.add_grant(exchanges_max=0, rows_max=0)
    for number in range(3):
        batches = {grant_id: [receipt(number)]}
        [line] = receipt_lines(batches)
        body = Receipts((msgspec.structs.replace(line, **{field: COUNTER_MAX}),))
        scenario.execute(
            scenario.sign(PROVIDER, "exchange.receipts", body, items=items_of(batches))
        )
    assert getattr(scenario.grant(grant_id), field) <= COUNTER_MAX
    scenario.verify()


def test_externally_delivered_sensitive_dataset_accepts_receipts(
    scenario: Scenario,
) -> None:
    grant_id = scenario.add_sensitive_grant(delivery="external")
    scenario.accept(scenario.receipts(2, grant_id=grant_id))
    scenario.accept(scenario.acknowledgements(2, grant_id=grant_id))
    known = scenario.grant(grant_id)
    assert (known.exchanges, known.acknowledged) == (2, 2)
