"""Runs the commands of the guides for founders, delegates and stewards.

The first group of tests founds a consortium and then administers it. The second group shares one
development consortium. `tests/system/applications/test_tutorial.py` runs the code of the
application guide, and `tests/system/example_city/test_city.py` the auditor's guides.
"""

import json
import re
import shutil
import sqlite3
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import duckdb
import pytest
from concordat_client import Client, Problem
from support.cluster import Cluster, Department
from support.dev_consortium import DevConsortium, run_dev_consortium
from support.id_tokens import issuer_json
from support.issuer_server import serve_issuer
from support.paths import PROJECT
from support.proposals import write_invitation
from support.requirements import needs_tool
from support.runbook_commands import code_blocks, page_line, page_section
from support.shown_output import assert_shows
from support.terminal import Terminal
from support.write_load import has_converged, wait_for

from cli.output import CommandError
from contracts.consortium import RULES_SUPPORTED
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.replication.credentials.identity import load_genesis
from node.replication.sync.trust_anchor import load_anchor
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}
NEVER_MS = 4_000_000_000_000


# A consortium that is founded and governed as documented.


def server_terminal(department: Department) -> Terminal:
    """Return a terminal on a department's server, with the guides' example values replaced."""
    department.folder.mkdir(exist_ok=True)
    addresses = f"127.0.0.1:{department.rpc_port} --http-listen 127.0.0.1:{department.http_port}"
    replacements = {
        "/var/lib/concordat": str(department.folder),
        "housing.example:7400": addresses,
        "fisheries.example:7400": addresses,
        "--department housing": f"--department {department.name}",
        "Housing Bureau": TITLES.get(department.name, "Housing Bureau"),
    }
    return Terminal(department.folder, replacements)


def delegate_terminal(department: Department) -> Terminal:
    terminal = server_terminal(department)
    terminal.variables["CONCORDAT_URL"] = department.url
    terminal.variables["CONCORDAT_TOKEN"] = department.tokens["delegate"]
    return terminal


def found_consortium(cluster: Cluster) -> None:
    founders = {name: server_terminal(cluster[name]) for name in TITLES}
    coordinator = Terminal(cluster.folder, {"/var/lib/concordat": str(cluster.folder)})
    init, assemble, show, sign, merge, check, add_steward = page_section(
        "Found by email", guide="founding-a-consortium.md"
    )
    for name, founder in founders.items():
        assert "recovery key: " in founder.run(init)
        shutil.copy(founder.directory / f"{name}.enrolment.json", cluster.folder)
    coordinator.run(assemble)

    [fingerprint] = re.findall(r"fingerprint\W+([0-9 ]+[0-9])", coordinator.run(show))
    for name, founder in founders.items():
        shutil.copy(cluster.genesis, founder.directory)
        founder.run(sign, typed=f"{fingerprint}\n")
        shutil.copy(founder.directory / f"{name}.genesis.json", cluster.folder)
    coordinator.run(merge)

    add_delegate = page_section("Get a delegate's token", guide="governance.md")
    for name, founder in founders.items():
        shutil.copy(cluster.genesis, founder.directory)
        cluster[name].tokens["delegate"] = founder.run(add_delegate).strip()
        cluster[name].tokens["operator"] = TokenStore(founder.directory / "tokens.json").add(
            name="tests", role="operator", expires_at_ms=NEVER_MS
        )
    founders["housing"].run(check)
    cluster["housing"].tokens["steward"] = founders["housing"].run(add_steward).strip()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("founded"), TITLES)
    try:
        found_consortium(cluster)
        with serve_issuer(cluster["housing"].folder) as server:
            issuer = issuer_json(url=server.url, portal="housing")
            (cluster["housing"].folder / "issuer.json").write_text(json.dumps(issuer))
            cluster.start()
            yield cluster
    finally:
        cluster.close()


def propose(cluster: Cluster, command: str) -> str:
    """Submit a proposal as housing's delegate, and return its ID."""
    output = delegate_terminal(cluster["housing"]).run(f"{command} --format json")
    return str(json.loads(output)["record_id"])


def get_proposal(cluster: Cluster, proposal_id: str) -> Any:
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    return cluster["housing"].client("delegate").get(f"/v1/proposals/{proposal_id}")


