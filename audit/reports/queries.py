"""Named audit queries, and the DuckDB database that runs SQL over `audit.reports.tables`.

The database is rebuilt from the ledger each time, in memory or in a dedicated file. It loads no
extensions and downloads nothing.
"""

import errno
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb

from audit.reports.tables import SCHEMA, Row, Tables

NO_LIMITS: Mapping[str, str] = {}


class QueryError(Exception):
    """A query is invalid or DuckDB failed to run it."""


@dataclass(frozen=True, slots=True)
class NamedQuery:
    """A predefined SQL query with its description.

    Attributes:
        parameters: Names of the parameters that the user must supply.
        has_period: True if the query covers events in [$from_ms, $to_ms), False if it covers the
            current state.
        is_provable: Whether completeness proofs can back the result (`audit.proofs.completeness`).
        needs_items: Whether the query needs all exchange items.
        needs_denials: Whether the query needs only denial items.
        caveat: Related facts that are not on the ledger, and where to find them.
    """

    description: str
    sql: str
    parameters: tuple[str, ...] = ()
    has_period: bool = False
    is_provable: bool = False
    needs_items: bool = False
    needs_denials: bool = False
    caveat: str = ""

    def missing_items_warning(self, tables: Tables) -> str:
        """Return a warning if the result is affected by missing items, otherwise ""."""
        return tables.missing_items_warning() if self.needs_items or self.needs_denials else ""


_ACTOR_HINT = (
    "the ledger does not record who read data: run `concordat exchange find --actor NAME` at the "
    "node that requested it"
)
"""Tells the user where to find an official's data requests."""

ALL_TIME = (0, 2**62)
"""An unbounded period, in Unix milliseconds."""


