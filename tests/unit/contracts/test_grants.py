"""Tests for stored grants, their validity period and their limits."""

import pytest
from msgspec import structs
from support.factories import START_MS

from contracts.catalogue import FIELDS_MAX
from contracts.grants import (
    Deferral,
    Expiry,
    Grant,
    GrantEvent,
    LegalHold,
    PendingVersion,
    Suspension,
    TagEpoch,
    find_grant_refusal,
    find_limit_refusal,
    get_grant,
    parse_grant,
)
from contracts.limits import Counts
from contracts.subjects import EPOCHS_MAX
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.tree import EMPTY_LIST, ListHead
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    DAY_MS,
    PROVIDER,
    Scenario,
    description,
    fake_id,
    grant_request,
    offer,
)


def test_request_creates_grant_with_record_id_on_both_lists(scenario: Scenario) -> None:
    record = scenario.sign(CONSUMER, "grant.request", grant_request(), actor="clerk-7")
    scenario.accept(record)
    known = scenario.grant(record.record_id)
    asked = GrantEvent(scenario.tip.height, scenario.tip.time_ms, CONSUMER, "clerk-7")
    waits = PendingVersion(1, None, "conditional", "received", (), asked, scenario.tip.time_ms)
    assert known == Grant(
        grant_id=record.record_id,
        consumer=CONSUMER,
        request=grant_request(),
        version=1,
        versions=1,
        co_approvers=(),
        status="requested",
        reason="",
        requested=asked,
        decided=asked,
        pending=waits,
        emergency=None,
        events=EMPTY_LIST.append([record.record_id]),
        coverage="full",
    )
    assert known.latest_request == grant_request()
    where = f"{PROVIDER}/{DATASET}".encode()
    both = [scenario.grant_id, record.record_id]
    assert scenario.lists[b"list/grants/" + where] == both
    assert scenario.lists[b"list/held/" + CONSUMER.encode() + b"/" + where] == both


def test_decision_stores_author_position_and_reason(scenario: Scenario) -> None:
    approved = scenario.grant()
    scenario.accept(scenario.decide(PROVIDER, "revoke"))
    revoked = scenario.grant()
    assert (approved.reason, revoked.reason) == ("", "as agreed")
    assert revoked.decided == GrantEvent(
        scenario.tip.height, scenario.tip.time_ms, PROVIDER, "tester"
    )
    assert approved.decided.height < revoked.decided.height
    assert revoked.requested == approved.requested
    assert revoked.requested.department == CONSUMER


def test_unknown_grant_is_none_and_corrupt_grant_is_malformed(scenario: Scenario) -> None:
    assert get_grant(scenario.state, fake_id("none")) is None
    with pytest.raises(Malformed, match="grant"):
        parse_grant(b"\xc1")


def test_request_may_list_all_fields_of_largest_dataset(scenario: Scenario) -> None:
    """The grant must also decode at its maximum size, because every later record reads it."""
    fields = tuple(f"residence_{number:03}_{'x' * 8}" for number in range(FIELDS_MAX))
    asked = grant_request(fields=fields, description="城" * 300, legal_reference="法" * 300)
    assert bytes(scenario.sign(CONSUMER, "grant.request", asked).header.body) == encode(asked)
    full = structs.replace(asked, fields=tuple(f"{each}{'x' * 5}" for each in fields))
    with pytest.raises(Malformed, match="at most 8192 are allowed; shorten"):
        scenario.sign(CONSUMER, "grant.request", full)
    act = GrantEvent(2**62, 2**62, "d" * 64, "人" * 128)
    deciders = tuple(f"{number}{'d' * 63}" for number in range(9))
    head = ListHead(2**63 - 1, (bytes(32),) * 63)
    largest = Grant(
        grant_id=bytes(32),
        consumer="d" * 64,
        request=full,
        version=2**62,
        versions=2**62,
        co_approvers=deciders,
        status="suspended",
        reason="因" * 500,
        requested=act,
        decided=act,
        pending=PendingVersion(2**62, full, "conditional", "in-review", deciders, act, 2**62, full),
        emergency=None,
        deferral=Deferral(2**62, "因" * 500, act),
        also_suspended=(Suspension("因" * 500, act),) * 8,
        events=head,
        receipts=head,
        original_request=full,
        tag_epochs=(TagEpoch(2**62, 2**62),) * EPOCHS_MAX,
        expiry=Expiry(2**62, 2**62, 2**62, act),
        holds=(LegalHold("因" * 500, act),) * 2,
    )
    assert parse_grant(encode(largest)) == largest


