"""`replace_identity` and the marker that disables a node's keys."""

import asyncio
import errno
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from support.factories import InMemoryConsortium

from cli.main import main as concordat
from contracts.consortium import genesis_state
from ledger.genesis import EnrolledDepartment, parse_genesis_file
from node.admin.backup_key import BackupKey, load_backup_key
from node.admin.commands import main
from node.admin.init import init_node
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import admission_proposal, replace_identity
from node.config import load_config
from node.errors import (
    ConfigInvalid,
    IdentityInvalid,
    IdentityStillUsable,
    KeysLost,
    StoreInUse,
    StoreMissing,
    Unavailable,
)
from node.gateway.exchange.vault import Vault, open_vault
from node.replication.credentials.identity import (
    load_genesis,
    load_identity,
    mark_keys_disabled,
    read_disabled_marker,
)
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import Batch, Watermark
from node.replication.runtime.node import Node
from node.replication.storage.leveldb import LedgerStore
from node.replication.storage.scope_schedule import Scope
from node.replication.storage.watermark import WatermarkFile
from node.system.active_alarms import Alarms


@pytest.fixture
def node_dir(tmp_path: Path) -> Path:
    """The directory of the only node of a consortium."""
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
    made = run(
        concordat, ["consortium", "assemble", enrolment, "--title", "One", "-o", str(genesis)]
    )
    assert made.exit_code == 0, made.output
    fingerprint = parse_genesis_file(genesis.read_bytes()).fingerprint
    options = ["--keys", str(tmp_path / "keys"), "--department", "housing"]
    options += ["--fingerprint", fingerprint, "-o", str(genesis)]
    signed = run(concordat, ["consortium", "sign", str(genesis), *options])
    assert signed.exit_code == 0, signed.output
    return tmp_path


def test_disabled_marker_is_permanent_and_corrupt_marker_still_disables(tmp_path: Path) -> None:
    assert read_disabled_marker(tmp_path) is None
    mark_keys_disabled(tmp_path, status="contradicted", detail="two certificates")
    mark_keys_disabled(tmp_path, status="rolled-back", detail="later")
    assert read_disabled_marker(tmp_path) == ("contradicted", "two certificates")
    assert (tmp_path / "disabled.json").stat().st_mode & 0o777 == 0o600
    (tmp_path / "disabled.json").write_text("{")
    damaged = read_disabled_marker(tmp_path)
    assert damaged is not None and damaged[0] == "rolled-back"


def test_replacement_creates_new_keys_and_moves_old_ones_aside(node_dir: Path) -> None:
    config = load_config(node_dir / "node.toml")
    old = load_identity(node_dir / "keys")
    LedgerStore(node_dir / "data").close()
    result = replace_identity(config, rpc_address=None, force=True)
    new = load_identity(node_dir / "keys")
    assert new.node_id != old.node_id
    assert new.record_key != old.record_key
    assert new.derive("vault") == old.derive("vault")
    node = result.enrolment.enrolment.department.nodes[0]
    assert node.node_id == new.node_id and node.rpc_address == "housing.example:7400"
    assert sorted(path.name.partition(".")[0] for path in result.set_aside) == ["data", "keys"]
    assert result.proposal == "replace-node housing housing.enrolment.json --votes"
    assert read_disabled_marker(node_dir / f"keys.disabled-{old.node_id.hex()[:16]}") is not None
    assert read_disabled_marker(node_dir / "keys") is None and not (node_dir / "data").exists()
    assert not (node_dir / "keys" / "watermark").exists()


@pytest.mark.parametrize(
    ("rpc", "listens", "address"),
    [
        ('listen = "127.0.0.1:7400"  # peers', "127.0.0.1:7521", ""),
        ('listen = "[::]:7411"', "[::]:7411", ""),
        ('address = "old.example:7411"\nlisten = "[::]:7411"', "[::]:7521", "new.example:7521"),
        ("", "[::]:7521", ""),
    ],
    ids=["same port", "forwarded", "moved before", "default"],
)
def test_replacement_node_listens_on_enrolled_address(
    node_dir: Path, rpc: str, listens: str, address: str
) -> None:
    path = node_dir / "node.toml"
    path.write_text(path.read_text().replace('listen = "127.0.0.1:7400"', rpc))
    before = load_config(path)
    replace_identity(before, rpc_address="new.example:7521", force=True)
    after = load_config(path)
    assert (after.rpc.listen, after.rpc.address) == (listens, address)
    assert after.http == before.http and "# [sources.residents]" in path.read_text()


