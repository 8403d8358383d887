"""Records the golden data of a release, in a new directory that is named after its version.

    .venv/bin/python tests/conformance/golden/make.py

Run this once for each release, after setting the version in `pyproject.toml`. The data never
changes: the tests check every later version against it. `current` links to the latest release.

`interfaces.json` describes the formats, rules and interfaces (`interfaces.py`). `log.xz` has log
entries with their results (`log.py`). `characters.json` lists the characters that a record may
contain. `data.tar.xz` contains the files that the release's nodes and commands wrote:

    health/ housing/   the nodes of two departments that exchanged data; only health is a voter
    housing.backup     a backup of housing's node
    memory/            an auditor's trusted checkpoint for their ledger
    mirror/            an auditor's mirror of that ledger, with its tables and findings
    export/            a ledger export of that ledger
    bundles/           the evidence bundle of each exchange, saved by the Python client
    services/          two nodes with a write, a usage index and the proof of an access log
    every-kind/        a ledger with every record kind, as a store and as a ledger export
    proofs/            a proof of each kind, evidence, and the expected statements
    elected/           proofs after a voter change, with the voter chain
    test-secrets.json  tokens, the backup's recovery key, ports and grants

The keys and tokens are generated for these tests and are valid nowhere else.
"""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
from contextlib import closing
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
for each in ("", "client", "examples", "tests"):
    sys.path.insert(0, str(ROOT / each))

from concordat_client import Client  # noqa: E402
from support.cluster import Cluster, build_command, run  # noqa: E402
from support.forged_ledgers import Branch, write_store  # noqa: E402
from support.in_process_cluster import bootstrap_cluster, get_recovery_key  # noqa: E402
from support.recorded_values import list_accepted_characters  # noqa: E402
from support.write_load import has_converged, offer, wait_for  # noqa: E402
from unit.contracts.golden import golden_ledger  # noqa: E402
from unit.contracts.governance_harness import NEWCOMER, GovernanceScenario  # noqa: E402
from unit.contracts.harness import THIRD_PARTY  # noqa: E402

from conformance.golden.interfaces import encode_snapshot, take_snapshot  # noqa: E402
from conformance.golden.log import list_missing_cases, read_log  # noqa: E402
from conformance.golden.service_scenario import make_services  # noqa: E402
from conformance.vectors.proof_files import golden_proofs, golden_results  # noqa: E402
from conformance.verifiers.voter_change import (  # noqa: E402
    build_voter_change_ledger,
    get_voter_chain,
    proofs_after_change,
)
from contracts.consortium import RULES_SUPPORTED  # noqa: E402
from contracts.refusals import REFUSALS  # noqa: E402
from contracts.state_machine import ExecutedBlock  # noqa: E402
from ledger.blocks import ConfigChange  # noqa: E402
from ledger.genesis import Setting  # noqa: E402
from ledger.records import Record  # noqa: E402

TITLES = {"health": "Health Commission", "housing": "Housing Bureau"}
DATASETS = {"patients": "personal", "diagnoses": "sensitive"}
"""Classification by dataset name."""

PURPOSE = "dpv:RequestedServiceProvision"
CASE = "A-17"
QUERY = {"where": {"id_number": "SYN-0001"}}
DAY_MS = 86_400_000
VALIDITY_DAYS = 36_000
"""Validity of tokens and grants, long enough never to expire in a test."""

EXCLUDED_FILES = re.compile(r"/(node\.log|LOG|LOG\.old|LOCK)$")
"""Log and lock files, which are machine-specific and never read."""


