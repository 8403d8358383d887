"""Hosted departments: one department's node hosts two others, until one gets its own node."""

import json
import re
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest
from support.bundle_verdicts import check_bundles
from support.cluster import Cluster, DemoFailed, Department, build_command, run
from support.in_process_cluster import ROLES, bootstrap_cluster, get_recovery_key
from support.proposals import pass_proposal
from support.runbook_commands import page_command
from support.write_load import has_converged, verify, wait_for

from cli.output import CommandError
from integration.consortium.small_dataset import (
    DAY_MS,
    PURPOSE,
    add_source,
    append_config,
    count_rows,
    create_grant,
)
from ledger.genesis import parse_genesis_file
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau"}
SECOND = "housing-2"
"""The host's second node.

It serves the hosted departments, so peers that try the first node must fail over.
"""

HOST, PROVIDER, CONSUMER = "housing", "transport", "library"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Provide the cluster. Hosted departments have the address of the node that serves them."""
    made = Cluster(tmp_path_factory.mktemp("hosting"), TITLES | {SECOND: "Housing Bureau"})
    try:
        bootstrap_cluster(made, second_nodes={SECOND: HOST})
        hosted_departments = [enrol_hosted_department(made, name) for name in (PROVIDER, CONSUMER)]
        lines = [
            f"{hosted.name} = {json.dumps(f'hosted/{hosted.name}')}"
            for hosted in hosted_departments
        ]
        append_config(made[SECOND].folder, "hosted_departments", *lines)
        for folder, name in (
            (hosted_departments[0].folder, "lines"),
            (made["health"].folder, "clinics"),
        ):
            add_source(folder, name)
        made.start()
        for hosted in hosted_departments:
            made.departments[hosted.name] = hosted
            enrolment = json.loads(
                (private_directory(made, hosted.name) / f"{hosted.name}.enrolment.json").read_text()
            )
            pass_proposal(made, by=TITLES, action="admit-department", enrolment=enrolment)
            keys = private_directory(made, hosted.name) / "keys"
            replacements = {
                "record-key.json": hosted.folder / "record-key.json",
                "transport-keys/keys": keys,
            }
            run(
                [
                    *page_command("concordat consortium add-key", replacements),
                    *other_node_options(made),
                ]
            )
        yield made
    finally:
        made.close()


def private_directory(cluster: Cluster, name: str) -> Path:
    """Return the directory of the keys that a hosted department keeps from its host."""
    return cluster.folder / f"{name}-keys"


def enrol_hosted_department(cluster: Cluster, name: str) -> Department:
    """Create a hosted department's keys and enrolment, and its directory at the host."""
    host = cluster[SECOND]
    own_folder, folder = private_directory(cluster, name), host.folder / "hosted" / name
    replacements = {
        "transport-keys": own_folder,
        "invitation.json": cluster.genesis,
        "transport": name,
    }
    shown = run(page_command("concordat-node enrol transport-keys", replacements))
    (own_folder / "paper").write_text(re.findall("recovery key: (.+)", shown)[0])
    file = own_folder / f"{name}.enrolment.json"
    replacements = {"transport.enrolment.json": file, "hosted/transport": folder}
    config = ("--config", str(host.folder / "node.toml"))
    output = run([*page_command("concordat-node host", replacements), *config])
    assert f"--host {HOST}" in output and "[hosted_departments]" in output
    made = Department(name, folder, host.http_port, host.rpc_port)
    tokens = TokenStore(folder / "tokens.json")
    until_ms = time.time_ns() // 1_000_000 + DAY_MS
    for role in ROLES:
        made.tokens[role] = tokens.add(name=f"demo-{role}", role=role, expires_at_ms=until_ms)
    replacements = {"hosted/transport/node.toml": folder / "node.toml"}
    made.tokens["app"] = run(
        page_command("concordat-node token add timetable", replacements)
    ).strip()
    return made


def run_with_own_key(cluster: Cluster, name: str, *arguments: str) -> str:
    """Run a command signed with a hosted department's own key, through a node not of its host."""
    signed = ("--keys", str(private_directory(cluster, name) / "keys"))
    return run(
        build_command("concordat", "consortium", *arguments, *signed, *other_node_options(cluster))
    )


def other_node_options(cluster: Cluster) -> tuple[str, ...]:
    """Return the CLI options for a node that hosts no department."""
    health = cluster["health"]
    return ("--url", health.url, "--token", health.tokens["operator"])


def run_exchange(cluster: Cluster, consumer: str, grant_id: str) -> str:
    """Run an exchange, and return its id."""
    body = {"grant_id": grant_id, "purpose": PURPOSE, "case": "a case", "query": {"all": True}}
    answer = cluster[consumer].client("app").post("/v1/exchanges", body)
    return str(answer["exchange_id"])