def test_backup_key_is_kept_unless_recovery_key_is_replaced(node_dir: Path) -> None:
    config, recovery = load_config(node_dir / "node.toml"), RecoveryKey.generate()
    for new_recovery in (recovery, None):
        replace_identity(config, rpc_address=None, force=True, recovery=new_recovery)
        key = load_backup_key(config)
        assert str(key.recipient) == recovery.recipient
        assert key.mac_key == BackupKey.derive(recovery).mac_key


def test_admission_proposal_matches_nodes_and_voters_on_ledger(node_dir: Path) -> None:
    config = load_config(node_dir / "node.toml")
    city = InMemoryConsortium(voter_count=1)
    genesis = city.genesis_file.genesis
    [voter] = [each for each in genesis.departments if each.nodes[0].node_id in genesis.voters]
    learner = next(each for each in genesis.departments if each != voter)
    second = msgspec.structs.replace(voter, nodes=voter.nodes + learner.nodes)
    hosted = msgspec.structs.replace(voter, nodes=())
    (node_dir / "housing.enrolment.json").unlink()

    def proposed(entry: EnrolledDepartment, node_id: bytes) -> str:
        entry = msgspec.structs.replace(entry, department="housing")
        view = genesis_state(msgspec.structs.replace(genesis, departments=(entry,)))
        return admission_proposal(config, view, node_id).replace("housing.enrolment.json", "FILE")

    old, other = voter.nodes[0].node_id, learner.nodes[0].node_id
    assert proposed(voter, old) == proposed(voter, bytes(32)) == "replace-node housing FILE --votes"
    assert proposed(learner, other) == "replace-node housing FILE"
    assert proposed(second, old) == f"replace-node {old.hex()} FILE --votes"
    assert proposed(second, other) == f"replace-node {other.hex()} FILE"
    assert proposed(hosted, old) == "admit-node FILE"


def test_replacement_of_moved_node_uses_latest_address(node_dir: Path) -> None:
    path = node_dir / "node.toml"
    path.write_text(path.read_text().replace("[rpc]", '[rpc]\naddress = "moved.example:7400"'))
    result = replace_identity(load_config(path), rpc_address=None, force=True)
    assert result.enrolment.enrolment.department.nodes[0].rpc_address == "moved.example:7400"


@pytest.mark.parametrize("left", [(), ("watermark",), ("secret.key",), ("checkpoint.key",)])
def test_replacing_node_with_lost_keys_requires_force(
    node_dir: Path, left: tuple[str, ...]
) -> None:
    config = load_config(node_dir / "node.toml")
    old = load_identity(node_dir / "keys")
    LedgerStore(node_dir / "data").close()
    (node_dir / "spool" / "vault").mkdir(parents=True)
    (node_dir / "keys" / "watermark").touch(0o600)
    for path in (node_dir / "keys").iterdir():
        if path.name not in left:
            path.unlink()
    if not left:
        (node_dir / "keys").rmdir()
    for attempt in (lambda: Node(config), lambda: replace_identity(config, rpc_address=None)):
        with pytest.raises(KeysLost) as raised:
            attempt()
        assert "replace-identity --force" in raised.value.remedy
        assert not (node_dir / "keys").exists() or {
            path.name for path in (node_dir / "keys").iterdir()
        } == set(left)
    result = replace_identity(config, rpc_address=None, force=True)
    new = load_identity(node_dir / "keys")
    assert new.node_id != old.node_id
    assert result.enrolment.enrolment.department.nodes[0].rpc_address == "housing.example:7400"
    kept = "secret.key" in left
    assert (new.derive("vault") == old.derive("vault")) is kept
    assert (node_dir / "spool" / "vault").exists() is kept
    assert not (node_dir / "data").exists()


def test_retired_node_finishes_destroying_keys_at_next_start(
    node_dir: Path,
) -> None:
    mark_keys_disabled(
        node_dir / "keys", status="retired", detail="the consortium retired this node"
    )
    (node_dir / "keys" / "checkpoint.key").unlink()
    with pytest.raises(
        IdentityInvalid, match="retired this node: the keys in .* have been destroyed"
    ):
        Node(load_config(node_dir / "node.toml"))
    left = {path.name for path in (node_dir / "keys").glob("*.key")}
    assert left == {"record.key", "secret.key"}


