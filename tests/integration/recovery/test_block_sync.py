"""Block sync for a node that cannot reach any voter it knows."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import create_configs, write_records

from contracts.consortium import get_active_nodes
from node.admin.replace_identity import replace_identity
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers.dialer import KEY_MISMATCH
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
