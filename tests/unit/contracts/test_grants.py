"""Grants: who may take them from one state to the next, and when they let an exchange through."""

import pytest
from msgspec import structs
from support.factories import START_MS

from contracts.catalogue import FIELDS_MAX
from contracts.grants import (
    Deferral,
    Grant,
    GrantEvent,
    PendingVersion,
    Suspension,
    check_grant_valid,
    check_limits,
    get_grant,
    parse_grant,
)
from contracts.limits import Counts
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.tree import EMPTY_LIST, ListHead
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PEOPLE,
    PROVIDER,
    Stage,
    description,
    offer,
    token,
    wanted,
)


def test_a_request_leaves_a_grant_with_the_records_id_on_both_lists(stage: Stage) -> None:
    record = stage.sign(CONSUMER, "grant.request", wanted(), actor="clerk-7")
    stage.accept(record)
    known = stage.grant(record.record_id)
    asked = GrantEvent(stage.tip.height, stage.tip.time_ms, CONSUMER, "clerk-7")
    waits = PendingVersion(1, None, "conditional", (), "received", (), asked, stage.tip.time_ms)
    assert known == Grant(
        grant_id=record.record_id,
        consumer=CONSUMER,
        request=wanted(),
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
    )
    assert known.latest_request == wanted()
    where = f"{PROVIDER}/{PEOPLE}".encode()
    both = [stage.grant_id, record.record_id]
    assert stage.lists[b"list/grants/" + where] == both
    assert stage.lists[b"list/held/" + CONSUMER.encode() + b"/" + where] == both


def test_a_decision_leaves_who_where_and_why(stage: Stage) -> None:
    approved = stage.grant()
    stage.accept(stage.decide(PROVIDER, "revoke"))
    revoked = stage.grant()
    assert (approved.reason, revoked.reason) == ("", "as agreed")
    assert revoked.decided == GrantEvent(stage.tip.height, stage.tip.time_ms, PROVIDER, "tester")
    assert approved.decided.height < revoked.decided.height
    assert revoked.requested == approved.requested
    assert revoked.requested.department == CONSUMER


def test_an_unknown_grant_is_none_and_a_damaged_one_is_malformed(stage: Stage) -> None:
    assert get_grant(stage.state, token("none")) is None
    with pytest.raises(Malformed, match="grant"):
        parse_grant(b"\xc1")


def test_a_request_may_name_every_field_of_the_widest_dataset(stage: Stage) -> None:
    """And its grant can be read in its largest state, which every later record needs."""
    fields = tuple(f"residence_{number:03}_{'x' * 8}" for number in range(FIELDS_MAX))
    asked = wanted(fields=fields, description="城" * 300, legal_reference="法" * 300)
    assert bytes(stage.sign(CONSUMER, "grant.request", asked).header.body) == encode(asked)
    full = structs.replace(asked, fields=tuple(f"{each}{'x' * 5}" for each in fields))
    with pytest.raises(Malformed, match="at most 8272 allowed"):
        stage.sign(CONSUMER, "grant.request", full)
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
        pending=PendingVersion(
            2**62, full, "conditional", deciders, "in-review", deciders, act, 2**62, full
        ),
        emergency=None,
        deferral=Deferral(2**62, "因" * 500, act),
        also_suspended=(Suspension("因" * 500, act),) * 8,
        events=head,
        receipts=head,
        original_request=full,
    )
    assert parse_grant(encode(largest)) == largest


@pytest.mark.parametrize("which", ["events", "receipts"])
def test_a_grants_list_heads_have_a_hash_for_each_set_bit(stage: Stage, which: str) -> None:
    wrong = structs.replace(stage.grant(), **{which: ListHead(3, (bytes(32),))})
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
def test_a_grant_holds_from_its_start_until_just_before_its_end(
    stage: Stage, time_ms: int, code: str | None
) -> None:
    refusal = check_grant_valid(stage.state, stage.grant(), time_ms=time_ms)
    assert (None if refusal is None else refusal.code) == code


def test_a_receipt_in_a_block_at_the_very_end_of_the_validity_is_refused(stage: Stage) -> None:
    ends = START_MS + 60_000
    first = stage.granted(valid_until_ms=ends)
    before, after = stage.receipts(grant_id=first), stage.receipts(grant_id=first)
    assert stage.codes(before, time_ms=ends - 1) == []
    assert stage.codes(after, time_ms=ends) == ["grant-expired"]


def test_a_grant_on_a_dataset_that_the_state_lacks_lets_nothing_through(stage: Stage) -> None:
    refusal = check_grant_valid({}, stage.grant(), time_ms=START_MS)
    assert refusal is not None
    assert refusal.code == "dataset-withdrawn"


def test_no_limit_means_no_limit(stage: Stage) -> None:
    known = stage.grant(stage.granted(exchanges_max=0, rows_max=0))
    assert check_limits(known, Counts(10**9, 10**9, 10**9), time_ms=START_MS) is None


def test_limits_are_inclusive(stage: Stage) -> None:
    known = stage.grant()
    assert check_limits(known, Counts(5, 50), time_ms=START_MS) is None
    for exchanges, rows, code in ((6, 50, "exchanges-exhausted"), (5, 51, "rows-exhausted")):
        refusal = check_limits(known, Counts(exchanges, rows), time_ms=START_MS)
        assert refusal is not None
        assert refusal.code == code


@pytest.mark.parametrize("sharing", ["open", "conditional"])
def test_a_grant_may_be_requested_of_what_is_shared(stage: Stage, sharing: str) -> None:
    stage.accept(stage.publish("pupils", sharing=sharing))
    assert stage.grant(stage.requested(dataset="pupils")).status == "requested"


def test_a_validity_may_be_as_long_as_the_setting_and_lie_in_the_future(stage: Stage) -> None:
    longest_ms = 5 * 366 * DAY_MS
    starts = START_MS + DAY_MS
    stage.requested(valid_from_ms=starts, valid_until_ms=starts + longest_ms)
    beyond = wanted(valid_from_ms=starts, valid_until_ms=starts + longest_ms + 1)
    assert stage.codes(stage.sign(CONSUMER, "grant.request", beyond)) == ["invalid-validity"]


def test_a_validity_that_has_a_millisecond_left_is_accepted(stage: Stage) -> None:
    ends = stage.time_ms + 1_001
    assert stage.codes(stage.sign(CONSUMER, "grant.request", wanted(valid_until_ms=ends))) == []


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
def test_the_detail_of_a_wrong_validity_names_the_cause_and_its_times(
    stage: Stage, starts: int, ends: int, detail: str
) -> None:
    days = {"valid_from_ms": starts, "valid_until_ms": ends}
    asked = wanted(**{name: START_MS + day * DAY_MS for name, day in days.items()})
    (refused,) = stage.execute(stage.sign(CONSUMER, "grant.request", asked)).refused
    assert refused.refusal.detail.startswith(detail)


def test_a_closed_dataset_keeps_the_grants_it_has(stage: Stage) -> None:
    body = offer(sharing="closed")
    stage.accept(stage.sign(PROVIDER, "dataset.change", body, document=description()))
    assert stage.codes(stage.sign(CONSUMER, "grant.request", wanted())) == ["not-shared"]
    stage.accept(stage.receipts())
