"""The schema of the usage statistics, and how their SQLite database is opened.

The database is derived entirely from the ledger, so it is not backed up, and it is rebuilt if it is
missing, corrupt, or of another schema version or ledger. Counts are retained per minute for two
days, per hour for forty days, and per day indefinitely.

A `line` is a row of the `lines` table: one grant with its consumer, provider and dataset. A grant
is `in_key_figures` unless it is an emergency or serves My data.
"""

import sqlite3
from pathlib import Path

from audit.reports.metrics import TOTAL_NAMES
from audit.reports.usage_stats import (
    COUNTER_NAMES,
    Usage,
)

SCHEMA_VERSION = 10
"""The schema version. A database with another version is rebuilt."""

MINUTELY_RETENTION_MINUTES = 2 * 1_440

HOURLY_RETENTION_MINUTES = 40 * 1_440
"""Retention of hourly counts, in minutes. Alerts compare a week with the four weeks before it."""

NO_USAGE = Usage()

MINUTES, DAYS, HOURS = 0, 1, 2
"""Values of the `span` column. `at` is the number of the minute, local day or hour since 1970."""

MAX_COLUMN = "people_max"
"""The only count that is aggregated as a maximum. All others are sums."""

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
    purpose, applications, is_confirmed, in_key_figures, has_external_delivery) WITHOUT ROWID;
CREATE INDEX requested ON grants (requested_ms);
CREATE INDEX in_force ON grants (status, until_ms);
CREATE INDEX confirmed ON grants (consumer) WHERE is_confirmed;

CREATE TABLE decisions (grant_id PRIMARY KEY, time_ms) WITHOUT ROWID;
CREATE INDEX decision_times ON decisions (time_ms);

CREATE TABLE faults (dataset PRIMARY KEY, since_ms, last_ms, code) WITHOUT ROWID;

CREATE TABLE requests (
    span, at, grant_id, application, {", ".join(TOTAL_NAMES)},
    PRIMARY KEY (span, at, grant_id, application)) WITHOUT ROWID;

CREATE TABLE counts (
    span, at, line, {", ".join(COUNTER_NAMES)},
    PRIMARY KEY (span, at, line)) WITHOUT ROWID;

CREATE TABLE exports (time_ms, grant_id, exports, rows);
CREATE INDEX export_times ON exports (time_ms);

CREATE TABLE codes (
    span, at, line, code, number,
    PRIMARY KEY (span, at, line, code)) WITHOUT ROWID;
"""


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
