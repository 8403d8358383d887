"""Findings, their acknowledgements and their deliveries, in an SQLite file beside a mirror.

SQLite's own locking lets `concordat audit findings` and a running `watch` share the file.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path

import msgspec

from audit.mirror import MirrorError
from ledger.errors import check_version

FILE_NAME = "findings.sqlite"

VERSION = 1
"""The version of the schema and of `MonitorFinding`. The file can be copied to another mirror."""

LOCK_TIMEOUT_S = 120.0

_SCHEMA = f"""
PRAGMA journal_mode = WAL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS findings (id TEXT PRIMARY KEY, finding BLOB);
CREATE TABLE IF NOT EXISTS acknowledgements (id TEXT PRIMARY KEY, note TEXT, time_ms INTEGER);
CREATE TABLE IF NOT EXISTS deliveries (id TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS incidents (name TEXT PRIMARY KEY, since_ms INTEGER);
PRAGMA user_version = {VERSION};
COMMIT;
"""


class MonitorFinding(msgspec.Struct, frozen=True):
    """Something that needs an explanation. Unless its summary says so, it proves no misconduct.

    Attributes:
        id: 16 hexadecimal digits (`derive_id`).
        kind: A discrepancy code, `alert-TOPIC`, `policy-mismatch`, `clock-skew`, or for nodes
            `fork`, `invalid-ledger`, `newer-version` or `node-unavailable`.
        time_ms: Block time, or for a finding about nodes the monitor's own time.
        departments: Those who can explain it, if they are known.
        details: Ids and measurements, by name.
        note: The auditor's note, or None while the finding is open.
    """

    id: str
    kind: str
    time_ms: int
    departments: tuple[str, ...]
    summary: str
    remedy: str
    details: dict[str, str | int] = {}
    note: str | None = None
    acknowledged_ms: int | None = None


def derive_id(*occurrence: object) -> str:
    """Return the id for the values that identify an occurrence. It is the same on every mirror."""
    return sha256(msgspec.msgpack.encode(occurrence)).hexdigest()[:16]


class FindingStore:
    """An open findings file. Outside `transaction`, each change is durable when it returns."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db

    @classmethod
    @contextmanager
    def open(cls, mirror_path: Path) -> Iterator[FindingStore]:
        """Open or create the file. Raises MirrorError if it is damaged, locked or read-only."""
        path = mirror_path / FILE_NAME
        try:
            with closing(sqlite3.connect(path, timeout=LOCK_TIMEOUT_S, isolation_level=None)) as db:
                if version := db.execute("PRAGMA user_version").fetchone()[0]:
                    check_version(str(path), version, VERSION, MirrorError)
                else:
                    db.executescript(_SCHEMA)
                yield cls(db)
        except sqlite3.DatabaseError as error:
            raise MirrorError(
                f"{path} cannot be used: {error}",
                "Check its permissions and the free disk space. If it is damaged, restore it or "
                "move it away; the findings on the ledger then return, without their notes.",
            ) from None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Apply the enclosed changes atomically, excluding other writers."""
        with self.db:
            self.db.execute("BEGIN IMMEDIATE")
            yield

    def put(self, finding: MonitorFinding) -> None:
        """Store a finding, or update the one with its id."""
        sql = "INSERT OR REPLACE INTO findings VALUES (?, ?)"
        self.db.execute(sql, (finding.id, msgspec.json.encode(finding)))

    def get(self, finding_id: str) -> MonitorFinding | None:
        """Return a stored finding without its note, or None."""
        row = self.db.execute("SELECT finding FROM findings WHERE id = ?", (finding_id,)).fetchone()
        return None if row is None else msgspec.json.decode(row[0], type=MonitorFinding)

    def merge(self, others: Iterable[MonitorFinding] = ()) -> list[MonitorFinding]:
        """Return the stored findings and `others` with their notes, newest first."""
        rows = self.db.execute("SELECT finding FROM findings")
        stored = [msgspec.json.decode(data, type=MonitorFinding) for (data,) in rows]
        notes = {
            finding_id: {"note": note, "acknowledged_ms": time_ms}
            for finding_id, note, time_ms in self.db.execute("SELECT * FROM acknowledgements")
        }
        return [
            msgspec.structs.replace(finding, **notes.get(finding.id, {}))
            for finding in sorted((*stored, *others), key=lambda each: (-each.time_ms, each.id))
        ]

    def acknowledge(self, finding_id: str, note: str, time_ms: int) -> None:
        """Close a finding, or replace its note."""
        sql = "INSERT OR REPLACE INTO acknowledgements VALUES (?, ?, ?)"
        self.db.execute(sql, (finding_id, note, time_ms))

    def list_delivered(self) -> set[str]:
        """Return the ids of the findings that the webhook has accepted."""
        return {finding_id for (finding_id,) in self.db.execute("SELECT id FROM deliveries")}

    def mark_delivered(self, finding_id: str) -> None:
        """Record that the webhook has accepted a finding."""
        self.db.execute("INSERT OR IGNORE INTO deliveries VALUES (?)", (finding_id,))

    def begin_incident(self, name: str, time_ms: int) -> int:
        """Record that a condition holds, and return the time since which it has held."""
        self.db.execute("INSERT OR IGNORE INTO incidents VALUES (?, ?)", (name, time_ms))
        sql = "SELECT since_ms FROM incidents WHERE name = ?"
        return int(self.db.execute(sql, (name,)).fetchone()[0])

    def end_incident(self, name: str) -> None:
        """Record that a condition no longer holds, so that its return is a new occurrence."""
        self.db.execute("DELETE FROM incidents WHERE name = ?", (name,))