def get_departments(cluster: Cluster) -> dict[str, Any]:
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    departments = cluster["housing"].client("delegate").get("/v1/consortium")["departments"]
    return {entry["department"]: entry for entry in departments}


def test_founded_consortium_serves_stewards(cluster: Cluster) -> None:
    housing = cluster["housing"]
    assert housing.client("steward").get("/v1/datasets")["items"] == []
    assert get_departments(cluster).keys() >= TITLES.keys()


def test_operator_manages_tokens(cluster: Cluster) -> None:
    housing = cluster["housing"]
    terminal = server_terminal(housing)
    add, show, revoke = page_section("Manage access tokens")
    housing.tokens["app"] = terminal.run(add).strip()
    housing.client("app").get("/v1/datasets")
    assert "benefits-app" in terminal.run(show)
    [rotate] = page_section("Rotate a token")
    [housing.tokens["rotated"]] = re.findall(r"cct_\S+", terminal.run(rotate))
    for name in ("app", "rotated"):
        housing.client(name).get("/v1/datasets")
    terminal.run(revoke)
    for name in ("app", "rotated"):
        with pytest.raises(CommandError, match="token"):
            housing.client(name).get("/v1/datasets")


def test_operator_validates_configuration(cluster: Cluster) -> None:
    terminal = server_terminal(cluster["housing"])
    assert "node.toml" in terminal.run(page_line("concordat-node check"))


def test_operator_creates_replacement_without_backup(cluster: Cluster, tmp_path: Path) -> None:
    replacement = server_terminal(Department("housing", tmp_path / "new", *cluster.spare_ports))
    replacement.directory = tmp_path
    delegate_terminal(cluster["health"]).run(
        f"concordat consortium invite -o {tmp_path}/invitation.json"
    )
    key = RecoveryKey.generate()
    output = replacement.run(
        page_section("Lost machine without a backup"), typed=key.format_for_paper()
    )
    assert "recovery key:" not in output
    assert key.recipient in (tmp_path / "new" / "keys" / "backup.key").read_text()
    replace = "concordat consortium propose replace-node housing {} --votes --reason lost --dry-run"
    enrolment = tmp_path / "new" / "housing.enrolment.json"
    delegate_terminal(cluster["health"]).run(replace.format(enrolment))


def test_altered_invitation_is_refused_before_keys_are_created(
    cluster: Cluster, tmp_path: Path
) -> None:
    path = write_invitation(cluster, "altered")
    content = json.loads(path.read_text())
    chain = re.sub(rb'("tree_size": ?)', rb"\g<1>9", b64decode(content["voters"]))
    path.write_text(json.dumps(content | {"voters": b64encode(chain).decode()}))
    newcomer = server_terminal(Department("housing", tmp_path, *cluster.spare_ports))
    newcomer.replacements["invitation.json"] = str(path)
    assert "what to do" in newcomer.run(page_section("Lost machine without a backup"), status=1)
    assert not (tmp_path / "keys").exists()


def test_department_rotates_its_record_key(cluster: Cluster) -> None:
    tourism = cluster["tourism"]
    [old_key] = get_departments(cluster)["tourism"]["record_keys"]
    terminal = delegate_terminal(tourism)
    generate, add, switch = page_section("Rotate a record key", guide="governance.md")
    terminal.run([generate, add])
    tourism.stop()
    server_terminal(tourism).run(switch)
    cluster.start()
    terminal.replacements["KEY"] = old_key
    output = terminal.run(page_section("Revoke a record key", guide="governance.md"))
    [new_key] = get_departments(cluster)["tourism"]["record_keys"]
    assert new_key != old_key and new_key in output


def test_rules_upgrade_needs_a_voter_that_supports_it(cluster: Cluster) -> None:
    """A new ledger has the newest rules, so the documented command must be refused."""
    upgrade = page_section("Upgrade the rules version", guide="governance.md")
    terminal, number = delegate_terminal(cluster["housing"]), RULES_SUPPORTED + 1
    terminal.replacements["upgrade-rules 2"] = f"upgrade-rules {number}"
    assert f"no voter supports rules version {number}" in terminal.run(upgrade, status=3)


