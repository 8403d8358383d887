"""Root runs commands on a node whose user may be an intruder."""

import os
import pwd
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import chdir, suppress
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner
from support.in_process_cluster import bootstrap_single_node
from support.node_user import (
    NODE_USER,
    call_in_child,
    give_to_node_user,
    invoke_in_child,
    public_directory,
)
from support.paths import PROJECT
from support.requirements import needs_root

from cli.client import Client
from cli.consortium.offline_signer import sign_record
from cli.main import main as concordat
from node.admin.backup_key import BackupKey
from node.admin.commands import main as concordat_node
from node.admin.recovery_key import RecoveryKey
from node.errors import ConfigInvalid
from node.ownership import become_owner
from node.replication.credentials.identity import load_genesis

OTHER_USER = 12345
KEY = RecoveryKey.generate()
NAMES = "--department=parks --title=Parks"
OPENAPI = """
openapi: 3.0.3
info: {title: Rooms, version: "1"}
paths: {/rooms: {get: {responses: {"200": {description: The rooms}}}}}
"""
ARGUMENTS = {
    "found": f"NODE/new {NAMES} --rpc-address=a:1 --coordinator=b:1",
    "init": f"NODE/new {NAMES} --rpc-address=a:1 --join=genesis.json",
    "enrol": f"NODE/new {NAMES} --join=genesis.json",
    "host": "parks/parks.enrolment.json NODE/hosted/parks",
    "dev": "NODE/new --http-listen 127.0.0.1:0",
    "maintenance": "on",
    "token add": "desk --role=app",
    "token revoke": "desk",
    "token rotate": "desk",
    "resolve-pseudonym": "person-1",
    "recover-ledger": "--from=http://127.0.0.1:1 --token=@token",
    "backup": "NODE/node.backup",
    "restore": "node.backup NODE/new",
    "restore-vault": "node.backup",
    "dataset add": "NODE/trees.csv --password-file=token",
    "dataset add-service": "NODE/../rooms.yaml --yes",
    "dataset propose": "NODE/trees.csv",
    "dataset list-malformed": "trees kind",
    "dataset record-layout": "trees",
    "consortium sign": "genesis.json --keys=NODE/keys --department=housing",
}
"""The arguments that commands require. Relative paths are files that only root can read."""


def iter_commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from iter_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


def get_options(command: click.Command) -> set[str]:
    return {name for parameter in command.params for name in parameter.opts}


NODE_COMMANDS = dict(iter_commands(concordat_node))
COMMANDS = NODE_COMMANDS | {
    name: command
    for name, command in iter_commands(concordat)
    # The commands that have both --keys and --url share `sign_record`, which has its own test.
    if "--config" in (options := get_options(command))
    or options & {"--keys", "--url"} == {"--keys"}
}


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Root's private directory, with input files and the template of a node."""
    needs_root()
    home = tmp_path_factory.mktemp("home")
    node = bootstrap_single_node(home)
    BackupKey.derive(KEY).save(node / "keys")
    (node / "trees.csv").write_text("kind,height\noak,12\n")
    (home / "token").write_text("cct_secret")
    shutil.copy(node / "genesis.json", home)
    with chdir(home):
        for line in (
            "backup node.backup --config=housing/node.toml",
            f"enrol parks {NAMES} --join=genesis.json",
        ):
            done = CliRunner().invoke(concordat_node, line)
            assert done.exit_code == 0, done.output
    return home


@pytest.fixture
def node(home: Path) -> Iterator[Path]:
    with public_directory() as base, chdir(home):
        (base / "rooms.yaml").write_text(OPENAPI)
        (base / "rooms.yaml").chmod(0o644)
        give_to_node_user(shutil.copytree(home / "housing", base / "housing"))
        yield base / "housing"


