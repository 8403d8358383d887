"""Tests for the generational cache and fair quotas in `ledger.quotas`."""

from ledger.quotas import (
    FairEvictionIndex,
    FairQuota,
    GenerationalCache,
    select_eviction,
    select_fairly,
)


def test_cache_retains_frequently_used_values_and_evicts_others() -> None:
    recent: GenerationalCache[int, str] = GenerationalCache(8)
    for number in range(100):
        recent.put(number, str(number))
        assert recent.get(0) == "0"
    found = [number for number in range(1, 100) if recent.get(number) is not None]
    assert found
    assert found[-1] == 99
    assert len(found) < 8


def test_cache_never_exceeds_limit() -> None:
    recent: GenerationalCache[int, str] = GenerationalCache(7)
    for number in range(50):
        recent.put(number % 9, str(number))
        recent.get((number * 3) % 9)
        assert len(recent._young) <= 3
        assert len(recent._old) <= 3


def test_cache_limits_the_total_size_of_its_entries() -> None:
    recent: GenerationalCache[bytes, int] = GenerationalCache(100, size_of=len)
    for size in range(1, 120):
        recent.put(bytes(size), size)
        assert recent.get(bytes(size)) == (size if size <= 50 else None)
        assert sum(map(len, (*recent._young, *recent._old))) <= 100


def test_cache_returns_latest_value_across_generations() -> None:
    recent: GenerationalCache[str, int] = GenerationalCache(4)
    recent.put("a", 1)
    recent.put("b", 1)
    recent.put("c", 1)
    assert recent.get("a") == 1
    recent.put("a", 2)
    assert recent.get("a") == 2


def test_fair_quota_always_leaves_capacity_for_new_owner() -> None:
    shares: FairQuota[str] = FairQuota(90)
    assert sum(shares.acquire("a") for _ in range(90)) == 45
    assert sum(shares.acquire("b") for _ in range(90)) == 23
    assert shares.has_capacity("c") and shares.acquire("c", 22) and not shares.acquire("d")
    assert shares.used == 90
    shares.release("a", 45)
    assert shares.acquire("d") and shares.used == 46
    shares.clear()
    assert shares.used == 0 and shares.acquire("a", 90), "a single item may exceed the quota"


def test_new_item_evicts_older_items_of_same_owner() -> None:
    kept: FairEvictionIndex[int, str] = FairEvictionIndex(count_max=6, size_max=100)
    assert [kept.add(number, "greedy", 10) for number in range(5)] == [[], [], [], [0], [1]]
    assert kept.add(5, "honest", 10) == [] and kept.add(5, "honest", 20) == []
    assert kept.add(6, "honest", 90) == [6], "the item exceeds the remaining capacity"
    assert kept.add(7, "greedy", 60) == [2, 3], "size also causes eviction"
    assert all(number in kept for number in (4, 5, 7)) and 6 not in kept
    for number in range(8):
        kept.remove(number)
    assert kept.add(8, "honest", 50) == [] and kept.add(9, "new", 25) == []


def test_oldest_item_of_largest_owner_is_evicted() -> None:
    assert select_eviction({1: "honest", 2: "greedy", 3: "greedy"}) == 2
    assert select_eviction({1: "honest"}) == 1


def test_fair_selection_takes_first_items_of_each_owner() -> None:
    things = ["x1", "x2", "x3", "a1", "x4", "b1", "a2"]
    chosen = select_fairly(things, 4, owner_of=lambda each: each[0])
    assert chosen == ["x1", "x2", "a1", "b1"]
    assert select_fairly(things, 9, owner_of=lambda each: each[0]) == things
