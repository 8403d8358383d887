"""The report of emergency grants and their outcomes."""

import json
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import dataset, grant_request

import contracts.emergencies as forms
from audit.reports.emergencies import find_emergencies
from cli.main import main
from contracts.grants import GrantRequest
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from ledger.records import Record

DAY_MS = 86_400_000


class EmergencyLedger:
    """A ledger with four emergencies, each with a different outcome, and one ordinary grant."""

    def __init__(self) -> None:
        self.consortium = Consortium(("health", "housing"), voter_count=1)
        self.branch = Branch(self.consortium)
        self.branch.block(dataset(self.consortium, "health", "table", subject="id_number"))
        ordinary = grant_request(self.consortium, "housing", "health", "table")
        self.branch.block(ordinary)
        form = CONTRACTS["grant.request"].body
        asked: GrantRequest = form.decode(bytes(ordinary.header.body))
        self.ids: dict[str, bytes] = {}
        for name in ("declared", "awaiting-review", "justified", "unjustified"):
            start = self.record("housing", "emergency.start", self.start(asked, name))
            self.ids[name] = start.record_id
            self.branch.block(start)
            if name == "declared":
                continue
            confirmation = forms.EmergencyConfirm(start.record_id)
            self.branch.block(self.record("health", "emergency.confirm", confirmation))
            if name != "awaiting-review":
                review = forms.EmergencyReview(start.record_id, name, "two hundred were found")
                self.branch.block(self.record("health", "emergency.review", review))

    def start(self, asked: GrantRequest, name: str) -> forms.EmergencyStart:
        narrow = msgspec.structs.replace(
            asked,
            limits=Limits(exchanges_max=5),
            valid_until_ms=START_MS + DAY_MS,
        )
        return forms.EmergencyStart(narrow, f"a flood that ends\n\n{name}: grant of others")

    def record(self, by: str, kind: str, body: object) -> Record:
        return self.consortium.record(by, kind, body, created_ms=START_MS + 9_000)


@pytest.fixture(scope="module")
def flood() -> EmergencyLedger:
    return EmergencyLedger()


def test_report_lists_only_emergency_grants_with_outcomes(flood: EmergencyLedger) -> None:
    found = find_emergencies(flood.branch, flood.consortium.genesis_file)
    outcomes = {value.grant_id: found.outcome(value) for value in found.grants}
    assert outcomes == {grant_id: name for name, grant_id in flood.ids.items()}
    assert [value.grant_id for value in found.grants] == list(flood.ids.values())


def test_command_lists_actors_and_fails_on_unjustified_emergency(
    flood: EmergencyLedger, tmp_path: Path
) -> None:
    flood.branch.certify(["health"])
    write_store(flood.branch, tmp_path / "data")
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(flood.consortium.genesis_file.to_json())
    arguments = ["audit", "emergencies", str(tmp_path / "data"), "--genesis", str(genesis)]
    done = CliRunner().invoke(main, [*arguments, "--json"])
    assert done.exit_code == 1, done.output
    listed = {each["outcome"]: each for each in json.loads(done.output)}
    assert set(listed) == set(flood.ids)
    assert listed["unjustified"]["started_by"] == "housing (tester)"
    assert listed["unjustified"]["confirmed_by"] == "health (tester)"
    assert listed["unjustified"]["findings"] == "two hundred were found"
    assert listed["declared"]["confirmed_by"] is None
    shown = CliRunner().invoke(main, arguments)
    assert shown.exit_code == 1
    assert "4 emergencies" in shown.output
    begun = [line for line in shown.output.splitlines() if line and not line.startswith(" ")]
    assert len(begun) == 1 + 4 and "  a flood that ends declared: grant of others\n" in shown.output
