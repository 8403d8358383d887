"""The running node: unexpected errors stop it, and peers cannot flood its log."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support import event_loop
from support.minimal_consortium import DRAFT, single_node

from contracts.catalogue import DatasetOffer
from node.errors import InternalError
from node.replication.credentials.record_signer import UnsignedRecord
from node.system.logs import LINES_PER_MINUTE_MAX
from node.web.handlers.context import DepartmentContext


def offer(name: str) -> UnsignedRecord:
    return dataclasses.replace(DRAFT, body=DatasetOffer(name, "internal", "open", False))


async def _assert_node_fails(
    folder: Path, trigger: Callable[[DepartmentContext], Awaitable[object]]
) -> None:
    async with single_node(folder) as department:
        await trigger(department)
        async with asyncio.timeout(20):
            error = await department.node.failed
        assert isinstance(error, InternalError)
        assert str(error) == "MemoryError: none left" and "Restart the node" in error.remedy


@pytest.mark.slow
def test_unexpected_error_stops_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def out_of_memory(*_: object, **__: object) -> None:
        raise MemoryError("none left")

    async def tick(department: DepartmentContext) -> None:
        monkeypatch.setattr(department.node.replica, "tick", out_of_memory)

    async def submit(department: DepartmentContext) -> None:
        monkeypatch.setattr(department.node.replica, "submit", out_of_memory)
        with pytest.raises(MemoryError):
            record = department.signer.build(offer("homes"))
            await department.node.submit(record.to_bytes(), wait="certified", timeout_s=20)

    event_loop.run(_assert_node_fails(tmp_path / "tick", tick))
    event_loop.run(_assert_node_fails(tmp_path / "submit", submit))


def test_peer_cannot_flood_log(tmp_path: Path) -> None:
    async def flood() -> None:
        async with single_node(tmp_path) as department:
            for _ in range(1_000):
                department.node._transport.on_message(b"a" * 32, b"no message")
                department.node._transport.on_connected(b"a" * 32)
            department.node._transport.on_message(b"b" * 32, b"no message")

    with capture_logs() as lines:
        event_loop.run(flood())
    peers = [line["peer"] for line in lines if "peer" in line]
    assert peers == ["61" * 8] * LINES_PER_MINUTE_MAX + ["62" * 8]
