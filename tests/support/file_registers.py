"""Small files in every format, and a record of the work that their sources do."""

from __future__ import annotations

import csv
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pytest

from contracts.catalogue import Query, QueryRefused, SourceField
from node.gateway.sources import files
from node.gateway.sources.base import Source, SourceDataError
from node.gateway.sources.config import load_sources
from support import workbooks

FORMATS = ("csv", "json", "jsonl", "xlsx", "xls", "ods", "parquet")

Rows = Sequence[Mapping[str, Any]]


def write_file(path: Path, rows: Rows, types: Mapping[str, str] | None = None) -> Path:
    """Rename a file into place. Parquet has the columns' `types`, and otherwise text."""
    new, kind = path.with_name("new"), path.suffix[1:]
    cells = [list(rows[0]), *(list(row.values()) for row in rows)]
    if kind == "csv":
        with new.open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows(cells)
    elif kind == "json":
        new.write_text(json.dumps(rows))
    elif kind == "jsonl":
        new.write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    elif kind == "parquet":
        columns = {name: (types or {}).get(name, "VARCHAR") for name in rows[0]}
        select = f"SELECT unnest(from_json(?, '{json.dumps([columns])}'), recursive := true)"
        with duckdb.connect(config={"threads": 1}) as database:
            database.execute(f"COPY ({select}) TO '{new}' (FORMAT parquet)", [json.dumps(rows)])
    else:
        getattr(workbooks, f"write_{kind}")(new, workbooks.SheetContent(cells))
    return new.replace(path)


def open_file(path: Path, **settings: Any) -> Source:
    kind = path.suffix[1:].replace("jsonl", "json")
    table = {"kind": kind, "dataset": "d", "path": path.name, **settings}
    [(_, source)] = load_sources({"t": table}, path.parent)
    return source


def read_outcome(source: Source, fields: Sequence[SourceField], query: Query) -> object:
    """Return the rows, or all that an error tells."""
    try:
        return source.read(
            fields=fields, query=query, rows_max=1_000, bytes_max=10**6, timeout_s=30
        ).rows
    except (QueryRefused, SourceDataError) as error:
        return type(error), str(error), vars(error)


class Statement(NamedTuple):
    """A statement that a source has run."""

    database: duckdb.DuckDBPyConnection
    sql: str
    parameters: Any

    def list_operators(self) -> list[dict[str, Any]]:
        """Run it again, and return the steps of DuckDB's profile, from the last to the first."""
        explain = f"EXPLAIN (ANALYZE, FORMAT JSON) {self.sql}"
        [(_, plan)] = self.database.cursor().execute(explain, self.parameters).fetchall()
        operators = json.loads(plan)["operator"]
        for each in operators:
            operators += each.get("children", ())
        return list(operators)


def record_statements(monkeypatch: pytest.MonkeyPatch) -> list[Statement]:
    """Return a list to which file sources add the statements that they run."""
    statements: list[Statement] = []
    connect = files._connect

    class Recorder(NamedTuple):
        database: duckdb.DuckDBPyConnection
        connection: duckdb.DuckDBPyConnection

        def execute(self, sql: str, parameters: Any = ()) -> Any:
            statements.append(Statement(self.database, sql, parameters))
            return self.connection.execute(sql, parameters)

    @contextmanager
    def record(database: duckdb.DuckDBPyConnection, timeout_s: float) -> Iterator[Recorder]:
        with connect(database, timeout_s) as connection:
            yield Recorder(database, connection)

    monkeypatch.setattr(files, "_connect", record)
    return statements
