"""Makes the golden data of a version: files as its nodes and commands write them.

    .venv/bin/python tests/golden/make.py [--replace]

Every later version has to open them (`test_versions.py`). Each release gets a folder, named by its
version, which nobody changes later. `--replace` makes that of an unreleased version anew.

The file `COMMIT` names the commit whose code made them. `data.tar.xz` has:

    health/ housing/   the nodes of two departments that exchanged data; only health's votes
    housing.backup     a backup of housing's node
    memory/            the checkpoint that an auditor remembers of their ledger
    every-kind/        a ledger with each kind of record
    proofs/            a proof of each kind, evidence, and what each of them shows
    elected/           proofs after a change of the voters, with the voter chain
    test-secrets.json  tokens, the recovery key that opens the backup, ports and grants

Its keys and tokens were made for these tests, and open nothing else.
"""

import json
import os
import re
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
for each in ("", "client", "examples", "tests"):
    sys.path.insert(0, str(ROOT / each))

from apps.elected import chain_of, elected, proofs_after  # noqa: E402
from concordat_client import Client  # noqa: E402
from demo.cluster import Cluster, build_command, run  # noqa: E402
from faults.load import offer, settled, wait_for  # noqa: E402
from support.forged_ledgers import Branch, write_store  # noqa: E402
from support.in_process_cluster import bootstrap_cluster, get_recovery_key  # noqa: E402
from unit.contracts.council import NEWCOMER, Council  # noqa: E402
from unit.contracts.golden import golden_ledger  # noqa: E402
from unit.contracts.harness import STRANGER  # noqa: E402
from vectors.proof_files import golden_proofs, golden_shown  # noqa: E402

from contracts.state_machine import ExecutedBlock  # noqa: E402
from ledger.blocks import ConfigChange  # noqa: E402
from ledger.genesis import Setting  # noqa: E402
from ledger.records import Record  # noqa: E402

TITLES = {"health": "Health Commission", "housing": "Housing Bureau"}
DATASETS = {"patients": "personal", "diagnoses": "sensitive"}
"""Classification by name."""

PURPOSE = "dpv:RequestedServiceProvision"
CASE = "A-17"
QUERY = {"where": {"id_number": "SYN-0001"}}
DAY_MS = 86_400_000
DAYS = 36_000
"""Validity of tokens and grants, so that later versions can use them."""

LEFT_OUT = re.compile(r"/(node\.log|LOG|LOG\.old|LOCK)$")
"""Files that say where and when they were made, and that nobody reads."""


def make_nodes(folder: Path) -> None:
    """Let two departments exchange data, back up one of them, and stop their nodes."""
    cluster = Cluster(folder, TITLES)
    valid = Setting("grant-validity-max-ms", DAYS * DAY_MS)
    bootstrap_cluster(cluster, [valid], voters=1, token_days=DAYS)
    health, housing = cluster["health"], cluster["housing"]
    with closing(sqlite3.connect(health.folder / "p.db")) as database, database:
        database.execute("CREATE TABLE p (id_number)")
        database.execute("INSERT INTO p VALUES ('SYN-0001')")
    for name in DATASETS:
        source = {"kind": "sql", "dataset": name, "url": "sqlite:///p.db", "table": "p"}
        cluster.add_source("health", source)
    try:
        cluster.start()
        grants = {name: exchanged(cluster, name) for name in DATASETS}
        config = ("--config", str(housing.folder / "node.toml"))
        run(build_command("concordat-node", "backup", str(folder / "housing.backup"), *config))
        wait_for(lambda: settled(cluster), "both nodes to agree")
    finally:
        cluster.close()
    os.environ["CONCORDAT_AUDIT_STATE_DIR"] = str(folder / "memory")
    audited = ("audit", "verify", str(housing.folder / "data"), "--genesis", str(cluster.genesis))
    run(build_command("concordat", *audited))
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


