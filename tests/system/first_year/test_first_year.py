"""A consortium runs for 400 days, through a dropped column, a new title and a merger."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from integration.recovery.consortium import (
    CONSUMER,
    PORTAL,
    PROVIDER,
    found_consortium,
    ok,
    wait_for,
)
from support import id_tokens
from support.cluster import build_command
from support.in_process_cluster import get_recovery_key

from cli.output import ExitCode
from contracts.calendars import DAY_MS
from system.first_year.city import SUCCESSOR, City

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

DAYS = 400

VISIT_DAYS = 13
"""How often the staff read their Inbox: just often enough for warnings that come 14 days ahead."""

ADA, BEN = "SYN-0001", "SYN-0002"
"""Ada is looked up on the first day, and Ben on all others."""

NEW_TITLE = "Office of Residents"


@pytest.fixture
def city(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[City]:
    with found_consortium(tmp_path, second_nodes=False, kind=City) as city:
        assert isinstance(city, City)
        monkeypatch.setenv("SSL_CERT_FILE", str(city.ca_file))
        write_register(city, "id_number", "name", "fax")
        for name in (PROVIDER, SUCCESSOR):
            path = str(city.folder / "residents.csv")
            city.cluster.add_source(name, {"kind": "csv", "dataset": "residents", "path": path})
        portal = city.nodes[PORTAL]
        settings = f'public_url = "{portal.url}"\nmy_data_issuer = "{city.issuer.url}"'
        city.configure(portal, f"[console]\n{settings}")
        city.add_token(portal, "portal", role="portal")
        city.start()
        issuer = id_tokens.issuer_json(url=city.issuer.url, portal=PORTAL)
        (city.folder / "issuer.json").write_text(json.dumps(issuer))
        decide(city, "add-issuer", "issuer.json")
        yield city


def write_register(city: City, *columns: str) -> None:
    rows = [{"id_number": x, "name": f"Name of {x}", "fax": "555"} for x in (ADA, BEN)]
    lines = [columns, *([row[name] for name in columns] for row in rows)]
    draft = city.folder / "draft.csv"
    draft.write_text("".join(",".join(line) + "\n" for line in lines))
    draft.replace(city.folder / "residents.csv")


def run(city: City, name: str, role: str, *arguments: str) -> str:
    return city.run_as(name, role, build_command("concordat", *arguments))


def decide(city: City, *proposal: str) -> None:
    city.pass_proposal(
        build_command("concordat", "consortium", "propose", *proposal, "--reason=agreed")
    )
    city.catch_up()


def share(city: City, provider: str, *fields: str) -> str:
    """Publish the register, and return the ID of the consumer's grant on it, for half a year."""
    columns = [
        {"name": name, "type": "text", "meaning": "", "title": f"Registered {name}"}
        for name in ("id_number", *fields)
    ]
    dataset = {
        "name": "residents",
        "title": "Residents",
        "fields": columns,
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
        "classification": "personal",
        "sharing": "conditional",
    }
    ok(city.post(provider, "steward", "/v1/datasets", dataset))
    city.catch_up()
    request = {
        "provider": provider,
        "dataset": "residents",
        "fields": fields,
        "purpose": "dpv:ServiceProvision",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "valid_for_ms": 180 * DAY_MS,
    }
    grant_id: str = ok(city.post(CONSUMER, "steward", "/v1/grants", request))["record_id"]
    city.approve_requests()
    return grant_id


def look_up(city: City, provider: str, person: str) -> str:
    """Look a person up, once and without a retry, and return the exchange's ID."""
    body = {
        "dataset": f"{provider}/residents",
        "case": "A-17",
        "query": {"where": {"id_number": person}},
    }
    response = ok(city.post(CONSUMER, "app", "/v1/exchanges", body))
    assert [row[-1] for row in response["rows"]] == [f"Name of {person}"]
    return str(response["exchange_id"])


def live_until(city: City, day: int, provider: str) -> None:
    while city.days_passed < day:
        city.set_clocks(days_ahead=city.days_passed + VISIT_DAYS)
        look_up(city, provider, BEN)
        city.follow_notices()
        look_up(city, provider, BEN)


def drop_column(city: City, grant_id: str) -> None:
    run(city, CONSUMER, "steward", "grant", "amend", grant_id, "--remove-field=fax")
    city.approve_requests()
    run(city, PROVIDER, "steward", "dataset", "remove-field", "residents", "fax")
    write_register(city, "id_number", "name")


