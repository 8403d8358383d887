"""Block sync for a node that cannot reach any voter it knows."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import create_configs, write_records
from support.node_pair import Pair, pass_proposal
from support.ports import free_ports

from contracts.consortium import get_active_nodes
from contracts.membership import AdmitNode, ChangeSetting, ReplaceNode
from ledger.genesis import SignedEnrolment
from node.admin.init import init_node
from node.admin.replace_identity import replace_identity
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers.dialer import KEY_MISMATCH
from node.replication.replica import block_sync
from node.replication.replica.messages import BlocksRequest
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.sync import block_fetcher
from node.web.handlers.context import DepartmentContext

UNREACHABLE_ADDRESS = "127.0.0.1:9"
"""An address that nothing listens on."""


async def _fetch(folder: Path) -> None:
    health, housing, tourism = create_configs(folder, "health", "housing", "tourism")
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(run_node(load_config(health)))
        second = await stack.enter_async_context(run_node(load_config(housing)))
        known = [first.node.identity.node_id, second.node.identity.node_id]
        height = await write_records(first, 12)
        lines = [f'"{node.hex()}" = "{UNREACHABLE_ADDRESS}"' for node in known]
        lines.append(f'"{"0" * 64}" = "{first.node.config.rpc.listen}"')
        with tourism.open("a", encoding="utf-8") as file:
            file.write("\n[peers]\n" + "\n".join(lines) + "\n")
        away = await stack.enter_async_context(run_node(load_config(tourism)))
        async with asyncio.timeout(20):
            while away.node.events.certified_height < height:
                await asyncio.sleep(0.01)
        assert away.node.status is ReplicaStatus.CHECKING
        assert away.node.replica.raft.term == 0
        assert await _send_invalid_requests(first, second) == {"busy", "malformed-request"}


async def _send_invalid_requests(server: DepartmentContext, caller: DepartmentContext) -> set[str]:
    codes = set()
    assert caller.node.network is not None
    for body in (block_fetcher.encode(BlocksRequest(10**6, 10**6)), b"\xc1", b"\x91\x69"):
        with pytest.raises(block_fetcher.RpcError) as refused:
            await caller.node.network.call_address(
                server.node.config.rpc.listen, block_fetcher.BLOCKS_METHOD, body, timeout_s=5
            )
        codes.add(refused.value.code)
    return codes


@pytest.mark.slow
def test_node_without_reachable_voters_syncs_blocks_but_does_not_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(block_fetcher, "POLL_INTERVAL_S", 0.05)
    event_loop.run(_fetch(tmp_path))


def _enrol(folder: Path, member: DepartmentContext) -> SignedEnrolment:
    """Create another node of a member's department."""
    rpc, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    enrolment = init_node(
        folder,
        department=member.config.node.department,
        title="A department",
        rpc_address=rpc,
        rpc_listen=rpc,
        http_listen=http,
        join=member.node.genesis,
    )
    return enrolment.signed()


async def _join_after_founders_have_left(folder: Path) -> None:
    configs = create_configs(folder, "health", "housing")
    async with AsyncExitStack() as stack, asyncio.timeout(120):
        async with AsyncExitStack() as founding:
            nodes = [await founding.enter_async_context(run_node(load_config(c))) for c in configs]
            await pass_proposal(Pair(*nodes, b""), ChangeSetting("voters-min", 2))
            await write_records(nodes[0], 20)
            for index, old in enumerate(tuple(nodes)):
                enrolment = _enrol(folder / str(index), old)
                action = ReplaceNode(old.node.identity.node_id, enrolment, votes=True)
                await pass_proposal(Pair(*nodes, b""), action)
                config = load_config(folder / str(index) / "node.toml")
                nodes[index] = await stack.enter_async_context(run_node(config))
                while old.node.status is not ReplicaStatus.RETIRED:
                    await asyncio.sleep(0.01)
        await pass_proposal(Pair(*nodes, b""), AdmitNode(_enrol(folder / "new", nodes[0])))
        known = nodes[0].node
        with (folder / "new/node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[peers]\n"{known.identity.node_id.hex()}" = "{known.config.rpc.listen}"')
        new = await stack.enter_async_context(run_node(load_config(folder / "new/node.toml")))
        while new.node.events.certified_height < known.events.certified_height:
            await asyncio.sleep(0.01)
        while await new.node.read_barrier(timeout_s=20) is None:
            await asyncio.sleep(0.01)
        assert new.node.status is ReplicaStatus.ACTIVE


@pytest.mark.slow
def test_new_node_replays_from_genesis_after_all_founders_have_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(block_fetcher, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(block_sync, "BLOCKS_MAX", 4)
    monkeypatch.setattr("node.replication.replica.replica.LEARNERS_SIGN_TICKS", 5)
    event_loop.run(_join_after_founders_have_left(tmp_path))


async def _remedy_without_known_nodes(config: Path) -> str:
    async with run_node(load_config(config)) as department:
        for peer in get_active_nodes(department.node.executed_view()):
            department.node.peer_monitor.unreachable[peer] = KEY_MISMATCH
        obstacle = department.health.not_ready_reason()
        assert obstacle is not None and "has not been admitted" in obstacle.text
        remedies = [check.remedy for check in department.health.live_checks()]
        assert "recover-ledger" not in " ".join(remedies)
        return obstacle.remedy


def test_new_node_whose_known_peers_were_replaced_reports_remedy(
    tmp_path: Path,
) -> None:
    *_, tourism = create_configs(tmp_path, "health", "housing", "tourism")
    replace_identity(load_config(tourism), rpc_address=None, force=True)
    remedy = event_loop.run(_remedy_without_known_nodes(tourism))
    assert "add a current one to [peers]" in remedy
