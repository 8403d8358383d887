"""SQLite tables, compared with what Python's `sqlite3` module reads from them."""

import sqlite3
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

from support.source_values import ODD_TEXTS, Row, check_values, make_fields, with_codes

from node.sources.sql import SqlSource


@contextmanager
def open_table(columns: str, rows: Sequence[Row]) -> Iterator[tuple[SqlSource, list[Row]]]:
    """Provide a table as a source, and its rows as SQLite has stored them."""
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/register.db"
        with closing(sqlite3.connect(path)) as database, database:
            database.execute(f"CREATE TABLE t (id TEXT PRIMARY KEY, {columns})")
            database.executemany(f"INSERT INTO t VALUES ({', '.join('?' * len(rows[0]))})", rows)
            stored = database.execute("SELECT * FROM t").fetchall()
        with closing(SqlSource("register", url=f"sqlite:///{path}", table="t")) as source:
            yield source, stored


def test_text_keeps_its_spelling() -> None:
    with open_table("v TEXT", with_codes(zip(ODD_TEXTS))) as (source, stored):
        check_values(source, make_fields(id="text", v="text"), stored, searched_rows=len(stored))
