"""Tests for publishing usage indexes and selecting the departments that recount them."""

from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.limits import Limits
from contracts.periods import (
    ReceiptCounts,
    get_cutoff_ms,
    get_next_cutoff_ms,
    get_period,
    get_receipt_counts,
    period_end_ms,
)
from contracts.usage_index import (
    RecountDraw,
    SubjectsIndex,
    get_index,
    get_latest_index,
    get_recounters,
    is_recount_settled,
    must_recount,
)
from unit.contracts.builders import add_access, calendar_adoption, index_record, recount_record
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    description,
    fake_id,
    offer,
)
from unit.contracts.refused_by_governance import with_suspended
from unit.contracts.refused_by_retention import expiry_record, wait_until_due


def test_index_is_stored_with_recount_results(scenario: Scenario) -> None:
    period = add_access(scenario)
    first = index_record(scenario)
    until_ms = scenario.time_ms - scenario.time_ms % DAY_MS
    scenario.accept(
        first,
        recount_record(scenario),
        recount_record(scenario, department=THIRD_PARTY, unopened=1),
    )
    known = get_index(scenario.state, PROVIDER, period, until_ms)
    assert known is not None
    assert known.before_ms == 0
    assert (known.confirmed, known.differing) == ((CONSUMER,), (THIRD_PARTY,))
    scenario.execute(time_ms=until_ms + DAY_MS)
    scenario.accept(index_record(scenario, root=fake_id("tree")))
    newest = get_latest_index(scenario.state, PROVIDER, period)
    assert newest is not None
    assert (newest.index.until_ms, newest.before_ms) == (until_ms + DAY_MS, until_ms)
    assert get_index(scenario.state, PROVIDER, period, until_ms) == known
    assert get_latest_index(scenario.state, CONSUMER, period) is None


def test_suspended_provider_publishes_but_does_not_recount() -> None:
    governance = GovernanceScenario()
    add_access(governance)
    with_suspended(governance, PROVIDER)
    governance.accept(index_record(governance), recount_record(governance))
    assert PROVIDER not in get_recounters(governance.state, CONSUMER, bytes(32))


def test_next_block_draws_recounters_from_other_departments() -> None:
    governance = GovernanceScenario()
    others = set(governance.names) - {PROVIDER}
    drawn = {get_recounters(governance.state, PROVIDER, fake_id(number))[0] for number in range(99)}
    assert drawn == others
    assert set(get_recounters(governance.state, PROVIDER, bytes(32))) == others
    governance.accept(governance.key_add("health", host=PROVIDER))
    able = get_recounters(governance.state, PROVIDER, bytes(32))
    assert set(able) == others - {"health"}, "its host could sign for it"


def test_portal_department_is_last_recounter() -> None:
    governance = GovernanceScenario()
    log, document = offer(ACCESS_LOG_DATASET), description(("part", "person"))
    governance.accept(governance.sign(PROVIDER, "dataset.publish", log, document=document))
    governance.add_request(dataset=ACCESS_LOG_DATASET, fields=("part", "person"))
    last = {get_recounters(governance.state, PROVIDER, fake_id(number))[-1] for number in range(99)}
    assert last == {CONSUMER}


def test_confirmed_index_needs_no_further_recount() -> None:
    governance = GovernanceScenario()
    period = add_access(governance)
    until_ms = governance.time_ms - governance.time_ms % DAY_MS
    first, second, third = get_recounters(governance.state, PROVIDER, bytes(32))[:3]

    def needing() -> list[str]:
        known = get_index(governance.state, PROVIDER, period, until_ms)
        assert known is not None
        return [each for each in governance.names if must_recount(known, each, (first, second))]

    governance.accept(index_record(governance))
    assert set(needing()) == {first, second}, "not before its turn"
    governance.accept(recount_record(governance, department=first, unopened=1))
    assert set(needing()) == {first, second}, "a disputing recounter must prove it"
    governance.accept(recount_record(governance, department=second))
    assert needing() == [first]
    governance.accept(recount_record(governance, department=third))
    assert needing() == [first]


def test_false_dispute_reveals_no_tags() -> None:
    governance = GovernanceScenario()
    period = add_access(governance)
    until_ms = governance.time_ms - governance.time_ms % DAY_MS
    turns = get_recounters(governance.state, PROVIDER, bytes(32))
    governance.accept(index_record(governance), recount_record(governance, department=turns[0]))
    governance.accept(recount_record(governance, department=turns[1], unopened=1))
    known = get_index(governance.state, PROVIDER, period, until_ms)
    assert known is not None and known.differing == (turns[1],)
    assert not any(must_recount(known, each, turns) for each in turns)


def test_out_of_order_confirmation_does_not_replace_drawn_recounters() -> None:
    governance = GovernanceScenario()
    period = add_access(governance)
    until_ms = governance.time_ms - governance.time_ms % DAY_MS
    drawn = get_recounters(governance.state, PROVIDER, bytes(32))
    first, second, third, friend = drawn[:4]

    def needed(department: str) -> bool:
        known = get_index(governance.state, PROVIDER, period, until_ms)
        assert known is not None
        return not is_recount_settled(known, department, drawn[: drawn.index(department)])

    governance.accept(index_record(governance), recount_record(governance, department=friend))
    assert needed(first) and needed(second)
    governance.accept(recount_record(governance, department=first, unopened=1))
    assert not needed(first)
    assert needed(second), "one dispute does not settle the recount"
    governance.accept(recount_record(governance, department=second))
    assert not needed(third)