def build_call(
    name: str, node: Path, given: str | None = None
) -> tuple[click.Group, list[str], str]:
    """Return the program, the arguments and the standard input of a command."""
    given = ARGUMENTS.get(name, "") if given is None else given
    arguments = f"{name} {given}".replace("NODE", str(node)).split()
    values = {
        "--config": node / "node.toml",
        "--url": "http://127.0.0.1:1",
        "--token": "@token",
        "--fingerprint": load_genesis(Path("genesis.json")).fingerprint,
    }
    arguments += [f"{key}={values[key]}" for key in get_options(COMMANDS[name]) & set(values)]
    return concordat_node if name in NODE_COMMANDS else concordat, arguments, KEY.format_for_paper()


def run(name: str, node: Path, given: str | None = None, *, status: int = 0) -> str:
    done = invoke_in_child(*build_call(name, node, given))
    assert done.exit_code == status, done.output
    return done.output


def get_ids() -> tuple[set[int], set[int]]:
    """Return every user and group that this process has, or could return to."""
    return set(os.getresuid()), {*os.getresgid(), *os.getgroups()}


def get_ids_after(path: Path) -> tuple[set[int], set[int]]:
    def switch() -> tuple[set[int], set[int]]:
        become_owner(path)
        return get_ids()

    return call_in_child(switch)


def get_ids_at_first_access(node: Path, action: Callable[[], object]) -> object:
    """Stop an action when it first opens or creates anything of the node's."""
    seen = []

    def stop(event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("open", "os.mkdir") and str(arguments[0]).startswith(str(node)):
            seen.append(get_ids())
            raise SystemExit

    def watch() -> object:
        os.setgroups([0])
        sys.addaudithook(stop)
        result = None
        with suppress(SystemExit):
            result = action()
        return seen[0] if seen else result

    return call_in_child(watch)


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_becomes_the_owner_first(
    name: str, node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.service_source.find_published", lambda *_: None)
    call = build_call(name, node)
    ids = get_ids_at_first_access(node, lambda: CliRunner().invoke(*call).output)
    assert ids == ({NODE_USER}, {NODE_USER})


def test_record_is_signed_as_the_owner_of_the_keys(node: Path) -> None:
    def sign() -> None:
        sign_record(Client("http://127.0.0.1:1", "x"), node / "keys", "", {}, idempotency_key=None)

    assert get_ids_at_first_access(node, sign) == ({NODE_USER}, {NODE_USER})


def test_no_command_loads_the_configuration_by_itself() -> None:
    """This also covers a command that finds node.toml without the option --config."""
    for file in (*PROJECT.glob("cli/**/*.py"), *PROJECT.glob("node/admin/commands/*.py")):
        assert not re.search(r"\bload_config\b", file.read_text()), file


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "init",
        "enrol",
        "host",
        "token add",
        "record-key new",
        "backup",
        "restore",
        "consortium sign",
    ],
)
def test_inputs_are_read_as_root_and_outputs_belong_to_the_owner(name: str, node: Path) -> None:
    run(name, node)
    assert {path.stat().st_uid for path in node.rglob("*")} == {NODE_USER}


def test_secret_is_restored_from_a_backup_in_roots_directory(node: Path) -> None:
    (node / "keys/secret.key").unlink()
    run("restore-vault", node)
    assert (node / "keys/secret.key").stat().st_uid == NODE_USER


def test_setting_cannot_redirect_a_write_to_roots_directory(node: Path, tmp_path: Path) -> None:
    settings = f'[node]\ndepartment = "housing"\ntokens = "{tmp_path}/new"\n'
    (node / "node.toml").write_text(settings)
    assert "Permission denied" in run("token add", node, status=1)
    assert list(tmp_path.iterdir()) == []


