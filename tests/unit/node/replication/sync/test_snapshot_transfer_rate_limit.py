"""`snapshot_transfer`: a node spends at most half of its time serving snapshot rows."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ledger.codec import encode
from node.replication.replica.state_sync import RowsRequest
from node.replication.sync import snapshot_transfer


@pytest.mark.parametrize("fails", [False, True])
def test_each_response_is_followed_by_equally_long_cooldown(
    monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    clock, pauses = SimpleNamespace(now_s=100.0), []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        clock.now_s += seconds

    def rows(_: bytes) -> tuple[()]:
        clock.now_s += 3
        if fails:
            raise OSError("the disk fails")
        return ()

    async def ask(states: snapshot_transfer.SnapshotServer, sender: bytes) -> list[Any]:
        return [
            each async for each in states.handlers[snapshot_transfer.ROWS_METHOD](sender, wanted)
        ]

    async def scenario() -> None:
        unused: Any = None
        source: Any = SimpleNamespace(tip=SimpleNamespace(height=7), rows=rows)
        states = snapshot_transfer.SnapshotServer(unused)
        served = snapshot_transfer._ServedSnapshot(unused, source, b"", 0.0)
        states._leases = {
            sender: snapshot_transfer._Lease(served, 0.0) for sender in (b"a", b"b", b"c")
        }
        asked = (ask(states, sender) for sender in (b"a", b"b", b"c"))
        answers = await asyncio.gather(*asked, return_exceptions=True)
        assert [isinstance(each, OSError) for each in answers] == 3 * [fails]

    wanted = encode(RowsRequest(7, b""))
    monkeypatch.setattr(snapshot_transfer, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(asyncio, "sleep", sleep)
    asyncio.run(scenario())
    assert pauses == [0, 3, 3]
