"""With the Debian package installed, systemd starts the node on every boot."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from system.faults.machines import Site, build_package, temporary_site

pytestmark = [pytest.mark.faults, pytest.mark.extended, pytest.mark.timeout(900)]

STATE = "/var/lib/concordat"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A site with one machine."""
    yield from temporary_site(tmp_path, ["housing"])


def test_node_starts_on_boot(site: Site, tmp_path: Path) -> None:
    machine = site.new("housing")
    shutil.copy(build_package(tmp_path), machine.root / "root")
    machine.run("sudo apt-get install --reinstall ./concordat_*.deb")
    machine.run(
        f"concordat-node init {STATE} --department housing --title 'Housing Bureau'"
        " --rpc-address housing.example:7400"
    )
    machine.run(f"concordat consortium assemble {STATE}/*.enrolment.json --title 'Our city'")
    shown = machine.run("concordat consortium show genesis.json --format json")
    [fingerprint] = re.findall(r'"fingerprint": "(.+?)"', shown)
    machine.run(
        f"concordat consortium sign genesis.json --keys {STATE}/keys --department housing"
        f" --fingerprint '{fingerprint}'"
    )
    machine.run(f"concordat consortium merge {STATE}/housing.genesis.json -o {STATE}/genesis.json")
    machine.run("systemctl start concordat")
    machine.ready()
    machine.reboot()
    machine.ready()
    assert "concordat" in machine.run("systemctl show --property=User concordat")
