"""A node keeps its trust anchor current, backs it up, and detects former voters' forks with it."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import create_configs, write_records
from support.node_pair import Pair, pass_proposal

from audit.proofs.trust import TrustRoot
from contracts.membership import ChangeVoters
from ledger.blocks import VoterSets
from node.admin.backup import create_backup, restore
from node.admin.backup_key import BackupKey
from node.admin.recovery_key import RecoveryKey
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.sync import block_fetcher
from node.replication.sync.trust_anchor import AnchorUpdater

pytestmark = pytest.mark.slow


@asynccontextmanager
async def run_voters(folder: Path) -> AsyncIterator[Pair]:
    async with (
        run_node(load_config(folder / "health/node.toml")) as health,
        run_node(load_config(folder / "housing/node.toml")) as housing,
        run_node(load_config(folder / "police/node.toml")) as police,
    ):
        yield Pair(health, housing, b"", police)


def read_anchor_voters(folder: Path) -> VoterSets | None:
    path = folder / "voters.json"
    if not path.exists():
        return None
    return TrustRoot(load_genesis(folder / "genesis.json"), path.read_bytes()).anchor.voters


async def remove_voter(folder: Path) -> None:
    """Make tourism a learner, and wait until housing's anchor shows that."""
    async with run_voters(folder) as pair:
        await write_records(pair.provider, 3)
        removed = load_identity(folder / "tourism/keys").node_id
        await pass_proposal(pair, ChangeVoters((), (removed,)))
        remaining = sorted(set(pair.provider.node.genesis.genesis.voters) - {removed})
        async with asyncio.timeout(60):
            while read_anchor_voters(folder / "housing") != VoterSets(tuple(remaining)):
                await asyncio.sleep(0.05)


def back_up_and_restore(source: Path, target: Path) -> None:
    key = RecoveryKey.generate()
    BackupKey.derive(key).save(source / "keys")
    create_backup(source / "node.toml", source / "node.backup")
    with (source / "node.backup").open("rb") as file:
        restore(file, key, target, rpc_address=None, outside=False)


async def becomes_ready(joining: Path) -> bool:
    """Run a node until it has caught up, or has found that its ledger contradicts its anchor."""
    async with run_node(load_config(joining / "node.toml")) as new, asyncio.timeout(60):
        while reason := new.health.not_ready_reason():
            if "trust anchor" in reason.text:
                assert "anchor-mismatch" in new.node.alarms.codes
                assert not new.node.has_caught_up and not new.node.follows_ledger
                return False
            await asyncio.sleep(0.05)
    return True


async def join_with_restored_anchor(folder: Path) -> None:
    genuine, forged = folder / "genuine", folder / "forged"
    create_configs(genuine, "health", "housing", "police", "tourism")
    shutil.copytree(genuine, forged)
    await remove_voter(genuine)
    back_up_and_restore(genuine / "housing", folder / "restored")
    for consortium in (genuine, forged):
        shutil.copy(folder / "restored/voters.json", consortium / "tourism")

    async with run_voters(genuine) as pair:
        assert await becomes_ready(genuine / "tourism")
        damaged = genuine / "health/voters.json"
        damaged.write_text("{")
        await write_records(pair.consumer, 1)
        assert not await AnchorUpdater(pair.provider.node).update()
        assert damaged.read_text() == "{", "only the operator can say which voters to trust"

    # Copies of the founders' keys certify a ledger in which the voters never changed.
    async with run_voters(forged) as pair:
        await write_records(pair.provider, 12)
        assert not await becomes_ready(forged / "tourism")
        assert not await becomes_ready(forged / "tourism"), "a restart does not clear it"
    assert read_anchor_voters(forged / "tourism") == read_anchor_voters(genuine / "housing")


def test_anchor_from_backup_exposes_ledger_of_former_voters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(block_fetcher, "POLL_INTERVAL_S", 0.1)
    event_loop.run(join_with_restored_anchor(tmp_path))
