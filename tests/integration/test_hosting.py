"""Real nodes of two departments. One hosts two others, until one of them moves out."""

import json
import re
import shutil
import signal
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx2
import pytest
from demo.cluster import Cluster, DemoFailed, Department, program, run
from faults.load import settled, verify, wait_for
from support.in_process_cluster import ROLES, found_here, recovery_of
from support.proposals import decided
from support.runbook_commands import page_command

from cli.output import Failure
from node.credentials.tokens import Tokens

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau"}
SECOND = "housing-2"
"""The second node of the host. It has the guests, so that others ask the first one in vain."""

HOST, PROVIDER, CONSUMER = "housing", "transport", "library"
DAY_MS = 86_400_000
PURPOSE = "dpv:RequestedServiceProvision"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The nodes, and the guests as departments with the address of the node that has them."""
    made = Cluster(tmp_path_factory.mktemp("hosting"), TITLES | {SECOND: "Housing Bureau"})
    try:
        found_here(made, seconds={SECOND: HOST})
        guests = [enrolled(made, name) for name in (PROVIDER, CONSUMER)]
        lines = [f"{guest.name} = {json.dumps(f'hosted/{guest.name}')}" for guest in guests]
        add_to(made[SECOND].folder, "hosted_departments", *lines)
        for folder, name in ((guests[0].folder, "lines"), (made["health"].folder, "clinics")):
            serve_numbers(folder, name)
        made.start()
        for guest in guests:
            made.departments[guest.name] = guest
            enrolment = json.loads(
                (own(made, guest.name) / f"{guest.name}.enrolment.json").read_text()
            )
            decided(made, by=TITLES, action="admit-department", enrolment=enrolment)
            keys = own(made, guest.name) / "keys"
            instead = {
                "record-key.json": guest.folder / "record-key.json",
                "transport-keys/keys": keys,
            }
            run([*page_command("concordat consortium add-key", instead), *elsewhere(made)])
        yield made
    finally:
        made.close()


def own(cluster: Cluster, name: str) -> Path:
    """The folder that a guest keeps to itself."""
    return cluster.folder / f"{name}-keys"


def enrolled(cluster: Cluster, name: str) -> Department:
    """A guest's keys and enrolment, and its folder at the host."""
    host = cluster[SECOND]
    own_folder, folder = own(cluster, name), host.folder / "hosted" / name
    instead = {"transport-keys": own_folder, "genesis.json": cluster.genesis, "transport": name}
    shown = run(page_command("concordat-node enrol transport-keys", instead))
    (own_folder / "paper").write_text(re.findall("recovery key: (.+)", shown)[0])
    file = own_folder / f"{name}.enrolment.json"
    instead = {"transport.enrolment.json": file, "hosted/transport": folder}
    config = ("--config", str(host.folder / "node.toml"))
    said = run([*page_command("concordat-node host", instead), *config])
    assert f"--host {HOST}" in said and "[hosted_departments]" in said
    made = Department(name, folder, host.http_port, host.rpc_port)
    tokens = Tokens(folder / "tokens.json")
    until_ms = time.time_ns() // 1_000_000 + DAY_MS
    for role in ROLES:
        made.tokens[role] = tokens.add(name=f"demo-{role}", role=role, expires_at_ms=until_ms)
    instead = {"hosted/transport/node.toml": folder / "node.toml"}
    made.tokens["app"] = run(page_command("concordat-node token add timetable", instead)).strip()
    return made


def add_to(folder: Path, section: str, *lines: str) -> None:
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write("\n".join((f"\n[{section}]", *lines, "")))


def serve_numbers(folder: Path, name: str) -> None:
    """Give a department a source of three rows."""
    with closing(sqlite3.connect(folder / "source.db")) as database, database:
        database.execute("CREATE TABLE numbers (id_number)")
        database.executemany("INSERT INTO numbers VALUES (?)", [("1",), ("2",), ("3",)])
    source = (f'dataset = "{name}"', 'url = "sqlite:///source.db"', 'table = "numbers"')
    add_to(folder, f"sources.{name}", 'kind = "sql"', *source)


def by_own_key(cluster: Cluster, name: str, *arguments: str) -> str:
    """A command that a guest signs itself, and hands in at a node that is not its host's."""
    signed = ("--keys", str(own(cluster, name) / "keys"))
    return run(program("concordat", "consortium", *arguments, *signed, *elsewhere(cluster)))


