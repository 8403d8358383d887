"""The health checks name the voters that a quorum lacks."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import create_configs, write_records

from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.health import latency_checks

pytestmark = pytest.mark.slow


async def lose_one_of_two_voters(folder: Path) -> None:
    paths = create_configs(folder, "health", "housing", "tourism", voter_count=2)
    health, housing, learner = map(load_config, paths)
    async with AsyncExitStack() as stack:
        survivors = [await stack.enter_async_context(run_node(each)) for each in (housing, learner)]
        async with run_node(health):
            await write_records(survivors[1], 1)
        async with asyncio.timeout(60):
            while any(each.node.replica.raft.leader for each in survivors):
                await asyncio.sleep(0.05)
        for survivor in survivors:
            checks = {check.name: check for check in survivor.shared.health.live_checks()}
            assert checks["ledger"].state == "failed"
            assert checks["ledger"].text.endswith(f"unreachable: health at {health.rpc.listen}")
            assert "recover-ledger" in checks["ledger"].remedy
            assert checks["elections"].text == checks["ledger"].text
            assert "election_ticks" not in checks["elections"].remedy


def test_connected_learner_does_not_hide_missing_voter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(latency_checks, "LEADERLESS_TIMEOUTS_MIN", 0)
    event_loop.run(lose_one_of_two_voters(tmp_path))
