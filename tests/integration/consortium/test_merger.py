"""Transport is merged into Housing with the commands of the guide, and its access log survives."""

import json
import shlex
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner, Result
from support import id_tokens
from support.browser_verifier import verify_in_browser, verify_with_client
from support.bundle_verdicts import BUNDLE_JS
from support.cluster import Cluster, DemoFailed, run
from support.in_process_cluster import DAY_MS, bootstrap_cluster, get_recovery_key
from support.issuer_server import serve_issuer
from support.proposals import pass_proposal
from support.runbook_commands import page_command, page_section
from support.write_load import verify, wait_for

from cli.client import Client
from cli.main import main
from ledger.genesis import Setting
from node.admin.doctor import run_checks
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

PORTAL, SUCCESSOR, MERGED = "health", "housing", "transport"
TITLES = {PORTAL: "Health Commission", SUCCESSOR: "Housing Bureau", MERGED: "Transport Bureau"}
ADA = "SYN-0001"
LOOKUP = {"dataset": "transport/passes", "case": "A-17", "query": {"where": {"id_number": ADA}}}


@dataclass
class City:
    """Three departments. Health runs the portal, and reads Transport's data."""

    cluster: Cluster
    issuer_url: str
    portal_token: str

    def run(
        self, command: list[str], at: str, role: str, *, of: str = "", **options: Any
    ) -> Result:
        """Run a `concordat` command at a node, with a token of the department `of`."""
        environment = {
            "CONCORDAT_URL": self.cluster[at].url,
            "CONCORDAT_TOKEN": self.cluster[of or at].tokens[role],
            "CONCORDAT_MIRROR": str(self.cluster.folder / "mirror"),
            "COLUMNS": "400",
        }
        return CliRunner().invoke(main, command[1:], env=environment, **options)

    def succeed(self, command: list[str], at: str, role: str, *, of: str = "") -> str:
        result = self.run(command, at, role, of=of)
        assert result.exit_code == 0, result.output
        return result.output

    def decide(self, proposal: list[str]) -> tuple[str, str]:
        """Pass a proposal, and return what its proposer and the deciding voter were shown."""
        proposed = self.succeed(proposal, SUCCESSOR, "delegate")
        proposal_id = proposed.split("consortium vote ")[1].split()[0]
        vote = ["concordat", "consortium", "vote", proposal_id, "yes"]
        voted = self.succeed(vote, PORTAL, "delegate")
        assert "is decided" in voted
        self.cluster[SUCCESSOR].client("delegate").get("/v1/consortium", consistent=True)
        return proposed, voted

    def add_block(self) -> None:
        """Advance the ledger's time, by which indexes are published, with a logged access."""
        self.cluster[PORTAL].client("auditor").get("/v1/exchanges", case="none", reason="a test")

    def read_my_data(self) -> Any:
        body = {"id_token": id_tokens.token(ADA, iss=self.issuer_url)}
        with closing(Client(self.cluster[PORTAL].url, self.portal_token)) as portal:
            return portal.post("/v1/my-data/access-log", body)

    def wait_for_complete_audit(self) -> Any:
        """Return the rows of an auditor's list, once it is proven, recounted and without gaps."""
        results: list[Result] = []

        def is_proven() -> bool:
            self.add_block()
            results.append(self.audit_subject(SUCCESSOR))
            return results[-1].exit_code == 0

        wait_for(is_proven, "a recounted index")
        return json.loads(results[-1].stdout)["rows"]

    def audit_subject(self, at: str) -> Result:
        sync = page_command("concordat audit sync", guide="merging-departments.md")
        self.succeed(
            [*sync, f"--genesis={self.cluster.genesis}", self.cluster[PORTAL].url],
            PORTAL,
            "auditor",
        )
        provider = f"{self.cluster[at].url}={self.cluster[MERGED].tokens['auditor']}"
        instead = {"https://housing.example:8400=@transport-auditor.token": provider}
        command = page_command("concordat audit subject", instead, guide="merging-departments.md")
        return self.run([*command, "--format=json"], PORTAL, "auditor", input=f"{ADA}\n")