def test_ledger_records_host_of_each_department(cluster: Cluster) -> None:
    known = cluster["health"].client("steward").get("/v1/consortium")["departments"]
    hosts = {each["department"]: (each["host"] or {}).get("department") for each in known}
    assert hosts == {"health": None, HOST: None, PROVIDER: HOST, CONSUMER: HOST}


def test_hosted_departments_exchange_data_with_members_and_each_other(cluster: Cluster) -> None:
    from_hosted = create_grant(cluster, PROVIDER, "health", "lines")
    to_hosted = create_grant(cluster, "health", CONSUMER, "clinics")
    between = create_grant(cluster, PROVIDER, CONSUMER, "lines")
    assert count_rows(cluster, "health", from_hosted) == 3
    assert count_rows(cluster, CONSUMER, to_hosted, "mine") == 3
    assert count_rows(cluster, CONSUMER, between) == 3
    body = {"dataset": f"{PROVIDER}/lines", "case": "a case", "query": {"all": True}}
    for consumer in ("health", CONSUMER):
        client = cluster[consumer].client("app")
        chosen = client.post("/v1/exchanges", body)["grant_id"]
        assert client.get(f"/v1/grants/{chosen}")["consumer"] == consumer


def test_evidence_names_the_host_that_signed_a_request(cluster: Cluster) -> None:
    genesis = parse_genesis_file(cluster.genesis.read_bytes())
    # The second provider has the same host, which could have made up the whole exchange.
    for provider, dataset, is_proven in (("health", "clinics", True), (PROVIDER, "lines", False)):
        grant_id = create_grant(cluster, provider, CONSUMER, dataset)
        path = f"/v1/exchanges/{run_exchange(cluster, CONSUMER, grant_id)}/bundle"
        bundle = cluster[provider].client("auditor").request("GET", path).content
        [verdict] = check_bundles(genesis, bundle)
        assert verdict is not None
        assert f"signed the request as held by its host, {HOST}" in verdict.text
        assert verdict.facts["is_request_proven"] is is_proven


def test_hosted_department_tokens_see_only_its_own_data(cluster: Cluster) -> None:
    grant_id = create_grant(cluster, PROVIDER, CONSUMER, "lines")
    count_rows(cluster, CONSUMER, grant_id, "seen")
    for name in (PROVIDER, CONSUMER, SECOND):
        client = cluster[name].client("auditor")
        status = client.get("/v1/status")
        assert status["department"] == (HOST if name == SECOND else name)
        assert status["datasets_with_source"] == (["lines"] if name == PROVIDER else [])
        found = client.get("/v1/exchanges", case="seen", reason="a test")["items"]
        assert len(found) == (name == CONSUMER)
    operator = cluster[PROVIDER].client("operator")
    with pytest.raises(CommandError, match="housing, which runs this node"):
        operator.request("GET", "/v1/metrics")


def test_revocation_by_a_hosted_department_is_its_own(cluster: Cluster) -> None:
    secrets = {
        name: TokenStore(cluster[name].folder / "tokens.json").add(
            name="leaver", role="auditor", expires_at_ms=2**50
        )
        for name in (CONSUMER, PROVIDER)
    }
    config = cluster[CONSUMER].folder / "node.toml"
    run(build_command("concordat-node", "token", "revoke", "leaver", "--config", str(config)))
    events = cluster[CONSUMER].client("auditor").get("/v1/records?kind=node.admin-event&limit=100")
    authors = [x["department"] for x in events["items"] if x["body"]["act"] == "token-ended"]
    assert authors == [CONSUMER]
    url = f"{cluster[CONSUMER].url}/v1/whoami"
    statuses = [
        httpx2.get(url, headers={"Authorization": f"Bearer {x}"}, trust_env=False).status_code
        for x in secrets.values()
    ]
    assert statuses == [401, 200]


def test_hosted_department_cannot_resolve_pseudonyms_of_host(cluster: Cluster) -> None:
    grant_id, hosted = create_grant(cluster, PROVIDER, CONSUMER, "lines"), cluster[PROVIDER]
    # A hosted department can sign with any pseudonym, including one of its host's.
    people = {"demo-steward": {"subject": "issuer 7", "name": "Lin Gao"}}
    (cluster[SECOND].folder / "spool" / "people.json").write_text(json.dumps(people))
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(
        base_url=hosted.url, headers={"Sec-Fetch-Site": "same-origin"}, timeout=60
    ) as browser:
        secret = {"secret": hosted.tokens["steward"]}
        assert browser.post(page, data=secret).status_code == 303
        shown = browser.get(page).text
        assert "Lin Gao" not in browser.get(f"{page}?download=history").raise_for_status().text
        assert len(browser.get("/console/node?download=nodes").text.splitlines()) == 1, "headings"
    assert "demo-steward" in shown
    assert "Lin Gao" not in shown