def make_nodes(folder: Path) -> None:
    """Exchange data between two departments, back up one node, and stop both."""
    cluster = Cluster(folder, TITLES)
    valid = Setting("grant-validity-max-ms", VALIDITY_DAYS * DAY_MS)
    bootstrap_cluster(cluster, [valid], voters=1, token_days=VALIDITY_DAYS)
    health, housing = cluster["health"], cluster["housing"]
    with closing(sqlite3.connect(health.folder / "p.db")) as database, database:
        database.execute("CREATE TABLE p (id_number)")
        database.execute("INSERT INTO p VALUES ('SYN-0001')")
    for name in DATASETS:
        source = {"kind": "sql", "dataset": name, "url": "sqlite:///p.db", "table": "p"}
        cluster.add_source("health", source)
    try:
        cluster.start()
        grants = {name: exchange_dataset(cluster, name) for name in DATASETS}
        config = ("--config", str(housing.folder / "node.toml"))
        run(build_command("concordat-node", "backup", str(folder / "housing.backup"), *config))
        wait_for(lambda: has_converged(cluster), "both nodes to agree")
    finally:
        cluster.close()
    os.environ["CONCORDAT_AUDIT_STATE_DIR"] = str(folder / "memory")
    audited = ("audit", "verify", str(housing.folder / "data"), "--genesis", str(cluster.genesis))
    run(build_command("concordat", *audited))
    mirror = ("--mirror", str(folder / "mirror"))
    run(build_command("concordat", "audit", "sync", *audited[2:], *mirror))
    run(build_command("concordat", "audit", "findings", *mirror))
    secrets = {
        "recovery_key": get_recovery_key("housing").format_for_paper(),
        "tokens": {name: each.tokens for name, each in cluster.departments.items()},
        "ports": {
            name: [each.http_port, each.rpc_port] for name, each in cluster.departments.items()
        },
        "grants": grants,
        "exchange": {"purpose": PURPOSE, "case": CASE, "query": QUERY},
    }
    (folder / "test-secrets.json").write_text(json.dumps(secrets, indent=1), encoding="utf-8")


def exchange_dataset(cluster: Cluster, name: str) -> str:
    """Publish a health dataset, read it as housing, and return the grant id."""
    health, housing = cluster["health"].client("steward"), cluster["housing"]
    described = {
        "classification": DATASETS[name],
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
    }
    health.post("/v1/datasets", offer(name) | described | {"retention_ms": VALIDITY_DAYS * DAY_MS})
    now_ms = time.time_ns() // 1_000_000
    request = {
        "provider": "health",
        "dataset": name,
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + (VALIDITY_DAYS - 1) * DAY_MS,
        "limits": {"subjects_max": 1_000},
        "applications": ["demo-app"],
    }
    wait_for(lambda: has_converged(cluster), "the dataset to be at housing")
    steward = housing.client("steward")
    grant_id: str = steward.post("/v1/grants", request)["record_id"]
    wait_for(lambda: has_converged(cluster), "the request to be at health")
    health.post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for(lambda: steward.get(f"/v1/grants/{grant_id}")["allows_exchange"], "the grant")
    genesis = housing.folder / "genesis.json"
    with Client(housing.url, housing.tokens["app"], genesis=genesis) as app:
        result = app.exchange(grant_id, purpose=PURPOSE, case=CASE, query=QUERY)
        assert len(result.rows) == 1
        (cluster.folder / "bundles").mkdir(exist_ok=True)
        app.save_bundle(result, cluster.folder / "bundles" / f"{name}.json")
    return grant_id


class RecordingCouncil(GovernanceScenario):
    """A `Council` that records each block's time, configuration change and records."""

    def __init__(self) -> None:
        self.blocks: list[tuple[int, ConfigChange | None, tuple[Record, ...]]] = []
        super().__init__()

    def execute(self, *sent: Any, step: ConfigChange | None = None, **how: Any) -> ExecutedBlock:
        block = super().execute(*sent, step=step, **how)
        self.blocks.append((self.time_ms, step, block.accepted))
        return block


def make_every_kind(folder: Path) -> None:
    """Write the ledger of `tests/unit/contracts/golden.py` as a node's store."""
    stage = RecordingCouncil()
    golden_ledger(stage)
    branch = Branch(stage.city)
    for time_ms, step, records in stage.blocks:
        branch.block(*records, time_ms=time_ms, step=step)
        if step is not None:
            branch.certify((*stage.names, NEWCOMER))
    assert branch.replay.tip.state_root == stage.tip.state_root
    branch.certify([name for name in (*stage.names, NEWCOMER) if name != THIRD_PARTY])
    folder.mkdir()
    write_store(branch, folder / "data")
    (folder / "genesis.json").write_bytes(branch.genesis.to_json())


