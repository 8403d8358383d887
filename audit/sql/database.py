"""The DuckDB database that runs SQL over `audit.sql.tables`.

The database loads no extensions and downloads nothing.
"""

import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import tzinfo
from pathlib import Path
from typing import Any

import duckdb

from audit.sql.derived_tables import CREATE_STATEMENTS, UPDATE_STATEMENTS
from audit.sql.queries import ACTOR_HINT, NamedQuery
from audit.sql.tables import SCHEMA, Row, Tables
from audit.sql.time_zones import list_intervals
from audit.verify.verifier import SourceUnreadable
from common.statistics.usage_stats import ALL_TIME
from common.time_zones import parse_time_zone
from ledger.errors import check_version

NO_LIMITS: Mapping[str, str] = {}


class QueryError(Exception):
    """A query is invalid or DuckDB failed to run it."""


_OPENINGS_TABLES = ("requested_fields", "requested_field_counts")

OPENINGS_VERSION = 1
"""The version of the file with those tables. Unlike the others, they cannot be rebuilt."""

_CREATE_FIELD_COUNTS = """
CREATE VIEW IF NOT EXISTS requested_field_counts AS
SELECT grant_id, fields, verified, count(*) AS opened FROM requested_fields GROUP BY ALL"""

_OPENINGS_COVERAGE = """
SELECT coalesce(sum(exchanges), 0), coalesce(sum(opened), 0)
FROM (SELECT grant_id, time_ms, exchanges, 0 AS opened FROM receipt_lines
      UNION ALL SELECT grant_id, time_ms, 0, 1 FROM requested_fields)
WHERE time_ms >= $from_ms AND time_ms < $to_ms
  AND grant_id IN (SELECT grant_id FROM grants WHERE $dataset IN (dataset, ''))"""

_LEDGER_SPAN = "SELECT time_ms, getvariable('now_ms') FROM records LIMIT 1"

