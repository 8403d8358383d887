"""The schema of the usage statistics, and how their SQLite database is opened.

The database is derived entirely from the ledger, so it is rebuilt if it is missing, corrupt, or of
another schema version or ledger. Counts are retained per minute for two days, per hour for forty
days, and per day indefinitely.

Two kinds of pre-aggregated totals keep long periods cheap. Rollups sum each grant over several
days, so that any period is covered by a few buckets (`cover_period`). The `daily_` tables sum each
day over many grants, so that a chart reads one row per day.

A `line` is a row of the `lines` table: one grant with its consumer, provider and dataset. A grant
`is_routine` unless it is an emergency or serves My data. Visits to My data are only in
`counts` and `codes`, where they are read for alerts alone.

`decisions` has the position of each record that is not routine (`common.record_kinds`).

A dataset in `faults` has recovered if it has `receipts` since its last fault that were not voided.
A failed read has a receipt too, so they count only once they are acknowledged, unless the fault was
that a table's source could not be reached.
"""

import sqlite3
from pathlib import Path

from common.statistics.anomalies import HOUR_MS
from common.statistics.metrics import TOTAL_NAMES
from common.statistics.usage_stats import (
    COUNTER_NAMES,
    Usage,
)
from contracts.calendars import DAY_MS, MINUTE_MS

SCHEMA_VERSION = 16
"""The schema version. A database with another version is rebuilt."""

MINUTELY_RETENTION_MINUTES = 2 * 1_440

HOURLY_RETENTION_MINUTES = 40 * 1_440
"""Retention of hourly counts, in minutes. Alerts compare a week with the four weeks before it."""

NO_USAGE = Usage()

MINUTES, DAYS, HOURS = 0, 1, 2
"""Values of the `span` column. `at` is the number of the minute, local day or hour since 1970."""

ROLLUPS = (4, 16, 64, 256)
"""Further values of `span`: buckets of that many days. `at` is the local day divided by `span`."""

SPAN_MS = {MINUTES: MINUTE_MS, HOURS: HOUR_MS, DAYS: DAY_MS} | {
    days: days * DAY_MS for days in ROLLUPS
}
"""The length of each span's buckets in milliseconds, shortest first."""

ANY = "*"
"""Stands for all departments or datasets in a key of the `daily_` tables."""

MAX_COLUMN = "people_max"
"""The only count that is aggregated as a maximum. All others are sums."""

COUNTER_SUMS = ", ".join(
    f"max({name})" if name == MAX_COLUMN else f"CAST(total({name}) AS INTEGER)"
    for name in COUNTER_NAMES
)
"""The SQL aggregates of the fields of `Usage`.

They use `total`, because `sum` can overflow and a provider may report any number.
"""

TOTAL_SUMS = ", ".join(f"total({name}) AS {name}" for name in TOTAL_NAMES)
"""The SQL aggregates of the fields of `Totals`, as floating-point numbers."""

