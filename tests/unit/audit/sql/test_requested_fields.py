"""Fields that were requested, as opposed to granted, from a provider's openings."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner, Result
from support.mirrors import mirror_branch

from audit.openings import OpenedGroup, Opening
from audit.sql.requested_fields import REQUESTED_FIELDS_FILE
from cli.main import main
from cli.output import CommandError
from contracts.external_exchanges import Report, encode_external_exchange
from node.gateway.exchange.openings import requested_fields
from unit.audit.analysis.fake_provider import Provider, people


class Auditor:
    """An auditor of three exchanges whose receipts commit to the fields id_number and name."""

    def __init__(self, directory: Path) -> None:
        provider = Provider(subjects_max=5)
        for value in range(3):
            provider.answer(value, people(value))
        provider.book.branch.certify(["health"])
        self.openings = list(provider.shown.values())
        self.mirror = mirror_branch(provider.book.branch, directory)

    def run(self, *words: str) -> Result:
        options = ["--mirror", str(self.mirror), "--format=json"]
        return CliRunner().invoke(main, ["audit", *words, *options])

    def fetch(self, *openings: Opening, **changes: Any) -> Result:
        path = self.mirror.with_name("openings.ndjson")
        changed = (msgspec.structs.replace(opening, **changes) for opening in openings)
        path.write_bytes(b"".join(opening.to_line() for opening in changed))
        return self.run("openings", str(path))

    def query(self, *words: str) -> dict[str, Any]:
        done = self.run("query", *words)
        assert done.exit_code == 0, done.output
        result: dict[str, Any] = json.loads(done.stdout)
        return result

    def count_name(self) -> tuple[Any, ...]:
        [row] = self.query("field-readers", "--dataset=health/table", "--field=name")["rows"]
        return row["granted"], row["requested"], row["without_opening"], row["evidence"]


@pytest.fixture
def auditor(tmp_path: Path) -> Auditor:
    return Auditor(tmp_path)


def test_granted_field_is_not_reported_as_requested(auditor: Auditor) -> None:
    assert auditor.count_name() == (3, None, 3, "no openings")
    unknown = auditor.query("over-broad")
    assert not any(row["unrequested_fields"] for row in unknown["rows"])
    assert "3 of 3 exchanges have no opening" in unknown["notes"][0]
    untagged = {"subjects": [], "blinding": None}
    auditor.fetch(*auditor.openings[:2], auditor.openings[0], fields=["id_number"], **untagged)
    assert auditor.count_name() == (3, 0, 1, "provider's statement")
    [row] = auditor.query("over-broad")["rows"]
    assert (row["unrequested_fields"], row["without_opening"]) == ("name", 1)
    auditor.fetch(auditor.openings[2], fields=["name"], **untagged)
    assert auditor.count_name() == (3, 1, 0, "provider's statement")
    assert not any(row["unrequested_fields"] for row in auditor.query("over-broad")["rows"])


def test_tags_expose_omitted_field_and_forged_opening(auditor: Auditor) -> None:
    [group] = auditor.openings[0].subjects
    narrower = [OpenedGroup(["id_number"], group.tags)]
    forged = auditor.fetch(auditor.openings[0], fields=["id_number"], subjects=narrower)
    assert (forged.exit_code, json.loads(forged.stdout)["openings"]["mismatched"]) == (1, 1)
    assert auditor.fetch(*auditor.openings, fields=["id_number"]).exit_code == 0
    auditor.fetch(*auditor.openings, fields=["id_number"], subjects=[], blinding=None)
    assert auditor.count_name() == (3, 3, 0, "receipts")


def test_periods_are_imported_and_recounted_separately(auditor: Auditor) -> None:
    path = auditor.mirror.with_name("all.ndjson")
    stated = (msgspec.structs.replace(each, fields=["name"]) for each in auditor.openings)
    path.write_bytes(b"".join(each.to_line() for each in stated))
    [row] = json.loads(auditor.run("sql", "SELECT max(time_ms) AS n FROM receipts").stdout)["rows"]
    for option, count in (("--to", 2), ("--from", 1), ("--from", 1)):
        done = auditor.run("openings", str(path), "--tags", option, str(row["n"]))
        result = json.loads(done.stdout)
        assert (done.exit_code, result["openings"]["verified"]) == (0, count)
        assert [(each["receipts"], each["subjects"]) for each in result["grants"]] == [(count,) * 2]
    assert auditor.count_name() == (3, 3, 0, "receipts")


def test_counts_follow_replaced_openings(auditor: Auditor) -> None:
    auditor.fetch(*auditor.openings, fields=["name"], subjects=[], blinding=None)
    auditor.fetch(auditor.openings[0], fields=["name"])
    sql = "SELECT fields, verified, opened FROM requested_field_counts ORDER BY opened"
    rows = [tuple(row.values()) for row in json.loads(auditor.run("sql", sql).stdout)["rows"]]
    assert rows == [("id_number,name", True, 1), ("name", False, 2)]


def test_damaged_file_is_reported(auditor: Auditor) -> None:
    auditor.fetch(*auditor.openings, fields=["name"])
    assert json.loads(auditor.run("sql", "FROM requested_fields").stdout)["rows"]
    (auditor.mirror / REQUESTED_FIELDS_FILE).write_bytes(b"PAR1")
    done = auditor.run("query", "over-broad")
    assert done.exit_code == 3 and "is damaged" in done.output


@pytest.mark.parametrize(("reported", "expected"), [((), None), (("name",), ["name"])])
def test_report_without_fields_states_none(reported: tuple[str, ...], expected: Any) -> None:
    entry = Mock(
        fields=("name",), query=encode_external_exchange(Report(grant_id="0" * 64, fields=reported))
    )
    assert requested_fields(Mock(offer=Mock(delivery="external")), entry) == expected


def test_auditor_is_told_of_a_node_that_was_not_asked(
    auditor: Auditor, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert json.loads(auditor.fetch(*auditor.openings).stdout)["nodes_missed"] == 0
    first, second = bytes([1] * 32), bytes([2] * 32)
    monkeypatch.setattr("cli.audit.openings.list_serving_nodes", lambda *_: (first, second))
    node = Mock()
    node.get.return_value = {"department": "health", "node_id": first.hex()}
    node.stream.return_value = []
    monkeypatch.setattr("cli.audit.openings.connect", lambda *_: node)

    done = auditor.run("openings", "http://first")
    assert json.loads(done.stdout)["nodes_not_asked"] == [second.hex()]
    assert f"not asked: {second.hex()[:16]}" in " ".join(done.stderr.split())
    file = auditor.mirror.with_name("openings.ndjson")
    assert (
        json.loads(auditor.run("openings", "http://first", str(file)).stdout)["nodes_missed"] == 0
    )


def test_node_that_does_not_know_the_token_is_named(
    auditor: Auditor, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Mock()
    node.get.side_effect = CommandError("refused", "", code="unknown-token")
    monkeypatch.setattr("cli.audit.openings.connect", lambda *_: node)
    assert "http://second" in auditor.run("openings", "http://second").output