def make_proofs(folder: Path) -> None:
    """Write a proof of each kind, and proofs from after a voter change."""
    proofs, branch = golden_proofs(), build_voter_change_ledger()
    later = {"genesis.json": branch.genesis.to_json(), "voters.json": get_voter_chain(branch)}
    later |= {f"{number}.json": proof for number, proof in enumerate(proofs_after_change(branch))}
    shown = {"shown.json": golden_results(proofs)}
    for name, files in (("proofs", proofs | shown), ("elected", later)):
        (folder / name).mkdir()
        for file, data in files.items():
            (folder / name / file).write_bytes(data)


def filter_tar_member(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Tar filter that drops excluded files and clears ownership."""
    info.uid = info.gid = 0
    info.uname = info.gname = ""
    return None if EXCLUDED_FILES.search(info.name) else info


def make_export(store: Path, genesis: Path, target: Path) -> None:
    """Export the ledger in a store."""
    with tempfile.TemporaryDirectory() as name:
        os.environ["CONCORDAT_AUDIT_STATE_DIR"] = f"{name}/memory"
        mirror = ("--mirror", f"{name}/mirror")
        source = (str(store), "--genesis", str(genesis))
        run(build_command("concordat", "audit", "sync", *source, *mirror))
        run(build_command("concordat", "audit", "export", *mirror, "-o", str(target)))


def make_data(path: Path) -> None:
    """Write the archive of the files that nodes and commands write."""
    with tempfile.TemporaryDirectory(prefix="concordat-golden-") as name:
        folder = Path(name)
        every_kind = folder / "every-kind"
        make_nodes(folder)
        make_export(folder / "housing/data", folder / "genesis.json", folder / "export")
        make_every_kind(every_kind)
        make_export(every_kind / "data", every_kind / "genesis.json", every_kind / "export")
        make_proofs(folder)
        make_services(folder / "services")
        with tarfile.open(path, "w:xz") as archive:
            archive.add(folder, arcname=".", filter=filter_tar_member)


def make_log(path: Path) -> None:
    """Record the entries that the contract tests execute. They must pass, and be complete."""
    command = [sys.executable, "-m", "pytest", "-q", "tests/unit/contracts"]
    command += ["-p", "conformance.golden.log_recorder", f"--golden-log={path}"]
    command += ["-m", "not slow and not extended"]
    # These generate thousands of random records.
    command += ["--ignore-glob=*_properties.py", "--ignore-glob=*test_workload.py"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": "tests"}, check=True)
    missing = list_missing_cases(read_log(path), rules=RULES_SUPPORTED, released_codes=REFUSALS)
    if missing:
        sys.exit(f"No test in tests/unit/contracts executes {missing}. Add one for each.")


def read_version() -> str:
    """Return the project's version."""
    return str(tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def main(arguments: list[str], parent: Path = HERE) -> int:
    """Record this version's data in `parent`. Returns 0 on success, and 2 on misuse."""
    if arguments:
        print(__doc__)
        return 2
    version = read_version()
    target = parent / version
    if target.exists() or not re.fullmatch(r"\d+\.\d+\.\d+", version):
        print(
            f"Version {version} has its golden data already, or is not a release. If a test fails "
            "on that data, change the code as its message says.",
            file=sys.stderr,
        )
        return 2
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name) / version
        folder.mkdir()
        (folder / "interfaces.json").write_text(encode_snapshot(take_snapshot()), encoding="ascii")
        characters = json.dumps(list_accepted_characters())
        (folder / "characters.json").write_text(characters + "\n", encoding="ascii")
        make_log(folder / "log.xz")
        make_data(folder / "data.tar.xz")
        shutil.move(folder, target)
    (parent / "current").unlink(missing_ok=True)
    (parent / "current").symlink_to(version)
    print(f"{target}: {sum(each.stat().st_size for each in target.iterdir()):,} bytes")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
