"""`batcher`: batching delays and resubmission."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support import event_loop

from contracts.exchanges import LINES_MAX, Void
from ledger.codec import encode
from node.gateway.exchange.batcher import Batcher, CertifiedItem
from node.replication.replica.ports import Accepted, Rejected

LEFT_OUT = Rejected("left-out", "this test has no ledger")


def test_new_items_never_delay_waiting_items() -> None:
    """Uses the production event loop, whose zero-delay timers differ in type from asyncio's."""

    async def scenario() -> None:
        nothing: Any = None
        author: Any = SimpleNamespace(identity=AsyncMock())
        batcher = Batcher("exchange.receipts", node=nothing, author=author)

        def add(pause_s: float) -> asyncio.Future[Any]:
            return batcher.add(bytes(32), b"", precheck=lambda: LEFT_OUT, delay_s=pause_s)

        async with asyncio.timeout(30):
            first, second = add(0.0), add(3_600.0)
            assert await first == LEFT_OUT, "the second item joins the batch"
            assert await second == LEFT_OUT
            third, urgent = add(3_600.0), add(0.0)
            assert await third == await urgent == LEFT_OUT

    event_loop.run(scenario())


def test_items_are_resubmitted_in_new_record_after_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first record has expired by the time the ledger resumes."""
    outcomes = [Rejected("expired", "no block took it in its window"), Accepted(1, 0)]  # type: ignore[arg-type]
    built: list[Any] = []

    async def submit(_: bytes, *, wait: str, timeout_s: float | None) -> Any:
        assert (wait, timeout_s) == ("certified", None), "there is no timeout"
        return outcomes.pop(0)

    def build(draft: Any) -> Any:
        built.append(draft)
        return SimpleNamespace(to_bytes=lambda: b"")

    async def scenario() -> None:
        node: Any = SimpleNamespace(submit=submit)
        author: Any = SimpleNamespace(build=build, identity=AsyncMock())
        batcher = Batcher("exchange.voids", node=node, author=author)
        monkeypatch.setattr(batcher, "_filter_admissible", list)
        void = encode(Void(bytes(32), bytes(32), 0, "revoked"))
        given_up, waits = batcher.add(bytes(32), void), batcher.add(bytes(32), void)
        given_up.cancel()
        assert isinstance(await waits, CertifiedItem)
        assert [len(draft.items) for draft in built] == [1, 1]

    event_loop.run(scenario())


def test_records_of_many_grants_are_in_flight_together(monkeypatch: pytest.MonkeyPatch) -> None:
    line_counts: list[int] = []

    def build(draft: Any) -> Any:
        line_counts.append(len(draft.body.lines))
        return SimpleNamespace(to_bytes=lambda: b"")

    async def scenario() -> None:
        all_submitted = asyncio.Barrier(3)

        async def submit(*_: Any, **__: Any) -> Any:
            await all_submitted.wait()
            return Accepted(1, 0)  # type: ignore[arg-type]

        node: Any = SimpleNamespace(submit=submit)
        author: Any = SimpleNamespace(build=build, identity=AsyncMock())
        batcher = Batcher("exchange.voids", node=node, author=author)
        monkeypatch.setattr(batcher, "_filter_admissible", list)
        grant_ids = [bytes([number]) * 32 for number in range(2 * LINES_MAX + 1)]
        async with asyncio.timeout(30):
            outcomes = await asyncio.gather(*(batcher.add(each, b"") for each in 2 * grant_ids))
        assert all(isinstance(outcome, CertifiedItem) for outcome in outcomes)
        assert line_counts == [LINES_MAX, LINES_MAX, 1]

    event_loop.run(scenario())