_EXISTENCE_CHECKS: dict[str, str] = {
    "dataset": "SELECT 1 FROM datasets WHERE dataset = $dataset",
    "field": """SELECT 1 FROM grants g JOIN grant_versions v USING (grant_id)
                WHERE g.dataset = $dataset AND list_contains(string_split(v.fields, ','), $field)
                UNION ALL SELECT 1 FROM datasets
                WHERE dataset = $dataset AND list_contains(string_split(fields, ','), $field)""",
    "grant": """SELECT grant_id FROM grants
                WHERE starts_with(grant_id, $grant) AND length($grant) >= 8 LIMIT 2""",
    "department": "SELECT 1 FROM departments WHERE department = $department",
    "actor": "SELECT 1 FROM records WHERE actor = $actor LIMIT 1",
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
        read_only: bool = False,
    ) -> None:
        """Create the database and load `tables` if given.

        Args:
            path: A file to use instead of memory. Missing tables are created unless `read_only`.
            limits: DuckDB's "memory_limit" and "threads" settings.
        """
        self._db = duckdb.connect(
            ":memory:" if path is None else path,
            read_only=read_only,
            config={
                "autoinstall_known_extensions": "false",
                "autoload_known_extensions": "false",
                **limits,
            },
        )
        self._is_sandboxed = False
        self._db.execute("SET TimeZone = 'UTC'")
        if not read_only:
            self._create_tables()
        if tables is not None:
            self.insert(tables.rows)
            self.set_time(tables.time_ms)

    def _create_tables(self) -> None:
        for name, columns in SCHEMA.items():
            definitions = ", ".join(f'"{column}" {sql_type}' for column, sql_type, _ in columns)
            self._db.execute(f"CREATE TABLE IF NOT EXISTS {name} ({definitions})")
        for statement in (*CREATE_STATEMENTS, _CREATE_FIELD_COUNTS):
            self._db.execute(statement)

    def __enter__(self) -> Database:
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
        """Bulk-load rows by table name, atomically. Raises QueryError if they do not fit."""
        self.query("BEGIN")
        try:
            for name in SCHEMA:
                if rows.get(name):
                    self._load(name, rows[name])
            if rows.get("records"):
                _, leaf_index, _, time_ms, *_ = rows["records"][0]
                first = {"leaf_index": leaf_index, "time_ms": time_ms}
                for sql in UPDATE_STATEMENTS:
                    self.query(sql, _select_parameters(sql, first))
        except QueryError:
            self.query("ROLLBACK")
            raise
        self.query("COMMIT")

    def _load(self, table: str, rows: Sequence[Row]) -> None:
        with tempfile.TemporaryDirectory(prefix="concordat-audit-") as directory:
            path = Path(directory) / f"{table}.csv"
            with path.open("w", newline="", encoding="utf-8") as file:
                file.writelines(map(_to_csv_line, rows))
            self.query(f"COPY {table} FROM {_quote_sql(str(path))} ({_CSV_OPTIONS})")

    def query(self, sql: str, parameters: Mapping[str, object] | None = None) -> QueryResult:
        """Run a query. Raises QueryError with DuckDB's message."""
        try:
            self._check_statement(sql)
            cursor = self._db.execute(sql, parameters or {})
            columns = tuple(column[0] for column in cursor.description or ())
            return QueryResult(columns, cursor.fetchall())
        except duckdb.Error as error:
            raise QueryError(str(error)) from None

    def run_named_query(
        self, query: NamedQuery, parameters: Mapping[str, Any], zone: tzinfo
    ) -> QueryResult:
        """Run a named query, whose intervals are those of `zone`. Raises QueryError."""
        arguments = dict.fromkeys(query.optional_parameters) | dict(parameters)
        if query.has_intervals:
            # Only where the ledger has blocks: elsewhere, a count of zero would be a guess.
            [(first_ms, last_ms)] = self.query(_LEDGER_SPAN).rows or [(1, 0)]
            first_ms = max(first_ms, parameters["from_ms"])
            last_ms = min(last_ms, parameters["to_ms"] - 1)
            arguments["unit"], arguments["starts_ms"] = list_intervals(first_ms, last_ms, zone)
        return self.query(query.sql, arguments)

    def get_calendar_zone(self) -> tzinfo:
        """Return the time zone of the consortium's calendar, in which the console counts days."""
        [(utc_offset,)] = self.query("SELECT utc_offset FROM calendar").rows
        return parse_time_zone(utc_offset)

    def resolve_parameters(self, parameters: dict[str, str | int]) -> None:
        """Check that each parameter's value exists in the ledger, or raise QueryError.

        An abbreviated grant id in `parameters` is replaced in place with the full id.
        """
        for name, sql in _EXISTENCE_CHECKS.items():
            if name in parameters:
                rows = self.query(sql, _select_parameters(sql, parameters)).rows
                if name == "grant" and len(str(parameters[name])) < 8:
                    raise QueryError(f"{parameters[name]} is too short: a grant id needs 8 digits")
                if not rows:
                    hint = f"; {ACTOR_HINT}" if name == "actor" else ""
                    message = f"there is no {name} {parameters[name]} in this ledger{hint}"
                    raise QueryError(message)
                if name == "grant":
                    if len(rows) > 1:
                        raise QueryError(f"{parameters[name]} matches more than one grant")
                    parameters[name] = rows[0][0]

    def attach_requested_fields(self, path: Path, *, read_only: bool = True) -> None:
        """Use the file of `audit.sql.requested_fields` as `openings`.

        Unless `read_only`, the file and its tables are created if necessary.

        Raises:
            QueryError: The file cannot be opened.
            SourceUnreadable: Another version wrote the file.
        """
        self.query("DETACH DATABASE IF EXISTS openings")
        mode = "READ_ONLY" if read_only else "READ_WRITE"
        self.query(f"ATTACH {_quote_sql(str(path))} AS openings (TYPE duckdb, {mode})")
        if not read_only:
            self.query(
                "CREATE TABLE IF NOT EXISTS openings.format "
                f"AS SELECT {OPENINGS_VERSION} AS version"
            )
        [(version,)] = self.query("SELECT coalesce(max(version), 0) FROM openings.format").rows
        check_version(str(path), version, OPENINGS_VERSION, SourceUnreadable)
        for name in _OPENINGS_TABLES:
            if not read_only:
                self.query(f"CREATE TABLE IF NOT EXISTS openings.{name} AS FROM {name} LIMIT 0")
            self.query(f"CREATE OR REPLACE TEMP VIEW {name} AS FROM openings.{name}")

    def describe_openings(self, parameters: Mapping[str, str | int]) -> str:
        """Say how many exchanges have no opening, within the parameters' dataset and period."""
        scope: dict[str, str | int] = {"dataset": "", "from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
        arguments = {name: parameters.get(name, default) for name, default in scope.items()}
        [(exchanges, opened)] = self.query(_OPENINGS_COVERAGE, arguments).rows
        if opened >= exchanges:
            return f"All {exchanges} exchanges have an opening."
        return (
            f"{exchanges - opened} of {exchanges} exchanges have no opening in the mirror, so "
            "their requested fields are unknown. Run `concordat audit openings PROVIDER_URL...` "
            "with all of the provider's nodes."
        )

    def restrict_file_access(self) -> None:
        """Sandbox the database: from now on it runs only SELECT, and cannot access any file."""
        self.query("SET enable_external_access = false")
        self._is_sandboxed = True

    def _check_statement(self, sql: str) -> None:
        statements = self._db.extract_statements(sql)
        if len(statements) != 1:
            raise QueryError("a query must be a single SQL statement")
        if self._is_sandboxed and statements[0].type != duckdb.StatementType.SELECT:
            raise QueryError("a query must be a SELECT statement")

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


def _select_parameters(sql: str, values: Mapping[str, str | int]) -> dict[str, str | int]:
    return {name: value for name, value in values.items() if f"${name}" in sql}


def _to_csv_line(row: Row) -> str:
    """Format a row as CSV. Strings are always quoted so that none is read as NULL."""
    return ",".join(map(_to_csv_field, row)) + "\n"


def _to_csv_field(value: Any) -> str:
    if isinstance(value, str):
        return '"' + value.replace('"', '""') + '"'
    return "" if value is None else str(value)


def _quote_sql(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
