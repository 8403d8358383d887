"""A provider's sources and its PKCS#11 token work in the sandbox of the systemd unit."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from support.runbook_commands import code_blocks, page_line, page_section, read_guide
from support.write_load import wait_for

from system.faults.machines import Machine, build_package, temporary_site

pytestmark = [pytest.mark.faults, pytest.mark.extended, pytest.mark.timeout(900)]

STATE = "/var/lib/concordat"
CONCORDAT = "CONCORDAT_TOKEN=@token concordat"
ADD = f"{CONCORDAT} dataset add --yes --classification public --sharing conditional"
TABLE = "CREATE TABLE trees (species text); INSERT INTO trees VALUES ('oak')"
TOKEN = "pkcs11:token=node?module-path=/usr/lib/softhsm/libsofthsm2.so&pin-source=/etc/pin"

PREPARE_PROVIDER = f"""
set -e
cd /
systemctl start postgresql
sudo -u postgres psql -c "{TABLE}; CREATE USER gateway PASSWORD 'secret' IN ROLE pg_read_all_data"
sqlite3 /srv/trees.db "{TABLE}"
sqlite3 {STATE}/trees.db "PRAGMA journal_mode = WAL; {TABLE}"
printf 'species,height\\noak,12\\n' > /srv/trees.csv
usermod --append --groups softhsm concordat
install -o concordat -m 600 <(echo 123456) /etc/pin
sudo -u concordat softhsm2-util --init-token --free --label node --pin 123456 --so-pin 123456
"""


def add_drop_in(machine: Machine, name: str, *settings: str) -> None:
    directory = machine.root / "etc/systemd/system/concordat.service.d"
    directory.mkdir(exist_ok=True)
    (directory / f"{name}.conf").write_text("\n".join(["[Service]", *settings, ""]))
    machine.run("systemctl daemon-reload")


def found_consortium(machines: list[Machine]) -> None:
    def share(pattern: str) -> None:
        files = {f.name: f.read_bytes() for each in machines for f in each.root.glob(pattern)}
        for machine in machines:
            for name, content in files.items():
                (machine.root / "root" / name).write_bytes(content)

    share(f"{STATE[1:]}/*.enrolment.json")
    machines[0].run("concordat consortium assemble *.enrolment.json --title 'Our city'")
    share("root/genesis.json")
    shown = machines[0].run("concordat consortium show genesis.json --format json")
    [fingerprint] = re.findall(r'"fingerprint": "(.+?)"', shown)
    for machine in machines:
        machine.run(
            f"concordat consortium sign genesis.json --keys {STATE}/keys"
            f" --department {machine.name} --fingerprint '{fingerprint}'"
        )
    share(f"{STATE[1:]}/*.genesis.json")
    for machine in machines:
        machine.run(f"concordat consortium merge *.genesis.json -o {STATE}/genesis.json")
        machine.run("umask 077; concordat-node token add steward --role steward > token")
        machine.run("systemctl start concordat")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """A provider, whose keys are in SoftHSM, and a consumer."""
    package = build_package(tmp_path_factory.mktemp("package"))
    names = ["parks", "housing"]
    with contextmanager(temporary_site)(tmp_path_factory.mktemp("site"), names) as site:
        provider, consumer = both = [site.new(name) for name in names]
        for machine in both:
            shutil.copy(package, machine.root / "root")
            machine.run("apt-get install ./concordat_*.deb")
        install = "apt-get install --yes --no-install-recommends postgresql softhsm2 sqlite3"
        provider.run(f"apt-get update && {install}", internet=True)
        provider.run(PREPARE_PROVIDER)
        add_drop_in(provider, "hsm", "ReadWritePaths=/var/lib/softhsm/tokens")
        for machine, options in ((provider, f"--pkcs11 '{TOKEN}'"), (consumer, "")):
            machine.run(
                f"cd / && sudo -u concordat concordat-node init {STATE} --title {machine.name}"
                f" --department {machine.name} --rpc-address {machine.name}.example:7400 {options}"
            )
        found_consortium(both)
        for machine in both:
            machine.ready()
        yield both


def retry(machine: Machine, arguments: str) -> str:
    """Run a command once the node has received the other node's latest write."""
    line = f"{CONCORDAT} {arguments}"
    with suppress(AssertionError):  # the command's own error says more
        wait_for(lambda: machine.run_unchecked(f"{line} --dry-run").returncode == 0, line)
    return machine.run(line)


