"""The running node: unexpected errors stop it, and peers cannot flood its log."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support import event_loop

from contracts.catalogue import DatasetOffer
from integration.test_retries import DRAFT, a_node
from node.credentials.record_signer import UnsignedRecord
from node.errors import InternalError
from node.system.logs import LINES_A_MINUTE
from node.tasks.department import Department


def offer(name: str) -> UnsignedRecord:
    return dataclasses.replace(DRAFT, body=DatasetOffer(name, "internal", "open", False))


async def _fault(folder: Path, give: Callable[[Department], Awaitable[object]]) -> None:
    async with a_node(folder) as department:
        await give(department)
        async with asyncio.timeout(20):
            error = await department.node.failed
        assert isinstance(error, InternalError)
        assert str(error) == "MemoryError: none left" and "Restart the node" in error.remedy


def test_a_fault_that_nobody_foresaw_ends_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left(*_: object, **__: object) -> None:
        raise MemoryError("none left")

    async def tick(department: Department) -> None:
        monkeypatch.setattr(department.node.replica, "tick", none_left)

    async def submit(department: Department) -> None:
        monkeypatch.setattr(department.node.replica, "submit", none_left)
        with pytest.raises(MemoryError):
            record = department.signer.build(offer("homes"))
            await department.node.submit(record.to_bytes(), wait="certified", timeout_s=20)

    event_loop.run(_fault(tmp_path / "tick", tick))
    event_loop.run(_fault(tmp_path / "submit", submit))


def test_a_member_cannot_fill_the_log(tmp_path: Path) -> None:
    async def flood() -> None:
        async with a_node(tmp_path) as department:
            for _ in range(1_000):
                department.node._transport.on_message(b"a" * 32, b"no message")
                department.node._transport.on_connected(b"a" * 32, 1)
            department.node._transport.on_message(b"b" * 32, b"no message")

    with capture_logs() as lines:
        event_loop.run(flood())
    peers = [line["peer"] for line in lines if "peer" in line]
    assert peers == ["61" * 8] * LINES_A_MINUTE + ["62" * 8]
