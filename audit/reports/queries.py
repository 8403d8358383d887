"""Auditors' questions in SQL over a ledger's tables (`audit.reports.tables`), answered by DuckDB.

A question is a query with named parameters. The database is made anew from the ledger, in memory or
in a file of its own. It loads no extension and fetches nothing.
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
    """DuckDB refuses the query."""


@dataclass(frozen=True, slots=True)
class NamedQuery:
    """A query with its meaning.

    parameters: names of the values that a person has to give. period: True if it is about events
    from $from_ms on and before $to_ms, False if about the current state. listed: True if complete
    lists can prove its answer (`audit.proofs.completeness`). items: True if it needs all exchange
    items. denials: True if it needs the items of denials only. beyond: related facts that the
    ledger does not have, and who has them.
    """

    meaning: str
    sql: str
    parameters: tuple[str, ...] = ()
    period: bool = False
    listed: bool = False
    items: bool = False
    denials: bool = False
    beyond: str = ""

    def lack(self, tables: Tables) -> str:
        """Return a sentence about items that its answer lacks, or nothing."""
        return tables.lack() if self.items or self.denials else ""


READS = (
    "reads of data name nobody on the ledger: `concordat exchange find --actor NAME` finds them at "
    "the node that asked for the data"
)
"""Where to find what a person read."""

ALWAYS = (0, 2**62)
"""The period without a limit on either side, in milliseconds since 1970."""


QUESTIONS: dict[str, NamedQuery] = {
    "readers": NamedQuery(
        "Who read a dataset, when, under which grant, purpose and legal basis.",
        """SELECT g.consumer, grant_id, l.version, l.purpose, l.legal_basis, v.fields,
                  sum(l.exchanges)::BIGINT AS exchanges, sum(l.rows)::BIGINT AS rows,
                  min(l.time_ms) AS first_ms, max(l.time_ms) AS last_ms
           FROM receipt_lines l JOIN grants g USING (grant_id)
           JOIN grant_versions v USING (grant_id, version)
           WHERE g.dataset = $dataset AND l.time_ms >= $from_ms AND l.time_ms < $to_ms
           GROUP BY ALL ORDER BY first_ms, grant_id, l.version""",
        ("dataset",),
        period=True,
        listed=True,
    ),
    "field-readers": NamedQuery(
        "Who read a field of a dataset.",
        """SELECT g.consumer, grant_id, l.version, l.purpose, l.legal_basis, v.fields,
                  sum(l.exchanges)::BIGINT AS exchanges, sum(l.rows)::BIGINT AS rows,
                  min(l.time_ms) AS first_ms, max(l.time_ms) AS last_ms
           FROM receipt_lines l JOIN grants g USING (grant_id)
           JOIN grant_versions v USING (grant_id, version)
           WHERE g.dataset = $dataset AND l.time_ms >= $from_ms AND l.time_ms < $to_ms
             AND list_contains(string_split(v.fields, ','), $field)
           GROUP BY ALL ORDER BY first_ms, grant_id, l.version""",
        ("dataset", "field"),
        period=True,
        listed=True,
    ),
    "timeline": NamedQuery(
        "Every record about one grant, in the order of the ledger.",
        """SELECT r.height, r.time_ms, r.kind, r.department, r.actor, r.record_id
           FROM records r JOIN record_grants USING (record_id)
           WHERE grant_id = $grant AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
           ORDER BY r.leaf_index""",
        ("grant",),
        period=True,
        listed=True,
    ),
    "exchanges": NamedQuery(
        "Each exchange under one grant: receipt, acknowledgement, void, and how it ended.",
        """SELECT *, CASE WHEN void_ms IS NOT NULL THEN 'voided'
                         WHEN acknowledged_ms IS NULL THEN 'not acknowledged'
                         ELSE 'complete' END AS ended
           FROM (SELECT exchange_id, r.rows, r.size_bytes, r.time_ms AS receipt_ms,
                   min(h.time_ms) FILTER (WHERE half = 'acknowledgement') AS acknowledged_ms,
                   min(h.time_ms) FILTER (WHERE half = 'void') AS void_ms,
                   min(h.delivered_bytes) AS delivered_bytes,
                   min(h.code) FILTER (WHERE half = 'void') AS void_reason
                 FROM receipts r LEFT JOIN halves h USING (grant_id, exchange_id)
                 WHERE r.grant_id = $grant AND r.time_ms >= $from_ms AND r.time_ms < $to_ms
                 GROUP BY ALL) ORDER BY receipt_ms, exchange_id""",
        ("grant",),
        period=True,
        items=True,
    ),
    "activity": NamedQuery(
        "Everything that one department did.",
        """SELECT height, time_ms, kind, actor, record_id FROM records
           WHERE department = $department AND time_ms >= $from_ms AND time_ms < $to_ms
           ORDER BY leaf_index""",
        ("department",),
        period=True,
    ),
    "official": NamedQuery(
        "Requests, decisions and other records under one pseudonymous name.",
        """SELECT height, time_ms, kind, department, record_id FROM records
           WHERE actor = $actor AND time_ms >= $from_ms AND time_ms < $to_ms ORDER BY leaf_index""",
        ("actor",),
        period=True,
        beyond=READS,
    ),
    "unused": NamedQuery(
        "Grants that are approved and were never used.",
        """SELECT grant_id, consumer, dataset, purpose, decided_ms, valid_until_ms FROM grants
           WHERE status = 'approved' AND exchanges = 0 ORDER BY decided_ms, grant_id""",
    ),
    "over-used": NamedQuery(
        "Grants with a limit of which four fifths or more are used.",
        """SELECT grant_id, consumer, dataset, exchanges_used, exchanges_max, rows_used, rows_max,
                  size_bytes_used, size_bytes_max
           FROM grants
           WHERE (exchanges_max > 0 AND 5::HUGEINT * exchanges_used >= 4::HUGEINT * exchanges_max)
              OR (rows_max > 0 AND 5::HUGEINT * rows_used >= 4::HUGEINT * rows_max)
              OR (size_bytes_max > 0
                  AND 5::HUGEINT * size_bytes_used >= 4::HUGEINT * size_bytes_max)
           ORDER BY grant_id""",
    ),
    "expiring": NamedQuery(
        "Approved grants that end within so many days of the ledger's time.",
        """SELECT grant_id, consumer, dataset, purpose, valid_until_ms FROM grants
           WHERE status = 'approved' AND valid_until_ms > getvariable('now_ms')
             AND valid_until_ms <= getvariable('now_ms') + 86400000 * CAST($days AS BIGINT)
           ORDER BY valid_until_ms, grant_id""",
        ("days",),
    ),
    "deferred": NamedQuery(
        "Grants whose exchanges persons do not see yet, or did not see for a while.",
        """SELECT grant_id, consumer, dataset, status, disclosed_from_ms,
                  disclosed_from_ms > getvariable('now_ms') AS is_deferred, exchanges
           FROM grants WHERE disclosure = 'deferred' ORDER BY disclosed_from_ms, grant_id""",
    ),
    "indexes": NamedQuery(
        "Each provider's newest index of uses, and who has counted it again.",
        """SELECT provider, until_ms, unopened, confirmed, differing FROM indexes
           QUALIFY row_number() OVER (PARTITION BY provider ORDER BY until_ms DESC) = 1
           ORDER BY provider""",
    ),
    "refused": NamedQuery(
        "Attempts that were refused: denied exchanges, and grants that were not given.",
        """SELECT time_ms, 'exchange' AS what, consumer, code AS why,
                  -- Made-up counts may add up to more than Parquet has whole numbers for.
                  least(sum(count), 9223372036854775807)::BIGINT AS attempts, grant_id
           FROM halves WHERE half = 'denial' AND time_ms >= $from_ms AND time_ms < $to_ms
           GROUP BY ALL
           UNION ALL SELECT time_ms, 'grant', consumer, 'refused', 1, grant_id
           FROM (SELECT *, decided_ms AS time_ms FROM grants WHERE status = 'refused')
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY time_ms, grant_id, why""",
        period=True,
        denials=True,
    ),
    "emergencies": NamedQuery(
        "Grants that began as an emergency, and what was read under them.",
        """SELECT grant_id, consumer, dataset, status, requested_ms, exchanges, rows
           FROM (SELECT *, requested_ms AS time_ms FROM grants WHERE emergency)
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY requested_ms, grant_id""",
        period=True,
        listed=True,
    ),
    "node-acts": NamedQuery(
        "Acts at nodes that others cannot see, such as looks at people's identifiers.",
        """SELECT height, time_ms, department, actor, act, about, reason, record_id FROM node_acts
           WHERE time_ms >= $from_ms AND time_ms < $to_ms ORDER BY height, record_id""",
        period=True,
    ),
    "services": NamedQuery(
        "Each service, a consumer's purpose in words, and how it is used. The last row has all.",
        """WITH given AS (
             SELECT grant_id, sum(exchanges) AS answers,
                    sum(exchanges * len(string_split(v.fields, ','))) AS filled,
                    sum(exchanges * greatest(0, r.time_ms - r.created_ms)) AS receipt_ms
             FROM receipt_lines l JOIN grant_versions v USING (grant_id, version)
             JOIN records r ON r.record_id = l.record_id
             WHERE l.time_ms >= $from_ms AND l.time_ms < $to_ms GROUP BY grant_id),
           received AS (
             SELECT grant_id, count(*) AS received,
                    sum(greatest(0, h.time_ms - r.time_ms)) AS received_ms
             FROM halves h JOIN receipts r USING (grant_id, exchange_id)
             WHERE half = 'acknowledgement' AND h.time_ms >= $from_ms AND h.time_ms < $to_ms
             GROUP BY grant_id),
           missed AS (
             SELECT grant_id, sum(count) AS unanswered
             FROM halves h JOIN grants g USING (grant_id) JOIN records r USING (record_id)
             WHERE half IN ('denial', 'void') AND r.department = g.provider
               AND h.time_ms >= $from_ms AND h.time_ms < $to_ms GROUP BY grant_id)
           SELECT consumer, service, count(DISTINCT provider) AS providers,
                  coalesce(sum(answers), 0)::BIGINT AS answers,
                  coalesce(sum(filled), 0)::BIGINT AS fields,
                  least(coalesce(sum(unanswered), 0), 9223372036854775807)::BIGINT AS unanswered,
                  (sum(receipt_ms) // sum(answers) + coalesce(sum(received_ms) // sum(received), 0)
                  )::BIGINT AS answer_ms
           FROM grants LEFT JOIN given USING (grant_id) LEFT JOIN received USING (grant_id)
           LEFT JOIN missed USING (grant_id)
           WHERE answers > 0 OR unanswered > 0
              OR (status = 'approved' AND valid_from_ms < $to_ms AND valid_until_ms > $from_ms)
           GROUP BY GROUPING SETS ((consumer, service), ())
           ORDER BY grouping(consumer), answers DESC, consumer, service""",
        period=True,
        items=True,
    ),
    "assets": NamedQuery(
        "Each dataset: how much it serves, the services that rest on it, fields that nobody reads.",
        """WITH given AS (
             SELECT dataset, sum(l.exchanges) AS answers,
                    count(DISTINCT (consumer, service)) AS services,
                    list_distinct(flatten(list(string_split(v.fields, ',')))) AS seen
             FROM receipt_lines l JOIN grant_versions v USING (grant_id, version)
             JOIN grants USING (grant_id)
             WHERE l.time_ms >= $from_ms AND l.time_ms < $to_ms GROUP BY dataset),
           about AS (
             SELECT dataset, sum(subjects) AS people FROM receipts r JOIN grants USING (grant_id)
             WHERE r.time_ms >= $from_ms AND r.time_ms < $to_ms GROUP BY dataset)
           SELECT dataset, coalesce(people, 0)::BIGINT AS people_at_most,
                  coalesce(answers, 0)::BIGINT AS answers, coalesce(services, 0) AS services,
                  array_to_string(list_filter(string_split(fields, ','),
                    lambda name: name IS DISTINCT FROM subject_field
                      AND NOT list_contains(coalesce(seen, []), name)), ',') AS unread
           FROM datasets LEFT JOIN given USING (dataset) LEFT JOIN about USING (dataset)
           WHERE (status = 'offered' OR answers > 0) AND dataset NOT LIKE '%/access-log'
           ORDER BY people_at_most DESC, answers DESC, dataset""",
        period=True,
        items=True,
    ),
    "departments": NamedQuery(
        "Each department: how many answers it gave and got.",
        """WITH used AS (
             SELECT provider, consumer, l.exchanges
             FROM receipt_lines l JOIN grants USING (grant_id)
             WHERE time_ms >= $from_ms AND time_ms < $to_ms)
           SELECT department,
                  coalesce((SELECT sum(exchanges) FROM used WHERE provider = department), 0)::BIGINT
                  AS gave,
                  coalesce((SELECT sum(exchanges) FROM used WHERE consumer = department), 0)::BIGINT
                  AS got
           FROM departments WHERE status <> 'retired' ORDER BY department""",
        period=True,
    ),
    "membership": NamedQuery(
        "Changes of members, nodes, voters, settings and keys.",
        """SELECT height, time_ms, kind, department, actor, record_id FROM records
           WHERE (kind LIKE 'consortium.%' OR kind LIKE 'key.%')
             AND time_ms >= $from_ms AND time_ms < $to_ms
           ORDER BY leaf_index""",
        period=True,
    ),
}
"""Questions by name, as `concordat audit ask` takes them."""

NAMED: dict[str, str] = {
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
"""Queries that find a parameter's value, because no rows for an absent one would mislead."""


