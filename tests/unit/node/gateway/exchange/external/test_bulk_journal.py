"""`bulk_journal`: recorded and pending bulk imports survive a restart."""

import os
from pathlib import Path

import pytest

from node.gateway.exchange.external.bulk_journal import LOAD_BATCH_SIZE, BulkJournal


@pytest.mark.slow
def test_lookup_finds_only_recorded_exchanges_of_same_side_across_restart(
    tmp_path: Path,
) -> None:
    recorded = {os.urandom(32) for _ in range(LOAD_BATCH_SIZE + 7)}
    others = [os.urandom(32) for _ in range(1_000)]
    similar = [each[:8] + bytes(24) for each in recorded]  # false positives of the filter
    journal = BulkJournal(tmp_path / "bulk")
    journal.load()
    assert journal.find_recorded("r", list(recorded)) == set()
    journal.end("r", bytes(32), recorded)()
    for _ in range(2):
        assert journal.find_recorded("r", [*others, *recorded, *similar]) == recorded
        assert journal.find_recorded("a", list(recorded)) == set()
        journal.close()
        journal = BulkJournal(tmp_path / "bulk")
        journal.load()
    journal.close()


def test_records_are_pending_from_submission_until_outcome(
    tmp_path: Path,
) -> None:
    journal = BulkJournal(tmp_path / "bulk")
    journal.load()
    for number in range(3):
        journal.begin("r", bytes([number]) * 32, b"record %d" % number)
    journal.end("r", bytes([1]) * 32, ())()
    journal.close()
    journal = BulkJournal(tmp_path / "bulk")
    assert journal.pending("r") == {bytes(32): b"record 0", bytes([2]) * 32: b"record 2"}
    assert journal.pending("a") == {}
    journal.close()