def elsewhere(cluster: Cluster) -> tuple[str, ...]:
    """The options that name a node of a department that hosts nobody."""
    health = cluster["health"]
    return ("--url", health.url, "--token", health.tokens["app"])


def granted(cluster: Cluster, provider: str, consumer: str, name: str) -> str:
    """A grant on a new dataset, as the consumer's node knows it."""
    described = {
        "name": name,
        "title": name,
        "classification": "sensitive",
        "sharing": "conditional",
    }
    fields = [{"name": "id_number", "type": "text", "meaning": "number"}]
    offers = cluster[provider].client("steward")
    once = {"Idempotency-Key": name}
    offers.post(
        "/v1/datasets", described | {"fields": fields, "subject_field": "id_number"}, headers=once
    )
    now_ms = time.time_ns() // 1_000_000
    wanted = {
        "provider": provider,
        "dataset": name,
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    asks = cluster[consumer].client("steward")
    wait_for(lambda: dataset_is_there(asks, provider, name), "the dataset to come here")
    grant_id: str = asks.post("/v1/grants", wanted)["record_id"]
    wait_for(lambda: is_there(offers, grant_id), "the request to come here")
    offers.post(f"/v1/grants/{grant_id}/approve")
    wait_for(
        lambda: asks.get(f"/v1/grants/{grant_id}")["allows_exchange"], "the approval to come here"
    )
    return grant_id


def dataset_is_there(client: Any, provider: str, name: str) -> bool:
    return name in str(client.get("/v1/datasets", publisher=provider))


def is_there(client: Any, grant_id: str) -> bool:
    try:
        client.get(f"/v1/grants/{grant_id}")
    except Failure:
        return False
    return True


def rows(cluster: Cluster, consumer: str, grant_id: str, case: str = "a case") -> int:
    """The rows of one exchange."""
    wanted = {"grant_id": grant_id, "purpose": PURPOSE, "case": case, "query": {"all": True}}
    return len(cluster[consumer].client("app").post("/v1/exchanges", wanted)["rows"])


def under_one_key(cluster: Cluster, consumer: str, grant_id: str) -> str:
    """The id of an exchange, which a retry has to find again."""
    wanted = {"grant_id": grant_id, "purpose": PURPOSE, "case": "a case", "query": {"all": True}}
    once = {"Idempotency-Key": "once"}
    answer = cluster[consumer].client("app").post("/v1/exchanges", wanted, headers=once)
    return str(answer["exchange_id"])


def test_the_ledger_says_who_hosts_a_department(cluster: Cluster) -> None:
    known = cluster["health"].client("steward").get("/v1/consortium")["departments"]
    hosts = {each["department"]: (each["host"] or {}).get("department") for each in known}
    assert hosts == {"health": None, HOST: None, PROVIDER: HOST, CONSUMER: HOST}


def test_guests_exchange_data_with_others_and_with_each_other(cluster: Cluster) -> None:
    of_guest = granted(cluster, PROVIDER, "health", "lines")
    to_guest = granted(cluster, "health", CONSUMER, "clinics")
    between = granted(cluster, PROVIDER, CONSUMER, "lines")
    assert rows(cluster, "health", of_guest) == 3
    assert rows(cluster, CONSUMER, to_guest, "mine") == 3
    assert rows(cluster, CONSUMER, between) == 3


def test_a_guests_tokens_see_only_its_own_things(cluster: Cluster) -> None:
    grant_id = granted(cluster, PROVIDER, CONSUMER, "lines")
    rows(cluster, CONSUMER, grant_id, "seen")
    for name in (PROVIDER, CONSUMER, SECOND):
        client = cluster[name].client("auditor")
        status = client.get("/v1/status")
        assert status["department"] == (HOST if name == SECOND else name)
        assert status["datasets_with_source"] == (["lines"] if name == PROVIDER else [])
        found = client.get("/v1/exchanges", case="seen", reason="a test")["items"]
        assert len(found) == (name == CONSUMER)
    operator = cluster[PROVIDER].client("operator")
    with pytest.raises(Failure, match="housing runs this node"):
        operator.request("GET", "/v1/metrics")


def test_a_guest_does_not_learn_who_is_behind_its_hosts_pseudonyms(cluster: Cluster) -> None:
    grant_id, guest = granted(cluster, PROVIDER, CONSUMER, "lines"), cluster[PROVIDER]
    # A guest can sign with any pseudonym, also with one of its host.
    people = {"demo-steward": {"subject": "issuer 7", "name": "Lin Gao"}}
    (cluster[SECOND].folder / "spool" / "people.json").write_text(json.dumps(people))
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(base_url=guest.url, headers={"Sec-Fetch-Site": "same-origin"}) as browser:
        secret = {"secret": guest.tokens["steward"]}
        assert browser.post(page, data=secret).status_code == 303
        shown = browser.get(page).text
    assert "demo-steward" in shown
    assert "Lin Gao" not in shown


def test_a_guests_sources_are_checked_and_loaded_again_with_those_of_its_host(
    cluster: Cluster,
) -> None:
    host, guest = cluster[SECOND], cluster[CONSUMER]
    serve_numbers(guest.folder, "books")
    checked = run(program("concordat-node", "check", "--config", str(host.folder / "node.toml")))
    assert f"{CONSUMER}: not published yet: books" in checked
    assert host.process is not None
    host.process.send_signal(signal.SIGHUP)
    status = guest.client("steward")
    wait_for(lambda: "books" in status.get("/v1/status")["datasets_with_source"], "the source")
    drafted = status.get("/v1/sources/books")
    assert [field["name"] for field in drafted["offer"]["fields"]] == ["id_number"]


def test_a_host_cannot_vote_for_its_guest_which_votes_with_its_own_key(cluster: Cluster) -> None:
    action = {"action": "change-setting", "name": "record-skew-ms", "value": 7000}
    wanted = {"action": action, "reason": "slow clocks"}
    with pytest.raises(Failure) as refused:
        cluster[PROVIDER].client("delegate").post("/v1/proposals", wanted)
    assert refused.value.code == "host-key-not-allowed"
    change = ("propose", "change-setting", "record-skew-ms", "7000", "--reason", "slow clocks")
    proposal = json.loads(by_own_key(cluster, PROVIDER, *change, "--json"))["record_id"]
    keys = own(cluster, CONSUMER) / "keys"
    instead = {"PROPOSAL": proposal, "transport-keys/keys": keys}
    run([*page_command("concordat consortium vote", instead), *elsewhere(cluster)])
    shown = cluster["health"].client("delegate").get(f"/v1/proposals/{proposal}")
    assert shown["proposer"] == PROVIDER and shown["approvals"] == 2
    with pytest.raises(DemoFailed, match="names no department that keeps the key"):
        stolen = str(cluster[PROVIDER].folder / "keys")
        node = ("--url", cluster[HOST].url, "--token", cluster[HOST].tokens["app"])
        run(program("concordat", "consortium", "vote", proposal, "no", "--keys", stolen, *node))


def test_a_suspended_host_gets_no_data_as_its_guest(cluster: Cluster) -> None:
    grant_id, health = granted(cluster, "health", CONSUMER, "clinics"), cluster["health"]

    def vote(word: str) -> None:
        opened = by_own_key(cluster, PROVIDER, "propose", word, HOST, "--reason", "why", "--json")
        proposal = json.loads(opened)["record_id"]
        by_own_key(cluster, CONSUMER, "vote", proposal, "yes")
        if word == "suspend-department":
            health.client("delegate").post(f"/v1/proposals/{proposal}/ballot", {"approves": True})

    def answer() -> object:
        try:
            return rows(cluster, CONSUMER, grant_id)
        except Failure as refused:
            return refused.code

    vote("suspend-department")
    wait_for(lambda: answer() == "host-key-not-allowed", "the refusal")
    vote("resume-department")
    wait_for(lambda: answer() == 3, "data")


def test_a_guest_replaces_its_own_stolen_key(cluster: Cluster) -> None:
    """Its host gets another key in the next test."""
    old, new = own(cluster, CONSUMER), cluster.folder / "new-keys"
    instead = {"new-keys": new, "genesis.json": cluster.genesis, "transport": CONSUMER}
    renew = page_command("concordat-node enrol new-keys", instead)
    run(renew, text=(old / "paper").read_text())
    instead = {"new-keys/record-key.json": new / "record-key.json"}
    recover = page_command("concordat consortium recover-key new-keys", instead)
    health = cluster["health"]
    run([*recover, "--url", health.url, "--token", health.tokens["delegate"]])
    with pytest.raises(DemoFailed, match="names no department that keeps the key"):
        by_own_key(cluster, CONSUMER, "propose", "suspend-department", HOST, "--reason", "theft")
    shutil.rmtree(old)
    new.rename(old)


def test_a_guests_folder_that_is_restored_signs_again_with_a_new_key(cluster: Cluster) -> None:
    host, folder = cluster[SECOND], cluster[CONSUMER].folder
    backup, config = cluster.folder / "library.backup", ("--config", str(folder / "node.toml"))
    run(program("concordat-node", "backup", str(backup), *config))
    host.stop()
    shutil.rmtree(folder)
    instead = {"transport.backup": backup, "hosted/transport": folder}
    restore = page_command("concordat-node restore transport.backup", instead)
    said = run(restore, text=recovery_of(SECOND).format_for_paper())
    assert f"record-key use --hosted-department {CONSUMER}" in said
    host.start()
    cluster.wait_ready(host)
    new = page_command("concordat-node record-key new --hosted-department", {"transport": CONSUMER})
    run([*new, "--config", str(host.folder / "node.toml")])
    by_own_key(cluster, CONSUMER, "add-key", str(folder / "record-key.json"))
    wait_for(lambda: settled(cluster), "the host to have the key")
    host.stop()
    use = page_command("concordat-node record-key use --hosted-department", {"transport": CONSUMER})
    run([*use, "--config", str(host.folder / "node.toml")])
    host.start()
    cluster.wait_ready(host)
    assert rows(cluster, CONSUMER, granted(cluster, PROVIDER, CONSUMER, "lines"), "restored") == 3


def test_a_guest_moves_to_a_node_of_its_own(cluster: Cluster) -> None:
    host, guest = cluster[SECOND], cluster[PROVIDER]
    grant_id = granted(cluster, PROVIDER, "health", "lines")
    assert rows(cluster, "health", grant_id) == 3
    to_guest = granted(cluster, "health", PROVIDER, "clinics")
    exchange_id = under_one_key(cluster, PROVIDER, to_guest)
    host.stop()
    path = host.folder / "node.toml"
    path.write_text(path.read_text().replace(f'{PROVIDER} = "hosted/{PROVIDER}"\n', ""))
    http_port, rpc_port = cluster.spare_ports
    moved = Department(PROVIDER, cluster.folder / PROVIDER, http_port, rpc_port)
    guest.folder.rename(moved.folder)
    for client in guest.clients.values():
        client.close()
    moved.tokens = guest.tokens
    path = moved.folder / "node.toml"
    text = path.read_text().replace("0.0.0.0:7400", f"127.0.0.1:{rpc_port}")
    path.write_text(text.replace("127.0.0.1:8400", f"127.0.0.1:{http_port}"))
    instead = {"transport.example:7400": f"127.0.0.1:{rpc_port}"}
    renew = page_command(
        "concordat-node replace-identity --force --new-recovery-key --rpc-address", instead
    )
    run([*renew, "--config", str(path)])
    host.start()
    cluster.wait_ready(host)
    cluster.departments[PROVIDER] = moved
    moved.start()

    instead = {"transport.enrolment.json": moved.folder / f"{PROVIDER}.enrolment.json"}
    admit = page_command("concordat consortium propose admit-node", instead)
    signed = ("--keys", str(own(cluster, PROVIDER) / "keys"))
    proposal = json.loads(run([*admit, *signed, *elsewhere(cluster), "--json"]))["record_id"]
    for name in TITLES:
        voter = cluster[name].client("delegate")
        wait_for(lambda each=voter: proposal in str(each.get("/v1/proposals")), "it to come here")
        voter.post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
    cluster.wait_ready(moved)
    status = run([*page_command("concordat consortium status --json"), *elsewhere(cluster)])
    departments = json.loads(status)["consortium"]["departments"]
    [key] = [each["host"]["key"] for each in departments if each["department"] == PROVIDER]
    instead = {"KEY": key, "transport-keys/keys": str(own(cluster, PROVIDER) / "keys")}
    run([*page_command("concordat consortium revoke-key KEY", instead), *elsewhere(cluster)])

    assert rows(cluster, "health", grant_id) == 3
    assert under_one_key(cluster, PROVIDER, to_guest) == exchange_id
    told = httpx2.get(
        f"{moved.url}/v1/openings?reason=test",
        headers={"Authorization": f"Bearer {moved.tokens['auditor']}"},
        trust_env=False,
    )
    assert len(told.text.splitlines()) > 2  # also exchanges from before the move
    cluster["health"].stop()
    verify(cluster.genesis, cluster["health"].folder / "data")
