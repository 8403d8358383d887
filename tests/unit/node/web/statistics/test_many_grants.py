"""The usage statistics leave out no grant, however many are in use."""

import sqlite3
from contextlib import closing
from pathlib import Path

from support.usage_ledger import UsageLedger

from common.statistics.usage_stats import ALL_TIME
from contracts.calendars import DAY_MS
from node.web.statistics.reader import Selection

COPIES = 2_100


def copy_grants(path: Path) -> None:
    """Add copies of each grant and its usage. Writing as many records would take a minute."""
    new_keys = {"grant_id": "grant_id || '-' || value", "line": "line + 10 * value"}
    with closing(sqlite3.connect(path)) as db, db:
        for table in ("grants", "lines", "counts", "requests", "purposes"):
            names = [name for _, name, *_ in db.execute(f"PRAGMA table_info({table})")]
            columns = ", ".join(new_keys.get(name, name) for name in names)
            sql = f"INSERT INTO {table} SELECT {columns} FROM {table}, json_each(?)"
            db.execute(sql, (str(list(range(1, COPIES + 1))),))


def test_summary_totals_and_alerts_cover_thousands_of_grants(tmp_path: Path) -> None:
    ledger = UsageLedger(tmp_path / "data")
    with closing(ledger.recorder):
        busy, failing, _ = ledger.grants
        ledger.exchange(busy)
        ledger.deny(failing, "source-unavailable")
        day, reader = ledger.recorder.clock.time_ms // DAY_MS, ledger.count()
    copy_grants(ledger.path)
    count = 1 + COPIES
    assert sum(each.counts.is_failing for each in reader.summary(*ALL_TIME)) == count
    assert len(reader.totals(Selection(), (), *ALL_TIME, by=["grant_id"])) == 2 * count
    assert len(reader.alert_candidates(day, off_hours=[], own_department="health")) == 2 * count
    candidates = reader.alert_candidates(
        day, off_hours=[], own_department="health", is_watched=lambda x: x.grant_id == failing.hex()
    )
    assert len(candidates) == count + 1  # the busy grants reach a rule's minimum