def test_hosted_sources_are_checked_and_reloaded_with_those_of_host(
    cluster: Cluster,
) -> None:
    host, hosted = cluster[SECOND], cluster[CONSUMER]
    add_source(hosted.folder, "books")
    checked = run(
        build_command("concordat-node", "check", "--config", str(host.folder / "node.toml"))
    )
    assert f"{CONSUMER}: not published yet: books" in checked
    assert host.process is not None
    host.process.send_signal(signal.SIGHUP)
    status = hosted.client("steward")
    wait_for(lambda: "books" in status.get("/v1/status")["datasets_with_source"], "the source")
    drafted = status.get("/v1/sources/books")
    assert [field["name"] for field in drafted["offer"]["fields"]] == ["id_number"]


def test_hosted_department_votes_with_own_key_and_host_cannot(cluster: Cluster) -> None:
    action = {"action": "change-setting", "name": "record-skew-ms", "value": 7000}
    body = {"action": action, "reason": "slow clocks"}
    with pytest.raises(CommandError) as refused:
        cluster[PROVIDER].client("delegate").post("/v1/proposals", body)
    assert refused.value.code == "host-key-not-allowed"
    change = ("propose", "change-setting", "record-skew-ms", "7000", "--reason", "slow clocks")
    proposal = json.loads(run_with_own_key(cluster, PROVIDER, *change, "--format=json"))[
        "record_id"
    ]
    keys = private_directory(cluster, CONSUMER) / "keys"
    replacements = {"PROPOSAL": proposal, "transport-keys/keys": keys}
    vote = page_command("concordat consortium vote PROPOSAL yes --keys", replacements)
    run([*vote, *other_node_options(cluster)])
    shown = cluster["health"].client("delegate").get(f"/v1/proposals/{proposal}")
    assert shown["proposer"] == PROVIDER and shown["approvals"] == 2
    with pytest.raises(DemoFailed, match="no department on the ledger holds the key"):
        stolen = str(cluster[PROVIDER].folder / "keys")
        node = ("--url", cluster[HOST].url, "--token", cluster[HOST].tokens["operator"])
        run(
            build_command(
                "concordat", "consortium", "vote", proposal, "no", "--keys", stolen, *node
            )
        )


def test_suspended_host_cannot_get_data_through_hosted_department(cluster: Cluster) -> None:
    grant_id, health = create_grant(cluster, "health", CONSUMER, "clinics"), cluster["health"]

    def vote(word: str) -> None:
        opened = run_with_own_key(
            cluster, PROVIDER, "propose", word, HOST, "--reason", "why", "--format=json"
        )
        proposal = json.loads(opened)["record_id"]
        run_with_own_key(cluster, CONSUMER, "vote", proposal, "yes")
        if word == "suspend-department":
            health.client("delegate").post(f"/v1/proposals/{proposal}/ballot", {"approves": True})

    def answer() -> object:
        try:
            return count_rows(cluster, CONSUMER, grant_id)
        except CommandError as refused:
            return refused.code

    vote("suspend-department")
    wait_for(lambda: answer() == "host-key-not-allowed", "the refusal")
    vote("resume-department")
    wait_for(lambda: answer() == 3, "data")


def test_hosted_department_replaces_its_stolen_key(cluster: Cluster) -> None:
    """The next test gives its host a new key."""
    old, new = private_directory(cluster, CONSUMER), cluster.folder / "new-keys"
    replacements = {"new-keys": new, "genesis.json": cluster.genesis, "transport": CONSUMER}
    renew = page_command("concordat-node enrol new-keys", replacements)
    run(renew, text=(old / "paper").read_text())
    replacements = {"new-keys/record-key.json": new / "record-key.json"}
    recover = page_command("concordat consortium recover-key new-keys", replacements)
    health = cluster["health"]
    run([*recover, "--url", health.url, "--token", health.tokens["delegate"]])
    with pytest.raises(DemoFailed, match="no department on the ledger holds the key"):
        run_with_own_key(
            cluster, CONSUMER, "propose", "suspend-department", HOST, "--reason", "theft"
        )
    shutil.rmtree(old)
    new.rename(old)