_SCHEMA = f"""
CREATE TABLE progress (height, next_leaf, time_ms, ledger, utc_offset_ms);

CREATE TABLE lines (
    line INTEGER PRIMARY KEY, grant_id, consumer, provider, dataset,
    UNIQUE (grant_id, provider));

CREATE TABLE purposes (
    line, version, purpose, legal_basis, fields, first_ms, last_ms,
    PRIMARY KEY (line, version)) WITHOUT ROWID;

CREATE TABLE grants (
    grant_id PRIMARY KEY, consumer, provider, dataset, status, from_ms, until_ms, requested_ms,
    purpose, applications, is_confirmed, is_routine, has_external_delivery,
    is_my_data) WITHOUT ROWID;
CREATE INDEX requested ON grants (requested_ms);
CREATE INDEX in_force ON grants (status, until_ms);
CREATE INDEX confirmed ON grants (consumer) WHERE is_confirmed;
CREATE INDEX my_data ON grants (grant_id) WHERE is_my_data;

CREATE TABLE decisions (leaf_index INTEGER PRIMARY KEY);

CREATE TABLE faults (dataset PRIMARY KEY, since_ms, last_ms, code, receipts) WITHOUT ROWID;

CREATE TABLE requests (
    span, at, grant_id, application, {", ".join(TOTAL_NAMES)},
    PRIMARY KEY (span, at, grant_id, application)) WITHOUT ROWID;

CREATE TABLE counts (
    span, at, line, {", ".join(COUNTER_NAMES)},
    PRIMARY KEY (span, at, line)) WITHOUT ROWID;

CREATE TABLE daily_requests (
    party, dataset, at, {", ".join(TOTAL_NAMES)},
    PRIMARY KEY (party, dataset, at)) WITHOUT ROWID;

CREATE TABLE daily_counts (
    provider, consumer, at, {", ".join(COUNTER_NAMES)},
    PRIMARY KEY (provider, consumer, at)) WITHOUT ROWID;

CREATE TABLE exports (time_ms, grant_id, exports, rows);
CREATE INDEX export_times ON exports (time_ms);

CREATE TABLE codes (
    span, at, line, code, number,
    PRIMARY KEY (span, at, line, code)) WITHOUT ROWID;
"""


def cover_period(span: int, first: int, stop: int, offset_ms: int) -> list[tuple[int, int, int]]:
    """Return the fewest buckets that cover exactly the buckets `[first, stop)` of a span.

    Args:
        offset_ms: The offset of local time from UTC, a whole number of minutes.

    Returns:
        Disjoint ranges `(span, first, stop)`, at most two per span. Some may be empty.
    """
    longer = next((each for each in SPAN_MS if SPAN_MS[each] > SPAN_MS[span]), None)
    if longer is None:
        return [(span, first, stop)]
    ratio = SPAN_MS[longer] // SPAN_MS[span]
    shift = offset_ms // MINUTE_MS if span == MINUTES else 0  # only minutes are numbered in UTC
    inner_first = (first + shift + ratio - 1) // ratio
    inner_stop = (stop + shift) // ratio
    if inner_first >= inner_stop:
        return [(span, first, stop)]
    return [
        (span, first, inner_first * ratio - shift),
        *cover_period(longer, inner_first, inner_stop, offset_ms),
        (span, inner_stop * ratio - shift, stop),
    ]


def open_database(path: Path, ledger_id: bytes, offset_ms: int) -> sqlite3.Connection:
    """Open the database, or recreate it if it is unusable. Raises `sqlite3.DatabaseError`."""
    db = _open_existing(path, ledger_id, offset_ms)
    if db is None:
        remove_database(path)
        db = _connect(path)
        db.executescript(f"BEGIN; {_SCHEMA} PRAGMA user_version = {SCHEMA_VERSION};")
        db.execute("INSERT INTO progress VALUES (0, 0, 0, ?, ?)", (ledger_id, offset_ms))
        db.execute("COMMIT")
    return db


def remove_database(path: Path) -> None:
    """Delete the database and SQLite's auxiliary files."""
    for suffix in ("", "-wal", "-shm"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def _connect(path: Path) -> sqlite3.Connection:
    """Open the database. A power loss may drop the newest steps, which are then counted again."""
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        path.chmod(0o600)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")
    except BaseException:
        db.close()
        raise
    return db


def _open_existing(path: Path, ledger_id: bytes, offset_ms: int) -> sqlite3.Connection | None:
    """Open an existing database, or return None if it has to be rebuilt."""
    db = None
    try:
        db = _connect(path)
        is_intact = db.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)
        if is_intact and db.execute("PRAGMA user_version").fetchone() == (SCHEMA_VERSION,):
            built_for = db.execute("SELECT ledger, utc_offset_ms FROM progress").fetchone()
            if built_for == (ledger_id, offset_ms):
                return db
    except sqlite3.DatabaseError as error:
        if not is_corruption(error):
            raise
    if db is not None:
        db.close()
    return None


def is_corruption(error: sqlite3.DatabaseError) -> bool:
    """Return whether an error means that the database is damaged and has to be rebuilt."""
    return error.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
