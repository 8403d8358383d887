"""Follows the operator guides on fresh machines booted by systemd.

Housing and tourism install the Debian package, and health installs from source. Every command is
extracted from the guide and run verbatim.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest
from support.paths import PROJECT
from support.runbook_commands import page_line, page_section
from support.write_load import wait_for

from system.faults.machines import Machine, Site, temporary_site

pytestmark = [pytest.mark.faults, pytest.mark.interop, pytest.mark.timeout(1800)]

TITLES = {"housing": "Housing Bureau", "health": "Health Commission", "tourism": "Tourism Bureau"}
STATE = "/var/lib/concordat"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Fresh, booted machines."""
    for made in temporary_site(tmp_path_factory.mktemp("site"), list(TITLES)):
        for name in TITLES:
            made.new(name)
        yield made


def copy_file(file: str, sender: Machine, *to: Machine) -> None:
    """Copy a file from one machine to the same path on others."""
    for each in to:
        if each is sender:
            continue
        (each.root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(sender.root / file[1:], each.root / file[1:])


def test_operator_guide_works_end_to_end(site: Site) -> None:
    housing, health, tourism = site.machines.values()
    package = install_package(housing)
    copy_file(package, housing, tourism)
    tourism.run("cd /root/concordat && " + page_line("sudo apt-get install"))
    install_from_source(health)
    papers = bootstrap(housing, health, tourism)

    start, log, stop = page_section("Start and stop the service")
    for each in site.machines.values():
        each.run(start)
    for each in site.machines.values():
        each.ready()
        assert "node started" in each.run(f"{log} --no-pager")
        each.run(page_line("systemctl reload"))
    for each in site.machines.values():
        each.run(stop)
        each.reboot()
    for each in site.machines.values():
        each.ready()

    check_monitoring(housing)
    back_up(housing, papers["housing"])
    upgrade(housing, health)
    change_port(housing, health)
    replace_machine(site, package, papers["housing"])


def install_package(machine: Machine) -> str:
    """Build the Debian package and install it. Returns its path."""
    clone = machine.root / "root" / "concordat"
    subprocess.run(["git", "clone", "--quiet", PROJECT, clone], check=True)
    machine.run("cd concordat && " + page_line("docker/deb"), internet=True)
    machine.run("cd concordat && " + page_line("sudo apt-get install"))
    [package] = (clone / "dist").iterdir()
    return f"/root/concordat/dist/{package.name}"


def install_from_source(machine: Machine) -> None:
    """Install from a source repository that later receives a new version."""
    origin = machine.root / "srv" / "concordat"
    subprocess.run(["git", "clone", "--quiet", PROJECT, origin], check=True)
    machine.run("git clone --quiet /srv/concordat /opt/concordat")
    machine.run(" && ".join(page_section("Install on other systems")), internet=True)


def bootstrap(*machines: Machine) -> dict[str, str]:
    """Bootstrap a consortium as in founding-a-consortium.md. Returns the recovery keys."""
    first, papers = machines[0], {}
    for each in machines:
        said = each.run(
            f"concordat-node init {STATE} --department {each.name} --title '{TITLES[each.name]}'"
            f" --rpc-address {each.name}.example:7400"
        )
        [papers[each.name]] = re.findall("recovery key: (.+)", said)
        copy_file(f"{STATE}/{each.name}.enrolment.json", each, first)
    first.run(f"concordat consortium assemble {STATE}/*.enrolment.json --title 'Our city'")
    shown = first.run("concordat consortium show genesis.json")
    [fingerprint] = re.findall(r"fingerprint\W+([0-9 ]+[0-9])", shown)
    copy_file("/root/genesis.json", first, *machines)
    for each in machines:
        each.run(
            f"concordat consortium sign genesis.json --keys {STATE}/keys --department {each.name}",
            typed=f"{fingerprint}\n",
        )
        each.run(f"cp {STATE}/{each.name}.genesis.json .")
        copy_file(f"/root/{each.name}.genesis.json", each, first)
    first.run("concordat consortium merge *.genesis.json")
    copy_file("/root/genesis.json", first, *machines)
    for each in machines:
        each.run(f"cp genesis.json {STATE}")
    return papers


def check_monitoring(machine: Machine) -> None:
    """Check that the node is healthy and serves Prometheus metrics."""
    wait_for(
        lambda: machine.run_unchecked(page_line("concordat-node doctor")).returncode == 0, "health"
    )
    machine.run(page_line("concordat-node token add prometheus"))
    metrics = machine.run(
        "exec 3<>/dev/tcp/127.0.0.1/8400 && "
        r"""printf 'GET /v1/metrics HTTP/1.0\r\nAuthorization: Bearer %s\r\n\r\n' """
        '"$(cat concordat.token)" >&3 && cat <&3'
    )
    assert 'concordat_check_state{check="ledger"} 0.0' in metrics


def back_up(machine: Machine, paper: str) -> None:
    """Create a backup and check that it can be decrypted."""
    machine.run(page_line("concordat-node backup /var"))
    machine.run(page_line("concordat-node backup --verify"), typed=f"{paper}\n")
    (machine.root / "var/backups/concordat/key.txt").write_text(paper.replace(" ", ""))
    assert "node.toml" in machine.run("cd /var/backups/concordat && " + page_line("age --decrypt"))


def upgrade(by_package: Machine, by_folder: Machine) -> None:
    """Perform a rolling upgrade."""
    version = "git -c user.name=a -c user.email=a@example commit --quiet --allow-empty -m next"
    by_folder.run(f"cd /srv/concordat && {version} && git tag v9.0.0")
    by_package.run(page_line("concordat-node maintenance on"))
    started = by_package.run("systemctl show --property=MainPID concordat")
    by_package.run("cd concordat && " + page_line("sudo apt-get install"))
    assert by_package.run("systemctl show --property=MainPID concordat") != started
    by_package.ready()
    commands = ("VERSION=9.0.0", *page_section("Install the new version"))
    by_folder.run(" && ".join(commands), internet=True)
    by_folder.ready()
    assert "next" in by_folder.run("git -C /opt/concordat log --oneline -1")


def change_port(machine: Machine, other: Machine) -> None:
    """Move a node to another port and announce the new address."""
    path = machine.root / STATE[1:] / "node.toml"
    text = path.read_text()
    assert '[rpc]\nlisten = "[::]:7400"\n' in text
    path.write_text(
        text.replace('"[::]:7400"\n', f'"[::]:7401"\naddress = "{machine.name}.example:7401"\n')
    )
    machine.run("systemctl restart concordat")
    machine.ready()
    wait_for(
        lambda: other.run_unchecked(page_line("concordat-node doctor")).returncode == 0, "health"
    )


def replace_machine(site: Site, package: str, paper: str) -> None:
    """Replace a permanently lost machine with a new one."""
    old, health, tourism = site.machines.values()
    old.cut_power()
    new = site.new("housing")
    copy_file(package, tourism, new)
    new.run("cd /root/concordat && " + page_line("sudo apt-get install"))
    copy_file("/var/backups/concordat/housing.backup", old, new)
    restore = page_line("concordat-node restore housing.backup")
    new.run(f"cd /var/backups/concordat && {restore}", typed=f"{paper}\n")
    new.run("systemctl start concordat")
    copy_file(f"{STATE}/housing.enrolment.json", new, health)
    for each in (health, tourism):
        each.run(f"cd {STATE} && concordat-node token add mayor --role delegate > /root/token")
    propose = page_line("concordat consortium propose replace-node")
    health.run(f"cd {STATE} && CONCORDAT_TOKEN=@/root/token {propose}")
    status = "CONCORDAT_TOKEN=@token concordat consortium status --format json"
    wait_for(lambda: "replace-node" in tourism.run(status), "the proposal to come to tourism")
    [proposal] = re.findall(r'"proposal_id": "([0-9a-f]+)"', tourism.run(status))
    tourism.run(f"CONCORDAT_TOKEN=@token concordat consortium vote {proposal} yes")
    new.ready()
    wait_for(
        lambda: new.run_unchecked(page_line("concordat-node doctor")).returncode == 0, "health"
    )