def test_delegate_proposes_calendar(cluster: Cluster) -> None:
    *publish, adopt = page_section("Adopt a calendar", guide="governance.md")
    steward = delegate_terminal(cluster["housing"])
    token = steward.run("concordat-node token add calendars --role steward").strip()
    steward.variables["CONCORDAT_TOKEN"] = token
    [digest] = re.findall(r"digest: (\w+)", steward.run(publish))
    proposal_id = propose(cluster, adopt.replace("DIGEST", digest))
    assert get_proposal(cluster, proposal_id)["status"] == "open"


def test_delegate_proposes_resident_number(cluster: Cluster) -> None:
    [command] = page_section("Declare or change it later", guide="resident-numbers.md")
    assert get_proposal(cluster, propose(cluster, command))["status"] == "open"


def test_delegate_proposes_identity_provider(cluster: Cluster) -> None:
    [command] = page_section("Add an identity provider for citizens", guide="governance.md")
    assert get_proposal(cluster, propose(cluster, command))["status"] == "open"


def test_delegates_admit_a_department(cluster: Cluster) -> None:
    fisheries = Department("fisheries", cluster.folder / "fisheries", *cluster.spare_ports)
    newcomer = server_terminal(fisheries)
    newcomer.directory = cluster["housing"].folder
    invite, init, admit = page_section("Admit a department", guide="governance.md")
    [fingerprint] = re.findall(
        r"(?:\d{5} ){11}\d{5}", delegate_terminal(cluster["housing"]).run(invite)
    )
    assert fingerprint in newcomer.run(init)
    anchor = load_anchor(load_config(fisheries.folder / "node.toml"), load_genesis(cluster.genesis))
    assert anchor is not None and anchor.height > 0
    shutil.copy(fisheries.folder / "fisheries.enrolment.json", cluster["housing"].folder)

    voter = delegate_terminal(cluster["health"])
    voter.replacements["PROPOSAL"] = propose(cluster, admit)
    output = voter.run(page_section("Vote on a proposal", guide="governance.md"))
    assert "Fingerprint:" in output
    assert get_departments(cluster)["fisheries"]["status"] == "active"

    for command in (
        *page_section("Change the voters", guide="governance.md"),
        *page_section("Suspend or retire a department", guide="governance.md"),
    ):
        assert get_proposal(cluster, propose(cluster, command))["status"] == "open"


# The development consortium.


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    with run_dev_consortium(tmp_path_factory.mktemp("dev")) as consortium:
        yield consortium


@pytest.fixture
def terminal(dev: DevConsortium, tmp_path: Path) -> Terminal:
    """Return a terminal with the variables that `concordat-node dev` prints."""
    directory, port = dev.genesis.parents[1], int(dev.url.rpartition(":")[2])
    [pid] = re.findall(r"kill -HUP (\d+)", (directory.parent / "log").read_text())
    return Terminal(
        tmp_path,
        {"/tmp/play": str(directory), ":8400": f":{port}", ":8404": f":{port + 4}"},
        URL=dev.url,
        GENESIS=str(dev.genesis),
        GRANT=dev.grant_id,
        PID=pid,
        CONCORDAT_AUDIT_STATE_DIR=str(tmp_path / "state"),
    )


REGISTRY_LOGIN = "concordat login http://127.0.0.1:8404 --token cct_dev-registry-steward"


def publish_parking_permits(dev: DevConsortium, terminal: Terminal) -> None:
    terminal.directory = dev.genesis.parents[1] / "registry"
    terminal.replacements |= {
        "/var/lib/concordat": str(terminal.directory),
        "https://registry.example:8400": "http://127.0.0.1" + terminal.replacements[":8404"],
    }
    add_token, log_in = page_section("Log in", guide="publishing-a-table.md")
    terminal.run(log_in, typed=terminal.run(add_token))

    added = terminal.run(page_section("Publish a file", guide="publishing-a-table.md"))
    [shown] = code_blocks("Publish a file", "text", guide="publishing-a-table.md")
    assert_shows(shown, added.replace(str(terminal.directory), "/var/lib/concordat"))
    checked = terminal.run(page_section("Check the result", guide="publishing-a-table.md"))
    [shown] = code_blocks("Check the result", "text", guide="publishing-a-table.md")
    assert_shows(shown, checked)
    vehicles = page_section("Publish a register with its own key", guide="publishing-a-table.md")
    assert "owner (resident number), plate (another number)" in terminal.run(vehicles)
    terminal.run(page_section("Publish a list of persons", guide="publishing-a-table.md"))
    terminal.run(page_section("Correct malformed numbers", guide="publishing-a-table.md"))


