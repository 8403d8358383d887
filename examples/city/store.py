"""SQLite storage for the portal's applications and journeys.

An application is a `draft`, then possibly `pending`, and finally `granted` or `refused`. It holds
no data from the registers. A journey is a `draft`, and then `ordered`.

The `bookings` table has a copy of each ordered journey for each of its operators, with that
operator's result (`bookings.py`). The copies are published as the dataset `journeys`, and a row
filter limits each operator's grant to its own rows.
"""

import json
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS applications (
    number TEXT PRIMARY KEY, person TEXT, service TEXT, status TEXT,
    outcome TEXT DEFAULT '{}', certificates INTEGER DEFAULT 0);
CREATE UNIQUE INDEX IF NOT EXISTS one_benefit_per_person ON applications (person, service)
    WHERE status != 'refused';
CREATE TABLE IF NOT EXISTS journeys (
    journey TEXT PRIMARY KEY, traveller TEXT, name TEXT, phone TEXT, day TEXT, nights INTEGER,
    people INTEGER, children INTEGER, plate TEXT, parts TEXT, idempotency_key TEXT, status TEXT,
    plan TEXT DEFAULT '[]');
CREATE TABLE IF NOT EXISTS bookings (
    journey TEXT, operator TEXT, traveller TEXT, name TEXT, phone TEXT, day TEXT, nights INTEGER,
    people INTEGER, children INTEGER, plate TEXT, status TEXT DEFAULT 'unconfirmed', reference TEXT,
    PRIMARY KEY (journey, operator));
CREATE INDEX IF NOT EXISTS by_person ON applications (person);
CREATE INDEX IF NOT EXISTS by_status ON applications (status);
CREATE INDEX IF NOT EXISTS by_traveller ON journeys (traveller);
"""

# The update changes nothing, but makes RETURNING yield the existing row.
_OPEN_APPLICATION = """
INSERT INTO applications (number, person, service, status) VALUES (?, ?, ?, 'draft')
ON CONFLICT (person, service) WHERE status != 'refused' DO UPDATE SET status = status
RETURNING number
"""

_CREATE_BOOKINGS = """
INSERT OR IGNORE INTO bookings
    (journey, operator, traveller, name, phone, day, nights, people, children, plate)
SELECT journey, json_extract(offer.value, '$.operator'),
    traveller, name, phone, day, nights, people, children, plate
FROM journeys, json_each(journeys.plan) AS offer WHERE journey = ?
"""

_UPDATE_BOOKING = """
UPDATE bookings SET status = ?, reference = coalesce(?, reference)
WHERE journey = ? AND operator = ? AND status IN (SELECT value FROM json_each(?))
"""

_START_CANCELLATION = """
UPDATE bookings SET status = 'cancelling'
WHERE journey = ? AND status NOT IN ('refused', 'cancelled') RETURNING operator
"""

_SELECT_STATISTICS = """
WITH submitted AS (
    SELECT person, count(*) AS applications, max(certificates) AS certificates
    FROM applications WHERE status != 'draft' GROUP BY person, service)
SELECT coalesce(sum(applications), 0), count(DISTINCT person), coalesce(sum(certificates), 0)
FROM submitted
"""

_PRIMARY_KEYS = {"applications": "number", "journeys": "journey"}
_JSON_COLUMNS = ("outcome", "parts", "plan")


@dataclass(frozen=True)
class Statistics:
    """The use of the public services since the portal opened.

    Attributes:
        applications: Submitted applications, whatever their decision.
        people: Distinct people who submitted them.
        certificates: Paper documents that were not needed, once per person and service.
    """

    applications: int
    people: int
    certificates: int


class Store:
    """Stores rows as dictionaries. The first column of each table is its primary key."""

    def __init__(self, path: str | Path) -> None:
        """Open the database, creating it if necessary."""
        self._database = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
        self._database.row_factory = sqlite3.Row
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        """Close the database."""
        self._database.close()

    def insert(self, table: str, **values: Any) -> None:
        """Insert a row."""
        names, placeholders = ", ".join(values), ", ".join("?" for _ in values)
        statement = f"INSERT INTO {table} ({names}) VALUES ({placeholders})"  # noqa: S608 - our names
        self._database.execute(statement, _serialize(values))

    def open_application(self, number: str, person: str, service: str) -> str:
        """Create a draft, unless the person has an application that was not refused.

        Returns:
            The number of the new draft or of the existing application.
        """
        [row] = self._database.execute(_OPEN_APPLICATION, (number, person, service))
        return str(row["number"])

    def update(self, table: str, key: str, *, if_status: str, **values: Any) -> None:
        """Update the row with this primary key, provided that it still has the status `if_status`.

        Of several concurrent requests that change a row's status, only the first has any effect.
        """
        names = ", ".join(f"{name} = ?" for name in values)
        condition = f"{_PRIMARY_KEYS[table]} = ? AND status = ?"
        statement = f"UPDATE {table} SET {names} WHERE {condition}"  # noqa: S608 - our names
        self._database.execute(statement, [*_serialize(values), key, if_status])

    def place_order(self, number: str, name: str | None, plan: list[dict[str, Any]]) -> None:
        """Fix a draft journey's details, and create an unconfirmed booking for each operator."""
        with self._database:
            self._database.execute("BEGIN")
            self.update(
                "journeys", number, if_status="draft", status="ordered", name=name, plan=plan
            )
            self._database.execute(_CREATE_BOOKINGS, (number,))

    def update_booking(
        self,
        number: str,
        operator: str,
        status: str,
        reference: str | None = None,
        *,
        if_statuses: Sequence[str],
    ) -> None:
        """Set the status of a journey's booking, provided that it has one of `if_statuses`."""
        values = (status, reference, number, operator, json.dumps(if_statuses))
        self._database.execute(_UPDATE_BOOKING, values)

    def start_cancellation(self, number: str) -> list[str]:
        """Mark all that may be booked for a journey as `cancelling`, and return the operators."""
        return [row["operator"] for row in self._database.execute(_START_CANCELLATION, (number,))]

    def find(self, table: str, **where: Any) -> list[dict[str, Any]]:
        """Return the rows that match all conditions, newest first."""
        conditions = " AND ".join(f"{name} = ?" for name in where)
        query = f"SELECT * FROM {table} WHERE {conditions} ORDER BY rowid DESC"  # noqa: S608
        rows = self._database.execute(query, list(where.values()))
        return [
            {
                name: json.loads(row[name]) if name in _JSON_COLUMNS else row[name]
                for name in row.keys()
            }
            for row in rows
        ]

    def compute_statistics(self) -> Statistics:
        """Count the submitted applications, their applicants and the certificates saved."""
        return Statistics(*self._database.execute(_SELECT_STATISTICS).fetchone())


def _serialize(values: dict[str, Any]) -> list[Any]:
    return [json.dumps(value) if name in _JSON_COLUMNS else value for name, value in values.items()]
