"""Today's code opens what each released version has written. See `make.py`."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from apps.test_browser import compare
from apps.verdicts import Comparison
from click.testing import CliRunner
from demo.cluster import Cluster
from faults.load import settled, verify, wait_for
from support.releases import VERSIONS, unpack_golden
from vectors.proof_files import shown_by

from audit.evidence.format import check_evidence
from audit.proofs.check import check_proof
from cli.main import main as concordat
from ledger.genesis import parse_genesis_file
from node.admin.commands import main as concordat_node
from node.config import load_config
from node.credentials.identity import load_identity
from node.exchange.vault import ConsumerEntry, ProviderEntry, Vault


@pytest.fixture(scope="module", params=VERSIONS)
def made(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of what a version has written."""
    folder = tmp_path_factory.mktemp("golden")
    unpack_golden(request.param, folder)
    return folder


def secrets(made: Path) -> Any:
    return json.loads((made / "test-secrets.json").read_text(encoding="utf-8"))


def done(command: Any, *arguments: object, typed: str = "") -> str:
    """The output of a command, which has to succeed."""
    result = CliRunner().invoke(command, [str(each) for each in arguments], input=typed)
    assert result.exit_code == 0, result.output
    return result.output


def test_the_auditor_verifies_its_ledgers(made: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCORDAT_AUDIT_STATE_DIR", str(made / "memory"))
    for store, genesis in (
        ("health/data", "health/genesis.json"),
        ("housing/data", "housing/genesis.json"),
        ("every-kind/data", "every-kind/genesis.json"),
    ):
        said = done(concordat, "audit", "verify", made / store, "--genesis", made / genesis)
        assert ("extends the trusted checkpoint" in said) == (store != "every-kind/data"), said


def test_its_proofs_and_evidence_show_what_they_showed(made: Path, project: Path) -> None:
    folder = made / "proofs"
    genesis = parse_genesis_file((folder / "genesis.json").read_bytes())
    comparison = Comparison(genesis)
    for name, shown in json.loads((folder / "shown.json").read_bytes()).items():
        data = (folder / name).read_bytes()
        if name == "evidence.json":
            found = check_evidence(data, genesis).facts()
        else:  # the client and the browser do not read proofs that accuse a department
            assert name == "omission.json" or comparison.judge(data), f"both refuse {name}"
            found = shown_by(check_proof(data, genesis))
        assert json.loads(json.dumps(found)) == shown


def test_its_proofs_hold_after_a_change_of_the_voters(made: Path) -> None:
    folder = made / "elected"
    genesis = parse_genesis_file((folder / "genesis.json").read_bytes())
    comparison = Comparison(genesis, (folder / "voters.json").read_bytes())
    proofs = sorted(folder.glob("[0-9]*.json"))
    assert proofs
    assert all(comparison.judge(path.read_bytes()) for path in proofs)


def test_a_browser_verifies_its_proofs(made: Path, project: Path) -> None:
    files = []
    for folder, voters in ((made / "proofs", None), (made / "elected", "voters.json")):
        chain = voters and (folder / voters).read_bytes()
        names = ("record", "receipt", "grant") if voters is None else ("0", "1", "2")
        genesis = (folder / "genesis.json").read_bytes()
        files += [((folder / f"{name}.json").read_bytes(), genesis, chain) for name in names]
    assert compare(project / "client" / "browser" / "verify.js", files) == len(files)


def test_its_backup_opens_and_its_node_can_be_restored(made: Path, tmp_path: Path) -> None:
    key = secrets(made)["recovery_key"]
    done(concordat_node, "backup", "--verify", made / "housing.backup", typed=key)
    done(concordat_node, "restore", made / "housing.backup", tmp_path / "new", typed=key)
    before, after = (
        load_config(folder / "node.toml") for folder in (made / "housing", tmp_path / "new")
    )
    assert (before.node, before.http) == (after.node, after.http)


def test_its_vaults_open(made: Path) -> None:
    for name, side in (("health", ProviderEntry), ("housing", ConsumerEntry)):
        vault = Vault(made / name / "spool" / "vault", load_identity(made / name / "keys"))
        try:
            entries = [entry for _, entry in vault.exchanges()]
            counts = [vault.get_field_usage(entry.grant_id) for entry in entries]
        finally:
            vault.close()
        assert [type(entry) for entry in entries] == [side, side]
        if side is ProviderEntry:
            assert [each and each.exchanges for each in counts] == [1, 1]


@pytest.mark.slow
def test_its_nodes_start_and_go_on_exchanging_data(made: Path) -> None:
    known = secrets(made)
    cluster, asked = Cluster(made, dict.fromkeys(known["tokens"], "")), known["exchange"]
    addresses = {
        load_identity(each.folder / "keys").node_id.hex(): f"{each.host}:{each.rpc_port}"
        for each in cluster.departments.values()
    }
    for name, each in cluster.departments.items():
        path = each.folder / "node.toml"
        text = path.read_text(encoding="utf-8")
        for old, new in zip(known["ports"][name], (each.http_port, each.rpc_port), strict=True):
            text, count = re.subn(rf":{old}\b", f":{new}", text)
            assert count == 1
        text += "\n[peers]\n" + "".join(f'"{key}" = "{at}"\n' for key, at in addresses.items())
        path.write_text(text, encoding="utf-8")
        each.tokens = known["tokens"][name]
    try:
        cluster.start()
        client = cluster["housing"].client("steward")
        found = client.get("/v1/exchanges", case=asked["case"], reason="a complaint")["items"]
        assert len(found) == len(known["grants"])
        for grant_id in known["grants"].values():
            body = asked | {"grant_id": grant_id, "case": "another"}
            answer = cluster["housing"].client("app").post("/v1/exchanges", body)
            assert len(answer["rows"]) == 1
        wait_for(lambda: settled(cluster), "both nodes to agree")
    finally:
        cluster.close()
    for each in cluster.departments.values():
        verify(made / "genesis.json", each.folder / "data")