@dataclass(frozen=True, slots=True)
class AnswerTable:
    """Columns and rows of an answer."""

    columns: tuple[str, ...]
    rows: list[tuple[Any, ...]]


class Database:
    """The tables of one ledger. Use as a context manager, in one thread at a time."""

    def __init__(
        self,
        tables: Tables | None = None,
        *,
        path: Path | None = None,
        limits: Mapping[str, str] = NO_LIMITS,
    ) -> None:
        """path: a new file instead of memory. limits: DuckDB's "memory_limit" and "threads"."""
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
            listed = ", ".join(f'"{column}" {form}' for column, form, _ in columns)
            self._db.execute(f"CREATE TABLE {name} ({listed})")
        if tables is not None:
            self.add(tables.rows)
            self.set_time(tables.time_ms)

    def __enter__(self) -> "Database":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Free the memory."""
        self._db.close()

    def interrupt(self) -> None:
        """End the running query with a RuntimeError. Callable from any thread or signal handler."""
        self._db.interrupt()

    def set_time(self, time_ms: int) -> None:
        """Set the ledger's time, which questions about the near future use."""
        self._db.execute(f"SET VARIABLE now_ms = {time_ms}")

    def add(self, rows: Mapping[str, Sequence[Row]]) -> None:
        """Add rows to tables. Raises QueryError if there are too many."""
        with tempfile.TemporaryDirectory(prefix="concordat-audit-") as folder:
            for name in SCHEMA:
                if not rows.get(name):
                    continue
                path = Path(folder) / f"{name}.csv"
                with path.open("w", newline="", encoding="utf-8") as file:
                    file.writelines(map(_line, rows[name]))
                try:
                    self._db.execute(f"COPY {name} FROM {_quoted(str(path))} ({_FORM})")
                except duckdb.Error as error:
                    raise QueryError(str(error)) from None

    def ask(self, sql: str, parameters: Mapping[str, str | int] | None = None) -> AnswerTable:
        """Run a query. Raises QueryError with DuckDB's message."""
        try:
            self._check_one(sql)
            found = self._db.execute(sql, parameters or {})
            columns = tuple(column[0] for column in found.description or ())
            return AnswerTable(columns, found.fetchall())
        except duckdb.Error as error:
            raise QueryError(str(error)) from None

    def check_named(self, parameters: dict[str, str | int]) -> None:
        """Check that the ledger contains each named thing. Raises QueryError if not.

        A grant may be named by the beginning of its id, which is replaced by the whole id.
        """
        for name, sql in NAMED.items():
            if name in parameters:
                wanted = {key: value for key, value in parameters.items() if f"${key}" in sql}
                rows = self.ask(sql, wanted).rows
                if not rows:
                    more = f"; {READS}" if name == "actor" else ""
                    text = f"there is no {name} {parameters[name]} in this ledger{more}"
                    raise QueryError(text)
                if name == "grant":
                    if len(rows) > 1:
                        raise QueryError(f"{parameters[name]} means more than one grant")
                    parameters[name] = rows[0][0]

    def seal(self, output: Path | None = None) -> None:
        """Forbid queries to read or write any file, except an answer saved in `output`."""
        paths = [] if output is None else [_quoted(str(output))]
        self._db.execute(f"SET allowed_paths = [{', '.join(paths)}]")
        self._db.execute("SET enable_external_access = false")

    def _check_one(self, sql: str) -> None:
        if len(self._db.extract_statements(sql)) != 1:
            raise QueryError("a query is one statement of SQL")

    def save_answer(
        self,
        sql: str,
        path: Path,
        *,
        parameters: Mapping[str, str | int],
        stated: Mapping[str, str],
    ) -> None:
        """Save an answer as a Parquet file. stated: metadata. Raises OSError or QueryError."""
        said = ", ".join(f"{name}: {_quoted(value)}" for name, value in stated.items())
        try:
            self._check_one(sql)
            found = self._db.sql(sql, params=dict(parameters))
            if found is None:
                raise QueryError("this statement has no rows to save")
            found.create("answer")
            self._db.execute(
                f"COPY answer TO {_quoted(str(path))} (FORMAT parquet, KV_METADATA {{{said}}})"
            )
            self._db.execute("DROP TABLE answer")
        except duckdb.IOException as error:
            raise OSError(errno.EIO, str(error).partition("\n")[0], str(path)) from None
        except duckdb.Error as error:
            raise QueryError(str(error)) from None

    def save(self, folder: Path) -> None:
        """Save every table as a Parquet file in a new folder."""
        folder.mkdir(parents=True)
        for name in SCHEMA:
            self._db.execute(
                f"COPY {name} TO {_quoted(f'{folder / name}.parquet')} (FORMAT parquet)"
            )


_FORM = (
    "AUTO_DETECT false, HEADER false, DELIMITER ',', QUOTE '\"', ESCAPE '\"', NEW_LINE '\\n', "
    "NULLSTR '', ALLOW_QUOTED_NULLS false, PARALLEL false"
)
"""DuckDB's options for reading the output of `_line`. It detects nothing by itself."""


def _line(row: Row) -> str:
    """Format a row as CSV. All texts are quoted, so that none is read as NULL."""
    return ",".join(map(_field, row)) + "\n"


def _field(value: Any) -> str:
    if isinstance(value, str):
        return '"' + value.replace('"', '""') + '"'
    return "" if value is None else str(value)


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