NAMED_QUERIES: dict[str, NamedQuery] = {
    "readers": NamedQuery(
        "Who read a dataset, when, under which grant, purpose and legal basis.",
        """SELECT g.consumer, grant_id, l.version, l.purpose, l.legal_basis, v.fields,
                  sum(l.exchanges)::BIGINT AS exchanges,
                  sum(l.rows_at_most)::BIGINT AS rows_at_most,
                  min(l.time_ms) AS first_ms, max(l.time_ms) AS last_ms
           FROM receipt_lines l JOIN grants g USING (grant_id)
           JOIN grant_versions v USING (grant_id, version)
           WHERE g.dataset = $dataset AND l.time_ms >= $from_ms AND l.time_ms < $to_ms
           GROUP BY ALL ORDER BY first_ms, grant_id, l.version""",
        ("dataset",),
        has_period=True,
        is_provable=True,
    ),
    "field-readers": NamedQuery(
        "Who read a field of a dataset.",
        """SELECT g.consumer, grant_id, l.version, l.purpose, l.legal_basis, v.fields,
                  sum(l.exchanges)::BIGINT AS exchanges,
                  sum(l.rows_at_most)::BIGINT AS rows_at_most,
                  min(l.time_ms) AS first_ms, max(l.time_ms) AS last_ms
           FROM receipt_lines l JOIN grants g USING (grant_id)
           JOIN grant_versions v USING (grant_id, version)
           WHERE g.dataset = $dataset AND l.time_ms >= $from_ms AND l.time_ms < $to_ms
             AND list_contains(string_split(v.fields, ','), $field)
           GROUP BY ALL ORDER BY first_ms, grant_id, l.version""",
        ("dataset", "field"),
        has_period=True,
        is_provable=True,
    ),
    "timeline": NamedQuery(
        "Every record about one grant, in ledger order.",
        """SELECT r.height, r.time_ms, r.kind, r.department, r.actor, r.record_id
           FROM records r JOIN record_grants USING (record_id)
           WHERE grant_id = $grant AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
           ORDER BY r.leaf_index""",
        ("grant",),
        has_period=True,
        is_provable=True,
    ),
    "exchanges": NamedQuery(
        "Each exchange under one grant: receipt, acknowledgement, void and outcome.",
        """SELECT *, CASE WHEN void_ms IS NOT NULL THEN 'voided'
                         WHEN acknowledged_ms IS NULL THEN 'not acknowledged'
                         ELSE 'complete' END AS outcome
           FROM (SELECT exchange_id, r.application, r.rows_at_most, r.size_bytes_at_most,
                   r.time_ms AS receipt_ms,
                   min(o.time_ms) FILTER (WHERE kind = 'acknowledgement') AS acknowledged_ms,
                   min(o.time_ms) FILTER (WHERE kind = 'void') AS void_ms,
                   min(o.delivered_bytes) AS delivered_bytes,
                   min(o.code) FILTER (WHERE kind = 'void') AS void_reason
                 FROM receipts r LEFT JOIN outcomes o USING (grant_id, exchange_id)
                 WHERE r.grant_id = $grant AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
                 GROUP BY ALL) ORDER BY receipt_ms, exchange_id""",
        ("grant",),
        has_period=True,
        needs_items=True,
    ),
    "applications": NamedQuery(
        "The applications that received data, with their numbers of grants and exchanges.",
        """SELECT g.consumer, r.application, count(DISTINCT grant_id) AS grants,
                  count(*) AS exchanges, max(r.time_ms) AS last_ms
           FROM receipts r JOIN grants g USING (grant_id)
           WHERE r.application IS NOT NULL AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
           GROUP BY ALL ORDER BY g.consumer, r.application""",
        has_period=True,
        needs_items=True,
    ),
    "activity": NamedQuery(
        "Every record that one department wrote.",
        """SELECT height, time_ms, kind, actor, record_id FROM records
           WHERE department = $department AND time_ms >= $from_ms AND time_ms < $to_ms
           ORDER BY leaf_index""",
        ("department",),
        has_period=True,
    ),
    "official": NamedQuery(
        "Requests, decisions and other records of one pseudonymous actor.",
        """SELECT height, time_ms, kind, department, record_id FROM records
           WHERE actor = $actor AND time_ms >= $from_ms AND time_ms < $to_ms ORDER BY leaf_index""",
        ("actor",),
        has_period=True,
        caveat=_ACTOR_HINT,
    ),
    "unused": NamedQuery(
        "Approved grants that were never used.",
        """SELECT grant_id, consumer, dataset, purpose, decided_ms, valid_until_ms FROM grants
           WHERE status = 'approved' AND exchanges = 0 ORDER BY decided_ms, grant_id""",
    ),
    "over-used": NamedQuery(
        "Grants whose receipts prove that they have used at least four fifths of a limit.",
        """SELECT grant_id, consumer, dataset, exchanges_used, exchanges_max, rows_used_at_least,
                  rows_max, size_bytes_used_at_least, size_bytes_max
           FROM grants
           WHERE (exchanges_max > 0 AND 5::HUGEINT * exchanges_used >= 4::HUGEINT * exchanges_max)
              OR (rows_max > 0
                  AND 5::HUGEINT * rows_used_at_least >= 4::HUGEINT * rows_max)
              OR (size_bytes_max > 0
                  AND 5::HUGEINT * size_bytes_used_at_least >= 4::HUGEINT * size_bytes_max)
           ORDER BY grant_id""",
    ),
    "expiring": NamedQuery(
        "Approved grants that expire within the given number of days of the ledger's time.",
        """SELECT grant_id, consumer, dataset, purpose, valid_until_ms FROM grants
           WHERE status = 'approved' AND valid_until_ms > getvariable('now_ms')
             AND valid_until_ms <= getvariable('now_ms') + 86400000 * CAST($days AS BIGINT)
           ORDER BY valid_until_ms, grant_id""",
        ("days",),
    ),
    "deferred": NamedQuery(
        "Grants with deferred disclosure to data subjects, now or in the past.",
        """SELECT grant_id, consumer, dataset, status, disclosed_from_ms,
                  disclosed_from_ms > getvariable('now_ms') AS is_deferred, exchanges
           FROM grants WHERE disclosure = 'deferred' ORDER BY disclosed_from_ms, grant_id""",
    ),
    "indexes": NamedQuery(
        "Each provider's newest usage index, and the departments that recounted it.",
        """SELECT provider, until_ms, unopened, confirmed, differing FROM indexes
           QUALIFY row_number() OVER (PARTITION BY provider ORDER BY until_ms DESC) = 1
           ORDER BY provider""",
    ),
    "refused": NamedQuery(
        "Denied exchanges and refused grant requests.",
        """SELECT time_ms, 'exchange' AS request_type, consumer, code AS reason,
                  -- Forged counts could overflow a 64-bit Parquet integer.
                  least(sum(count), 9223372036854775807)::BIGINT AS attempts, grant_id
           FROM outcomes WHERE kind = 'denial' AND time_ms >= $from_ms AND time_ms < $to_ms
           GROUP BY ALL
           UNION ALL SELECT time_ms, 'grant', consumer, 'refused', 1, grant_id
           FROM (SELECT *, decided_ms AS time_ms FROM grants WHERE status = 'refused')
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY time_ms, grant_id, reason""",
        has_period=True,
        needs_denials=True,
    ),
    "emergencies": NamedQuery(
        "Grants that began as an emergency, and what was read under them.",
        """SELECT grant_id, consumer, dataset, status, requested_ms, exchanges, rows_at_most
           FROM (SELECT *, requested_ms AS time_ms FROM grants WHERE emergency)
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY requested_ms, grant_id""",
        has_period=True,
        is_provable=True,
    ),
    "admin-events": NamedQuery(
        "The admin audit log: events at nodes, such as access to personal identifiers.",
        """SELECT height, time_ms, department, actor, act, about, reason, record_id
           FROM admin_events
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY height, record_id""",
        has_period=True,
    ),
    "services": NamedQuery(
        "Usage of each public service (a consumer's stated purpose). The last row is the total.",
        """WITH served AS (
             SELECT grant_id, sum(exchanges) AS requests,
                    sum(exchanges * len(string_split(v.fields, ','))) AS filled,
                    sum(exchanges * greatest(0, r.time_ms - r.created_ms)) AS receipt_ms
             FROM receipt_lines l JOIN grant_versions v USING (grant_id, version)
             JOIN records r ON r.record_id = l.record_id
             WHERE l.time_ms >= $from_ms AND l.time_ms < $to_ms GROUP BY grant_id),
           received AS (
             SELECT grant_id, count(*) AS received,
                    sum(greatest(0, o.time_ms - r.time_ms)) AS received_ms
             FROM outcomes o JOIN receipts r USING (grant_id, exchange_id)
             WHERE kind = 'acknowledgement' AND o.time_ms >= $from_ms AND o.time_ms < $to_ms
             GROUP BY grant_id),
           missed AS (
             SELECT grant_id, sum(count) AS unserved
             FROM outcomes o JOIN grants g USING (grant_id) JOIN records r USING (record_id)
             WHERE o.kind IN ('denial', 'void') AND r.department = g.provider
               AND o.time_ms >= $from_ms AND o.time_ms < $to_ms GROUP BY grant_id)
           SELECT consumer, service, count(DISTINCT provider) AS providers,
                  coalesce(sum(requests), 0)::BIGINT AS requests,
                  coalesce(sum(filled), 0)::BIGINT AS fields,
                  least(coalesce(sum(unserved), 0), 9223372036854775807)::BIGINT AS unserved,
                  (sum(receipt_ms) // sum(requests) + coalesce(sum(received_ms) // sum(received), 0)
                  )::BIGINT AS response_ms
           FROM grants LEFT JOIN served USING (grant_id) LEFT JOIN received USING (grant_id)
           LEFT JOIN missed USING (grant_id)
           WHERE requests > 0 OR unserved > 0
              OR (status = 'approved' AND valid_from_ms < $to_ms AND valid_until_ms > $from_ms)
           GROUP BY GROUPING SETS ((consumer, service), ())
           ORDER BY grouping(consumer), requests DESC, consumer, service""",
        has_period=True,
        needs_items=True,
    ),
    "assets": NamedQuery(
        "Usage of each dataset: exchanges, dependent public services and fields that are never "
        "read.",
        """WITH served AS (
             SELECT dataset, sum(l.exchanges) AS requests,
                    count(DISTINCT (consumer, service)) AS services,
                    list_distinct(flatten(list(string_split(v.fields, ',')))) AS seen
             FROM receipt_lines l JOIN grant_versions v USING (grant_id, version)
             JOIN grants USING (grant_id)
             WHERE l.time_ms >= $from_ms AND l.time_ms < $to_ms GROUP BY dataset),
           covered AS (
             SELECT dataset, sum(subjects_at_most) AS people
             FROM receipts r JOIN grants USING (grant_id)
             WHERE r.time_ms >= $from_ms AND r.time_ms < $to_ms GROUP BY dataset)
           SELECT dataset, coalesce(people, 0)::BIGINT AS people_at_most,
                  coalesce(requests, 0)::BIGINT AS requests, coalesce(services, 0) AS services,
                  array_to_string(list_filter(string_split(fields, ','),
                    lambda name: name IS DISTINCT FROM subject_field
                      AND NOT list_contains(coalesce(seen, []), name)), ',') AS unread
           FROM datasets LEFT JOIN served USING (dataset) LEFT JOIN covered USING (dataset)
           WHERE (status = 'offered' OR requests > 0) AND dataset NOT LIKE '%/access-log'
           ORDER BY people_at_most DESC, requests DESC, dataset""",
        has_period=True,
        needs_items=True,
    ),
    "departments": NamedQuery(
        "The number of exchanges that each department provided and received.",
        """WITH used AS (
             SELECT provider, consumer, l.exchanges
             FROM receipt_lines l JOIN grants USING (grant_id)
             WHERE time_ms >= $from_ms AND time_ms < $to_ms)
           SELECT department,
                  coalesce((SELECT sum(exchanges) FROM used WHERE provider = department), 0)::BIGINT
                  AS provided,
                  coalesce((SELECT sum(exchanges) FROM used WHERE consumer = department), 0)::BIGINT
                  AS received
           FROM departments WHERE status <> 'retired' ORDER BY department""",
        has_period=True,
    ),
    "membership": NamedQuery(
        "Changes of members, nodes, voters, settings and keys.",
        """SELECT height, time_ms, kind, department, actor, record_id FROM records
           WHERE (kind LIKE 'consortium.%' OR kind LIKE 'key.%')
             AND time_ms >= $from_ms AND time_ms < $to_ms
           ORDER BY leaf_index""",
        has_period=True,
    ),
}
"""The queries that `concordat audit ask` accepts, by name."""

