"""operating-a-node.md as an administrator follows it, on empty machines that systemd boots.

Housing and tourism install the Debian package, health the project's folder. Every command is taken
from the page and run as it is written there.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.runbook_commands import commands_in, page_line, page_text

from faults.load import wait_for
from faults.machines import Machine, Site, made_site

pytestmark = [pytest.mark.violations, pytest.mark.timeout(1800)]

PROJECT = Path(__file__).resolve().parents[2]
TITLES = {"housing": "Housing Bureau", "health": "Health Commission", "tourism": "Tourism Bureau"}
STATE = "/var/lib/concordat"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Empty machines, which are all on."""
    for made in made_site(tmp_path_factory.mktemp("site"), list(TITLES)):
        for name in TITLES:
            made.new(name)
        yield made


def send(file: str, sender: Machine, *to: Machine) -> None:
    """Bring a file from one machine's disk to the same place on others."""
    for each in to:
        if each is sender:
            continue
        (each.root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(sender.root / file[1:], each.root / file[1:])


def test_an_administrator_follows_the_page(site: Site) -> None:
    housing, health, tourism = site.machines.values()
    package = install_package(housing)
    send(package, housing, tourism)
    tourism.run("cd /root/concordat && " + page_line("sudo apt-get install"))
    install_folder(health)
    papers = found(housing, health, tourism)

    start, stop, log = commands_in(page_text("[concordat.service]"))
    for each in site.machines.values():
        each.run(start)
    for each in site.machines.values():
        each.ready()
        assert "node started" in each.run(f"{log} --no-pager")
    for each in site.machines.values():
        each.run(stop)
        each.reboot()
    for each in site.machines.values():
        each.ready()

    watch(housing)
    back_up(housing, papers["housing"])
    update(housing, health)
    move(housing, health)
    replace(site, package, papers["housing"])


def install_package(machine: Machine) -> str:
    """Build the Debian package and install it. Returns its path."""
    clone = machine.root / "root" / "concordat"
    subprocess.run(["git", "clone", "--quiet", PROJECT, clone], check=True)
    machine.run("cd concordat && " + page_line("docker/deb"), internet=True)
    machine.run("cd concordat && " + page_line("sudo apt-get install"))
    [package] = (clone / "dist").iterdir()
    return f"/root/concordat/dist/{package.name}"


def install_folder(machine: Machine) -> None:
    """Install the project's folder, from a repository that later brings a new version."""
    origin = machine.root / "srv" / "concordat"
    subprocess.run(["git", "clone", "--quiet", PROJECT, origin], check=True)
    machine.run("git clone --quiet /srv/concordat /opt/concordat")
    machine.run(page_line("chmod -R go+rX /opt/concordat"))
    machine.run(page_line("make -C /opt/concordat"), internet=True)
    machine.run(page_line("ln "))
    machine.run(page_line("useradd"))
    machine.run(page_line("cp "))
    machine.run(page_line("systemctl enable"))


def found(*machines: Machine) -> dict[str, str]:
    """Found a consortium as founding-a-consortium.md describes. Returns the recovery keys."""
    first, papers = machines[0], {}
    for each in machines:
        said = each.run(
            f"concordat-node init {STATE} --department {each.name} --title '{TITLES[each.name]}'"
            f" --rpc-address {each.name}.example:7400"
        )
        [papers[each.name]] = re.findall("recovery key: (.+)", said)
        send(f"{STATE}/{each.name}.enrolment.json", each, first)
    first.run(f"concordat consortium assemble {STATE}/*.enrolment.json --title 'Our city'")
    shown = first.run("concordat consortium show genesis.json")
    [fingerprint] = re.findall(r"fingerprint\W+([0-9 ]+[0-9])", shown)
    send("/root/genesis.json", first, *machines)
    for each in machines:
        each.run(
            f"concordat consortium sign genesis.json --keys {STATE}/keys --department {each.name}",
            typed=f"{fingerprint}\n",
        )
        send(f"/root/{each.name}.genesis.json", each, first)
    first.run("concordat consortium merge *.genesis.json")
    send("/root/genesis.json", first, *machines)
    for each in machines:
        each.run(f"cp genesis.json {STATE}")
    return papers


def watch(machine: Machine) -> None:
    """The node is healthy, and gives its measurements to Prometheus."""
    wait_for(lambda: machine.try_to(page_line("concordat-node doctor")).returncode == 0, "health")
    machine.run(page_line("concordat-node token add prometheus"))
    metrics = machine.run(
        "exec 3<>/dev/tcp/127.0.0.1/8400 && "
        r"""printf 'GET /v1/metrics HTTP/1.0\r\nAuthorization: Bearer %s\r\n\r\n' """
        '"$(cat concordat.token)" >&3 && cat <&3'
    )
    assert 'concordat_check_state{check="ledger"} 0.0' in metrics


def back_up(machine: Machine, paper: str) -> None:
    """Make a backup, and see that it opens."""
    machine.run("mkdir /mnt/backups")
    machine.run(page_line("concordat-node backup /mnt"))
    machine.run(page_line("concordat-node backup --verify"), typed=f"{paper}\n")
    (machine.root / "mnt/backups/key.txt").write_text(paper.replace(" ", ""))
    assert "node.toml" in machine.run("cd /mnt/backups && " + page_line("age --decrypt"))


def update(by_package: Machine, by_folder: Machine) -> None:
    """Install a new version, one machine after the other."""
    version = "git -c user.name=a -c user.email=a@example commit --quiet --allow-empty -m next"
    by_folder.run(f"cd /srv/concordat && {version}")
    by_package.run(page_line("concordat-node maintenance on"))
    started = by_package.run("systemctl show --property=MainPID concordat")
    by_package.run("cd concordat && " + page_line("sudo apt-get install"))
    assert by_package.run("systemctl show --property=MainPID concordat") != started
    by_package.ready()
    by_folder.run(page_line("git -C"))
    by_folder.run(page_line("chmod -R go+rX /opt/concordat"))
    by_folder.run(page_line("make -C /opt/concordat"), internet=True)
    by_folder.run(page_line("systemctl restart"))
    by_folder.ready()
    assert "next" in by_folder.run("git -C /opt/concordat log --oneline -1")


def move(machine: Machine, other: Machine) -> None:
    """Let a node listen on another port, and tell the others."""
    path = machine.root / STATE[1:] / "node.toml"
    text = path.read_text()
    assert '[rpc]\nlisten = "0.0.0.0:7400"\n' in text
    path.write_text(
        text.replace(
            '"0.0.0.0:7400"\n', f'"0.0.0.0:7401"\naddress = "{machine.name}.example:7401"\n'
        )
    )
    machine.run("systemctl restart concordat")
    machine.ready()
    wait_for(lambda: other.try_to(page_line("concordat-node doctor")).returncode == 0, "health")


def replace(site: Site, package: str, paper: str) -> None:
    """A machine is gone for good. A new one takes its place."""
    old, health, tourism = site.machines.values()
    old.cut_power()
    new = site.new("housing")
    send(package, tourism, new)
    new.run("cd /root/concordat && " + page_line("sudo apt-get install"))
    send("/mnt/backups/housing.backup", old, new)
    [restore] = commands_in(page_text("| machine, or its disk |"))
    new.run(f"cd /mnt/backups && {restore}", typed=f"{paper}\n")
    new.run("systemctl start concordat")
    send(f"{STATE}/housing.enrolment.json", new, health)
    for each in (health, tourism):
        each.run(f"cd {STATE} && concordat-node token add mayor --role delegate > /root/token")
    [propose] = commands_in(page_text("*Admission*"))
    health.run(f"cd {STATE} && CONCORDAT_TOKEN=@/root/token {propose}")
    status = "CONCORDAT_TOKEN=@token concordat consortium status --json"
    wait_for(lambda: "replace-node" in tourism.run(status), "the proposal to come to tourism")
    [proposal] = re.findall(r'"proposal_id": "([0-9a-f]+)"', tourism.run(status))
    tourism.run(f"CONCORDAT_TOKEN=@token concordat consortium vote {proposal} yes")
    new.ready()
    wait_for(lambda: new.try_to(page_line("concordat-node doctor")).returncode == 0, "health")
