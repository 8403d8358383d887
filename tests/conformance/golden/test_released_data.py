"""The code still reads the files that each release wrote. See `make.py`."""

import json
import re
import time
from pathlib import Path
from typing import Any

import concordat_client
import pytest
from click.testing import CliRunner
from concordat_client import proofs as client_proofs
from concordat_client.trust import TrustRoot
from support import event_loop
from support.browser_verifier import compare
from support.cluster import Cluster
from support.forensics import list_exchanges
from support.golden_data import RELEASES, unpack_golden
from support.recorded_values import keeps
from support.write_load import has_converged, verify, wait_for

from audit.evidence.format import check_evidence
from audit.proofs.verify import check_proof
from cli.main import main as concordat
from conformance.golden.service_scenario import check_services
from conformance.independent.export_verifier import check_export
from conformance.vectors.proof_files import proof_to_json
from ledger.genesis import parse_genesis_file
from node.admin.commands import main as concordat_node
from node.config import load_config
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.replication.credentials.identity import load_identity

UNSUPPORTED_BY_CLIENT = ("consent.json", "evidence.json", "omission.json")


@pytest.fixture(scope="module", params=RELEASES)
def golden(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Unpack a copy of a release's data."""
    folder = tmp_path_factory.mktemp("golden")
    unpack_golden(request.param, folder)
    return folder


def read_secrets(golden: Path) -> Any:
    return json.loads((golden / "test-secrets.json").read_text(encoding="utf-8"))


def run_command(command: Any, *arguments: object, typed: str = "") -> str:
    """Run a command, assert that it succeeds, and return its output."""
    result = CliRunner().invoke(command, [str(each) for each in arguments], input=typed)
    assert result.exit_code == 0, result.output
    return result.output


def test_golden_ledgers_verify(golden: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCORDAT_AUDIT_STATE_DIR", str(golden / "memory"))
    for store, genesis in (
        ("health/data", "health/genesis.json"),
        ("housing/data", "housing/genesis.json"),
        ("every-kind/data", "every-kind/genesis.json"),
    ):
        output = run_command(
            concordat, "audit", "verify", golden / store, "--genesis", golden / genesis
        )
        assert ("extends the trusted checkpoint" in output) == (store != "every-kind/data"), output


def test_golden_exports_verify(golden: Path) -> None:
    for export in (golden / "export", golden / "every-kind/export"):
        genesis = ("--genesis", export / "genesis.json")
        run_command(concordat, "audit", "verify", export, *genesis, "--no-state")
    assert check_export(golden / "export")["exchange.receipts"] == 2


def test_new_export_has_same_files_as_golden_export(golden: Path, tmp_path: Path) -> None:
    folder = golden / "every-kind"
    source = (folder / "data", "--genesis", folder / "genesis.json")
    run_command(concordat, "audit", "sync", *source, "--mirror", tmp_path / "mirror")
    run_command(
        concordat, "audit", "export", "--mirror", tmp_path / "mirror", "-o", tmp_path / "new"
    )
    names = [x.relative_to(folder / "export") for x in folder.glob("export/**/*") if x.is_file()]
    assert names
    for name in names:
        assert (tmp_path / "new" / name).read_bytes() == (folder / "export" / name).read_bytes(), (
            name
        )


def test_golden_proofs_and_evidence_prove_same_statements(golden: Path) -> None:
    folder = golden / "proofs"
    genesis = parse_genesis_file((folder / "genesis.json").read_bytes())
    trust = TrustRoot(genesis.to_json())
    for name, shown in json.loads((folder / "shown.json").read_bytes()).items():
        data = (folder / name).read_bytes()
        if name == "evidence.json":
            found = check_evidence(data, genesis).facts()
        else:
            found = proof_to_json(check_proof(data, genesis))
        assert keeps(shown, json.loads(json.dumps(found))), f"{name} now proves {found}"
        if name not in UNSUPPORTED_BY_CLIENT:
            facts = json.loads(json.dumps(client_proofs.check_proof(data, trust).facts))
            assert keeps(shown["facts"], facts, ignored=()), f"the client reads {name} as {facts}"


def test_golden_proofs_verify_after_voter_change(golden: Path) -> None:
    folder = golden / "elected"
    genesis = parse_genesis_file((folder / "genesis.json").read_bytes())
    voters = (folder / "voters.json").read_bytes()
    proofs = sorted(folder.glob("[0-9]*.json"))
    assert proofs
    for data in map(Path.read_bytes, proofs):
        by_client = client_proofs.check_proof(data, TrustRoot(genesis.to_json(), voters))
        assert check_proof(data, genesis, voters).signers == by_client.signers


def test_browser_verifies_golden_proofs(golden: Path) -> None:
    files = []
    for folder, voters in ((golden / "proofs", None), (golden / "elected", "voters.json")):
        chain = voters and (folder / voters).read_bytes()
        names = ("record", "receipt", "grant") if voters is None else ("0", "1", "2")
        genesis = (folder / "genesis.json").read_bytes()
        files += [((folder / f"{name}.json").read_bytes(), genesis, chain) for name in names]
    verifier = Path(concordat_client.__file__).parent / "browser" / "verify.js"
    assert compare(verifier, files) == len(files)


def test_golden_backup_verifies_and_restores(golden: Path, tmp_path: Path) -> None:
    key = read_secrets(golden)["recovery_key"]
    run_command(concordat_node, "backup", "--verify", golden / "housing.backup", typed=key)
    run_command(concordat_node, "restore", golden / "housing.backup", tmp_path / "new", typed=key)
    before, after = (
        load_config(folder / "node.toml") for folder in (golden / "housing", tmp_path / "new")
    )
    assert (before.node, before.http) == (after.node, after.http)


def test_golden_mirror_opens_and_syncs(golden: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCORDAT_AUDIT_STATE_DIR", str(golden / "memory"))
    mirror = ("--mirror", golden / "mirror")
    query = ("audit", "query", "readers", "--dataset", "health/patients", "--format", "json")
    assert "housing" in run_command(concordat, *query, *mirror)
    run_command(concordat, "audit", "sync", golden / "housing" / "data", *mirror)
    run_command(concordat, "audit", "findings", "--all", *mirror)


def test_golden_bundles_and_access_log_verify(golden: Path) -> None:
    genesis = parse_genesis_file((golden / "genesis.json").read_bytes())
    for name in read_secrets(golden)["grants"]:
        proof = check_proof((golden / "bundles" / f"{name}.json").read_bytes(), genesis)
        assert name in json.dumps(proof_to_json(proof))
    genesis = parse_genesis_file((golden / "services/registry/genesis.json").read_bytes())
    facts = check_proof((golden / "services/access-log.json").read_bytes(), genesis).facts
    assert [each["dataset"] for each in facts["accesses"]] == ["residents"]


@pytest.mark.slow
def test_golden_write_and_accesses_are_read(golden: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    facts = json.loads((golden / "services" / "scenario.json").read_bytes())
    # Turn the clock back to a minute after the scenario, before anything expires.
    time_ns = time.time_ns
    age_ns = time_ns() - facts["time_ns"] - 60 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() - age_ns)
    event_loop.run(check_services(golden / "services", facts))


def test_golden_vaults_open(golden: Path) -> None:
    for name, side in (("health", ProviderEntry), ("housing", ConsumerEntry)):
        vault = Vault(golden / name / "spool" / "vault", load_identity(golden / name / "keys"))
        try:
            entries = [entry for _, entry in list_exchanges(vault)]
            counts = [vault.field_usage.get(entry.grant_id) for entry in entries]
        finally:
            vault.close()
        assert [type(entry) for entry in entries] == [side, side]
        if side is ProviderEntry:
            assert [each and each.exchanges for each in counts] == [1, 1]


@pytest.mark.slow
def test_golden_nodes_start_and_exchange_data(golden: Path) -> None:
    known = read_secrets(golden)
    cluster, asked = Cluster(golden, dict.fromkeys(known["tokens"], "")), known["exchange"]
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
        run_command(concordat_node, "confirm-time", "--yes", "--config", path)
    try:
        cluster.start()
        client = cluster["housing"].client("steward")
        found = client.get("/v1/exchanges", case=asked["case"], reason="a complaint")["items"]
        assert len(found) == len(known["grants"])
        for grant_id in known["grants"].values():
            body = asked | {"grant_id": grant_id, "case": "another"}
            answer = cluster["housing"].client("app").post("/v1/exchanges", body)
            assert len(answer["rows"]) == 1
        wait_for(lambda: has_converged(cluster), "both nodes to agree")
    finally:
        cluster.close()
    for each in cluster.departments.values():
        verify(golden / "genesis.json", each.folder / "data")
