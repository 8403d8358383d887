"""`concordat-node recover-ledger` with the files of one department: each refusal, and each next
step.
"""

import asyncio
import json
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from demo.cluster import Cluster
from support import event_loop
from support.factories import Consortium
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node, get_recovery_key

from cli.main import main as concordat
from contracts.consortium import genesis_state
from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.errors import SignedAnother
from ledger.genesis import parse_enrolment_file, parse_genesis_file
from node.admin import disaster_recovery
from node.admin.commands import main
from node.admin.init import enrol_without_node, init_hosted_department
from node.admin.replace_identity import admission_proposal, replace_identity
from node.config import load_config
from node.errors import ConfigInvalid
from node.replica.errors import StoreCorrupt
from node.replica.rollback_guard import ReplicaStatus
from node.runtime.node import Node
from node.server.wiring import run_node
from node.storage.leveldb import LevelStore
from node.tasks import successor_ledger


def certified(folder: Path) -> int:
    """Run the node until it has certified another block. Returns the height."""

    async def run() -> int:
        async with run_node(load_config(folder / "node.toml")) as department:
            events = department.node.events
            async with asyncio.timeout(30):
                async for height in events.heights(events.certified_height, certified=True):
                    return height
            raise AssertionError("it has stopped")

    return event_loop.run(run())


def go_on(folder: Path, *arguments: str) -> str:
    config = ("recover-ledger", "--config", str(folder / "node.toml"))
    return CliRunner().invoke(main, [*config, *arguments]).output


def test_a_node_goes_on_in_a_new_ledger_and_a_later_one_fetches_the_old_blocks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    genesis, guest = folder / "genesis.json", tmp_path / "transport"
    first = genesis.read_bytes()
    height = certified(folder)
    guest.mkdir()
    (guest / "node.toml").write_text('[node]\ndepartment = "transport"\n')
    hosting = (
        folder / "node.toml"
    ).read_text() + f'\n[hosted_departments]\ntransport = "{guest}"\n'
    (folder / "node.toml").write_text(hosting)
    assert f"continues from height {height}" in go_on(folder)
    assert parse_genesis_file(genesis.read_bytes()).predecessor == parse_genesis_file(first)
    assert (guest / "genesis.json").read_bytes() == genesis.read_bytes()
    (folder / "node.toml").write_text(hosting.partition("[hosted_departments]")[0])
    config = load_config(folder / "node.toml")
    parks = {"department": "parks", "title": "Parks", "recovery": get_recovery_key("parks")}
    enrolment = enrol_without_node(tmp_path / "own", join=parse_genesis_file(first), **parks)
    init_hosted_department(tmp_path / "parks", enrolment, host=config)  # its host before is lost
    assert certified(folder) > height
    [old] = folder.glob("data.before-*")

    shown = CliRunner().invoke(concordat, ["consortium", "show", str(genesis), "--json"]).output
    assert json.loads(shown)["from_height"] == height

    # Again, as after an interruption.
    assert "continues from height" in go_on(folder, str(genesis))
    shutil.rmtree(folder / "data")
    (folder / "keys" / "watermark").unlink()
    with pytest.raises(StoreCorrupt, match="is a successor ledger") as caught:
        Node(config)
    assert "--from" in caught.value.remedy
    shutil.rmtree(folder / "data")
    assert "not on this machine" in go_on(folder, str(genesis))
    assert "continues from height" in go_on(folder, str(genesis), "--from", str(old))
    assert certified(folder) > height

    # A ledger that was continued can be continued.
    assert "continues from height" in go_on(folder)
    assert len(parse_genesis_file(genesis.read_bytes()).lineage) == 3
    certified(folder)
    monkeypatch.setattr("audit.verify.verifier.SAVE_INTERVAL_LEAVES", 1)
    verify = ["audit", "verify", str(folder / "data"), "--genesis", str(genesis)]
    for more in (
        ["--level=structure"],
        ["--level=signatures"],
        ["--no-state"],
        ["--resume", str(tmp_path / "progress")],
    ):
        done = CliRunner().invoke(concordat, [*verify, *more, f"--state-dir={tmp_path / 'seen'}"])
        assert done.exit_code == 0, done.output

    # With the genesis of the first ledger, the audit ends where that one did.
    (tmp_path / "first.json").write_bytes(first)
    ended = CliRunner().invoke(
        concordat, [*verify[:-1], str(tmp_path / "first.json"), "--no-state"]
    )
    assert "ledger-mismatch" in ended.output