def exchanged(cluster: Cluster, name: str) -> str:
    """Let housing read a dataset of health's. Returns the grant's id."""
    health, housing = cluster["health"].client("steward"), cluster["housing"]
    described = {"classification": DATASETS[name], "subject_field": "id_number"}
    health.post("/v1/datasets", offer(name) | described)
    now_ms = time.time_ns() // 1_000_000
    wanted = {
        "provider": "health",
        "dataset": name,
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + (DAYS - 1) * DAY_MS,
        "limits": {"subjects_max": 1_000, "subjects_named": True},
    }
    wait_for(lambda: settled(cluster), "the dataset to be at housing")
    steward = housing.client("steward")
    grant_id: str = steward.post("/v1/grants", wanted)["record_id"]
    wait_for(lambda: settled(cluster), "the request to be at health")
    health.post(f"/v1/grants/{grant_id}/approve")
    wait_for(lambda: steward.get(f"/v1/grants/{grant_id}")["allows_exchange"], "the grant")
    genesis = housing.folder / "genesis.json"
    with Client(housing.url, housing.tokens["app"], genesis=genesis) as app:
        assert len(app.exchange(grant_id, purpose=PURPOSE, case=CASE, query=QUERY).rows) == 1
    return grant_id


class Noted(Council):
    """A stage that notes its blocks: time, configuration step and records."""

    def __init__(self) -> None:
        self.blocks: list[tuple[int, ConfigChange | None, tuple[Record, ...]]] = []
        super().__init__()

    def execute(self, *sent: Any, step: ConfigChange | None = None, **how: Any) -> ExecutedBlock:
        block = super().execute(*sent, step=step, **how)
        self.blocks.append((self.time_ms, step, block.accepted))
        return block


def make_every_kind(folder: Path) -> None:
    """Write the ledger of `tests/unit/contracts/golden.py` as a node's store."""
    stage = Noted()
    golden_ledger(stage)
    branch = Branch(stage.city)
    for time_ms, step, records in stage.blocks:
        branch.block(*records, time_ms=time_ms, step=step)
        if step is not None:
            branch.certify((*stage.names, NEWCOMER))
    assert branch.replay.tip.state_root == stage.tip.state_root
    branch.certify([name for name in (*stage.names, NEWCOMER) if name != STRANGER])
    folder.mkdir()
    write_store(branch, folder / "data")
    (folder / "genesis.json").write_bytes(branch.genesis.to_json())


def make_proofs(folder: Path) -> None:
    """Write proofs of each kind, and others from after a change of the voters."""
    proofs, branch = golden_proofs(), elected()
    later = {"genesis.json": branch.genesis.to_json(), "voters.json": chain_of(branch)}
    later |= {f"{number}.json": proof for number, proof in enumerate(proofs_after(branch))}
    shown = {"shown.json": golden_shown(proofs)}
    for name, files in (("proofs", proofs | shown), ("elected", later)):
        (folder / name).mkdir()
        for file, data in files.items():
            (folder / name / file).write_bytes(data)


def packed(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave a file out, or forget who made it."""
    info.uid = info.gid = 0
    info.uname = info.gname = ""
    return None if LEFT_OUT.search(info.name) else info


def git(*arguments: str) -> str:
    """Return the output of a command of Git about this checkout."""
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True)
    return done.stdout.strip()


def main(arguments: list[str]) -> int:
    """Write the folder of this version: 0 if it is there now, 1 if not, 2 for wrong usage."""
    if arguments not in ([], ["--replace"]):
        print(__doc__)
        return 2
    found = re.search(r'^version = "(.+)"$', (ROOT / "pyproject.toml").read_text(), re.M)
    assert found is not None
    target = HERE / found[1]
    if target.exists() and not arguments:
        print(f"{target} is there. Golden data of a release stays as it is; see --help.")
        return 1
    if git("status", "--porcelain", "--untracked-files=no"):
        print("Commit first: the golden data names the commit that made it.")
        return 1
    commit = git("rev-parse", "HEAD")
    if git("merge-base", "HEAD", "main") != commit:
        print("Merge into main first: the golden data names a commit that has to stay.")
        return 1
    with tempfile.TemporaryDirectory(prefix="concordat-golden-") as name:
        folder = Path(name)
        make_nodes(folder)
        make_every_kind(folder / "every-kind")
        make_proofs(folder)
        target.mkdir(exist_ok=True)
        with tarfile.open(target / "data.tar.xz", "w:xz") as archive:
            archive.add(folder, arcname=".", filter=packed)
    (target / "COMMIT").write_text(f"{commit}\n", encoding="ascii")
    size = (target / "data.tar.xz").stat().st_size
    print(f"{target}: {size:,} bytes")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