def test_healthy_node_is_not_replaced(node_dir: Path) -> None:
    config = load_config(node_dir / "node.toml")
    before = load_identity(node_dir / "keys").node_id
    store = LedgerStore(node_dir / "data")
    store.write(Batch(1, {b"a": b"1"}, (), Watermark(1, 0, None, 0)))
    store.close()
    with pytest.raises(IdentityStillUsable, match="nothing was changed") as raised:
        replace_identity(config, rpc_address=None)
    assert "--force" in raised.value.remedy and "certificate" in raised.value.remedy
    assert load_identity(node_dir / "keys").node_id == before
    assert read_disabled_marker(node_dir / "keys") is None and (node_dir / "data").exists()


def test_unmounted_disk_does_not_disable_keys(node_dir: Path) -> None:
    config = load_config(node_dir / "node.toml")
    watermark = WatermarkFile(node_dir / "keys" / "watermark")
    watermark.write(Watermark(7, 1, None, 5))
    watermark.close()
    (node_dir / "data").mkdir()  # the empty mount point
    for attempt in (lambda: Node(config), lambda: replace_identity(config, rpc_address=None)):
        with pytest.raises(StoreMissing) as raised:
            attempt()
        assert list((node_dir / "data").iterdir()) == [], "doctor must still report the loss"
        assert str(node_dir / "data") in str(raised.value) and "mounted" in raised.value.remedy
    assert read_disabled_marker(node_dir / "keys") is None


def test_node_with_corrupt_ledger_can_be_replaced(node_dir: Path) -> None:
    LedgerStore(node_dir / "data").close()
    (node_dir / "data" / "CURRENT").write_text("MANIFEST-999999\n")
    replace_identity(load_config(node_dir / "node.toml"), rpc_address=None)
    assert read_disabled_marker(node_dir / "keys") is None and not (node_dir / "data").exists()


def test_remedy_for_corruption_found_on_read_replaces_node(node_dir: Path) -> None:
    store = LedgerStore(node_dir / "data")
    store.write(Batch(1, {b"a": os.urandom(10_000)}, (), Watermark(1, 0, None, 0)))
    store._db.compact_range()
    store.close()
    [table] = (node_dir / "data").glob("*.ldb")
    content = bytearray(table.read_bytes())
    content[5_000] ^= 1
    table.write_bytes(content)
    with closing(LedgerStore(node_dir / "data")) as store, pytest.raises(StoreCorrupt) as raised:
        store.get(b"a")
    _, command, _ = raised.value.remedy.split("`")
    program, *arguments = command.split()
    result = CliRunner().invoke(main, [*arguments, "--config", str(node_dir / "node.toml")])
    assert program == "concordat-node" and result.exit_code == 0, result.output


def test_running_node_is_not_replaced(node_dir: Path) -> None:
    store = LedgerStore(node_dir / "data")
    try:
        with pytest.raises(StoreInUse):
            replace_identity(load_config(node_dir / "node.toml"), rpc_address=None, force=True)
    finally:
        store.close()
    assert read_disabled_marker(node_dir / "keys") is None


def test_symlinked_config_is_updated_at_link_target(node_dir: Path) -> None:
    link = node_dir / "etc" / "node.toml"
    link.parent.mkdir()
    link.symlink_to(node_dir / "node.toml")
    replace_identity(load_config(link), rpc_address="new.example:7521", force=True)
    assert link.is_symlink()
    assert load_config(link).base == node_dir
    assert load_config(node_dir / "node.toml").rpc.listen == "127.0.0.1:7521"


