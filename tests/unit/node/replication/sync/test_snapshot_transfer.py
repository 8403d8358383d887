"""`snapshot_transfer`: when a node searches for a snapshot source, and how long it is served."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from ledger.codec import encode
from node.replication.peers import RpcError
from node.replication.replica.state_sync import RowsRequest
from node.replication.sync import snapshot_transfer


@pytest.mark.parametrize("before", [None, SimpleNamespace()])
def test_node_of_successor_ledger_never_starts_state_sync(
    monkeypatch: pytest.MonkeyPatch, before: object
) -> None:
    monkeypatch.setattr(snapshot_transfer, "POLL_INTERVAL_S", 0.0)

    async def offered(_: object) -> str:
        return "member"

    monkeypatch.setattr(snapshot_transfer, "find_offer", offered)
    replica = SimpleNamespace(
        blocks_behind=1_000, chain=SimpleNamespace(tip=SimpleNamespace(height=5))
    )
    node: Any = SimpleNamespace(genesis=SimpleNamespace(predecessor=before), replica=replica)

    async def look() -> str | None:
        try:
            async with asyncio.timeout(0.1):
                return await snapshot_transfer.wait_for_snapshot_source(node, tried=False)
        except TimeoutError:
            return None

    assert asyncio.run(look()) == ("member" if before is None else None)


class Member(snapshot_transfer.SnapshotServer):
    """Serves snapshots with the keys 1 to 200 in pages of ten. The test sets its clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        node = Mock(replica=Mock(blocks_missing=0), genesis=Mock(predecessor=None))
        node.tip().tree_size = snapshot_transfer.LEAVES_MIN
        super().__init__(node)
        self.now_s = 0.0
        self.snapshots: list[Mock] = []
        monkeypatch.setattr(
            snapshot_transfer, "time", SimpleNamespace(monotonic=lambda: self.now_s)
        )

    async def _open_snapshot(self) -> snapshot_transfer._ServedSnapshot:
        def rows(after: bytes) -> list[tuple[bytes, bytes]]:
            return [(bytes([key]), b"") for key in range(1, 201) if bytes([key]) > after][:10]

        self.snapshots.append(Mock())
        source = Mock(tip=Mock(height=7), rows=rows)
        return snapshot_transfer._ServedSnapshot(self.snapshots[-1], source, b"offer", self.now_s)

    async def offer(self, sender: bytes) -> None:
        await anext(self.handlers[snapshot_transfer.OFFER_METHOD](sender, b""))

    async def read(self, sender: bytes, after: int) -> None:
        request = RowsRequest(7, bytes([after]) if after else b"")
        await anext(self.handlers[snapshot_transfer.ROWS_METHOD](sender, encode(request)))

    async def wait(self) -> None:
        self.now_s += snapshot_transfer.LEASE_S / 2
        await self._release_expired()


@pytest.mark.parametrize("client", ["stalls", "repeats", "creeps", "restarts", "stays-at-end"])
def test_node_without_progress_does_not_pin_a_snapshot(
    monkeypatch: pytest.MonkeyPatch, client: str
) -> None:
    member = Member(monkeypatch)

    async def scenario() -> None:
        await member.offer(b"a")
        if client == "stays-at-end":
            for after in range(0, 200, 10):
                await member.read(b"a", after)
        for step in range(4):
            if client == "restarts":
                await member.offer(b"a")
            if client != "stalls":
                with suppress(RpcError):
                    await member.read(b"a", {"creeps": step, "stays-at-end": 200}.get(client, 0))
            await member.wait()

    asyncio.run(scenario())
    member.snapshots[0].close.assert_called_once()


def test_other_nodes_do_not_end_a_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    member = Member(monkeypatch)

    async def scenario() -> None:
        for sender in (b"reads", b"stalls", b"restarts"):
            await member.offer(sender)
        assert len(member.snapshots) == 1
        for after in range(0, 200, 10):
            await member.wait()
            await member.offer(b"restarts")
            await member.read(b"reads", after)

    asyncio.run(scenario())
    still_open = [each for each in member.snapshots if not each.close.called]
    assert still_open == [member.snapshots[0], member.snapshots[-1]]


def test_offer_is_retried_once_the_store_is_cleared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "RETRY_DELAY_S", 0.0)
    client = Mock(
        _store=Mock(batch_number=0),
        _accept_offer=AsyncMock(side_effect=[Mock(), RpcError("busy", "not certified"), Mock()]),
        _fetch_rows=AsyncMock(return_value=()),
    )
    asyncio.run(snapshot_transfer._SnapshotClient._sync_from(client, "member"))
    client._apply_rows.assert_called_once()
