"""`node.sync.state_sync`: when a node searches for a snapshot source."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from node.sync import state_sync


@pytest.mark.parametrize("before", [None, SimpleNamespace()])
def test_node_of_successor_ledger_never_starts_state_sync(
    monkeypatch: pytest.MonkeyPatch, before: object
) -> None:
    monkeypatch.setattr(state_sync, "POLL_INTERVAL_S", 0.0)

    async def offered(_: object) -> str:
        return "member"

    monkeypatch.setattr(state_sync, "find_offer", offered)
    replica = SimpleNamespace(
        blocks_behind=1_000, chain=SimpleNamespace(tip=SimpleNamespace(height=5))
    )
    node: Any = SimpleNamespace(genesis=SimpleNamespace(predecessor=before), replica=replica)

    async def look() -> str | None:
        try:
            async with asyncio.timeout(0.1):
                return await state_sync.wait_for_snapshot_source(node, tried=False)
        except TimeoutError:
            return None

    assert asyncio.run(look()) == ("member" if before is None else None)