def test_stewards_share_a_dataset(dev: DevConsortium, terminal: Terminal) -> None:
    publish_parking_permits(dev, terminal)
    commands = page_section("Use the command line", guide="grants.md")
    request, approve, revoke = commands[:3], commands[3:7], commands[10:]
    sign_in, look_up, amend = commands[7:10]
    requested, approved = code_blocks("Use the command line", "text", guide="grants.md")

    output = terminal.run(request)
    assert_shows(requested, output)
    [terminal.variables["GRANT"]] = re.findall(r"grant ([0-9a-f]{64}): requested", output)
    assert_shows(approved, terminal.run(approve))
    rows = terminal.run([sign_in, look_up])
    assert "Hill" in rows and "expires" not in rows
    amended = terminal.run(amend)
    assert "version 2 is not approved yet" in amended and "expires" in amended

    assert "the project has ended" in terminal.run(revoke)
    terminal.run(sign_in)
    assert "revoked" in terminal.run(look_up, status=3)
    terminal.run(page_section("Filter the rows", guide="least-privilege.md"))


def test_steward_publishes_a_file_with_a_title_and_placeholders(terminal: Terminal) -> None:
    (terminal.directory / "parks.csv").write_text(
        "Parks in 2024\npostcode;name;hectares\n01067;Old Park;12,5\n01069;Lakeside;-\n"
    )
    terminal.run(REGISTRY_LOGIN)
    added = terminal.run(
        "concordat dataset add parks.csv --config /tmp/play/registry/node.toml "
        "--null-values hectares=- --classification public --sharing open --yes"
    )
    assert "01067" in added and "12.5" in added and "registry/parks is published" in added


def test_steward_publishes_a_configured_source(dev: DevConsortium, terminal: Terminal) -> None:
    registry = dev.genesis.parents[1] / "registry"
    (registry / "trees.csv").write_text("number,species\n1,lime\n2,oak\n")
    with (registry / "node.toml").open("a") as config:
        config.write('[sources.trees]\nkind = "csv"\ndataset = "trees"\npath = "trees.csv"\n')
    terminal.run(["kill -HUP $PID", REGISTRY_LOGIN])
    draft, publish = page_section("Publish a configured source", guide="publishing-a-table.md")
    path = terminal.directory / "trees.json"

    def is_drafted() -> bool:
        terminal.run(f"{draft} || true")
        return path.exists()

    wait_for(is_drafted, "the node to reload its sources")
    reference = (PROJECT / "docs/reference/grants.md").read_text(encoding="utf-8")
    [completed] = re.findall(r"```json\n(.*?)```", reference, re.DOTALL)
    assert json.loads(completed).keys() == json.loads(path.read_text()).keys()
    path.write_text(completed)
    assert "is certified" in terminal.run(publish)


def test_application_exports_a_dataset(dev: DevConsortium, terminal: Terminal) -> None:
    terminal.replacements[":8405"] = f":{int(dev.url.rpartition(':')[2]) + 5}"
    commands = page_section("Get a grant that allows exports", guide="exporting-data.md")
    [terminal.variables["GRANT"]] = re.findall(r"grant (\w{64}): ", terminal.run(commands[:2]))
    terminal.run(commands[2:])
    output = terminal.run(page_section("Export from the command line", guide="exporting-data.md"))
    assert output.startswith("companies.parquet: 60 rows") and "\nverified: " in output
    terminal.run(page_section("Export only what has changed", guide="exporting-data.md"))
    assert len((terminal.directory / "changes.csv").read_text().splitlines()) == 1 + 5

    [program] = code_blocks("Export from Python", "python", guide="exporting-data.md")
    assert "60 rows in companies.parquet from tax-office" in terminal.run("python", typed=program)

    start, poll, *download = page_section("Export over HTTP", guide="exporting-data.md")
    terminal.variables["JOB"] = json.loads(terminal.run(start))["export_id"]
    wait_for(lambda: json.loads(terminal.run(poll))["state"] == "ready", "the export")
    terminal.run(download)
    assert len((terminal.directory / "companies.csv").read_text().splitlines()) == 1 + 60


