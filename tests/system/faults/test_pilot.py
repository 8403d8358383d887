"""Follows the guide "Run a pilot" on fresh machines with systemd, TLS and a service user.

The auditor has a fourth machine, and is not root there.
"""

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.paths import PROJECT
from support.prompted_process import PromptedProcess, confirm_fingerprint
from support.runbook_commands import code_blocks, page_line, page_section
from support.write_load import wait_for

from system.browser.helpers import chromium, expect, open_session
from system.faults.machines import Machine, Site, temporary_site

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = [pytest.mark.faults, pytest.mark.interop, pytest.mark.timeout(1200)]

DEPARTMENTS = ("population", "housing", "health")
OPENSSL = "openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 90"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Booted machines, with the certificates that the guide requires."""

    def issue(options: str) -> None:
        subprocess.run(
            f"{OPENSSL} {options}".split(), cwd=tmp_path, check=True, capture_output=True
        )

    for made in temporary_site(tmp_path, [*DEPARTMENTS, "auditor"]):
        issue("-subj /CN=City -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt")
        for name in DEPARTMENTS:
            home = made.new(name).root / "root"
            shutil.copy(tmp_path / "ca.crt", home)
            issue(
                f"-subj /CN={name} -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE "
                f"-addext subjectAltName=DNS:{name}.example "
                f"-keyout {home}/server.key -out {home}/server.crt"
            )
        made.new("auditor")
        yield made


def test_guide_leads_from_empty_servers_to_an_audit(site: Site) -> None:
    population, housing, health, auditor = site.machines.values()
    servers = (population, housing, health)
    install(auditor, *servers)
    fingerprint, outputs = found(*servers)
    tokens = {name: re.findall(r"cct_\S+", output)[0] for name, output in outputs.items()}
    [start] = page_section("3. Start the nodes", guide="run-a-pilot.md")
    for server in servers:
        assert server.run("find /var/lib/concordat ! -user concordat") == ""
        server.run(start)
    doctor = page_line("concordat-node doctor", guide="run-a-pilot.md")
    wait_for(lambda: all(not each.run_unchecked(doctor).returncode for each in servers), "health")
    owner = "stat -c %U /proc/$(systemctl show --value --property MainPID concordat)"
    assert population.run(owner) == "concordat\n"

    share_and_revoke(population, housing, tokens)
    backup, verify = page_section("8. Back up the nodes", guide="run-a-pilot.md")
    for server in servers:
        server.run(backup)
        server.run(verify, typed=re.findall("recovery key: (.+)", outputs[server.name])[0])
    audit(health, auditor, fingerprint)


def install(builder: Machine, *servers: Machine) -> None:
    *build, install_package = page_section("1. Install Concordat", guide="run-a-pilot.md")
    clone = builder.root / "root/concordat"
    subprocess.run(["git", "clone", "--quiet", PROJECT, clone], check=True)
    for command in build:
        builder.run(f"cd concordat && {command}", internet=True)
    [package] = (clone / "dist").iterdir()
    for machine in (builder, *servers):
        shutil.copy(package, machine.root / "root")
        machine.run(install_package)


def found(*servers: Machine) -> tuple[str, dict[str, str]]:
    """Return the fingerprint, and the output of each department's command."""
    coordinator, housing = page_section("2. Found the consortium", guide="run-a-pilot.md")
    health = housing.replace("housing", "health").replace("Housing Bureau", "Health Commission")
    with ExitStack() as stack:
        founders = {}
        for server, command in zip(servers, (coordinator, housing, health), strict=True):
            process = PromptedProcess(
                server.build_command(command), server.root.with_suffix(".log")
            )
            founders[server.name] = stack.enter_context(closing(process))
        fingerprint = confirm_fingerprint(*founders.values())
        outputs = {name: founder.finish() for name, founder in founders.items()}
    for shown in code_blocks("2. Found the consortium", "text", guide="run-a-pilot.md"):
        assert re.search(".+".join(map(re.escape, shown.split("…"))), outputs["housing"])
    return fingerprint, outputs


def share_and_revoke(population: Machine, housing: Machine, tokens: dict[str, str]) -> None:
    for machine, (login, *commands) in (
        (population, page_section("4. Publish a register", guide="run-a-pilot.md")),
        (housing, page_section("5. Request and approve access", guide="run-a-pilot.md")),
    ):
        machine.run(login, typed=tokens[machine.name])
        for command in commands:
            machine.run(command)
    [lookup] = page_section("6. Look up a resident", guide="run-a-pilot.md")
    with chromium() as browser:
        url = f"https://{population.address}:8400"
        session = open_session(browser, url, tokens["population"], ignore_https_errors=True)
        page = session.new_page()
        page.goto(f"{url}/console")
        page.get_by_role("link", name="Decide").click()
        page.get_by_role("radio", name="Approve", exact=True).check()
        page.get_by_role("button", name="Sign the decision").click()
        page.get_by_role("button", name="Confirm").click()
        page.get_by_role("heading", name="In force").wait_for()
        result = housing.run(lookup)
        assert "Hill" in result and "Ana" not in result
        open_receipt(page)

    list_grants, revoke = page_section("7. Revoke the grant", guide="run-a-pilot.md")
    [grant_id] = re.findall(r"\b[0-9a-f]{16,64}\b", population.run(list_grants))
    population.run(revoke.replace("GRANT_ID", grant_id))
    denied = housing.run_unchecked(lookup)
    assert denied.returncode == 3 and "revoked" in denied.stderr and "Hill" not in denied.stdout


def open_receipt(page: Page) -> None:
    row = page.get_by_role("row").filter(has_text="Received")
    wait_for(lambda: page.reload() and row.count() == 1, "the acknowledgement")
    row.locator('a[href*="/ledger/"]').first.click()
    expect(page.locator("main")).to_contain_text("Population Office")
    assert "SYN-0001" not in page.content()


def audit(health: Machine, auditor: Machine, fingerprint: str) -> None:
    add_token, login, verify = page_section("9. Have the ledger audited", guide="run-a-pilot.md")
    token = health.run(add_token)
    auditor.run("useradd --create-home ada")
    for path in (Path("root/ca.crt"), Path("var/lib/concordat/genesis.json")):
        shutil.copyfile(health.root / path, auditor.root / "home/ada" / path.name)
    assert fingerprint in auditor.run(f"su - ada -c {shlex.quote(login)}", typed=token)
    assert re.search(r"\bvalid\b", auditor.run(f"su - ada -c {shlex.quote(verify)}"))
