"""`node.admin.replace_identity` and the mark on spent keys: a node's way back is a new one."""

import errno
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from support.factories import Consortium
from support.requirements import needs_root

from cli.main import consortium
from contracts.consortium import genesis_state
from ledger.genesis import EnrolledDepartment, parse_genesis_file
from node.admin.commands import main
from node.admin.init import init_node
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import admission_proposal, replace_identity
from node.config import load_config
from node.credentials.identity import (
    load_genesis,
    load_identity,
    mark_keys_disabled,
    read_disabled_marker,
)
from node.errors import (
    ConfigInvalid,
    IdentityInvalid,
    IdentityStillUsable,
    KeysLost,
    StoreInUse,
    StoreMissing,
    Unavailable,
)
from node.exchange.vault import Vault, open_vault
from node.replica.errors import StoreCorrupt
from node.replica.ports import Batch, Watermark
from node.runtime.node import Node
from node.storage.leveldb import LevelStore
from node.storage.watermark import WatermarkFile
from node.system.alarms import Alarms


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A node of a founded consortium."""
    init_node(
        tmp_path,
        department="housing",
        title="Housing Bureau",
        rpc_address="housing.example:7400",
        rpc_listen="127.0.0.1:7400",
        http_listen="127.0.0.1:8400",
    )
    genesis = tmp_path / "genesis.json"
    run = CliRunner().invoke
    enrolment = str(tmp_path / "housing.enrolment.json")
    made = run(consortium, ["assemble", enrolment, "--title", "One", "-o", str(genesis)])
    assert made.exit_code == 0, made.output
    fingerprint = parse_genesis_file(genesis.read_bytes()).fingerprint
    options = ["--keys", str(tmp_path / "keys"), "--department", "housing"]
    options += ["--fingerprint", fingerprint, "-o", str(genesis)]
    signed = run(consortium, ["sign", str(genesis), *options])
    assert signed.exit_code == 0, signed.output
    return tmp_path


def test_a_mark_on_spent_keys_stays_and_a_damaged_one_counts(tmp_path: Path) -> None:
    assert read_disabled_marker(tmp_path) is None
    mark_keys_disabled(tmp_path, status="contradicted", detail="two certificates")
    mark_keys_disabled(tmp_path, status="rolled-back", detail="later")
    assert read_disabled_marker(tmp_path) == ("contradicted", "two certificates")
    assert (tmp_path / "disabled.json").stat().st_mode & 0o777 == 0o600
    (tmp_path / "disabled.json").write_text("{")
    damaged = read_disabled_marker(tmp_path)
    assert damaged is not None and damaged[0] == "rolled-back"


def test_a_renewed_node_is_a_new_one_and_the_old_is_set_aside(folder: Path) -> None:
    config = load_config(folder / "node.toml")
    old = load_identity(folder / "keys")
    LevelStore(folder / "data").close()
    done = replace_identity(config, rpc_address=None, force=True)
    new = load_identity(folder / "keys")
    assert new.node_id != old.node_id
    assert new.record_key != old.record_key
    assert new.derive("vault") == old.derive("vault")
    node = done.enrolment.enrolment.department.nodes[0]
    assert node.node_id == new.node_id and node.rpc_address == "housing.example:7400"
    assert sorted(path.name.partition(".")[0] for path in done.set_aside) == ["data", "keys"]
    assert done.proposal == "replace-node housing housing.enrolment.json --votes"
    assert read_disabled_marker(folder / f"keys.disabled-{old.node_id.hex()[:16]}") is not None
    assert read_disabled_marker(folder / "keys") is None and not (folder / "data").exists()
    assert not (folder / "keys" / "watermark").exists()


@pytest.mark.parametrize(
    ("rpc", "listens", "address"),
    [
        ('listen = "127.0.0.1:7400"  # peers', "127.0.0.1:7521", ""),
        ('listen = "[::]:7411"', "[::]:7411", ""),
        ('address = "old.example:7411"\nlisten = "[::]:7411"', "[::]:7521", "new.example:7521"),
        ("", "0.0.0.0:7521", ""),
    ],
    ids=["same port", "forwarded", "moved before", "default"],
)
def test_a_renewed_node_listens_where_its_enrolment_says(
    folder: Path, rpc: str, listens: str, address: str
) -> None:
    path = folder / "node.toml"
    path.write_text(path.read_text().replace('listen = "127.0.0.1:7400"', rpc))
    before = load_config(path)
    replace_identity(before, rpc_address="new.example:7521", force=True)
    after = load_config(path)
    assert (after.rpc.listen, after.rpc.address) == (listens, address)
    assert after.http == before.http and "# [sources.residents]" in path.read_text()


def test_a_new_recovery_key_opens_the_next_backup(folder: Path) -> None:
    path = folder / "node.toml"
    before, recovery = load_config(path), RecoveryKey.generate()
    replace_identity(before, rpc_address=None, force=True, recovery=recovery)
    after = load_config(path)
    assert after.node.backup_recipient == recovery.recipient != before.node.backup_recipient
    assert (after.rpc, after.http) == (before.rpc, before.http)
    path.write_text("node = {department = 'housing', backup_recipient = ''}\n")
    command = ["replace-identity", "--force", "--new-recovery-key", "--config", str(path)]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 0 and 'Set node.backup_recipient = "age1' in done.output


def test_a_proposal_names_only_nodes_and_votes_that_the_ledger_knows(folder: Path) -> None:
    config = load_config(folder / "node.toml")
    city = Consortium(voter_count=1)
    genesis = city.genesis_file.genesis
    [voter] = [each for each in genesis.departments if each.nodes[0].node_id in genesis.voters]
    learner = next(each for each in genesis.departments if each != voter)
    second = msgspec.structs.replace(voter, nodes=voter.nodes + learner.nodes)
    guest = msgspec.structs.replace(voter, nodes=())
    (folder / "housing.enrolment.json").unlink()

    def proposed(entry: EnrolledDepartment, node_id: bytes) -> str:
        entry = msgspec.structs.replace(entry, department="housing")
        view = genesis_state(msgspec.structs.replace(genesis, departments=(entry,)))
        return admission_proposal(config, view, node_id).replace("housing.enrolment.json", "FILE")

    old, other = voter.nodes[0].node_id, learner.nodes[0].node_id
    assert proposed(voter, old) == proposed(voter, bytes(32)) == "replace-node housing FILE --votes"
    assert proposed(learner, other) == "replace-node housing FILE"
    assert proposed(second, old) == f"replace-node {old.hex()} FILE --votes"
    assert proposed(second, other) == f"replace-node {other.hex()} FILE"
    assert proposed(guest, old) == "admit-node FILE"


def test_a_node_that_moved_is_renewed_at_its_last_address(folder: Path) -> None:
    path = folder / "node.toml"
    path.write_text(path.read_text().replace("[rpc]", '[rpc]\naddress = "moved.example:7400"'))
    done = replace_identity(load_config(path), rpc_address=None, force=True)
    assert done.enrolment.enrolment.department.nodes[0].rpc_address == "moved.example:7400"


@pytest.mark.parametrize("left", [(), ("watermark",), ("secret.key",), ("checkpoint.key",)])
def test_a_node_whose_keys_are_lost_is_replaced_by_force_alone(
    folder: Path, left: tuple[str, ...]
) -> None:
    config = load_config(folder / "node.toml")
    old = load_identity(folder / "keys")
    LevelStore(folder / "data").close()
    (folder / "spool" / "vault").mkdir(parents=True)
    (folder / "keys" / "watermark").touch(0o600)
    for path in (folder / "keys").iterdir():
        if path.name not in left:
            path.unlink()
    if not left:
        (folder / "keys").rmdir()
    for way in (lambda: Node(config), lambda: replace_identity(config, rpc_address=None)):
        with pytest.raises(KeysLost) as raised:
            way()
        assert "replace-identity --force" in raised.value.remedy
        assert not (folder / "keys").exists() or {
            path.name for path in (folder / "keys").iterdir()
        } == set(left)
    done = replace_identity(config, rpc_address=None, force=True)
    new = load_identity(folder / "keys")
    assert new.node_id != old.node_id
    assert done.enrolment.enrolment.department.nodes[0].rpc_address == "housing.example:7400"
    kept = "secret.key" in left
    assert (new.derive("vault") == old.derive("vault")) is kept
    assert (folder / "spool" / "vault").exists() is kept
    assert not (folder / "data").exists()


def test_a_retired_node_that_was_killed_too_early_destroys_its_keys_at_the_next_start(
    folder: Path,
) -> None:
    mark_keys_disabled(folder / "keys", status="retired", detail="the consortium retired this node")
    (folder / "keys" / "checkpoint.key").unlink()
    with pytest.raises(
        IdentityInvalid, match="retired this node: the keys in .* have been destroyed"
    ):
        Node(load_config(folder / "node.toml"))
    left = {path.name for path in (folder / "keys").glob("*.key")}
    assert left == {"record.key", "secret.key"}


def test_a_healthy_node_keeps_its_identity(folder: Path) -> None:
    config = load_config(folder / "node.toml")
    before = load_identity(folder / "keys").node_id
    store = LevelStore(folder / "data")
    store.write(Batch(1, {b"a": b"1"}, (), Watermark(1, 0, None, 0)))
    store.close()
    with pytest.raises(IdentityStillUsable, match="nothing was changed") as raised:
        replace_identity(config, rpc_address=None)
    assert "--force" in raised.value.remedy and "certificate" in raised.value.remedy
    assert load_identity(folder / "keys").node_id == before
    assert read_disabled_marker(folder / "keys") is None and (folder / "data").exists()


def test_a_node_that_root_looked_at_still_belongs_to_its_user(folder: Path) -> None:
    needs_root()
    LevelStore(folder / "data").close()
    for path in (folder, *folder.rglob("*")):
        os.chown(path, 12345, 12345)
    with pytest.raises(IdentityStillUsable):
        replace_identity(load_config(folder / "node.toml"), rpc_address=None)
    assert {path.stat().st_uid for path in folder.rglob("*")} == {12345}


def test_a_disk_that_is_not_mounted_costs_no_identity(folder: Path) -> None:
    config = load_config(folder / "node.toml")
    watermark = WatermarkFile(folder / "keys" / "watermark")
    watermark.write(Watermark(7, 1, None, 5))
    watermark.close()
    (folder / "data").mkdir()  # the empty mount point
    for way in (lambda: Node(config), lambda: replace_identity(config, rpc_address=None)):
        with pytest.raises(StoreMissing) as raised:
            way()
        assert list((folder / "data").iterdir()) == [], "doctor goes on naming the loss"
        assert str(folder / "data") in str(raised.value) and "mounted" in raised.value.remedy
    assert read_disabled_marker(folder / "keys") is None


def test_a_node_with_a_damaged_ledger_may_be_replaced(folder: Path) -> None:
    LevelStore(folder / "data").close()
    (folder / "data" / "CURRENT").write_text("MANIFEST-999999\n")
    replace_identity(load_config(folder / "node.toml"), rpc_address=None)
    assert read_disabled_marker(folder / "keys") is None and not (folder / "data").exists()


def test_the_remedy_for_damage_that_only_a_read_finds_makes_a_new_node(folder: Path) -> None:
    store = LevelStore(folder / "data")
    store.write(Batch(1, {b"a": os.urandom(10_000)}, (), Watermark(1, 0, None, 0)))
    store._db.compact_range()
    store.close()
    [table] = (folder / "data").glob("*.ldb")
    content = bytearray(table.read_bytes())
    content[5_000] ^= 1
    table.write_bytes(content)
    with closing(LevelStore(folder / "data")) as store, pytest.raises(StoreCorrupt) as raised:
        store.get(b"a")
    _, command, _ = raised.value.remedy.split("`")
    program, *arguments = command.split()
    done = CliRunner().invoke(main, [*arguments, "--config", str(folder / "node.toml")])
    assert program == "concordat-node" and done.exit_code == 0, done.output


def test_a_running_node_is_not_renewed(folder: Path) -> None:
    store = LevelStore(folder / "data")
    try:
        with pytest.raises(StoreInUse):
            replace_identity(load_config(folder / "node.toml"), rpc_address=None, force=True)
    finally:
        store.close()
    assert read_disabled_marker(folder / "keys") is None


def test_a_linked_configuration_is_changed_where_it_is(folder: Path) -> None:
    link = folder / "etc" / "node.toml"
    link.parent.mkdir()
    link.symlink_to(folder / "node.toml")
    replace_identity(load_config(link), rpc_address="new.example:7521", force=True)
    assert link.is_symlink()
    assert load_config(link).base == folder
    assert load_config(folder / "node.toml").rpc.listen == "127.0.0.1:7521"


def test_a_department_that_joined_later_is_renewed_as_it_enrolled(
    folder: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    joined = tmp_path_factory.mktemp("fisheries")
    init_node(
        joined,
        department="fisheries",
        title="Fisheries",
        rpc_address="fisheries.example:7400",
        rpc_listen="127.0.0.1:7400",
        http_listen="127.0.0.1:8400",
        join=load_genesis(folder / "genesis.json"),
    )
    config = load_config(joined / "node.toml")
    for _ in range(2):
        made = replace_identity(config, rpc_address=None, force=True).enrolment.enrolment.department
        assert (made.department, made.title) == ("fisheries", "Fisheries")
        assert made.nodes[0].rpc_address == "fisheries.example:7400"
    (joined / "fisheries.enrolment.json").unlink()
    with pytest.raises(ConfigInvalid, match="lists the department fisheries"):
        replace_identity(config, rpc_address="fisheries.example:7400", force=True)


def failing_at(stuck: Path) -> Callable[[Path, Path], Path]:
    """Return a `Path.rename` that fails for one folder, as for a mount point."""
    rename = Path.rename

    def mounted(path: Path, target: Path) -> Path:
        if path == stuck:
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))
        return rename(path, target)

    return mounted


@pytest.mark.parametrize("stuck", ["data", "keys"])
def test_a_renewal_that_was_stopped_goes_on_at_the_next_try(
    folder: Path, monkeypatch: pytest.MonkeyPatch, stuck: str
) -> None:
    config = load_config(folder / "node.toml")
    old = load_identity(folder / "keys")
    LevelStore(folder / "data").close()
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_at(folder / stuck))
        for _ in range(2):
            with pytest.raises(Unavailable, match=f"{stuck} cannot be set aside") as raised:
                replace_identity(config, rpc_address=None, force=True)
            assert "mount" in raised.value.remedy
    assert (read_disabled_marker(folder / "keys") is None) is (stuck == "data")
    drawn = folder / "keys.new"
    waiting = load_identity(drawn).node_id if drawn.exists() else None
    done = replace_identity(config, rpc_address=None, force=True).enrolment.enrolment.department
    assert done.nodes[0].rpc_address == "housing.example:7400"
    assert load_identity(folder / "keys").node_id == done.nodes[0].node_id != old.node_id
    assert waiting in (None, done.nodes[0].node_id)


QUESTION = bytes(32)


def vault_of(folder: Path) -> Vault:
    """Open the vault as the node does."""
    (folder / "spool").mkdir(exist_ok=True)
    keys = folder / "keys"
    return open_vault(folder / "spool" / "vault", load_identity(keys), keys=keys, alarms=Alarms())


def ask_in(folder: Path) -> None:
    """Keep an entry in the vault, which is no exchange's."""
    vault = vault_of(folder)
    name = b"q" + QUESTION
    vault._store.write({name: vault._encrypt(name, b"why?")})
    vault.close()


