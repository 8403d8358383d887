"""Disaster recovery: two of three voters are lost, a successor ledger starts, and they return."""

import json
import shutil
import sqlite3
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from concordat_client import Client, ExchangeResult
from support.browser_verifier import compare
from support.bulk_pair import BulkPair, counts, run, to_ndjson
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.node_pair import Pair
from support.paths import PROJECT
from support.ports import free_ports
from support.runbook_commands import page_command
from support.sample_nodes import create_nodes
from support.usage_indexes import exchange_about, publish_index, wait_for_recount
from support.write_load import has_converged, offer, wait_for

from cli.output import CommandError
from ledger.genesis import Setting
from node.admin import disaster_recovery
from node.admin.dev import _set_up_sample_grant
from node.config import load_config
from node.privacy.usage_index import indexer

pytestmark = pytest.mark.slow

PURPOSE = "dpv:RequestedServiceProvision"
LOST = ("civil-affairs", "health")
REMAINING = ("housing", "tourism", "transport")


def output_of(*command: str) -> str:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_in(folder: Path, command: Sequence[str], *typed: str) -> str:
    """Run a documented command in a node's directory, with `typed` as its input lines."""
    done = subprocess.run(
        command,
        cwd=folder,
        input="".join(f"{line}\n" for line in typed),
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def verify_store(genesis: Path, folder: Path) -> Any:
    verify = page_command("concordat audit verify OLD", {"OLD": folder, "genesis.json": genesis})
    return json.loads(output_of(*verify, "--no-state", "--format=json"))


def create_grant(cluster: Cluster) -> str:
    """Grant housing access to a transport dataset, and return the grant id."""
    steward, now_ms = cluster["housing"].client("steward"), time.time_ns() // 1_000_000
    cluster["transport"].client("steward").post("/v1/datasets", offer("drivers"))
    body = {
        "provider": "transport",
        "dataset": "drivers",
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "modes": ["export", "lookup", "search"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + 86_400_000,
    }
    grant_id: str = steward.post("/v1/grants", body)["record_id"]
    wait_for(lambda: has_converged(cluster), "the request to be everywhere")
    cluster["transport"].client("steward").post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for(lambda: steward.get(f"/v1/grants/{grant_id}")["allows_exchange"], "the grant")
    return grant_id


def exchange(cluster: Cluster, grant_id: str) -> None:
    asked = {"grant_id": grant_id, "purpose": PURPOSE, "case": "A-17", "query": {"all": True}}
    assert len(cluster["housing"].client("app").post("/v1/exchanges", asked)["rows"]) == 1


def verified_exchange(cluster: Cluster, genesis: Path, grant_id: str) -> ExchangeResult:
    """Run an exchange, with the client verifying its receipt."""
    node = cluster["housing"]
    with Client(
        node.url, node.tokens["app"], genesis=genesis, checkpoint_file=node.folder / "seen"
    ) as app:
        return app.exchange(grant_id, purpose=PURPOSE, case="A-18", query={"all": True})


def download_proof(department: Department, path: str, file: Path) -> None:
    file.write_bytes(b"".join(department.client("auditor").stream(path)))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path)
    bootstrap_cluster(made, voters=3)
    with closing(sqlite3.connect(made["transport"].folder / "p.db")) as database, database:
        database.execute("CREATE TABLE p (id_number)")
        database.execute("INSERT INTO p VALUES ('P-0001')")
    source = {"kind": "sql", "dataset": "drivers", "url": "sqlite:///p.db", "table": "p"}
    made.add_source("transport", source)
    made.start()
    try:
        yield made
    finally:
        made.close()


def test_remaining_members_start_successor_ledger_after_losing_voters(
    cluster: Cluster, tmp_path: Path
) -> None:
    grant_id = create_grant(cluster)
    exchange(cluster, grant_id)
    before = verified_exchange(cluster, cluster.genesis, grant_id)
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    old_proof = tmp_path / "old.json"
    download_proof(cluster["housing"], f"/v1/grants/{grant_id}/proof", old_proof)

    for name in LOST:
        cluster[name].kill()
    for name in REMAINING:
        cluster[name].stop()

    began = time.monotonic()
    draft = page_command("concordat-node recover-ledger --suspend")
    sign = page_command("concordat-node recover-ledger housing.successor.json")
    recover = page_command("concordat-node recover-ledger tourism.successor.json --recover")
    move = page_command("concordat-node recover-ledger health.successor.json")
    come_back = page_command("concordat-node recover-ledger successor.json")
    housing, tourism, transport = (cluster[name] for name in REMAINING)
    output = run_in(housing.folder, draft)
    assert "missing:     2 more" in output
    fingerprint = output.split("fingerprint: ")[1].split("\n")[0]
    shutil.copy(housing.folder / sign[2], tourism.folder)
    assert "differs from the one you entered" in run_in(tourism.folder, sign, "12345")
    assert "missing:     1 more" in run_in(tourism.folder, sign, fingerprint)
    safe = tmp_path / "safe"  # health has lost its machine but still has its recovery key
    safe.mkdir()
    shutil.copy(tourism.folder / recover[2], safe)
    paper = get_recovery_key("health").format_for_paper()
    assert "enough have signed" in run_in(safe, recover, fingerprint, paper)
    complete = safe / move[2]
    for name in REMAINING:
        shutil.copy(complete, cluster[name].folder)
        assert "continues from height" in run_in(cluster[name].folder, move)
    print(f"majority, for good: continued after {time.monotonic() - began:.1f} s")

    # The lost voters return while the others are still down, and certify more blocks alone.
    for name in LOST:
        cluster[name].start()
    for name in LOST:
        cluster.wait_ready(cluster[name])
    late = cluster["health"].client("steward").post("/v1/datasets", offer("late"))["record_id"]

    for name in REMAINING:
        cluster[name].start()
    for name in REMAINING:
        cluster.wait_ready(cluster[name])
    # A node can be ready before the successor's first certificate, which the client needs.
    housing.client("steward").post("/v1/datasets", offer("flats"))
    verified_exchange(cluster, complete, grant_id)
    with Client(cluster["housing"].url, cluster["housing"].tokens["app"], genesis=complete) as app:
        assert app.verify_receipt(before) == before.receipt
    transport.client("steward").post("/v1/datasets", offer("roads"))
    new_proof = tmp_path / "new.json"
    download_proof(housing, f"/v1/grants/{grant_id}/proof", new_proof)
    old_record = tmp_path / "record.json"
    download_proof(housing, f"/v1/records/{grant_id}/proof", old_record)
    check = build_command("concordat", "audit", "check", f"--genesis={complete}")
    download_proof(housing, "/v1/ledger/voters", voters := tmp_path / "successor-voters.json")
    for file in (new_proof, old_record):
        output_of(*check, str(file), f"--voters={voters}")
    # The old ledger's voters are no longer trusted, so its proofs need the successor's leaves.
    ledger = (f"--ledger={housing.url}", f"--token={housing.tokens['auditor']}")
    output_of(*check, str(old_proof), *ledger)
    few = json.loads(complete.read_text())
    few["signatures"].pop()
    pairs = [(new_proof, complete.read_bytes()), (old_record, complete.read_bytes())]
    pairs.append((new_proof, json.dumps(few).encode()))
    verify_js = PROJECT / "client" / "concordat_client" / "browser" / "verify.js"
    assert compare(verify_js, [(file.read_bytes(), genesis, None) for file, genesis in pairs]) == 2

    # They learn of the successor ledger and stop participating in the old one.
    for name in LOST:
        wait_for((cluster[name].folder / "successor.json").exists, f"{name} to learn of it")
        with pytest.raises(CommandError, match="replaced by a successor ledger"):
            cluster[name].client("steward").post("/v1/datasets", offer("later"))
        cluster[name].stop()
    found = verify_store(complete, cluster["health"].folder / "data")
    assert late in [each["record_id"] for each in found["certified_later"]]

    # The same command moves them to the successor ledger, and a vote resumes their departments.
    health, affairs = (cluster[name] for name in ("health", "civil-affairs"))
    assert "continues from height" in run_in(health.folder, come_back)
    shutil.rmtree(affairs.folder / "data")
    (affairs.folder / "auditor.token").write_text(housing.tokens["auditor"])
    instead = {"https://housing.example:8400": housing.url}
    fetch = page_command("concordat-node recover-ledger successor.json --from", instead)
    assert "continues from height" in run_in(affairs.folder, fetch)
    for each in (health, affairs):
        each.start()
    for each in (health, affairs):
        cluster.wait_ready(each)
    resume = page_command("concordat consortium propose resume-department")
    at = ("--url", housing.url, "--token", housing.tokens["delegate"], "--format=json")
    written, _ = json.JSONDecoder().raw_decode(output_of(*resume, *at))
    proposal = written["record_id"]
    wait_for(lambda: has_converged(cluster), "the proposal to be everywhere")
    tourism.client("delegate").post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
    wait_for(lambda: has_converged(cluster), "health to know that it is back")
    health.client("steward").post("/v1/datasets", offer("again"))
    wait_for(lambda: has_converged(cluster), "all to agree")

    for each in cluster.departments.values():
        each.stop()
        found = verify_store(complete, each.folder / "data")
        assert "succeeds ledger" in found["steps"]["genesis"]


def test_returning_provider_resubmits_dropped_exchanges_and_index_is_correct(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)  # polls are triggered explicitly
    names = ("registry", "service-desk")
    every_second = (Setting("index-interval-ms", 1_000),)
    create_nodes(tmp_path, names, f"127.0.0.1:{free_ports(3)[0]}", settings=every_second)

    def scenario(known: int, count: int) -> Callable[[BulkPair], Awaitable[None]]:
        async def play(nodes: BulkPair) -> None:
            answer = await nodes.send("receipts", to_ndjson(nodes.entries(range(count))))
            assert counts(answer) == (count, count - known, known, 0)
            grant_id = await _set_up_sample_grant([nodes.provider, nodes.consumer])
            pair = Pair(nodes.provider, nodes.consumer, bytes.fromhex(grant_id))
            await exchange_about(pair, "SYN-0001")
            await publish_index(pair)
            assert (await wait_for_recount(pair)).confirmed == ("service-desk",)

        return play

    run(tmp_path, scenario(known=0, count=5), dataset="reported")
    configs = [load_config(tmp_path / name / "node.toml") for name in names]
    file = disaster_recovery.draft_genesis(configs[0], suspended=())
    for config in configs:
        file = disaster_recovery.sign(config, file)
    run(tmp_path, scenario(known=5, count=8), dataset="reported")
    for config in configs:
        disaster_recovery.migrate(config, file)
    run(tmp_path, scenario(known=5, count=8), dataset="reported")