@pytest.fixture
def city(tmp_path: Path) -> Iterator[City]:
    cluster = Cluster(tmp_path, TITLES)
    bootstrap_cluster(cluster, [Setting("index-interval-ms", 2_000)])
    portal = cluster[PORTAL].folder
    token = TokenStore(portal / "tokens.json").add(name="web", role="portal", expires_at_ms=2**42)
    for name in (PORTAL, MERGED):
        (cluster[name].folder / "passes.csv").write_text(f"id_number,zone\n{ADA},north\n")
        cluster.add_source(name, {"dataset": "passes", "kind": "csv", "path": "passes.csv"})
    with serve_issuer(portal) as issuer, closing(cluster):
        for name in (SUCCESSOR, MERGED):
            shutil.copy(portal / "city.pem", cluster[name].folder)
            append_config(cluster[name].folder, '[outgoing]\nca_file = "city.pem"\nproxy = "none"')
        cluster.start()
        yield City(cluster, issuer.url, token)


def append_config(folder: Path, text: str) -> None:
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write(f"\n{text}\n")


def share(cluster: Cluster, provider: str, consumer: str) -> str:
    """Publish the dataset `passes`, and return the ID of an approved grant on it."""
    steward, now_ms = cluster[provider].client("steward"), time.time_ns() // 1_000_000
    dataset = {
        "name": "passes",
        "title": "Travel passes",
        "classification": "personal",
        "sharing": "conditional",
        "fields": [{"name": x, "type": "text", "meaning": x} for x in ("id_number", "zone")],
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
    }
    steward.post("/v1/datasets", dataset)
    request = {
        "provider": provider,
        "dataset": "passes",
        "fields": ["zone"],
        "purpose": "dpv:RequestedServiceProvision",
        "description": "travel allowance",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    grant_id: str = cluster[consumer].client("steward").post("/v1/grants", request)["record_id"]
    steward.post(f"/v1/grants/{grant_id}/approve?version=1")
    return grant_id


def assert_skipped_steps_are_named(city: City) -> None:
    def dry_run(*arguments: str) -> str:
        command = ["concordat", "consortium", "propose", *arguments, "--reason=early", "--dry-run"]
        return city.succeed(command, SUCCESSOR, "delegate")

    keep = "--keep-access-log"
    assert "not withdrawn these datasets: passes" in dry_run("suspend-department", MERGED, keep)
    assert "move the portal first" in dry_run("suspend-department", PORTAL, keep)


def withdraw_and_leave_voters(city: City, grant_id: str) -> None:
    for line in page_section("1. Withdraw the datasets and grants", guide="merging-departments.md"):
        city.succeed(shlex.split(line.replace("GRANT", grant_id)), MERGED, "steward")
    leave, lower_minimum = map(
        shlex.split,
        page_section("2. Remove the node from the voters", guide="merging-departments.md"),
    )
    assert "voters" in city.run(leave, SUCCESSOR, "delegate").stderr
    city.decide(lower_minimum)
    too_early = ["concordat", "consortium", "propose", "retire-node", MERGED, "--reason=early"]
    assert "no other node serves" in city.succeed([*too_early, "--dry-run"], SUCCESSOR, "delegate")
    city.decide(leave)

    def has_left() -> bool:
        consortium = city.cluster[PORTAL].client("delegate").get("/v1/consortium")
        return len(consortium["voters"]) == 2 and not consortium["incoming"]

    wait_for(has_left, "the change of voters")


def stop_and_back_up(city: City) -> Path:
    old, backup = city.cluster[MERGED], city.cluster.folder / "transport.backup"
    old.stop()
    command = page_command(
        "concordat-node backup /var/backups/concordat/transport.backup --no-ledger-copy",
        {"/var/backups/concordat/transport.backup": backup},
        guide="merging-departments.md",
    )
    run([*command, f"--config={old.folder}/node.toml"])
    return backup


def move_to_successor(city: City, backup: Path) -> None:
    old, host = city.cluster[MERGED], city.cluster[SUCCESSOR]
    folder = host.folder / "hosted" / MERGED
    instead = {"transport.backup": backup, "hosted/transport": folder}
    command = page_command("concordat-node host", instead, guide="merging-departments.md")
    recovery_key = get_recovery_key(MERGED).format_for_paper()
    with pytest.raises(DemoFailed, match="belongs to the host"):
        run([*command, f"--config={old.folder}/node.toml"], text=recovery_key)
    run([*command, f"--config={host.folder}/node.toml"], text=recovery_key)
    append_config(host.folder, '[hosted_departments]\ntransport = "hosted/transport"')
    host.stop()
    host.start()
    city.cluster.wait_ready(host)
    authorize_host(city)
    shutil.rmtree(old.folder / "spool")

    instead = {
        "/var/backups/concordat/transport.backup": backup,
        "hosted/transport/node.toml": folder / "node.toml",
    }
    run(
        page_command(
            "concordat-node backup /var/backups/concordat/transport.backup --config",
            instead,
            guide="merging-departments.md",
        )
    )


def authorize_host(city: City) -> None:
    instead = {
        "record-key.json": city.cluster[SUCCESSOR].folder / "hosted/transport/record-key.json",
        "/var/lib/concordat/keys": city.cluster[MERGED].folder / "keys",
    }
    command = page_command("concordat consortium add-key", instead, guide="merging-departments.md")
    city.succeed(command, SUCCESSOR, "operator", of=MERGED)


def list_warnings_about_merged(city: City) -> list[str]:
    checks = run_checks(city.cluster[SUCCESSOR].folder / "node.toml")
    return [str(each.text) for each in checks if each.state != "ok" and MERGED in str(each.text)]


def verify_proof(city: City, proof: str) -> dict[str, Any]:
    """Return the facts of a proof, which the command line and the browser must both accept."""
    genesis, folder = city.cluster.genesis, city.cluster.folder
    voters = httpx2.get(f"{city.cluster[PORTAL].url}/verify/voters.json", trust_env=False).text
    files: Any = [{"proof": proof, "genesis": genesis.read_text(), "voters": voters}]
    [in_browser] = verify_in_browser(BUNDLE_JS, files)
    assert isinstance(in_browser, dict)
    if in_browser["kind"] != "access-log":  # which the Python client does not read
        assert verify_with_client(proof.encode(), genesis.read_bytes(), voters.encode())
    (folder / "proof.json").write_text(proof)
    (folder / "voters.json").write_text(voters)
    options = [f"--genesis={genesis}", f"--voters={folder}/voters.json", "--format=json"]
    checked = CliRunner().invoke(main, ["audit", "check", f"{folder}/proof.json", *options])
    return dict(json.loads(checked.stdout)["facts"])


def assert_lookup_is_proven(city: City, exchange_id: str) -> None:
    rows = city.wait_for_complete_audit()
    assert (exchange_id, "proven") in [(row["exchange_id"], row["evidence"]) for row in rows]
    log = city.read_my_data()
    [provider] = (each for each in log["providers"] if each["department"] == MERGED)
    assert provider["missing"] is None and provider["title"] == "Mobility Office"
    [entry] = (each for each in log["entries"] if each["kind"] == "exchange")
    assert entry["proven"] and entry["receipts"][0]["exchange_id"] == exchange_id
    facts = verify_proof(city, log["proof"])
    assert facts["is_whole"] and [each["dataset"] for each in facts["accesses"]] == ["passes"]
    with closing(Client(city.cluster[SUCCESSOR].url, city.cluster[MERGED].tokens["auditor"])) as at:
        assert exchange_id in at.request("GET", "/v1/openings?reason=test").text
        bundle = at.request("GET", f"/v1/exchanges/{exchange_id}/bundle").text
    assert verify_proof(city, bundle)["is_request_proven"]


def assert_retirement_is_final(city: City) -> None:
    health = city.cluster[PORTAL]
    headers = {"Authorization": f"Bearer {health.tokens['app']}"}
    denial = httpx2.post(
        f"{health.url}/v1/exchanges", json=LOOKUP, headers=headers, trust_env=False
    )
    assert (denial.status_code, denial.json()["code"]) == (403, "department-retired")
    assert "transient" not in denial.headers["Concordat-Error-Class"]
    [provider] = (x for x in city.read_my_data()["providers"] if x["department"] == MERGED)
    assert provider["missing"]["cause"] == "retired"
    for node in (SUCCESSOR, MERGED):  # the second one is gone
        assert "transport is retired permanently" in city.audit_subject(node).output
    steward = health.client("steward")
    assert {
        x["status"] for x in steward.get("/v1/datasets", publisher=MERGED, internal=True)["items"]
    } == {"withdrawn"}
    assert not any(
        x["allows_exchange"] for x in steward.get("/v1/grants", provider=MERGED)["items"]
    )
    sql = [
        "concordat",
        "audit",
        "sql",
        "SELECT DISTINCT status FROM grants WHERE provider = 'transport'",
    ]
    assert "ended" in city.succeed(sql, PORTAL, "auditor")
    assert list_warnings_about_merged(city) == ["transport is retired, but still set up here"]


def test_merged_department_keeps_its_access_log_until_it_is_retired(city: City) -> None:
    cluster = city.cluster
    issuer = id_tokens.issuer_json(url=city.issuer_url)
    pass_proposal(
        cluster, by=(PORTAL, SUCCESSOR), action="add-issuer", portal=PORTAL, issuer=issuer
    )
    share(cluster, MERGED, PORTAL)
    held_grant_id = share(cluster, PORTAL, MERGED)
    exchange_id = cluster[PORTAL].client("app").post("/v1/exchanges", LOOKUP)["exchange_id"]
    instead = {"fisheries": MERGED, "Fisheries and Ports": "Mobility Office"}
    rename = page_command("concordat consortium propose rename", instead, guide="governance.md")
    proposed, voted = city.decide(rename)
    assert "no longer have a translation into zh-Hans" in proposed and "Transport Bureau" in voted

    assert_skipped_steps_are_named(city)
    withdraw_and_leave_voters(city, held_grant_id)
    move_to_successor(city, stop_and_back_up(city))
    for heading in (
        page_section("5. Retire the old node", guide="merging-departments.md"),
        page_section("6. Suspend the department", guide="merging-departments.md"),
    ):
        proposed, _ = city.decide(shlex.split(heading[0]))
        assert "warning" not in proposed

    steward = cluster[PORTAL].client("steward")
    query = {"provider": MERGED, "dataset": "access-log", "status": "approved"}
    wait_for(
        lambda: steward.get("/v1/grants", **query)["items"], "the portal's grant", timeout_s=90
    )
    assert_lookup_is_proven(city, exchange_id)
    assert list_warnings_about_merged(city) == []

    [line] = page_section(
        "7. Retire the department when its retention ends", guide="merging-departments.md"
    )
    refused = city.run(shlex.split(line), SUCCESSOR, "delegate")
    assert refused.exit_code and "must be retained until" in refused.output
    [line] = page_section("Retire a department early", guide="merging-departments.md")
    assert all("must be retained until" in shown for shown in city.decide(shlex.split(line)))
    assert_retirement_is_final(city)
    cluster[PORTAL].stop()
    verify(cluster.genesis, cluster[PORTAL].folder / "data")


def test_doctor_reports_a_stale_backup_before_the_old_server_is_erased(city: City) -> None:
    cluster = city.cluster
    share(cluster, MERGED, PORTAL)
    backup = stop_and_back_up(city)
    cluster[MERGED].start()  # which the guide forbids
    cluster.wait_ready(cluster[MERGED])
    cluster[PORTAL].client("app").post("/v1/exchanges", LOOKUP)
    withdraw_and_leave_voters(city, share(cluster, PORTAL, MERGED))
    cluster[MERGED].stop()

    move_to_successor(city, backup)

    def has_found_the_loss() -> bool:
        checks = run_checks(cluster[SUCCESSOR].folder / "node.toml")
        texts = [str(each.text) for each in checks if each.name == "openings"]
        assert texts, "it also warns while it counts"
        return any("of transport need another recovery key" in each for each in texts)

    wait_for(has_found_the_loss, "the warning about the lost tag key")
