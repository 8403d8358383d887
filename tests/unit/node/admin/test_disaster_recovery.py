"""`concordat-node recover-ledger`: migration to a successor ledger, and its error cases."""

import asyncio
import json
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from support import event_loop
from support.cluster import Cluster
from support.factories import InMemoryConsortium
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node, get_recovery_key
from support.services import publish_service

from cli.main import main as concordat
from contracts.consortium import RULES_SUPPORTED, genesis_state, get_supported_rules
from contracts.state_machine import parse_tip
from ledger import signatures, store_keys
from ledger.errors import ConflictingGenesis
from ledger.genesis import parse_enrolment_file, parse_genesis_file
from ledger.statements import record_key_statement
from node.admin import disaster_recovery
from node.admin.commands import main
from node.admin.init import enrol_without_node, init_hosted_department
from node.admin.replace_identity import admission_proposal, replace_identity
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import ConfigInvalid
from node.replication import successor_ledger
from node.replication.replica.adoption import adopt_store
from node.replication.replica.errors import AdoptionRefused, StoreCorrupt
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.runtime.node import Node
from node.replication.storage.leveldb import LedgerStore


def certify_next_block(folder: Path) -> int:
    """Run the node until it certifies another block, and return that height."""

    async def run() -> int:
        async with run_node(load_config(folder / "node.toml")) as department:
            events = department.node.events
            async with asyncio.timeout(30):
                async for height in events.heights(events.certified_height, certified=True):
                    view, node_id = department.node.view(), department.node.identity.node_id
                    is_announced = get_supported_rules(view, node_id) == RULES_SUPPORTED
                    if is_announced and height == events.height:
                        return height
            raise AssertionError("it has stopped")

    return event_loop.run(run())


def recover_ledger(folder: Path, *arguments: str) -> str:
    config = ("recover-ledger", "--config", str(folder / "node.toml"))
    return CliRunner().invoke(main, [*config, *arguments]).output


@pytest.mark.slow
def test_node_migrates_to_successor_ledger_and_imports_old_blocks(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    genesis, hosted_dir = folder / "genesis.json", tmp_path / "transport"
    first = genesis.read_bytes()
    height = certify_next_block(folder)
    hosted_dir.mkdir()
    (hosted_dir / "node.toml").write_text('[node]\ndepartment = "transport"\n')
    hosting = (
        folder / "node.toml"
    ).read_text() + f'\n[hosted_departments]\ntransport = "{hosted_dir}"\n'
    (folder / "node.toml").write_text(hosting)
    assert f"continues from height {height}" in recover_ledger(folder)
    assert parse_genesis_file(genesis.read_bytes()).predecessor == parse_genesis_file(first)
    assert (hosted_dir / "genesis.json").read_bytes() == genesis.read_bytes()
    (folder / "node.toml").write_text(hosting.partition("[hosted_departments]")[0])
    config = load_config(folder / "node.toml")
    parks = {"department": "parks", "title": "Parks", "recovery": get_recovery_key("parks")}
    enrolment = enrol_without_node(tmp_path / "own", join=parse_genesis_file(first), **parks)
    init_hosted_department(tmp_path / "parks", enrolment, host=config)  # its previous host is lost
    assert certify_next_block(folder) > height
    [old] = folder.glob("data.before-*")

    shown = (
        CliRunner().invoke(concordat, ["consortium", "show", str(genesis), "--format=json"]).output
    )
    assert json.loads(shown)["from_height"] == height

    # Repeat the command, as after an interruption.
    assert "continues from height" in recover_ledger(folder, str(genesis))
    shutil.rmtree(folder / "data")
    (folder / "keys" / "watermark").unlink()
    with pytest.raises(StoreCorrupt, match="is a successor ledger") as caught:
        Node(config)
    assert "--from" in caught.value.remedy
    shutil.rmtree(folder / "data")
    assert "not on this machine" in recover_ledger(folder, str(genesis))
    assert "continues from height" in recover_ledger(folder, str(genesis), "--from", str(old))
    assert certify_next_block(folder) > height

    # A successor ledger can have a successor too.
    assert "continues from height" in recover_ledger(folder)
    assert len(parse_genesis_file(genesis.read_bytes()).lineage) == 3
    certify_next_block(folder)
    verify = ["audit", "verify", str(folder / "data"), "--genesis", str(genesis)]
    for more in (
        ["--level=structure"],
        ["--level=signatures"],
        ["--no-state"],
        [],
    ):
        done = CliRunner().invoke(
            concordat, [*verify, *more], env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "seen")}
        )
        assert done.exit_code == 0, done.output
    sync = ["audit", "sync", *verify[2:], "--mirror", str(tmp_path / "mirror")]
    for _ in range(2):
        done = CliRunner().invoke(concordat, sync)
        assert done.exit_code == 0 and "Verified up to" in done.output, done.output
        certify_next_block(folder)

    # With the first ledger's genesis, the audit stops where that ledger ended.
    (tmp_path / "first.json").write_bytes(first)
    ended = CliRunner().invoke(
        concordat, [*verify[:-1], str(tmp_path / "first.json"), "--no-state"]
    )
    assert "ledger-mismatch" in ended.output


