"""`dataset add` publishes any 256 columns of a wider source, and asks for them at once."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from click.testing import CliRunner

from cli.dataset_add import dataset_add
from cli.output import CommandError
from common.click_options import CONTEXT_SETTINGS

NAMES = [f"c{n}" for n in range(258)]


@pytest.fixture(params=["t.csv", "t.db"])
def arguments(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> list[str]:
    (tmp_path / "t.csv").write_text(f"{','.join(NAMES)}\n" + f"{','.join('7' * 258)}\n")
    with closing(sqlite3.connect(tmp_path / "t.db")) as database:
        database.execute(f"CREATE TABLE t AS SELECT {', '.join(f'7 AS {n}' for n in NAMES)}")
    config = MagicMock(base=tmp_path, sources={})
    monkeypatch.setattr("cli.dataset_add.connect", MagicMock())
    monkeypatch.setattr("cli.file_source.become_node_owner", lambda *paths: paths)
    monkeypatch.setattr("cli.file_source.load_node_config", lambda *_: config)
    monkeypatch.setattr("cli.subject_fields.SubjectQuestions.declare", MagicMock())
    monkeypatch.setattr("cli.subject_fields.SubjectQuestions.check_columns", MagicMock())
    table = ["--table=t"] if request.param == "t.db" else []
    terms = "--yes", "--token=t", "--classification=public", "--sharing=open"
    return [str(tmp_path / request.param), *table, *terms]


def add(arguments: list[str], fields: list[str]) -> Any:
    options = [f"--field={each}" for each in fields]
    # Click caches a command's help option, so without the settings later tests would lack -h.
    return CliRunner().invoke(
        dataset_add, [*arguments, *options], standalone_mode=False, **CONTEXT_SETTINGS
    )


def test_last_column_can_be_published(
    arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.dataset_add.publish_offer", publish := MagicMock())
    assert add(arguments, ["c1", "c257"]).exception is None
    fields = publish.call_args.args[2]["fields"]
    assert [(f["name"], f["type"]) for f in fields] == [("c1", "integer"), ("c257", "integer")]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ([], "at most 256 fields"),
        (NAMES, "at most 256 fields"),
        (["c1", "x"], "'x' among c0 to c257"),
    ],
    ids=["none", "all", "unknown"],
)
def test_wrong_selection_is_refused_briefly_before_a_file_is_scanned(
    arguments: list[str], monkeypatch: pytest.MonkeyPatch, fields: list[str], reason: str
) -> None:
    monkeypatch.setattr("node.gateway.sources.files.FileSource.query_columns", None)
    error = add(arguments, fields).exception
    assert isinstance(error, CommandError), error
    assert reason in error.message
    assert len(error.message + error.remedy) < 200