@pytest.mark.parametrize("which", ["events", "receipts"])
def test_grant_list_heads_have_one_hash_per_set_bit(scenario: Scenario, which: str) -> None:
    wrong = structs.replace(scenario.grant(), **{which: ListHead(3, (bytes(32),))})
    with pytest.raises(Malformed, match="one hash per set bit"):
        parse_grant(encode(wrong))


@pytest.mark.parametrize(
    ("time_ms", "code"),
    [
        (START_MS - 1, "grant-not-started"),
        (START_MS, None),
        (START_MS + DAY_MS - 1, None),
        (START_MS + DAY_MS, "grant-expired"),
    ],
)
def test_validity_includes_start_and_excludes_end(
    scenario: Scenario, time_ms: int, code: str | None
) -> None:
    refusal = find_grant_refusal(scenario.state, scenario.grant(), time_ms=time_ms)
    assert (None if refusal is None else refusal.code) == code


def test_receipt_at_exact_end_of_validity_is_refused(scenario: Scenario) -> None:
    ends = START_MS + 60_000
    first = scenario.add_grant(valid_until_ms=ends)
    before, after = scenario.receipts(grant_id=first), scenario.receipts(grant_id=first)
    assert scenario.codes(before, time_ms=ends - 1) == []
    assert scenario.codes(after, time_ms=ends) == ["grant-expired"]


def test_grant_on_missing_dataset_allows_no_exchange(scenario: Scenario) -> None:
    refusal = find_grant_refusal({}, scenario.grant(), time_ms=START_MS)
    assert refusal is not None
    assert refusal.code == "dataset-withdrawn"


def test_unset_limits_are_unlimited(scenario: Scenario) -> None:
    known = scenario.grant(scenario.add_grant(exchanges_max=0, rows_max=0))
    assert find_limit_refusal(known, Counts(10**9, 10**9, 10**9), time_ms=START_MS) is None


def test_limits_are_inclusive(scenario: Scenario) -> None:
    known = scenario.grant()
    assert find_limit_refusal(known, Counts(5, 50), time_ms=START_MS) is None
    for exchanges, rows, code in ((6, 50, "exchanges-exhausted"), (1, 100, "rows-exhausted")):
        refusal = find_limit_refusal(known, Counts(exchanges, rows), time_ms=START_MS)
        assert refusal is not None
        assert refusal.code == code


@pytest.mark.parametrize("sharing", ["open", "conditional"])
def test_shared_dataset_may_be_requested(scenario: Scenario, sharing: str) -> None:
    scenario.accept(scenario.publish("pupils", sharing=sharing))
    assert scenario.grant(scenario.add_request(dataset="pupils")).status == "requested"


def test_validity_may_have_maximum_length_and_start_in_future(scenario: Scenario) -> None:
    longest_ms = 5 * 366 * DAY_MS
    starts = START_MS + DAY_MS
    scenario.add_request(valid_from_ms=starts, valid_until_ms=starts + longest_ms)
    beyond = grant_request(valid_from_ms=starts, valid_until_ms=starts + longest_ms + 1)
    assert scenario.codes(scenario.sign(CONSUMER, "grant.request", beyond)) == ["invalid-validity"]


def test_validity_with_one_millisecond_left_is_accepted(scenario: Scenario) -> None:
    ends = scenario.time_ms + 1_001
    assert (
        scenario.codes(scenario.sign(CONSUMER, "grant.request", grant_request(valid_until_ms=ends)))
        == []
    )


@pytest.mark.parametrize(
    ("starts", "ends", "detail"),
    [
        (
            2,
            1,
            "it ends at 2026-09-22 14:13:20 UTC, not after its start at 2026-09-23 ",
        ),
        (
            0,
            1_831,
            "it ends at 2031-09-26 14:13:20 UTC; if it starts at 2026-09-21 14:13:2",
        ),
        (-9, -2, "it expired at 2026-09-19 14:13:20 UTC; the current time is "),
        (0, 10**8, "it ends at 8641790000000000 ms; "),
    ],
)
def test_invalid_validity_detail_reports_cause_and_times(
    scenario: Scenario, starts: int, ends: int, detail: str
) -> None:
    days = {"valid_from_ms": starts, "valid_until_ms": ends}
    asked = grant_request(**{name: START_MS + day * DAY_MS for name, day in days.items()})
    (refused,) = scenario.execute(scenario.sign(CONSUMER, "grant.request", asked)).refused
    assert refused.refusal.detail.startswith(detail)


def test_closing_dataset_keeps_existing_grants(scenario: Scenario) -> None:
    body = offer(sharing="closed")
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", body, document=description()))
    assert scenario.codes(scenario.sign(CONSUMER, "grant.request", grant_request())) == [
        "not-shared"
    ]
    scenario.accept(scenario.receipts())
