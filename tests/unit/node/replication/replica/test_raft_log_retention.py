"""`LogRetention`: the Raft log is compacted by entry count and by size."""

from node.replication.replica.raft import COMPACTION_STEP, LogRetention


def test_log_is_compacted_in_steps_above_entry_limit() -> None:
    retention = LogRetention(entries_max=1_000, bytes_max=10_000)
    assert retention.compaction_index(first=1, safe=1_000 + COMPACTION_STEP - 1) is None
    assert retention.compaction_index(first=1, safe=1_000 + COMPACTION_STEP) == COMPACTION_STEP
    assert (
        retention.compaction_index(first=COMPACTION_STEP + 1, safe=1_000 + COMPACTION_STEP) is None
    )


def test_log_is_halved_above_byte_limit_up_to_safe_index() -> None:
    retention = LogRetention(entries_max=1_000, bytes_max=10_000)
    for index in range(1, 11):
        retention.add_committed(index, 1_000)
    assert retention.compaction_index(first=1, safe=10) is None
    retention.add_committed(11, 1_000)
    assert retention.compaction_index(first=1, safe=4) == 4
    assert retention.compaction_index(first=5, safe=11) == 6
    assert retention.compaction_index(first=7, safe=11) is None


def test_entry_larger_than_byte_limit_is_compacted() -> None:
    retention = LogRetention(entries_max=1_000, bytes_max=10_000)
    retention.add_committed(1, 20_000)
    assert retention.compaction_index(first=1, safe=1) == 1


def test_compacted_entries_do_not_count_towards_byte_limit() -> None:
    retention = LogRetention(entries_max=5, bytes_max=10_000)
    for index in range(1, 101):
        retention.add_committed(index, 1_000)
    assert retention.compaction_index(first=96, safe=100) is None