def answer_in(folder: Path) -> bytes | None:
    vault = vault_of(folder)
    try:
        return vault.get_inquiry(QUESTION)
    finally:
        vault.close()


def test_a_secret_that_comes_back_between_two_tries_stays_with_its_vault(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first try has drawn another secret, because the old one was lost."""
    config = load_config(folder / "node.toml")
    ask_in(folder)
    LevelStore(folder / "data").close()
    secret = (folder / "keys" / "secret.key").read_bytes()
    shutil.rmtree(folder / "keys")
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_at(folder / "data"))
        with pytest.raises(Unavailable, match="data cannot be set aside"):
            replace_identity(config, rpc_address=None, force=True)
    (folder / "keys").mkdir()
    (folder / "keys" / "secret.key").touch(0o600)
    (folder / "keys" / "secret.key").write_bytes(secret)  # as `restore-vault` does
    replace_identity(config, rpc_address=None, force=True)
    assert answer_in(folder) == b"why?"


def test_a_renewal_that_lacked_only_its_last_step_keeps_the_vault(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(folder / "node.toml")
    ask_in(folder)
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_at(folder / "keys.new"))
        with pytest.raises(OSError, match="busy"):
            replace_identity(config, rpc_address=None, force=True)
    assert not (folder / "keys").exists()
    with pytest.raises(KeysLost):
        replace_identity(config, rpc_address=None)
    replace_identity(config, rpc_address=None, force=True)
    assert answer_in(folder) == b"why?"


def test_a_renewed_node_misses_a_vault_whose_disk_is_not_mounted(folder: Path) -> None:
    ask_in(folder)
    (folder / "spool").rename(folder / "elsewhere")
    replace_identity(load_config(folder / "node.toml"), rpc_address=None, force=True)
    with pytest.raises(StoreMissing, match="openings of this node"):
        vault_of(folder)