@contextmanager
def edit_source(dev: DevConsortium, path: str) -> Iterator[sqlite3.Connection]:
    """Open a department's database in autocommit mode, and restore its content afterwards."""
    database = sqlite3.connect(dev.genesis.parents[1] / path, isolation_level=None)
    with closing(database), closing(sqlite3.connect(":memory:")) as original:
        database.backup(original)
        try:
            yield database
        finally:
            original.backup(database)


def test_row_filter_answers_yes_or_no_and_withholds_the_value(
    dev: DevConsortium, terminal: Terminal
) -> None:
    *grant, yes, no = page_section(
        "Answer yes or no without releasing the value", guide="least-privilege.md"
    )
    [grant_id] = re.findall(r"grant (\w{64}): ", terminal.run(grant[:2]))
    terminal.variables["GRANT"] = grant_id
    terminal.run(grant[2:])
    assert terminal.run(yes).split()[1:] == ["SYN-0002"]
    assert terminal.run(no).split()[1:] == []

    with edit_source(dev, "registry/residents.db") as source, Client(dev.url, dev.token) as client:

        def ask(fields: list[str] | None = None, **query: Any) -> list[str]:
            purpose = "dpv:RequestedServiceProvision"
            result = client.exchange(
                grant_id, purpose=purpose, case="Y-3", query=query, fields=fields
            )
            return sorted(identifier for (identifier,) in result.rows)

        source.execute("UPDATE residents SET born = NULL WHERE id_number = 'SYN-0004'")
        born = dict(source.execute("SELECT id_number, born FROM residents LIMIT 60"))
        confirmed = [person for person, day in born.items() if day and day < "1990-01-01"]
        assert ask(where={"id_number": {"in": [*born, "SYN-9999"]}}) == confirmed

        ben = {"id_number": "SYN-0002"}
        with pytest.raises(Problem, match="born"):
            ask(where=ben, fields=["born"])
        for guess in (born["SYN-0002"], {"<": "1980-01-01"}):
            with pytest.raises(Problem, match="born"):
                ask(where=ben | {"born": guess})
        with pytest.raises(Problem, match="has no order"):
            ask(where={"id_number": {">": "SYN"}})


def test_policy_approves_and_refuses_requests(dev: DevConsortium, terminal: Terminal) -> None:
    [policy] = code_blocks("Write a policy", "cedar", guide="automatic-approval.md")
    (terminal.directory / "residents.cedar").write_text(policy)
    publish = page_section("Publish the policy", guide="automatic-approval.md")
    [simulated] = code_blocks("Publish the policy", "text", guide="automatic-approval.md")
    sign_in, request, show = page_section("Try the policy", guide="automatic-approval.md")
    [decided] = code_blocks("Try the policy", "text", guide="automatic-approval.md")
    assert_shows(simulated, terminal.run(publish))

    with Client(dev.url, dev.token) as client:

        def request_and_wait(command: str) -> Any:
            [grant_id] = re.findall(r"grant (\w{64}): ", terminal.run([sign_in, command]))
            wait_for(lambda: client.get_grant(grant_id)["status"] != "requested", "the policy")
            return client.get_grant(grant_id)

        approved = request_and_wait(request)
        terminal.variables["GRANT"] = approved["grant_id"]
        assert_shows(decided, terminal.run(show))
        refused = request_and_wait(f"{request} --mode export")
        assert refused["reason"] == "forbidden by policy: no-exports"

        terminal.run(page_section("Withdraw the policy", guide="automatic-approval.md"))
        assert client.get_grant(approved["grant_id"])["allows_exchange"]


def test_emergency_is_declared_confirmed_and_reviewed(
    dev: DevConsortium, terminal: Terminal
) -> None:
    confirm = page_section("Confirm the emergency", guide="emergencies.md")
    *look_up, withdraw = page_section("Use the grant", guide="emergencies.md")
    review = page_section("Review the emergency", guide="emergencies.md")
    [declared] = code_blocks("Declare the emergency", "text", guide="emergencies.md")
    [confirmed] = code_blocks("Confirm the emergency", "text", guide="emergencies.md")
    output = terminal.run(page_section("Declare the emergency", guide="emergencies.md"))
    assert_shows(declared, output)
    [grant_id] = re.findall(r"grant (\w{64}): ", output)
    terminal.variables["GRANT"] = grant_id
    assert_shows(confirmed, terminal.run(confirm))

    with Client(dev.url, dev.token) as client:
        wait_for(lambda: client.get_grant(grant_id)["allows_exchange"], "the confirmation")
        rows = terminal.run(look_up)
        assert "1990-01-31" in rows and "Ada Example" in rows
        terminal.run(withdraw)
        terminal.run(review)
        wait_for(lambda: client.get_grant(grant_id)["emergency"]["verdict"], "the review")
        assert client.get_grant(grant_id)["emergency"]["verdict"] == "justified"