def assert_is_served(machines: list[Machine], name: str) -> None:
    provider, consumer = machines
    request = (
        f"grant request parks/{name} --field species --mode lookup --mode export --format json"
        " --purpose dpv:ResearchAndDevelopment --legal-basis dpv:PublicInterest"
    )
    grant = json.loads(retry(consumer, request))["record_id"]
    retry(provider, f"grant approve {grant} --version 1")
    assert "oak" in retry(consumer, f"exchange get {grant} --case 1 --where species=oak")
    for file in (f"{name}.csv", f"{name}.parquet"):
        consumer.run(f"{CONCORDAT} exchange export {grant} --case 1 -o {file} && grep oak {file}")


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("csv", "/srv/trees.csv"),
        ("sqlite", "/srv/trees.db --table trees"),
        ("own-wal", f"{STATE}/trees.db --table trees"),
        ("postgresql", "postgresql://gateway@localhost/postgres --table trees --password-file -"),
    ],
)
def test_source_needs_no_further_access(machines: list[Machine], name: str, source: str) -> None:
    provider, _ = machines
    provider.run(f"{ADD} --name {name} {source}", typed="secret")
    provider.run("systemctl reload concordat")
    assert_is_served(machines, name)
    assert provider.run("systemctl show --value --property=NRestarts concordat") == "0\n"
    assert "not permitted" not in provider.run("journalctl -u concordat")


def test_reload_takes_effect_under_the_filter(machines: list[Machine]) -> None:
    provider, _ = machines
    pid = provider.run("systemctl show --value --property=MainPID concordat").strip()
    assert "Seccomp:\t2" in provider.run(f"cat /proc/{pid}/status")
    source = '\n[sources.more]\nkind = "csv"\ndataset = "more"\npath = "/srv/trees.csv"\n'
    provider.run(f"cat >> {STATE}/node.toml && systemctl reload concordat", typed=source)
    propose = f"{CONCORDAT} dataset propose more"
    wait_for(lambda: provider.run_unchecked(propose).returncode == 0, "the reload")


@pytest.mark.parametrize("directory", ["/root", "/tmp"])
def test_hidden_directory_is_explained(machines: list[Machine], directory: str) -> None:
    provider, _ = machines
    provider.run(f"cp /srv/trees.db {directory}")
    error = provider.run_unchecked(f"{ADD} {directory}/trees.db --table trees").stderr
    assert "cannot see /root or /tmp" in error and "ReadWritePaths=" not in error


def test_wal_database_of_an_application_needs_read_write_paths(machines: list[Machine]) -> None:
    provider, _ = machines
    sqlite = "sudo -u app sqlite3 /srv/app/trees.db"
    provider.run("useradd app && install -d -o app -g concordat -m 2770 /srv/app")
    provider.run("usermod --append --groups concordat app")
    provider.run(f'{sqlite} "PRAGMA journal_mode = WAL; {TABLE}" && chmod 660 /srv/app/trees.db')
    add = f"{ADD} /srv/app/trees.db --table trees --name wal"
    refused = provider.run_unchecked(add)
    assert refused.returncode != 0 and "ReadWritePaths=" in refused.stderr, refused.stderr
    add_drop_in(provider, "app", "ReadWritePaths=/srv/app")
    provider.run("systemctl restart concordat")
    provider.ready()
    provider.run(add)
    provider.run(f"{sqlite} \"INSERT INTO trees VALUES ('lime')\"")
    assert_is_served(machines, "wal")


def test_timer_backs_up_to_the_chosen_destination(machines: list[Machine]) -> None:
    provider, _ = machines
    assert "concordat" not in provider.run("systemctl list-timers --all")
    provider.run("mkdir /mnt/backups")
    show_log = page_line("journalctl --unit")
    for line in page_section("Schedule backups"):
        assert provider.run_unchecked(line).returncode == 0, provider.run(show_log)
    assert "/mnt/backups/parks.backup" in provider.run(show_log)
    backup = provider.root / "mnt/backups/parks.backup"
    wait_for(backup.with_suffix(".ledger-copy").exists, "the ledger copy")

    endless_copy = provider.root / "etc/systemd/system/concordat-backup-copy@.service.d/hang.conf"
    endless_copy.parent.mkdir()
    endless_copy.write_text("[Service]\nExecStart=sleep 600\n")
    [interval] = code_blocks("Schedule backups", "ini")
    drop_in = provider.root / "etc/systemd/system/concordat-backup@.timer.d/interval.conf"
    drop_in.parent.mkdir()
    drop_in.write_text(interval.replace("02:00", "*:*:0/5") + "AccuracySec=1\n")
    provider.run(page_line("systemctl daemon-reload"))
    for _ in range(3):  # by the last, a copy is hanging
        backup.unlink()
        wait_for(backup.exists, "the timer")
    state = "systemctl show --property=ActiveState concordat-backup-copy@mnt-backups.service"
    assert "activating" in provider.run(state)
    provider.run("systemctl stop 'concordat-backup*'")


def test_drop_in_of_the_hsm_guide(machines: list[Machine]) -> None:
    provider, _ = machines
    [text] = re.findall(r"(?s)```ini\n(.*?)```", read_guide("hardware-security-modules.md"))
    add_drop_in(provider, "hsm", text)
    assert "sched_setaffinity" in provider.run("systemctl show -p SystemCallFilter concordat")
    provider.run("systemctl restart concordat")
    provider.ready()
    provider.run(f"{ADD} --name signed /srv/trees.csv")