def test_restored_hosted_department_signs_with_new_key(cluster: Cluster) -> None:
    host, folder = cluster[SECOND], cluster[CONSUMER].folder
    backup, config = cluster.folder / "library.backup", ("--config", str(folder / "node.toml"))
    run(build_command("concordat-node", "backup", str(backup), *config))
    host.stop()
    shutil.rmtree(folder)
    replacements = {"transport.backup": backup, "hosted/transport": folder}
    restore = page_command("concordat-node restore transport.backup", replacements)
    output = run(restore, text=get_recovery_key(SECOND).format_for_paper())
    assert f"record-key use --hosted-department {CONSUMER}" in output
    host.start()
    cluster.wait_ready(host)
    new = page_command("concordat-node record-key new --hosted-department", {"transport": CONSUMER})
    run([*new, "--config", str(host.folder / "node.toml")])
    run_with_own_key(cluster, CONSUMER, "add-key", str(folder / "record-key.json"))
    wait_for(lambda: has_converged(cluster), "the host to have the key")
    host.stop()
    use = page_command("concordat-node record-key use --hosted-department", {"transport": CONSUMER})
    run([*use, "--config", str(host.folder / "node.toml")])
    host.start()
    cluster.wait_ready(host)
    assert (
        count_rows(
            cluster, CONSUMER, create_grant(cluster, PROVIDER, CONSUMER, "lines"), "restored"
        )
        == 3
    )


def test_hosted_department_moves_to_own_node(cluster: Cluster) -> None:
    host, hosted = cluster[SECOND], cluster[PROVIDER]
    grant_id = create_grant(cluster, PROVIDER, "health", "lines")
    assert count_rows(cluster, "health", grant_id) == 3
    to_hosted = create_grant(cluster, "health", PROVIDER, "clinics")
    exchange_id = run_exchange(cluster, PROVIDER, to_hosted)
    host.stop()
    path = host.folder / "node.toml"
    path.write_text(path.read_text().replace(f'{PROVIDER} = "hosted/{PROVIDER}"\n', ""))
    http_port, rpc_port = cluster.spare_ports
    moved = Department(PROVIDER, cluster.folder / PROVIDER, http_port, rpc_port)
    hosted.folder.rename(moved.folder)
    for client in hosted.clients.values():
        client.close()
    moved.tokens = hosted.tokens
    path = moved.folder / "node.toml"
    text = path.read_text().replace("[::]:7400", f"127.0.0.1:{rpc_port}")
    path.write_text(text.replace("127.0.0.1:8400", f"127.0.0.1:{http_port}"))
    replacements = {"transport.example:7400": f"127.0.0.1:{rpc_port}"}
    renew = page_command(
        "concordat-node replace-identity --force --new-recovery-key --rpc-address", replacements
    )
    run([*renew, "--config", str(path)])
    host.start()
    cluster.wait_ready(host)
    cluster.departments[PROVIDER] = moved
    moved.start()

    replacements = {"transport.enrolment.json": moved.folder / f"{PROVIDER}.enrolment.json"}
    admit = page_command("concordat consortium propose admit-node", replacements)
    signed = ("--keys", str(private_directory(cluster, PROVIDER) / "keys"))
    proposal = json.loads(run([*admit, *signed, *other_node_options(cluster), "--format=json"]))[
        "record_id"
    ]
    for name in TITLES:
        voter = cluster[name].client("delegate")
        wait_for(lambda each=voter: proposal in str(each.get("/v1/proposals")), "it to come here")
        voter.post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
    cluster.wait_ready(moved)
    status = run(
        [*page_command("concordat consortium status --format json"), *other_node_options(cluster)]
    )
    departments = json.loads(status)["consortium"]["departments"]
    [key] = [each["host"]["key"] for each in departments if each["department"] == PROVIDER]
    replacements = {
        "KEY": key,
        "transport-keys/keys": str(private_directory(cluster, PROVIDER) / "keys"),
    }
    run(
        [
            *page_command("concordat consortium revoke-key KEY", replacements),
            *other_node_options(cluster),
        ]
    )

    assert count_rows(cluster, "health", grant_id) == 3
    assert moved.client("app").get(f"/v1/exchanges/{exchange_id}")["case"] == "a case"
    assert run_exchange(cluster, PROVIDER, to_hosted) != exchange_id
    told = httpx2.get(
        f"{moved.url}/v1/openings?reason=test",
        headers={"Authorization": f"Bearer {moved.tokens['auditor']}"},
        trust_env=False,
        timeout=60,
    )
    assert len(told.text.splitlines()) > 2  # includes exchanges from before the move
    cluster["health"].stop()
    verify(cluster.genesis, cluster["health"].folder / "data")