def test_migrating_replacement_node_is_enrolled_for_successor_ledger(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    certify_next_block(folder)
    assert "continues from height" in recover_ledger(folder)
    shutil.copytree(folder, tmp_path / "new")
    new, genesis = tmp_path / "new", (folder / "genesis.json").read_bytes()
    path, old = new / "housing.enrolment.json", parse_genesis_file(genesis).predecessor
    assert old is not None
    (new / "genesis.json").write_bytes(old.to_json())
    replace_identity(load_config(new / "node.toml"), rpc_address=None, force=True)
    assert parse_enrolment_file(path.read_bytes()).enrolment.ledger_id == old.ledger_id
    moving = (str(folder / "genesis.json"), "--from", str(folder / "data"))
    for _ in range(2):
        shown = recover_ledger(new, *moving)
        assert "propose replace-node housing housing.enrolment.json --votes" in shown
        enrolled = parse_enrolment_file(path.read_bytes())
        assert enrolled.enrolment.ledger_id == parse_genesis_file(genesis).ledger_id
        assert enrolled.fingerprint in shown
    assert "propose" not in recover_ledger(folder, str(folder / "genesis.json")), (
        "the ledger already lists this node"
    )


@pytest.mark.slow
def test_invalid_successor_genesis_is_rejected(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    config = load_config(folder / "node.toml")
    assert "no block of this ledger is certified" in recover_ledger(folder)
    certify_next_block(folder)
    assert "is not the genesis of a successor ledger" in recover_ledger(
        folder, str(folder / "genesis.json")
    )
    assert "none is not an active department" in recover_ledger(folder, "--suspend", "none")
    assert "belongs to housing, so that department is not lost" in recover_ledger(
        folder, "--suspend", "housing"
    )
    early = disaster_recovery.draft_genesis(config, suspended=())
    certify_next_block(folder)
    with pytest.raises(ConfigInvalid, match="has a certificate for block"):
        disaster_recovery.sign(config, early)
    late = disaster_recovery.draft_genesis(config, suspended=())
    path = tmp_path / "housing.successor.json"
    disaster_recovery.save_signed(path, late)
    disaster_recovery.save_signed(path, disaster_recovery.sign(config, late))
    with pytest.raises(ConflictingGenesis, match="signed another successor ledger"):
        disaster_recovery.save_signed(path, early)

    # The recovery key makes it valid; blocks after its certificate are discarded.
    _, signed = disaster_recovery.sign_with_recovery_key(early, get_recovery_key("housing"))
    disaster_recovery.migrate(config, signed)
    with closing(LedgerStore(folder / "data")) as store:
        tip = parse_tip(store.get(store_keys.TIP_MARK) or b"")
        log_start = store.get(store_keys.FIRST_ENTRY_MARK)
        adopt_store(store)  # a copy from before the successor's first block is usable too
        assert store.get(store_keys.FIRST_ENTRY_MARK) == log_start
    (superseded,) = folder.glob("data*before-*")
    with closing(LedgerStore(superseded)) as store, pytest.raises(AdoptionRefused):
        adopt_store(store)
    assert tip.height == early.genesis.height < late.genesis.height
    assert certify_next_block(folder) > tip.height

    other = bootstrap_single_node(tmp_path / "other")
    assert "not a successor of this node's ledger" in recover_ledger(other, str(path))


def test_voter_count_is_preserved_and_surviving_voters_are_preferred() -> None:
    city = InMemoryConsortium(voter_count=3)
    view, names = genesis_state(city.genesis_file.genesis), city.departments
    node_of = dict(zip(names, city.node_ids, strict=True))
    before = city.genesis_file.genesis.voters
    chosen = disaster_recovery.choose_voters(view, before, names[:1])
    assert {node_of[name] for name in names[1:3]} < set(chosen)
    assert len(chosen) == 3
    assert node_of[names[0]] not in chosen
    assert len(disaster_recovery.choose_voters(view, before, names[:3])) == 2


@pytest.mark.slow
def test_returning_voter_leaves_old_ledger_even_if_saving_new_genesis_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(successor_ledger, "RETRY_S", 1.0)
    city = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    bootstrap_cluster(city, voters=1)
    lost, left = (load_config(city[name].folder / "node.toml") for name in city.departments)
    saved_path = lost.path(successor_ledger.SUCCESSOR_FILE)

    async def together(until: Callable[[Node, Node], bool], then: Callable[[], bool]) -> None:
        async with run_node(lost) as returned, run_node(left) as other, asyncio.timeout(60):
            while not until(returned.node, other.node):
                await asyncio.sleep(0.05)
            while not then():
                await asyncio.sleep(0.05)

    def has_left(returned: Node, _: Node) -> bool:
        return returned.status is ReplicaStatus.SUPERSEDED

    def unblock_and_check_saved() -> bool:
        if saved_path.is_dir():
            shutil.rmtree(saved_path)
        return saved_path.exists()

    def is_certified(_: Node, other: Node) -> bool:
        return disaster_recovery.newest_certificate(other.store) is not None

    event_loop.run(together(is_certified, lambda: True))
    file = disaster_recovery.draft_genesis(left, suspended=["health"])
    proposal = admission_proposal(lost, genesis_state(file.genesis), None)
    assert proposal == "replace-node health health.enrolment.json", "it is no longer a voter"
    own = disaster_recovery.sign(left, file)
    _, file = disaster_recovery.sign_with_recovery_key(file, get_recovery_key("health"))
    both, path = disaster_recovery.sign(left, file), left.path("housing.successor.json")
    disaster_recovery.save_signed(path, both)
    assert disaster_recovery.save_signed(path, own) == both, (
        "signing again keeps the others' signatures"
    )
    assert parse_genesis_file(path.read_bytes()) == both
    disaster_recovery.migrate(left, both)

    (saved_path / "in the way").mkdir(parents=True)
    event_loop.run(together(has_left, unblock_and_check_saved))
    assert parse_genesis_file(saved_path.read_bytes()).ledger_id == file.ledger_id
    saved_path.unlink()
    event_loop.run(together(has_left, saved_path.exists))


@pytest.mark.slow
def test_migration_lists_certified_records_that_are_left_behind(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    certify_next_block(folder)
    shutil.copytree(folder, tmp_path / "earlier")
    assert "left behind" not in recover_ledger(tmp_path / "earlier")

    async def publish() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            await publish_service(department)

    asyncio.run(publish())
    output = recover_ledger(folder, str(tmp_path / "earlier" / "genesis.json"))
    assert "left behind: dataset.publish by housing: 1" in output


@pytest.mark.slow
def test_hosted_department_with_predecessors_genesis_gets_valid_key(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    certify_next_block(folder)
    config_file, genesis_file = folder / "node.toml", folder / "genesis.json"
    first = parse_genesis_file(genesis_file.read_bytes())
    enrolment = enrol_without_node(
        tmp_path / "own",
        join=first,
        department="parks",
        title="Parks",
        recovery=get_recovery_key("parks"),
    )
    init_hosted_department(folder / "parks", enrolment, host=load_config(config_file))
    recover_ledger(folder)  # like a backup, the department's directory is not migrated
    config_file.write_text(config_file.read_text() + '\n[hosted_departments]\nparks = "parks"\n')

    command = ["record-key", "new", f"--config={config_file}", "--hosted-department=parks"]
    assert CliRunner().invoke(main, command).exit_code == 0

    fields = json.loads((folder / "parks" / "record-key.json").read_text())
    key = bytes.fromhex(fields["key"])
    ledger_id = parse_genesis_file(genesis_file.read_bytes()).ledger_id
    statement = record_key_statement(ledger_id, department="parks", key=key)
    assert signatures.is_valid_signature(key, statement, bytes.fromhex(fields["signature"]))