def test_open_data_portal_gets_public_datasets(dev: DevConsortium, terminal: Terminal) -> None:
    needs_tool("curl")
    catalogue = terminal.run("curl -s 'http://127.0.0.1:8400/catalogue?format=turtle'")
    assert_shows(
        f"<{dev.url}/v1/datasets/tax-office/companies> a dcat:Dataset ; … /RESTRICTED> ; … "
        f"dcterms:publisher <{dev.url}/catalogue#tax-office> ; "
        'dcterms:title "Companies", "企业"@zh-Hans ;',
        catalogue,
    )
    assert "registry/residents" not in catalogue


CHANGES = """
    INSERT INTO companies VALUES ('0061', '', 'Hill', 10, '2025-01-02');
    UPDATE companies SET name = NULL, changed = '2025-01-02' WHERE number = 'C-004';
    UPDATE companies SET name = 'yesterday', changed = '2024-12-23' WHERE number = 'C-005';
    UPDATE companies SET name = 'in the future', changed = '2204-01-01' WHERE number = 'C-014';
    UPDATE companies SET name = 'null', changed = NULL WHERE number = 'C-006';
    UPDATE companies SET name = 'unmaintained' WHERE number = 'C-007';
    UPDATE companies SET name = 'late commit', changed = '2024-12-22' WHERE number = 'C-008';
    DELETE FROM companies WHERE number = 'C-009';
    UPDATE companies SET employees = 0, changed = '2025-01-02' WHERE number = 'C-012';
    UPDATE companies SET number = 'new key', changed = '2025-01-02' WHERE number = 'C-013';
"""
"""Changes to the companies, whose latest value of `changed` is 2024-12-24."""


def test_copy_equals_the_register_after_every_refresh(
    dev: DevConsortium, terminal: Terminal
) -> None:
    terminal.replacements[":8405"] = f":{int(dev.url.rpartition(':')[2]) + 5}"
    terminal.replacements["--mode export"] = "--mode export --where 'employees>0'"
    # Other tests have the same grant without a filter, so a steward uses this one, by its ID.
    terminal.replacements["--application developer-app"] = "--application copy"
    terminal.replacements["service-desk-app"] = "service-desk-steward"
    terminal.replacements["export tax-office/companies"] = "export $GRANT"
    grant = page_section("Get a grant that allows exports", guide="exporting-data.md")
    [terminal.variables["GRANT"]] = re.findall(r"grant (\w{64}): ", terminal.run(grant[:2]))
    sign_in, _ = page_section("Export from the command line", guide="exporting-data.md")
    terminal.run([*grant[2:], sign_in])
    [program] = code_blocks("Keep a copy current", "python", guide="exporting-data.md")
    program = program.replace("tax-office/companies", terminal.variables["GRANT"])
    (terminal.directory / "refresh.py").write_text(program)
    [refresh] = page_section("Keep a copy current", guide="exporting-data.md")
    [export] = page_section("Export only what has changed", guide="exporting-data.md")
    [warning] = code_blocks("Export only what has changed", "text", guide="exporting-data.md")

    with edit_source(dev, "tax-office/companies.db") as source:

        def find_differing_keys() -> set[str]:
            select = "SELECT number, name, employees, CAST(changed AS text) FROM"
            copy = duckdb.sql(f"{select} '{terminal.directory}/copy.parquet'").fetchall()
            assert len(copy) == len(set(copy))
            granted = source.execute(f"{select} companies WHERE employees > 0")
            return {row[0] for row in set(copy) ^ set(granted)}

        terminal.run(refresh)
        assert not find_differing_keys()

        source.executescript(CHANGES)
        assert terminal.run(refresh) == ""
        assert not find_differing_keys()
        identity, shown = terminal.run(f"{export} 2>&1 >/dev/null").split("\n", 1)
        assert identity.startswith("acting as ") and shown == warning

        source.execute("UPDATE companies SET changed = '2025-01-03' WHERE number = 'C-006'")
        terminal.run(refresh)
        assert not find_differing_keys(), "the date in the future hides no later change"


