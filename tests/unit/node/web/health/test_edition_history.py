"""`edition_history`: which of two nodes has a stale edition."""

import random

import pytest

from node.gateway.sources.digests import UNREADABLE, Reading
from node.web.health.edition_history import (
    EDITIONS_KEPT,
    RECENT_MS,
    History,
    Staleness,
    evaluate_staleness,
)
from node.web.health.siblings import GRACE_S

GRACE_MS = 60_000


def build_history(changes: str, now_s: int) -> History:
    """Read a file at each change, written like `a@0 b@100`, and again at `now_s`."""
    history = History()
    for digest, time_s in (each.split("@") for each in changes.split()):
        history = history.record(Reading(digest, 0, 1000 * int(time_s)))
    return history.record(Reading(digest, 0, 1000 * now_s))


def evaluate(own: History, other: History, started_s: int = -1) -> Staleness | None:
    return evaluate_staleness(own, other, grace_ms=GRACE_MS, started_ms=1000 * started_s)


def repeat_changes(prefix: str, times_s: range) -> str:
    return " ".join(f"{prefix}{time_s}@{time_s}" for time_s in times_s)


CASES = {
    "equal": ("a@0 b@100", "a@0 b@150", 999, None, None),
    "being copied": ("a@0 b@100", "a@0", 159, None, None),
    "not copied": ("a@0 b@100", "a@0", 160, None, "older"),
    "changed soon after the start": ("a@0 b@1", "a@2", 61, None, "older"),
    "changed repeatedly": ("a@0 b@100 c@130 d@159", "a@0", 160, None, "older"),
    "changed all the time": (repeat_changes("a", range(900)), "a0@0", 900, None, "older"),
    "rolled back": ("a@0 b@100 a@120", "a@0 b@105", 180, None, "older"),
    "late copy": ("a@0 b@100 c@200", "a@0 b@500", 500, None, "older"),
    "copy that is slightly behind": ("a@0 b@100 c@200", "a@0 b@210", 259, None, None),
    "new node with an old file": ("a@0 b@100", "a@500", 500, None, "older"),
    "overtaken by the stale node": ("a@0 c@500", "a@0 b@100", 560, None, "older"),
    "different changes at once": ("a@0 b@100", "a@0 c@110", 170, "conflicting", "conflicting"),
    "different changes being copied": ("a@0 b@100", "a@0 c@110", 169, None, None),
    "different from the start": ("a@0", "b@500", 560, "conflicting", "conflicting"),
    "new node with an unknown file": ("a@0 b@100", "c@500", 560, "conflicting", "conflicting"),
    "unreadable": (f"a@0 {UNREADABLE}@100", "a@0", 999, None, None),
    "never readable": (f"{UNREADABLE}@0", "a@0 b@100", 999, None, None),
    "unreadable after a change": (f"a@0 b@100 {UNREADABLE}@110", "a@0", 160, None, "older"),
    "old file returns": ("a@0 b@100", f"a@0 {UNREADABLE}@200 a@300", 300, None, "older"),
    "both busy": (
        repeat_changes("a", range(0, 900, 5)),
        repeat_changes("b", range(2, 900, 5)),
        900,
        None,
        None,
    ),
    "one stops being busy": (
        repeat_changes("a", range(0, 900, 5)),
        repeat_changes("b", range(2, 830, 5)),
        900,
        None,
        "older",
    ),
    "early edition recurs": (
        f"a@0 b@9 {repeat_changes('c', range(100, 9000, 100))} a@9000",
        "a@0 b@10",
        9000,
        None,
        "older",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_only_the_older_edition_is_stale_unless_neither_node_can_tell(name: str) -> None:
    first_changes, second_changes, now_s, *expected = CASES[name]
    first, second = build_history(first_changes, now_s), build_history(second_changes, now_s)
    assert [evaluate(first, second), evaluate(second, first)] == expected


@pytest.mark.parametrize("seed", range(5))
def test_two_nodes_never_keep_serving_different_editions(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(200):
        histories = []
        for parity in (0, 1):
            times_s = sorted(chance.sample(range(parity, 2000, 2), chance.randint(1, 40)))
            changes = " ".join(f"{chance.randrange(12)}@{time_s}" for time_s in times_s)
            histories.append(build_history(changes, 2060))
        first, second = histories
        verdicts = {evaluate(first, second), evaluate(second, first)}
        if first.digest != second.digest:
            assert verdicts in ({None, "older"}, {"conflicting"})


@pytest.mark.parametrize(("other", "expected"), [("a@0 b@100", "older"), ("b@100", "conflicting")])
def test_change_before_the_start_has_no_grace_period(other: str, expected: Staleness) -> None:
    assert evaluate(build_history("a@90", 101), build_history(other, 101), 101) == expected


def test_change_is_no_conflict_with_a_node_that_went_down_before_its_copy() -> None:
    assert evaluate(build_history("a@0 c@110", 999), build_history("a@0 b@100", 105)) is None


def test_file_that_has_not_been_read_since_it_changed_is_not_stale() -> None:
    assert evaluate(build_history("a@0", 105), build_history("a@0 b@100", 999)) is None


@pytest.mark.parametrize(("changed_ms", "expected_ms"), [(150, 150), (50, 200), (999, 200)])
def test_edition_is_dated_by_its_file_only_if_that_is_plausible(
    changed_ms: int, expected_ms: int
) -> None:
    history = History().record(Reading("a", 0, 100)).record(Reading("b", changed_ms, 200))
    assert history.editions[-1].since_ms == expected_ms


def test_history_is_bounded_but_covers_the_grace_period() -> None:
    history = build_history(repeat_changes("a", range(0, 9000, 100)), 9000)
    assert len(history.editions) == EDITIONS_KEPT
    assert RECENT_MS > 1000 * GRACE_S
