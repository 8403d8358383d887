"""Indexes of uses on the ledger: who publishes them, and who counts them again."""

from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.usage_index import (
    get_index,
    get_latest_index,
    get_recounters,
    is_recount_settled,
    must_recount,
)
from unit.contracts.acts import indexed, recounted
from unit.contracts.council import Council
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, STRANGER, Stage, token
from unit.contracts.refused_by_governance import suspended


def test_an_index_stays_with_what_other_departments_count(stage: Stage) -> None:
    first = indexed(stage)
    until_ms = stage.time_ms - stage.time_ms % DAY_MS
    stage.accept(first, recounted(stage), recounted(stage, department=STRANGER, unopened=1))
    known = get_index(stage.state, PROVIDER, until_ms)
    assert known is not None
    assert (known.record_id, known.before_ms) == (first.record_id, 0)
    assert (known.confirmed, known.differing) == ((CONSUMER,), (STRANGER,))
    stage.execute(time_ms=until_ms + DAY_MS)
    stage.accept(indexed(stage, root=token("tree")))
    newest = get_latest_index(stage.state, PROVIDER)
    assert newest is not None
    assert (newest.index.until_ms, newest.before_ms) == (until_ms + DAY_MS, until_ms)
    assert get_index(stage.state, PROVIDER, until_ms) == known
    assert get_latest_index(stage.state, CONSUMER) is None


def test_a_suspended_provider_still_publishes_and_counts_no_others() -> None:
    council = suspended(Council(), PROVIDER)
    council.accept(indexed(council), recounted(council))
    assert PROVIDER not in get_recounters(council.state, CONSUMER, bytes(32))


def test_the_block_after_the_index_draws_who_counts_it_among_all_others() -> None:
    council = Council()
    others = set(council.names) - {PROVIDER}
    drawn = {get_recounters(council.state, PROVIDER, token(number))[0] for number in range(99)}
    assert drawn == others
    assert set(get_recounters(council.state, PROVIDER, bytes(32))) == others
    council.accept(council.key_add("health", host=PROVIDER))
    able = get_recounters(council.state, PROVIDER, bytes(32))
    assert set(able) == others - {"health"}, "its host could sign for it"


def test_a_portal_has_shown_people_their_tags_and_so_counts_after_all_others() -> None:
    council = Council()
    council.accept(council.publish(ACCESS_LOG_DATASET))
    council.requested(dataset=ACCESS_LOG_DATASET)
    last = {get_recounters(council.state, PROVIDER, token(number))[-1] for number in range(99)}
    assert last == {CONSUMER}


def test_once_an_index_is_confirmed_nobody_else_needs_its_tags() -> None:
    council = Council()
    until_ms = council.time_ms - council.time_ms % DAY_MS
    first, second, third = get_recounters(council.state, PROVIDER, bytes(32))[:3]

    def needing() -> list[str]:
        known = get_index(council.state, PROVIDER, until_ms)
        assert known is not None
        return [each for each in council.names if must_recount(known, each, (first, second))]

    council.accept(indexed(council))
    assert set(needing()) == {first, second}, "not before its turn"
    council.accept(recounted(council, department=first, unopened=1))
    assert set(needing()) == {first, second}, "who counts otherwise has to prove it"
    council.accept(recounted(council, department=second))
    assert needing() == [first]
    council.accept(recounted(council, department=third))
    assert needing() == [first]


def test_a_false_dispute_opens_no_tags() -> None:
    council = Council()
    until_ms = council.time_ms - council.time_ms % DAY_MS
    turns = get_recounters(council.state, PROVIDER, bytes(32))
    council.accept(indexed(council), recounted(council, department=turns[0]))
    council.accept(recounted(council, department=turns[1], unopened=1))
    known = get_index(council.state, PROVIDER, until_ms)
    assert known is not None and known.differing == (turns[1],)
    assert not any(must_recount(known, each, turns) for each in turns)


def test_a_friend_of_the_provider_spares_nobody_whose_turn_it_is() -> None:
    council = Council()
    until_ms = council.time_ms - council.time_ms % DAY_MS
    drawn = get_recounters(council.state, PROVIDER, bytes(32))
    first, second, third, friend = drawn[:4]

    def needed(department: str) -> bool:
        known = get_index(council.state, PROVIDER, until_ms)
        assert known is not None
        return not is_recount_settled(known, department, drawn[: drawn.index(department)])

    council.accept(indexed(council), recounted(council, department=friend))
    assert needed(first) and needed(second)
    council.accept(recounted(council, department=first, unopened=1))
    assert not needed(first)
    assert needed(second), "one department alone convinces nobody that an index is wrong"
    council.accept(recounted(council, department=second))
    assert not needed(third)