def merge(city: City) -> None:
    """Follow docs/guides/merging-departments.md."""
    old, host = city.nodes[PROVIDER], city.nodes[SUCCESSOR]
    run(city, PROVIDER, "steward", "dataset", "withdraw", "residents", "--reason=merged")
    decide(city, "change-setting", "voters-min", "2")
    decide(city, "change-voters", f"--leave={PROVIDER}")

    def has_left() -> bool:
        consortium = ok(city.get(PORTAL, "delegate", "/v1/consortium"))
        return len(consortium["voters"]) == 2 and not consortium["incoming"]

    wait_for(has_left, "the change of voters")
    city.nodes.pop(PROVIDER).stop()
    city.departments = tuple(city.nodes)
    backup, folder = str(city.folder / "last.backup"), host.folder / "hosted" / PROVIDER
    city.run_on_server(["backup", backup, "--no-ledger-copy", f"--config={old.folder}/node.toml"])
    command = ["host", "--from-backup", backup, str(folder), f"--config={host.folder}/node.toml"]
    city.run_on_server(command, typed=get_recovery_key(PROVIDER).format_for_paper())
    city.configure(host, f'[hosted_departments]\n{PROVIDER} = "hosted/{PROVIDER}"')
    host.stop()
    city.start()
    command = ["consortium", "add-key", str(folder / "record-key.json"), f"--host={SUCCESSOR}"]
    command += [
        f"--keys={old.folder}/keys",
        f"--url={host.url}",
        f"--token={old.tokens['operator']}",
    ]
    city.run(build_command("concordat", *command))
    decide(city, "retire-node", PROVIDER)
    decide(city, "suspend-department", PROVIDER, "--keep-access-log")


def read_first_period(city: City) -> Any:
    """Return the page of Ada's access log with the first day."""
    periods = ok(city.post_as_person(ADA, "access-log"))["periods"]
    first = min(each["number"] for each in periods)

    def read() -> Any:
        log = ok(city.post_as_person(ADA, "access-log", period=first))
        return None if any(each["missing"] for each in log["providers"]) else log

    return wait_for(read, "the nodes, which renew the portal's grants in real time")


def assert_resident_proves(city: City, exchange_id: str) -> None:
    log = read_first_period(city)
    [provider] = (each for each in log["providers"] if each["department"] == PROVIDER)
    assert provider["missing"] is None and provider["title"] == NEW_TITLE
    [entry] = (each for each in log["entries"] if each["kind"] == "exchange")
    assert entry["proven"] and [each["exchange_id"] for each in entry["receipts"]] == [exchange_id]
    with city.sign_in_to_my_data(ADA) as browser:
        page = browser.get("/my-data", params={"period": log["period"]["number"]}).text
        [link] = re.findall('href="(/my-data/access-log/[^"]+)', page)
        page = browser.get(link).text
    assert "Registered fax" in page and NEW_TITLE in page
    (city.folder / "proof.json").write_text(log["proof"])
    voters = city.get(PORTAL, "app", "/verify/voters.json")  # the merger changed the voters
    (city.folder / "voters.json").write_text(voters.text)
    check = build_command("concordat", "audit", "check", "proof.json", "--format=json")
    output = city.run([*check, "--genesis=genesis.json", "--voters=voters.json"])
    checked, _ = json.JSONDecoder().raw_decode(output)
    assert checked["facts"]["is_whole"]
    assert [each["dataset"] for each in checked["facts"]["accesses"]] == ["residents"]


def assert_auditor_proves(city: City, exchange_id: str) -> None:
    auditor = city.nodes[CONSUMER]
    login = ["login", auditor.url, f"--token={auditor.tokens['auditor']}", "--genesis=genesis.json"]
    city.run(build_command("concordat", *login))
    command = build_command("concordat", "audit", "subject", "--reason=complaint", "--format=json")
    providers = [
        f"--provider={city.nodes[SUCCESSOR].url}={city.cluster[name].tokens['auditor']}"
        for name in (PROVIDER, SUCCESSOR)
    ]

    def audit_ada() -> Any:
        city.run(build_command("concordat", "audit", "sync"))
        exit_codes = (0, ExitCode.UNCONFIRMED)
        output = city.run([*command, *providers], typed=f"{ADA}\n", exit_codes=exit_codes)
        audit, _ = json.JSONDecoder().raw_decode(output)
        return audit if audit["is_complete"] else None

    audit = wait_for(audit_ada, "the recounts, which the nodes start in real time")
    assert [(row["exchange_id"], row["evidence"]) for row in audit["rows"]] == [
        (exchange_id, "proven")
    ]


def test_consortium_runs_for_400_days_on_its_notices_alone(city: City) -> None:
    grant_id = share(city, PROVIDER, "fax", "name")
    first_exchange = look_up(city, PROVIDER, ADA)
    live_until(city, 50, PROVIDER)
    drop_column(city, grant_id)
    live_until(city, 100, PROVIDER)
    decide(city, "rename-department", PROVIDER, NEW_TITLE)
    live_until(city, 200, PROVIDER)
    share(city, SUCCESSOR, "name")
    merge(city)
    live_until(city, DAYS, SUCCESSOR)

    assert set(city.upkeep) == {
        *("concordat-node token", "concordat-node backup", "concordat grant"),
        *("cp NEW.crt", "cp NEW.key", "systemctl reload"),
    }
    assert_auditor_proves(city, first_exchange)  # first, because it waits for the recounts
    assert_resident_proves(city, first_exchange)
    wait_for(lambda: all('id="warnings"' not in city.read_inbox(x) for x in city.nodes), "health")
