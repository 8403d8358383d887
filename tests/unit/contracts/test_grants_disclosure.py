"""A grant's disclosure: the exchanges that persons see, and from when on."""

import msgspec
import pytest

from contracts.membership import ChangeSetting
from contracts.usage_index import is_disclosed
from unit.contracts.acts import amendment, deferral, deferred
from unit.contracts.council import Council
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, Stage


def test_a_deferral_ends_by_itself_and_never_for_an_earlier_index(stage: Stage) -> None:
    grant_id = deferred(stage)
    ends_ms = stage.grant(grant_id).disclosed_from_ms
    assert not is_disclosed(stage.grant(grant_id), ends_ms - 1)
    assert is_disclosed(stage.grant(grant_id), ends_ms)
    assert is_disclosed(stage.grant(), 0)


@pytest.mark.parametrize("days", [1, 5], ids=["earlier", "later"])
def test_a_decider_moves_the_end_with_a_reason(stage: Stage, days: int) -> None:
    grant_id = deferred(stage, days=3)
    before = stage.grant(grant_id)
    moved = deferral(stage, grant_id, days=days)
    stage.accept(moved)
    known = stage.grant(grant_id)
    assert known.deferral is not None
    assert known.deferral.reason == "a witness is still to be heard"
    assert known.deferral.event.department == PROVIDER
    assert (known.disclosed_from_ms < before.disclosed_from_ms) == (days == 1)
    assert known.request == before.request
    assert known.events.count == before.events.count + 1


def test_one_decider_hides_no_exchange_for_longer_than_the_setting(stage: Stage) -> None:
    grant_id = deferred(stage, days=366)
    stage.execute(time_ms=stage.time_ms + 365 * DAY_MS)
    assert stage.codes(deferral(stage, grant_id, days=366)) == ["invalid-disclosure"]
    known = stage.grant(grant_id)
    assert known.deferral is None


def test_an_end_may_come_earlier_also_if_the_setting_is_shorter_now() -> None:
    council = Council()
    grant_id = deferred(council, days=300)
    council.decide_to(ChangeSetting("deferral-max-ms", DAY_MS))
    council.execute(time_ms=council.time_ms + 100 * DAY_MS)
    assert council.codes(deferral(council, grant_id, days=250)) == ["invalid-disclosure"]
    council.accept(deferral(council, grant_id, days=10))


def test_a_renewal_keeps_the_disclosure_also_when_the_deferral_was_moved(stage: Stage) -> None:
    grant_id = deferred(stage)
    stage.accept(deferral(stage, grant_id))
    ends_ms = stage.grant(grant_id).disclosed_from_ms
    kept = stage.grant(grant_id).request
    again = amendment(
        stage,
        grant_id=grant_id,
        valid_until_ms=kept.valid_until_ms + DAY_MS,
        disclosure=kept.disclosure,
        deferred_until_ms=kept.deferred_until_ms,
    )
    stage.accept(again, stage.reply(PROVIDER, "approve", grant_id, version=2))
    renewed = stage.grant(grant_id)
    assert renewed.version == 2
    assert renewed.disclosed_from_ms == ends_ms


def test_a_part_is_approved_with_the_disclosure_that_was_requested(stage: Stage) -> None:
    until_ms = stage.time_ms + DAY_MS
    grant_id = stage.requested(disclosure="deferred", deferred_until_ms=until_ms)
    stage.accept(stage.approve_part(PROVIDER, grant_id, fields=("person",)))
    allowed = stage.grant(grant_id).request
    assert (allowed.fields, allowed.disclosure) == (("person",), "deferred")
    assert allowed.deferred_until_ms == until_ms


def test_a_grant_for_comparisons_is_folded(stage: Stage) -> None:
    known = stage.grant(stage.granted(disclosure="folded"))
    assert (known.request.disclosure, known.disclosed_from_ms) == ("folded", 0)
    open_one = msgspec.structs.replace(known.request, disclosure="open")
    assert stage.codes(stage.sign(CONSUMER, "grant.request", open_one)) == []
