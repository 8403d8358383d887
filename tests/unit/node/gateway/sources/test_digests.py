"""`digests`: equal content has equal digests, and is read only once."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import get_args
from unittest.mock import Mock

import pytest

from node.gateway.sources import digests
from node.gateway.sources.config import load_sources
from node.gateway.sources.digests import UNREADABLE, FileDigest, LocalFile
from node.gateway.sources.file_tables import FileKind


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digests, "PAUSE_FACTOR", 0)


def refresh(digest: FileDigest) -> str | None:
    digest.refresh()
    return digest.value


@pytest.mark.parametrize("kind", [*get_args(FileKind), "sqlite", "sqlite+pysqlite"])
def test_every_kind_of_file_source_names_its_file(tmp_path: Path, kind: str) -> None:
    table = {"kind": kind, "path": "a b"}
    if kind.startswith("sqlite"):
        table = {"kind": "sql", "url": f"{kind}:///{tmp_path}/a b", "table": "people"}
    [(_, source)] = load_sources({"people": table | {"dataset": "people"}}, tmp_path)
    assert source.local_file == LocalFile(tmp_path / "a b", table.get("table"))


def test_file_is_read_only_after_a_change_and_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hash_file = Mock(wraps=digests._hash_file)
    monkeypatch.setattr(digests, "_hash_file", hash_file)
    path = tmp_path / "people.csv"
    digest = FileDigest(LocalFile(path))
    assert refresh(digest) == UNREADABLE
    path.write_text("old")
    old = refresh(digest)
    assert (refresh(digest), hash_file.call_count) == (old, 1)
    monkeypatch.setattr(digests, "PAUSE_FACTOR", 1e9)
    path.write_text("newer")
    assert refresh(digest) not in (old, None)
    path.write_text("newest")
    assert (refresh(digest), hash_file.call_count) == (None, 2)


@pytest.mark.parametrize("table", ["People", "adults"])
def test_sqlite_is_compared_by_its_rows(tmp_path: Path, table: str) -> None:
    schema = "CREATE TABLE people (id); CREATE VIEW adults AS SELECT id, random() FROM people;"
    first, second = (FileDigest(LocalFile(tmp_path / name, table)) for name in "ab")
    with closing(sqlite3.connect(tmp_path / "a")) as database:
        database.executescript(f"{schema} INSERT INTO people VALUES (1), (2); ANALYZE")
    with closing(sqlite3.connect(tmp_path / "b")) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.executescript(f"{schema} INSERT INTO people VALUES (2), (1)")
        assert refresh(first) == refresh(second) != UNREADABLE
        database.executescript("INSERT INTO people VALUES (3), (3)")
        assert refresh(first) != refresh(second)


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
def test_reading_rows_does_not_lock_out_the_writer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: str
) -> None:
    monkeypatch.setattr(digests, "BATCH_ROWS", 2)
    path, rows = tmp_path / "people.db", [(number // 3, str(number)) for number in range(7)]
    with (
        closing(sqlite3.connect(path, timeout=0, isolation_level=None)) as writer,
        closing(sqlite3.connect(path)) as reader,
    ):
        writer.execute(f"CREATE TABLE people (a, b, PRIMARY KEY (a, b)) {options}")
        writer.executemany("INSERT INTO people VALUES (?, ?)", rows)
        for row, expected in zip(digests._read_rows(reader, "people"), rows, strict=True):
            writer.executescript("BEGIN EXCLUSIVE; COMMIT")
            assert row == expected