_EXISTENCE_CHECKS: dict[str, str] = {
    "dataset": "SELECT 1 FROM datasets WHERE dataset = $dataset",
    "field": """SELECT 1 FROM grants g JOIN grant_versions v USING (grant_id)
                WHERE g.dataset = $dataset AND list_contains(string_split(v.fields, ','), $field)
                UNION ALL SELECT 1 FROM datasets
                WHERE dataset = $dataset AND list_contains(string_split(fields, ','), $field)""",
    "grant": """SELECT grant_id FROM grants
                WHERE starts_with(grant_id, $grant) AND length($grant) >= 8 LIMIT 2""",
    "department": "SELECT 1 FROM departments WHERE department = $department",
    "actor": "SELECT 1 FROM records WHERE actor = $actor",
}
"""Existence checks by parameter. An empty result for a mistyped value would be misleading."""


@dataclass(frozen=True, slots=True)
class QueryResult:
    """The columns and rows of a query result."""

    columns: tuple[str, ...]
    rows: list[tuple[Any, ...]]


class Database:
    """A DuckDB database with one ledger's tables. A context manager; not thread-safe."""

    def __init__(
        self,
        tables: Tables | None = None,
        *,
        path: Path | None = None,
        limits: Mapping[str, str] = NO_LIMITS,
    ) -> None:
        """Create the database and load `tables` if given.

        Args:
            path: A new file to use instead of memory.
            limits: DuckDB's "memory_limit" and "threads" settings.
        """
        self._db = duckdb.connect(
            ":memory:" if path is None else path,
            config={
                "autoinstall_known_extensions": "false",
                "autoload_known_extensions": "false",
                **limits,
            },
        )
        self._db.execute("SET TimeZone = 'UTC'")
        for name, columns in SCHEMA.items():
            definitions = ", ".join(f'"{column}" {sql_type}' for column, sql_type, _ in columns)
            self._db.execute(f"CREATE TABLE {name} ({definitions})")
        if tables is not None:
            self.insert(tables.rows)
            self.set_time(tables.time_ms)

    def __enter__(self) -> "Database":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the database and free its memory."""
        self._db.close()

    def interrupt(self) -> None:
        """Abort the running query with a RuntimeError. Safe in any thread or signal handler."""
        self._db.interrupt()

    def set_time(self, time_ms: int) -> None:
        """Set the SQL variable `now_ms` to the ledger's time."""
        self._db.execute(f"SET VARIABLE now_ms = {time_ms}")

    def insert(self, rows: Mapping[str, Sequence[Row]]) -> None:
        """Bulk-load rows by table name. Raises QueryError if they do not fit."""
        with tempfile.TemporaryDirectory(prefix="concordat-audit-") as directory:
            for name in SCHEMA:
                if not rows.get(name):
                    continue
                path = Path(directory) / f"{name}.csv"
                with path.open("w", newline="", encoding="utf-8") as file:
                    file.writelines(map(_to_csv_line, rows[name]))
                try:
                    self._db.execute(f"COPY {name} FROM {_quote_sql(str(path))} ({_CSV_OPTIONS})")
                except duckdb.Error as error:
                    raise QueryError(str(error)) from None

    def query(self, sql: str, parameters: Mapping[str, str | int] | None = None) -> QueryResult:
        """Run a query. Raises QueryError with DuckDB's message."""
        try:
            self._require_single_statement(sql)
            cursor = self._db.execute(sql, parameters or {})
            columns = tuple(column[0] for column in cursor.description or ())
            return QueryResult(columns, cursor.fetchall())
        except duckdb.Error as error:
            raise QueryError(str(error)) from None

    def resolve_parameters(self, parameters: dict[str, str | int]) -> None:
        """Check that each parameter's value exists in the ledger, or raise QueryError.

        An abbreviated grant id in `parameters` is replaced in place with the full id.
        """
        for name, sql in _EXISTENCE_CHECKS.items():
            if name in parameters:
                arguments = {key: value for key, value in parameters.items() if f"${key}" in sql}
                rows = self.query(sql, arguments).rows
                if not rows:
                    hint = f"; {_ACTOR_HINT}" if name == "actor" else ""
                    message = f"there is no {name} {parameters[name]} in this ledger{hint}"
                    raise QueryError(message)
                if name == "grant":
                    if len(rows) > 1:
                        raise QueryError(f"{parameters[name]} matches more than one grant")
                    parameters[name] = rows[0][0]

    def restrict_file_access(self, output: Path | None = None) -> None:
        """Sandbox the database: queries can no longer access any file except `output`."""
        paths = [] if output is None else [_quote_sql(str(output))]
        self._db.execute(f"SET allowed_paths = [{', '.join(paths)}]")
        self._db.execute("SET enable_external_access = false")

    def _require_single_statement(self, sql: str) -> None:
        if len(self._db.extract_statements(sql)) != 1:
            raise QueryError("a query must be a single SQL statement")

    def save_result(
        self,
        sql: str,
        path: Path,
        *,
        parameters: Mapping[str, str | int],
        metadata: Mapping[str, str],
    ) -> None:
        """Save a query's result as a Parquet file. Raises OSError or QueryError."""
        pairs = ", ".join(f"{name}: {_quote_sql(value)}" for name, value in metadata.items())
        try:
            self._require_single_statement(sql)
            relation = self._db.sql(sql, params=dict(parameters))
            if relation is None:
                raise QueryError("this statement has no rows to save")
            relation.create("answer")
            self._db.execute(
                f"COPY answer TO {_quote_sql(str(path))} (FORMAT parquet, KV_METADATA {{{pairs}}})"
            )
            self._db.execute("DROP TABLE answer")
        except duckdb.IOException as error:
            raise OSError(errno.EIO, str(error).partition("\n")[0], str(path)) from None
        except duckdb.Error as error:
            raise QueryError(str(error)) from None

    def save_tables(self, directory: Path) -> None:
        """Save every table as a Parquet file in a new directory."""
        directory.mkdir(parents=True)
        for name in SCHEMA:
            self._db.execute(
                f"COPY {name} TO {_quote_sql(f'{directory / name}.parquet')} (FORMAT parquet)"
            )


_CSV_OPTIONS = (
    "AUTO_DETECT false, HEADER false, DELIMITER ',', QUOTE '\"', ESCAPE '\"', NEW_LINE '\\n', "
    "NULLSTR '', ALLOW_QUOTED_NULLS false, PARALLEL false"
)
"""DuckDB's options for reading the output of `_to_csv_line`, with auto-detection disabled."""


def _to_csv_line(row: Row) -> str:
    """Format a row as CSV. Strings are always quoted so that none is read as NULL."""
    return ",".join(map(_to_csv_field, row)) + "\n"


def _to_csv_field(value: Any) -> str:
    if isinstance(value, str):
        return '"' + value.replace('"', '""') + '"'
    return "" if value is None else str(value)


def _quote_sql(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