def publish_at(scenario: Scenario, period: int, time_ms: int, root: bytes) -> RecountDraw:
    scenario.execute(time_ms=time_ms)
    scenario.accept(index_record(scenario, root=root))
    index = get_latest_index(scenario.state, PROVIDER, period)
    assert index is not None
    return index.draw


def test_one_draw_follows_a_period_and_another_closes_it() -> None:
    governance = GovernanceScenario()
    period = add_access(governance)
    end_ms = period_end_ms(governance.state, period)
    first = publish_at(governance, period, governance.time_ms, bytes(32))
    governance.accept(recount_record(governance))
    last_day = publish_at(governance, period, end_ms - 1, fake_id("grown"))
    assert (last_day.until_ms, last_day.height) == (first.until_ms, first.height)

    closing = publish_at(governance, period, end_ms + 400 * DAY_MS, fake_id("grown"))
    assert closing.height > first.height and closing.previous == (CONSUMER,)
    for number in range(20):
        order = get_recounters(governance.state, PROVIDER, fake_id(number), closing.previous)
        assert order[-1] == CONSUMER

    changed = publish_at(governance, period, governance.time_ms + DAY_MS, fake_id("after a loss"))
    assert changed.height > closing.height


def test_index_from_before_an_expiry_is_neither_published_nor_recounted(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts(grant_id=scenario.add_grant()))
    add_access(scenario)
    period = wait_until_due(scenario)
    unpublished = scenario.fork()
    scenario.accept(index_record(scenario), expiry_record(scenario, period))
    assert scenario.codes(recount_record(scenario, unopened=1)) == ["invalid-index"]
    unpublished.accept(expiry_record(unpublished, period))
    assert unpublished.codes(index_record(unpublished)) == ["invalid-index"]

    rebuilt = publish_at(scenario, period, scenario.time_ms + DAY_MS, bytes(32))
    assert rebuilt.height == scenario.tip.height
    scenario.accept(recount_record(scenario))


def test_new_index_keeps_the_height_since_which_a_recount_is_pending(scenario: Scenario) -> None:
    period = add_access(scenario)

    def publish() -> int:
        scenario.execute(time_ms=scenario.time_ms + DAY_MS)
        scenario.accept(index_record(scenario))
        state = get_latest_index(scenario.state, PROVIDER, period)
        assert state is not None
        return state.pending_height

    first = publish()
    assert publish() == publish() == first
    scenario.accept(recount_record(scenario))
    assert publish() > first


def test_dispute_of_a_confirmed_closed_index_stands_only_if_it_is_repeated() -> None:
    governance = GovernanceScenario()
    period = add_access(governance)
    end_ms = period_end_ms(governance.state, period)
    for time_ms in (end_ms, end_ms + DAY_MS):
        publish_at(governance, period, time_ms, bytes(32))
        dispute = recount_record(governance, department=THIRD_PARTY, unopened=1)
        governance.accept(recount_record(governance), dispute)
    governance.execute(time_ms=end_ms + 2 * DAY_MS)
    assert governance.codes(index_record(governance)) == ["invalid-index"]
    with_suspended(governance, THIRD_PARTY)
    governance.accept(index_record(governance))


def test_daily_cutoff_is_midnight_in_the_consortium_calendar() -> None:
    governance = GovernanceScenario()
    publication, adoption = calendar_adoption(governance)  # UTC+08:00
    governance.accept(publication)
    governance.pass_proposal(adoption)
    period = add_access(governance)
    cutoff_ms = get_cutoff_ms(governance.state, governance.time_ms)
    assert cutoff_ms % DAY_MS == 16 * 3_600_000
    retained = get_period(governance.state, PROVIDER, period)
    assert retained is not None and get_next_cutoff_ms(governance.state, retained) == cutoff_ms
    assert governance.codes(index_record(governance)) == ["invalid-index"], "midnight in UTC"
    body = SubjectsIndex(period, cutoff_ms, bytes(32), 0)
    governance.accept(governance.sign(PROVIDER, "subjects.index", body))


def test_receipts_are_counted_in_hundreds_up_to_each_index(scenario: Scenario) -> None:
    scenario.grant_id = scenario.add_grant(
        limits=Limits(), valid_until_ms=scenario.time_ms + 9 * DAY_MS
    )
    scenario.accept(scenario.receipts(70), scenario.receipts(160))
    period = add_access(scenario)
    scenario.accept(index_record(scenario), scenario.receipts(69))
    assert get_receipt_counts(scenario.state, PROVIDER, period) == ReceiptCounts(300, 200, 0)
    add_access(scenario)
    scenario.accept(index_record(scenario))
    assert get_receipt_counts(scenario.state, PROVIDER, period) == ReceiptCounts(300, 300, 200)
