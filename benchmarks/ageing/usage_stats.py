"""Fills a node's usage statistics as if every grant had been used in every office hour.

A ledger with that traffic would take a day to build, and the overview reads only the statistics.
"""

import sqlite3
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from itertools import product
from pathlib import Path

from support.aged_history import APPLICATION, CONSUMER, PROVIDER, History, Plan

from common.statistics.metrics import TOTAL_NAMES
from common.statistics.usage_stats import COUNTER_NAMES
from contracts.calendars import DAY_MS, MINUTE_MS
from node.replication.credentials.identity import load_genesis
from node.web.statistics import database
from node.web.statistics.database import ANY, DAYS, HOURS, MINUTES, SPAN_MS
from node.web.statistics.updater import DATABASE_FILE

OFFICE_HOURS = range(9, 17)

_RETENTIONS_MS = {
    MINUTES: database.MINUTELY_RETENTION_MINUTES * MINUTE_MS,
    HOURS: database.HOURLY_RETENTION_MINUTES * MINUTE_MS,
}

_COUNTED = ("served", "exchanges", "acknowledged", "rows")
"""The columns to which a lookup adds one."""


def write_daily_usage(folder: Path, history: History) -> Path:
    """Create the statistics of the stopped node in `folder`, and return their file."""
    path = folder / "data" / DATABASE_FILE
    ledger_id = load_genesis(folder / "genesis.json").ledger_id
    [name] = history.plan.retentions_ms
    dataset = f"{PROVIDER}/{name}"
    with closing(database.open_database(path, ledger_id, offset_ms=0)) as db:
        db.executescript("PRAGMA journal_mode = OFF; BEGIN")
        lines = [(each.hex(), CONSUMER, PROVIDER, dataset) for each in sorted(history.grants)]
        db.executemany("INSERT INTO lines VALUES (NULL, ?, ?, ?, ?)", lines)
        for (span, at), lookups in sorted(_count_lookups(history.plan).items()):
            totals, counts = _format_row(TOTAL_NAMES, lookups), _format_row(COUNTER_NAMES, lookups)
            requests = f"INSERT INTO requests SELECT ?, ?, grant_id, ?, {totals} FROM lines"
            db.execute(requests, (span, at, APPLICATION))
            db.execute(f"INSERT INTO counts SELECT ?, ?, line, {counts} FROM lines", (span, at))
            if span == DAYS:
                _add_daily_totals(db, dataset, at, lookups * len(lines))
        db.execute("COMMIT")
    return path


def _count_lookups(plan: Plan) -> Counter[tuple[int, int]]:
    """Return one grant's lookups in each retained bucket, by `span` and `at`."""
    buckets: Counter[tuple[int, int]] = Counter()
    for day_ms, hour in product(range(plan.start_ms, plan.end_ms, DAY_MS), OFFICE_HOURS):
        time_ms = day_ms + hour * SPAN_MS[HOURS]
        for span, span_ms in SPAN_MS.items():
            if span not in _RETENTIONS_MS or time_ms >= plan.end_ms - _RETENTIONS_MS[span]:
                buckets[span, time_ms // span_ms] += 1
    return buckets


def _add_daily_totals(db: sqlite3.Connection, dataset: str, day: int, lookups: int) -> None:
    totals, counts = _format_row(TOTAL_NAMES, lookups), _format_row(COUNTER_NAMES, lookups)
    for subset in ((ANY, ANY), (CONSUMER, ANY), (PROVIDER, ANY), (ANY, dataset)):
        db.execute(f"INSERT INTO daily_requests VALUES (?, ?, ?, {totals})", (*subset, day))
    for subset in product((PROVIDER, ANY), (CONSUMER, ANY)):
        db.execute(f"INSERT INTO daily_counts VALUES (?, ?, ?, {counts})", (*subset, day))


def _format_row(columns: Sequence[str], lookups: int) -> str:
    return ", ".join(str(lookups if name in _COUNTED else 0) for name in columns)
