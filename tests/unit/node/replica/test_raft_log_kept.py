"""Committed entries leave the log when there are too many of them, or too many bytes."""

from node.replica.raft import COMPACTION_STEP, LogRetention


def test_entries_go_a_hundred_at_a_time_once_more_than_allowed_are_safe() -> None:
    kept = LogRetention(entries_max=1_000, bytes_max=10_000)
    assert kept.compaction_index(first=1, safe=1_000 + COMPACTION_STEP - 1) is None
    assert kept.compaction_index(first=1, safe=1_000 + COMPACTION_STEP) == COMPACTION_STEP
    assert kept.compaction_index(first=COMPACTION_STEP + 1, safe=1_000 + COMPACTION_STEP) is None


def test_of_too_many_bytes_half_go_as_soon_as_nobody_needs_them() -> None:
    kept = LogRetention(entries_max=1_000, bytes_max=10_000)
    for index in range(1, 11):
        kept.add_committed(index, 1_000)
    assert kept.compaction_index(first=1, safe=10) is None
    kept.add_committed(11, 1_000)
    assert kept.compaction_index(first=1, safe=4) == 4
    assert kept.compaction_index(first=5, safe=11) == 6
    assert kept.compaction_index(first=7, safe=11) is None


def test_an_entry_larger_than_all_that_may_stay_goes_too() -> None:
    kept = LogRetention(entries_max=1_000, bytes_max=10_000)
    kept.add_committed(1, 20_000)
    assert kept.compaction_index(first=1, safe=1) == 1


def test_bytes_of_entries_that_went_by_number_do_not_count() -> None:
    kept = LogRetention(entries_max=5, bytes_max=10_000)
    for index in range(1, 101):
        kept.add_committed(index, 1_000)
    assert kept.compaction_index(first=96, safe=100) is None