def test_link_placed_during_the_prompts_cannot_redirect_a_write(
    node: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    victim = tmp_path / "settings"
    victim.touch()
    before = victim.stat()

    def place_link(*_: object) -> dict[str, str]:
        (node / "node.toml").unlink()
        (node / "node.toml").symlink_to(victim)
        return {}

    monkeypatch.setattr("cli.file_source.TableSourcePlan.find_errors", place_link)
    arguments = ["dataset", "propose", f"{node}/trees.csv", f"--config={node}/node.toml", "--yes"]
    assert "Permission denied" in invoke_in_child(concordat, arguments).output
    assert (node / "node.toml").is_symlink() and victim.stat() == before


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("backup", "output"),
        ("backup", "NODE/missing/output"),
        ("dataset propose", "NODE/trees.csv -o output"),
        ("consortium sign", ARGUMENTS["consortium sign"] + " -o output"),
    ],
)
def test_output_needs_a_directory_of_the_owner(name: str, given: str, node: Path) -> None:
    done = invoke_in_child(*build_call(name, node, given))
    assert done.exit_code != 0 and "install -d -o nobody" in " ".join(done.output.split())


def test_result_file_of_root_is_refused_before_anything_changes(node: Path, tmp_path: Path) -> None:
    given = f"NODE/trees.csv -o {tmp_path}/result"
    assert "Redirect" in run("dataset add", node, given, status=2)
    assert list(tmp_path.iterdir()) == []


def test_paths_through_roots_directory_are_resolved_first(node: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(node)
    run("backup", tmp_path / "link", os.path.relpath(node / "node.backup"))
    assert (node / "node.backup").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", ["housing/roots", "housing/link", "housing/link/..", "housing/new/deep", "outer"]
)
def test_owner_cannot_keep_root_with_things_of_root(path: str, node: Path, home: Path) -> None:
    shutil.copytree(home / "housing", node / "roots")
    (node / "link").symlink_to(home / "housing")
    (node.parent / "outer").symlink_to(node / "link")
    assert get_ids_after(node.parent / path / "node.toml") == ({NODE_USER}, {NODE_USER})


def test_working_directory_inside_the_node_counts(node: Path) -> None:
    (node / "roots").mkdir()
    with chdir(node / "roots"):
        assert get_ids_after(Path()) == ({NODE_USER}, {NODE_USER})


def test_owner_cannot_choose_another_user(node: Path, tmp_path: Path) -> None:
    os.chown(tmp_path, OTHER_USER, OTHER_USER)
    (node / "link").symlink_to(tmp_path)
    with pytest.raises(ConfigInvalid, match="belong to nobody and 12345"):
        get_ids_after(node / "link/node.toml")


def test_loop_of_links_is_an_error(node: Path) -> None:
    (node / "loop").symlink_to("loop")
    assert "symbolic links" in run("token list", node / "loop", status=1)


def test_roots_configuration_leads_to_the_owner_of_the_keys(node: Path) -> None:
    config = node.with_name("node.toml")
    config.write_text(f'[node]\ndepartment = "housing"\nkeys = "{node}/keys"\n')
    assert get_ids_after(config) == ({NODE_USER}, {NODE_USER})


def test_root_keeps_its_own_node_unless_others_can_write_to_it(node: Path) -> None:
    os.chown(node.parent, 0, NODE_USER)
    assert get_ids_after(node.with_name("node.toml")) == get_ids()
    node.parent.chmod(0o775)
    with pytest.raises(ConfigInvalid, match="other users can write"):
        get_ids_after(node.with_name("node.toml"))


def test_user_without_a_name_does_not_get_roots_group(node: Path) -> None:
    os.chown(node, OTHER_USER, 0)
    assert get_ids_after(node) == ({OTHER_USER}, {OTHER_USER})


def test_owner_gets_its_supplementary_groups(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "getgrouplist", lambda _user, group: [group, 77])
    assert get_ids_after(node) == ({NODE_USER}, {NODE_USER, 77})


def test_roots_directories_and_token_are_left_behind(node: Path) -> None:
    def switch() -> tuple[Path, str, str | None]:
        os.environ["CONCORDAT_TOKEN"] = "cct_secret"
        become_owner(node)
        return Path.cwd(), os.environ["HOME"], os.environ.get("CONCORDAT_TOKEN")

    assert call_in_child(switch) == (Path("/"), pwd.getpwuid(NODE_USER).pw_dir, None)


def test_installation_that_only_root_can_read_is_explained(
    node: Path, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.ownership.__file__", str(home / "token"))
    assert "where all users can read" in run("token list", node, status=1)
