"""Stores the same rows in each kind of table source."""

import csv
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, get_args, get_type_hints

import duckdb
import sqlalchemy

from node.gateway.sources.config import SourceSettings
from node.gateway.sources.indexes import EXPLAIN
from support import workbooks
from support.json_api import Call, JsonApi

Rows = Sequence[dict[str, Any]]

_SOURCE_KINDS = set(get_args(get_type_hints(SourceSettings)["kind"]))
KINDS = sorted((_SOURCE_KINDS - {"service", "sql"}) | set(EXPLAIN))
"""Each kind of table source, with the dialects that the node knows in place of `sql`."""


class TableStore:
    """Files in a folder, an API, and databases whose administrators' URLs are given by dialect."""

    def __init__(self, folder: Path, api: JsonApi, urls: Mapping[str, str]) -> None:
        self._folder, self._api = folder, api
        self._urls = {"sqlite": f"sqlite:///{folder}/tables.db", **urls}
        self._served: dict[str, Rows] = {}
        api.respond = self._respond
        self._run("postgresql", "CREATE USER reader IN ROLE pg_read_all_data")
        self._run("mysql", "CREATE USER reader", "GRANT SELECT ON registry.* TO reader")

    def store(self, kind: str, name: str, types: Mapping[str, str], rows: Rows) -> dict[str, Any]:
        """Store a table with these SQL types, and return its source's settings.

        A database is read through a read-only login. An API's test record is the first row.
        """
        path = self._folder / f"{name}.{kind}"
        cells = [list(types), *(list(row.values()) for row in rows)]
        columns = ", ".join(f"{column} {declared}" for column, declared in types.items())
        values = ", ".join(repr(tuple(row.values())) for row in rows)
        statements = [f"CREATE TABLE {name} ({columns})", f"INSERT INTO {name} VALUES {values}"]
        if kind in self._urls:
            self._run(kind, f"DROP TABLE IF EXISTS {name}", *statements)
            url = re.sub(r"//\w+@", "//reader@", self._urls[kind])
            return {"kind": "sql", "url": url, "table": name}
        if kind == "http":
            self._served[f"/{name}"] = rows
            sample = {k: int(v) if isinstance(v, float) else v for k, v in rows[0].items()}
            return {
                "kind": kind,
                "url": f"{self._api.url}/{name}",
                "pagination": "none",
                "filters": {column: ["="] for column in types},
                "sample": [{column: value} for column, value in sample.items()],
            }
        if kind == "parquet":
            with duckdb.connect(config={"threads": 1}) as database:
                database.execute("; ".join([*statements, f"COPY {name} TO '{path}'"]))
        elif kind == "json":
            path.write_text(json.dumps(rows), encoding="utf-8")
        elif kind == "csv":
            with path.open("w", newline="", encoding="utf-8") as file:
                csv.writer(file).writerows(cells)
        else:
            getattr(workbooks, f"write_{kind}")(path, workbooks.SheetContent(cells))
        return {"kind": kind, "path": str(path)}

    def _run(self, dialect: str, *statements: str) -> None:
        engine = sqlalchemy.create_engine(self._urls[dialect].replace("mariadb:", "mysql+pymysql:"))
        with engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)
        engine.dispose()

    def _respond(self, call: Call) -> Rows:
        def matches(stored: object, requested: str) -> bool:
            if isinstance(stored, str):
                return stored == requested
            return requested.isdecimal() and stored == int(requested)

        rows = self._served.get(call.path, ())
        return [row for row in rows if all(matches(row[k], v) for k, v in call.query.items())]


def save(path: Path, text: str) -> None:
    """Replace a file by renaming, so that a source reads the new edition at once."""
    draft = path.with_name(f"{path.name}.new")
    draft.write_text(text, encoding="utf-8")
    draft.replace(path)
