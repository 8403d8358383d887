"""An administrator works as root on a node that runs as its own user."""

import json
import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Department, build_command
from support.in_process_cluster import bootstrap_single_node, write_tls_config
from support.node_user import (
    NODE_USER,
    CommandResult,
    give_to_node_user,
    invoke_in_child,
    public_directory,
)
from support.requirements import needs_root
from support.unprivileged_node import run_unprivileged_node
from support.write_load import wait_for

from cli.main import main
from node.admin.doctor import run_checks
from node.replication.peers.tls import create_certificate

pytestmark = pytest.mark.slow

ROWS = "flat,rooms\na,2\nb,3\n"
OPENAPI = {
    "openapi": "3.0.3",
    "info": {"title": "Rooms", "version": "1"},
    "paths": {"/rooms": {"get": {"responses": {"200": {"description": "The rooms"}}}}},
}


@pytest.fixture(scope="module")
def node() -> Iterator[Department]:
    yield from run_unprivileged_node()


@pytest.fixture
def config(node: Department) -> Iterator[Path]:
    """The node's configuration file, which is restored and reloaded afterwards."""
    path = node.folder / "node.toml"
    text = path.read_text()
    yield path
    path.write_text(text)
    reload(node)
    wait_for(lambda: not get_failures(path), "the node to be healthy again")


def reload(node: Department) -> None:
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)


def get_failures(config: Path, *, probe_all: bool = False) -> str:
    """Run the checks with more permissions than the node has, as outside its sandbox."""
    return " ".join(
        each.text for each in run_checks(config, probe_all=probe_all) if each.state == "failed"
    )


def test_check_reads_files_as_the_owner_of_the_directory() -> None:
    needs_root()
    with public_directory() as base:
        folder = bootstrap_single_node(base)
        config = write_tls_config(folder, *create_certificate(bytes(32)))
        give_to_node_user(base)
        os.chown(folder / "apps.key", 0, 0)
        (folder / "apps.key").chmod(0o640)
        command = build_command("concordat-node", "check", "--config", str(config.file))
        done = subprocess.run(
            command, capture_output=True, text=True, extra_groups=[0], check=False
        )
    assert done.returncode == 1 and "apps.key: Permission denied" in done.stdout
    assert "chown" in done.stdout and "matching PEM files" not in done.stdout


def test_source_that_only_the_node_cannot_read_fails_the_checks(
    node: Department, config: Path, tmp_path: Path
) -> None:
    (tmp_path / "x.csv").write_text(ROWS)
    source = f'[sources.x]\nkind = "csv"\ndataset = "x"\npath = "{tmp_path}/x.csv"\n'
    config.write_text(f"{config.read_text()}\n{source}")
    node.client("steward").post("/v1/sources/reload")
    for probe_all in (False, True):
        failures = get_failures(config, probe_all=probe_all)
        assert "the running node reports" in failures and "Permission denied" in failures


def test_failed_reload_fails_the_checks_until_one_succeeds(node: Department, config: Path) -> None:
    text = config.read_text()
    config.write_text("no TOML")
    reload(node)
    wait_for(lambda: node.client("operator").get("/v1/status")["alarms"], "the alarm")
    config.write_text(text)
    for probe_all in (False, True):
        assert "reload-failed" in get_failures(config, probe_all=probe_all)


def test_running_node_that_cannot_be_queried_is_reported(node: Department, config: Path) -> None:
    config.write_text(config.read_text().replace(f":{node.rpc_port}", ":1"))
    for probe_all in (False, True):
        assert "cannot be queried at" in get_failures(config, probe_all=probe_all)


def test_every_check_of_the_node_is_reported(node: Department) -> None:
    own = {check["name"] for check in node.client("operator").get("/v1/status")["checks"]}
    for probe_all in (False, True):
        assert own <= {
            check.name for check in run_checks(node.folder / "node.toml", probe_all=probe_all)
        }


@pytest.mark.parametrize(
    ("command", "name", "content"),
    [
        (["add"], "flats.csv", ROWS),
        (["add-service", "--service-url=http://127.0.0.1:1"], "rooms.json", json.dumps(OPENAPI)),
    ],
    ids=["add", "add-service"],
)
def test_file_in_a_home_directory_is_refused_and_its_copy_published(
    node: Department, config: Path, tmp_path: Path, command: list[str], name: str, content: str
) -> None:
    def add(file: Path) -> CommandResult:
        file.write_text(content)
        file.chmod(0o644)
        options = [f"--config={config}", f"--url={node.url}", f"--token={node.tokens['steward']}"]
        terms = ["--yes", "--classification=internal", "--sharing=conditional"]
        return invoke_in_child(main, ["dataset", *command, str(file), *options, *terms])

    before = config.read_text()
    refused = add(tmp_path / name)
    assert refused.exit_code != 0 and "the node cannot read" in refused.output, refused.output
    assert "Permission denied" in refused.output
    assert config.read_text() == before and not get_failures(config)
    published = add(node.folder / name)
    assert published.exit_code == 0, published.output
    (node.folder / name).unlink()
    assert [path for path in node.folder.rglob("*") if path.stat().st_uid != NODE_USER] == []


def test_node_user_can_neither_keep_root_nor_have_it_load_a_module(tmp_path: Path) -> None:
    needs_root()
    script = """
        import os, pathlib, sys
        from node.replication.credentials.pkcs11 import resolve_library
        from node.ownership import become_owner
        become_owner(pathlib.Path(sys.argv[1]))
        print(os.geteuid())
        resolve_library(sys.argv[1].replace("node.toml", "module.so"))
    """
    with public_directory() as base:
        (base / "module.so").touch(0o600)
        give_to_node_user(base)
        (base / "node.toml").symlink_to(tmp_path / "node.toml")
        command = [sys.executable, "-c", textwrap.dedent(script), str(base / "node.toml")]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert int(done.stdout) == base.stat().st_uid != 0
    assert f"another user can change {base}/module.so" in done.stderr