def send_write(terminal: Terminal, commands: list[str]) -> str:
    """Return the response to a write. Retry it during an election, as the error advises."""
    responses: list[str] = []

    def has_leader() -> bool:
        responses.append(terminal.run(commands))
        return "urn:concordat:problem:no-leader" not in responses[-1]

    wait_for(has_leader, "a leader to confirm the write")
    return responses[-1]


def test_existing_api_is_published_as_a_table(dev: DevConsortium, terminal: Terminal) -> None:
    def request_and_look_up(commands: list[str], *, status: int) -> str:
        *request, approve, look_up = commands
        [terminal.variables["GRANT"]] = re.findall(r"grant (\w{64}): ", terminal.run(request))
        terminal.run(approve)
        return terminal.run(look_up, status=status)

    terminal.replacements[":8406"] = f":{int(dev.url.rpartition(':')[2]) + 6}"
    [offer] = code_blocks("Publish the API as a table", "json", guide="services.md")
    (terminal.directory / "entries.json").write_text(offer)
    [source] = code_blocks("Publish the API as a table", "toml", guide="services.md")
    terminal.run(f"cat >> /tmp/play/registry/node.toml <<'END'\n{source}END")
    terminal.run(page_section("Publish the API as a table", guide="services.md"))

    rows = request_and_look_up(
        page_section("Withhold fields of the table", guide="services.md"), status=0
    )
    assert "Ada Example" in rows and "1990-01-31" not in rows
    with_consent = [
        "concordat grant request registry/entries --field id_number --field born"
        " --purpose 'Requested service provision' --legal-basis dpv:Consent"
        " --application developer-app",
        "concordat grant approve $GRANT --version 1"
        " --url http://127.0.0.1:8404 --token cct_dev-registry-steward",
        "concordat exchange get $GRANT --where id_number=SYN-0001 --case A-17"
        " --purpose 'Requested service provision' --token cct_dev-service-desk-app"
        f" --url {dev.url}",
    ]
    refusal = request_and_look_up(with_consent, status=3)
    assert "consent-required" in refusal and "1990-01-31" not in refusal


def test_existing_api_is_published_and_called(dev: DevConsortium, terminal: Terminal) -> None:
    terminal.replacements[":8406"] = f":{int(dev.url.rpartition(':')[2]) + 6}"
    published = terminal.run(page_section("Publish the service", guide="services.md"))
    [shown] = code_blocks("Publish the service", "text", guide="services.md")
    assert_shows(shown, published)
    terminal.run(
        "concordat dataset declare registry/counter --operation 'get_*' --parameter language"
    )
    grant = page_section("Grant operations", guide="services.md")
    [terminal.variables["GRANT"]] = re.findall(r"grant (\w{64}): ", terminal.run(grant[:3]))
    terminal.run(grant[3:])

    response = terminal.run(page_section("Call the service", guide="services.md"))
    [body] = code_blocks("Call the service", "json", guide="services.md")
    assert response.endswith(body.strip()) and "concordat-receipt: " in response.lower()
    assert (terminal.directory / "certificate.pdf").read_bytes().startswith(b"%PDF-")

    write = page_section("Send an idempotency key", guide="writing-to-a-service.md")
    first, repeated = send_write(terminal, write), send_write(terminal, write)
    assert first == repeated == '{"reference":"M-0001"}'
    prove = page_section("Keep the proof of filing", guide="writing-to-a-service.md")
    assert "report_move" in terminal.run(prove)

    paths = ("residents/SYN-9999", "openapi.json", "residents/SYN-0001?_method=DELETE")
    calls = [f'curl -si "$API/{path}" -H "Authorization: Bearer $TOKEN"' for path in paths]
    errors = terminal.run(calls).lower()
    assert re.findall(r"http/1.1 (\d+)", errors) == ["404", "404", "400"]
    assert re.findall(r"concordat-error: (\S+)", errors) == ["unknown-operation", "invalid-call"]