def test_replacement_of_later_member_uses_its_enrolment_file(
    node_dir: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    joined = tmp_path_factory.mktemp("fisheries")
    init_node(
        joined,
        department="fisheries",
        title="Fisheries",
        rpc_address="fisheries.example:7400",
        rpc_listen="127.0.0.1:7400",
        http_listen="127.0.0.1:8400",
        join=load_genesis(node_dir / "genesis.json"),
    )
    config = load_config(joined / "node.toml")
    for _ in range(2):
        made = replace_identity(config, rpc_address=None, force=True).enrolment.enrolment.department
        assert (made.department, made.title) == ("fisheries", "Fisheries")
        assert made.nodes[0].rpc_address == "fisheries.example:7400"
    (joined / "fisheries.enrolment.json").unlink()
    with pytest.raises(ConfigInvalid, match="lists the department fisheries"):
        replace_identity(config, rpc_address="fisheries.example:7400", force=True)


def failing_rename(stuck: Path) -> Callable[[Path, Path], Path]:
    """Return a `Path.rename` that fails for one directory, as it would for a mount point."""
    rename = Path.rename

    def mounted(path: Path, target: Path) -> Path:
        if path == stuck:
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))
        return rename(path, target)

    return mounted


@pytest.mark.parametrize("stuck", ["data", "keys"])
def test_interrupted_replacement_resumes_on_retry(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch, stuck: str
) -> None:
    config = load_config(node_dir / "node.toml")
    old = load_identity(node_dir / "keys")
    LedgerStore(node_dir / "data").close()
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_rename(node_dir / stuck))
        for _ in range(2):
            with pytest.raises(Unavailable, match=f"{stuck} cannot be set aside") as raised:
                replace_identity(config, rpc_address=None, force=True)
            assert "mount" in raised.value.remedy
    assert (read_disabled_marker(node_dir / "keys") is None) is (stuck == "data")
    new_keys = node_dir / "keys.new"
    waiting = load_identity(new_keys).node_id if new_keys.exists() else None
    result = replace_identity(config, rpc_address=None, force=True).enrolment.enrolment.department
    assert result.nodes[0].rpc_address == "housing.example:7400"
    assert load_identity(node_dir / "keys").node_id == result.nodes[0].node_id != old.node_id
    assert waiting in (None, result.nodes[0].node_id)


DOCUMENT_ID = bytes(32)


def open_node_vault(node_dir: Path) -> Vault:
    """Open the vault as the node does."""
    (node_dir / "spool").mkdir(exist_ok=True)
    keys = node_dir / "keys"
    return open_vault(node_dir / "spool" / "vault", load_identity(keys), keys=keys, alarms=Alarms())


def store_document(node_dir: Path) -> None:
    """Store a document in the vault."""
    vault = open_node_vault(node_dir)

    async def store() -> None:
        await vault.documents.put("request", DOCUMENT_ID, b"why?", scope=Scope(DOCUMENT_ID, 0))

    asyncio.run(store())
    vault.close()


def load_document(node_dir: Path) -> bytes | None:
    vault = open_node_vault(node_dir)
    try:
        return vault.documents.get("request", DOCUMENT_ID)
    finally:
        vault.close()


def test_secret_restored_between_attempts_still_decrypts_vault(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt generated a new secret, because the old one was lost."""
    config = load_config(node_dir / "node.toml")
    store_document(node_dir)
    LedgerStore(node_dir / "data").close()
    secret = (node_dir / "keys" / "secret.key").read_bytes()
    shutil.rmtree(node_dir / "keys")
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_rename(node_dir / "data"))
        with pytest.raises(Unavailable, match="data cannot be set aside"):
            replace_identity(config, rpc_address=None, force=True)
    (node_dir / "keys").mkdir()
    (node_dir / "keys" / "secret.key").touch(0o600)
    (node_dir / "keys" / "secret.key").write_bytes(secret)  # as `restore-vault` does
    replace_identity(config, rpc_address=None, force=True)
    assert load_document(node_dir) == b"why?"


def test_replacement_interrupted_at_last_step_preserves_vault(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(node_dir / "node.toml")
    store_document(node_dir)
    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", failing_rename(node_dir / "keys.new"))
        with pytest.raises(OSError, match="busy"):
            replace_identity(config, rpc_address=None, force=True)
    assert not (node_dir / "keys").exists()
    with pytest.raises(KeysLost):
        replace_identity(config, rpc_address=None)
    replace_identity(config, rpc_address=None, force=True)
    assert load_document(node_dir) == b"why?"


def test_replacement_node_detects_unmounted_vault(node_dir: Path) -> None:
    store_document(node_dir)
    (node_dir / "spool").rename(node_dir / "elsewhere")
    replace_identity(load_config(node_dir / "node.toml"), rpc_address=None, force=True)
    with pytest.raises(StoreMissing, match="openings of this node"):
        open_node_vault(node_dir)
