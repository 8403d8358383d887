"""`concordat-node found` in separate processes, with interruptions, outsiders and a firewall."""

import re
import shutil
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support.cluster import build_command, run
from support.node_user import give_to_node_user, public_directory
from support.ports import free_ports
from support.prompted_process import FINGERPRINT, PromptedProcess, confirm_fingerprint
from support.requirements import needs_root

from node.admin.recovery_key import RecoveryKey
from node.replication.credentials.identity import load_genesis

pytestmark = pytest.mark.slow


class Founders:
    """Starts `found` for housing, which coordinates, and for others that connect to it."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self.ports = {name: free_ports(2) for name in ("housing", "health", "outsider", "impostor")}

    def start(self, name: str, *options: str) -> PromptedProcess:
        rpc_port, http_port = self.ports[name]
        role = ["--coordinator", f"127.0.0.1:{self.ports['housing'][0]}"]
        if name == "housing":
            role = ["--consortium", "Our city", "--founder", "health"]
        command = build_command(
            *("concordat-node", "found", str(self.folder / name), *role),
            *("--department", name, "--title", name.title()),
            *("--rpc-address", f"127.0.0.1:{rpc_port}", "--http-listen", f"127.0.0.1:{http_port}"),
            *options,
        )
        log = self.folder / f"{name}-{len(list(self.folder.iterdir()))}.log"
        return self._stack.enter_context(closing(PromptedProcess(command, log)))

    def read_keys(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.folder.glob("*/keys/*.key")}


@pytest.fixture
def founders(tmp_path: Path) -> Iterator[Founders]:
    with ExitStack() as stack:
        yield Founders(tmp_path, stack)


def test_outsiders_are_refused_and_shown_while_founders_finish(founders: Founders) -> None:
    health = founders.start("health")
    health.expect("cannot reach the coordinator")
    number = ("--resident-number", "BSN", "--number-pattern", "[0-9]{9}")
    housing = founders.start("housing", "--set", "decide-days-open=7", *number)
    health.expect("health, housing")
    assert re.search("decide-days-open.*7", health.output)
    assert "resident number: BSN, matching [0-9]{9}" in health.output

    outsider = founders.start("outsider")
    impostor = founders.start("impostor", "--department", "health")
    assert "is not one of the founders" in outsider.finish(1)
    assert "different keys" in impostor.finish(1)
    housing.expect("refused outsider")
    housing.expect("refused health.*different keys")

    with ExitStack() as silent:
        for _ in range(300):
            address = ("127.0.0.1", founders.ports["housing"][0])
            silent.enter_context(socket.create_connection(address))
        health.enter("yes")
        health.expect("does not match")
        fingerprint = confirm_fingerprint(housing, health)
        assert "connection to health: ok" in housing.finish()
        assert "steward's token: cct_" in health.finish()
    for name in ("housing", "health"):
        assert load_genesis(founders.folder / name / "genesis.json").fingerprint == fingerprint
    config = str(founders.folder / "health/node.toml")
    run(build_command("concordat-node", "check", "--config", config))


def test_interrupted_runs_are_repeated_with_the_same_keys(founders: Founders) -> None:
    housing, health = founders.start("housing"), founders.start("health")
    recovery = RecoveryKey.parse(health.expect("recovery key: (.+)\n")[1])
    fingerprint = health.expect(FINGERPRINT)[1]
    keys = founders.read_keys()
    health.process.send_signal(signal.SIGINT)
    assert "Run the same command again" in health.finish(1)
    assert "already set up" in founders.start("health", "--title", "Other").finish(1)

    health = founders.start("health")
    health.expect(FINGERPRINT)
    housing.close()
    housing = founders.start("housing")
    assert housing.expect(FINGERPRINT)[1] == fingerprint
    confirm_fingerprint(health)
    health.expect("waiting for the other founders to sign")
    housing.close()
    housing = founders.start("housing")
    assert confirm_fingerprint(housing) == fingerprint
    housing.finish()
    health.finish()

    genesis = founders.folder / "health/genesis.json"
    assert load_genesis(genesis).genesis.departments[0].recovery_key == recovery.signer.public_key
    # As if health had been interrupted just before it received the signed genesis.
    shutil.copy(founders.folder / "housing/genesis.json", genesis)
    (founders.folder / "health/tokens.json").unlink()
    assert "cct_" in founders.start("health").finish()
    assert "cct_" not in founders.start("health").finish()
    assert founders.read_keys() == keys


def test_founder_that_cannot_be_reached_is_reported(founders: Founders) -> None:
    listen = f"127.0.0.1:{founders.ports['outsider'][0]}"
    housing, health = (
        founders.start("housing"),
        founders.start("health", "--rpc-listen", listen, "--json"),
    )
    health.expect("recovery key: AGE")
    confirm_fingerprint(housing, health)
    assert '"token": "cct_' in health.finish()
    output = housing.finish(1)
    assert "connection to health: the connection was refused" in output
    assert "steward's token: cct_" in output


@pytest.mark.parametrize("command", ["init", "found --coordinator=127.0.0.1:1"])
def test_root_does_not_follow_a_link_of_the_nodes_user(tmp_path: Path, command: str) -> None:
    needs_root()
    with public_directory() as directory:
        give_to_node_user(directory)
        (directory / "keys").symlink_to(tmp_path)
        options = ("--department=health", "--title=Health", "--rpc-address=127.0.0.1:2")
        arguments = build_command("concordat-node", *command.split(), str(directory), *options)
        with closing(PromptedProcess(arguments, directory / "log")) as process:
            assert "Permission denied" in process.finish(1)
    assert list(tmp_path.iterdir()) == []
