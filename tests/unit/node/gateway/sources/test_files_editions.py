"""`files`: lookups go on while a new edition is loaded, and a file is parsed only once."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from support.file_registers import open_file, read_outcome, write_file

from contracts.catalogue import SourceField, parse_query
from node.gateway.sources import editions, file_checks
from node.gateway.sources.base import Source
from node.gateway.sources.snapshots import FileSnapshot

PLATE, COLOUR = SourceField("plate", "text", "local"), SourceField("colour", "text")
QUERY = parse_query(
    json.dumps({"where": {"plate": "B-1"}}).encode(), [PLATE], published=[PLATE, COLOUR]
)


def write_cars(path: Path, colour: str) -> Path:
    return write_file(path, [{"plate": "B-1", "colour": colour}])


def look_up(source: Source) -> object:
    source.check_query(QUERY, timeout_s=5)
    source.has_similar_cells(QUERY.conditions[0])
    return read_outcome(source, [COLOUR], QUERY)


class Examination:
    """Holds up the examination of columns."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.has_started, self.may_end = threading.Event(), threading.Event()
        examine = file_checks.examine_column

        def wait_and_examine(*arguments: Any, **options: Any) -> Any:
            self.has_started.set()
            assert self.may_end.wait(30)
            return examine(*arguments, **options)

        monkeypatch.setattr(file_checks, "examine_column", wait_and_examine)


@pytest.fixture(autouse=True)
def treat_files_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(editions, "QUICK_LOAD_BYTES", 0)


@pytest.mark.parametrize(
    ("kind", "copy_bytes_max"), [("csv", 0), ("parquet", 0), ("parquet", 9999)]
)
def test_previous_edition_is_served_although_no_request_came_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, copy_bytes_max: int
) -> None:
    monkeypatch.setattr(editions, "COPY_BYTES_MAX", copy_bytes_max)
    source = open_file(path := write_cars(tmp_path / f"t.{kind}", "red"))
    source.prepare(QUERY.published)
    source.check_access()
    examination = Examination(monkeypatch)
    write_cars(path, "blue")
    with ThreadPoolExecutor() as monitor:
        checked = monitor.submit(source.sample, QUERY.published)
        assert examination.has_started.wait(30)
        assert look_up(source) == (("red",),)
        examination.may_end.set()
        assert checked.result() == {}
    assert look_up(source) == (("blue",),)


def test_lookup_does_not_wait_for_the_examination_of_other_fields(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = open_file(write_cars(tmp_path / "t.csv", "red"))
    look_up(source)
    examination = Examination(monkeypatch)
    with ThreadPoolExecutor() as steward:
        checked = steward.submit(source.sample, [SourceField("plate", "text")])
        assert examination.has_started.wait(30)
        assert look_up(source) == (("red",),)
        examination.may_end.set()
        assert checked.result() == {}


def test_previous_edition_is_served_while_parquet_is_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = open_file(path := write_cars(tmp_path / "t.parquet", "red"))
    look_up(source)
    content = write_cars(tmp_path / "next.parquet", "blue").read_bytes()
    for written in (b"", content[:50], content):
        path.write_bytes(written)
        assert look_up(source) == (("red",),)
    monkeypatch.setattr(editions, "SETTLE_S", 0)
    source.check_access()
    assert look_up(source) == (("blue",),)


def test_parquet_beyond_the_limit_is_not_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_cars(tmp_path / "t.parquet", "red")
    monkeypatch.setattr(editions, "COPY_BYTES_MAX", path.stat().st_size - 1)
    with open_file(path).open_snapshot(fields=[COLOUR], query=QUERY, timeout_s=30) as snapshot:
        assert isinstance(snapshot, FileSnapshot)
        assert path.samefile(snapshot.path)