def test_a_new_node_that_moves_is_enrolled_for_the_new_ledger(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    certified(folder)
    assert "continues from height" in go_on(folder)
    shutil.copytree(folder, tmp_path / "new")
    new, genesis = tmp_path / "new", (folder / "genesis.json").read_bytes()
    path, old = new / "housing.enrolment.json", parse_genesis_file(genesis).predecessor
    assert old is not None
    (new / "genesis.json").write_bytes(old.to_json())
    replace_identity(load_config(new / "node.toml"), rpc_address=None, force=True)
    assert parse_enrolment_file(path.read_bytes()).enrolment.ledger_id == old.ledger_id
    moving = (str(folder / "genesis.json"), "--from", str(folder / "data"))
    for _ in range(2):
        shown = go_on(new, *moving)
        assert "propose replace-node housing housing.enrolment.json --votes" in shown
        enrolled = parse_enrolment_file(path.read_bytes())
        assert enrolled.enrolment.ledger_id == parse_genesis_file(genesis).ledger_id
        assert enrolled.fingerprint in shown
    assert "propose" not in go_on(folder, str(folder / "genesis.json")), "its ledger names it"


@pytest.mark.slow
def test_a_file_that_cannot_be_meant_is_refused(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path / "city")
    config = load_config(folder / "node.toml")
    assert "no block of this ledger is certified" in go_on(folder)
    certified(folder)
    assert "is not the genesis of a successor ledger" in go_on(folder, str(folder / "genesis.json"))
    assert "none is not an active department" in go_on(folder, "--suspend", "none")
    assert "belongs to housing, so that department is not lost" in go_on(
        folder, "--suspend", "housing"
    )
    early = disaster_recovery.draft_genesis(config, suspended=())
    certified(folder)
    with pytest.raises(ConfigInvalid, match="has a certificate for block"):
        disaster_recovery.sign(config, early)
    late = disaster_recovery.draft_genesis(config, suspended=())
    path = tmp_path / "housing.successor.json"
    disaster_recovery.save_signed(path, late)
    disaster_recovery.save_signed(path, disaster_recovery.sign(config, late))
    with pytest.raises(SignedAnother, match="signed another successor ledger"):
        disaster_recovery.save_signed(path, early)

    # With the paper it counts, and what came after its certificate is left out.
    _, signed = disaster_recovery.sign_with_recovery_key(early, get_recovery_key("housing"))
    disaster_recovery.migrate(config, signed)
    with closing(LevelStore(folder / "data")) as store:
        tip = parse_tip(store.get(store_keys.TIP_MARK) or b"")
    assert tip.height == early.genesis.height < late.genesis.height
    assert certified(folder) > tip.height

    other = bootstrap_single_node(tmp_path / "other")
    assert "not a successor of this node's ledger" in go_on(other, str(path))


def test_as_many_vote_as_before_and_those_who_are_left_first() -> None:
    city = Consortium(voter_count=3)
    view, names = genesis_state(city.genesis_file.genesis), city.departments
    node_of = dict(zip(names, city.node_ids, strict=True))
    before = city.genesis_file.genesis.voters
    chosen = disaster_recovery.choose_voters(view, before, names[:1])
    assert {node_of[name] for name in names[1:3]} < set(chosen)
    assert len(chosen) == 3
    assert node_of[names[0]] not in chosen
    assert len(disaster_recovery.choose_voters(view, before, names[:3])) == 2


@pytest.mark.slow
def test_a_returned_voter_leaves_the_old_ledger_also_if_it_cannot_keep_the_new_genesis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(successor_ledger, "RETRY_S", 1.0)
    city = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    bootstrap_cluster(city, voters=1)
    lost, left = (load_config(city[name].folder / "node.toml") for name in city.departments)
    kept = lost.path(successor_ledger.SUCCESSOR_FILE)

    async def together(until: Callable[[Node, Node], bool], then: Callable[[], bool]) -> None:
        async with run_node(lost) as returned, run_node(left) as other, asyncio.timeout(60):
            while not until(returned.node, other.node):
                await asyncio.sleep(0.05)
            while not then():
                await asyncio.sleep(0.05)

    def has_left(returned: Node, _: Node) -> bool:
        return returned.status is ReplicaStatus.SUPERSEDED

    def is_kept_once_there_is_room() -> bool:
        if kept.is_dir():
            shutil.rmtree(kept)
        return kept.exists()

    def is_certified(_: Node, other: Node) -> bool:
        return disaster_recovery.newest_certificate(other.store) is not None

    event_loop.run(together(is_certified, lambda: True))
    file = disaster_recovery.draft_genesis(left, suspended=["health"])
    proposal = admission_proposal(lost, genesis_state(file.genesis), None)
    assert proposal == "replace-node health health.enrolment.json", "it votes no more"
    own = disaster_recovery.sign(left, file)
    _, file = disaster_recovery.sign_with_recovery_key(file, get_recovery_key("health"))
    both, path = disaster_recovery.sign(left, file), left.path("housing.successor.json")
    disaster_recovery.save_signed(path, both)
    assert disaster_recovery.save_signed(path, own) == both, (
        "signing again keeps the others' signatures"
    )
    assert parse_genesis_file(path.read_bytes()) == both
    disaster_recovery.migrate(left, both)

    (kept / "in the way").mkdir(parents=True)
    event_loop.run(together(has_left, is_kept_once_there_is_room))
    assert parse_genesis_file(kept.read_bytes()).ledger_id == file.ledger_id
    kept.unlink()
    event_loop.run(together(has_left, kept.exists))
