"""Interrupts chunked transfers between a pair of nodes, and waits for their outcome."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from node.gateway.exchange.provider.preparation import PreparationState
from node.gateway.exchange.provider.server import Provider
from node.replication.peers.rpc import ResponsePart
from support.node_pair import Pair


async def wait_until_clean(pair: Pair) -> None:
    provider, consumer = pair.provider.provider, pair.consumer.consumer
    spools = (provider._builder._export_spool, consumer._export_spool)
    while provider.in_flight or any(spool._owner_quota.used for spool in spools):
        await asyncio.sleep(0.01)


async def wait_until_reading(pair: Pair, count: int = 1) -> None:
    """Wait until this many exchanges have got a slot of their source."""
    preparations = pair.provider.provider._preparations
    while sum(each.state is not PreparationState.WAITING for each in preparations.values()) < count:
        await asyncio.sleep(0)


async def wait_for_voids(pair: Pair, count: int) -> list[str]:
    """Return the reasons of the first `count` voids."""
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        if len(voids := pair.voids()) >= count:
            return [void.reason for void in voids]
    raise AssertionError("the node stopped")


@contextmanager
def after_each_chunk(pair: Pair, action: Callable[[int], Any]) -> Iterator[None]:
    """Await `action(chunks sent)` at the provider whenever another chunk has passed the gate."""
    provider = pair.provider.provider

    async def release(exchange: Any, *, start: int | None) -> AsyncIterator[ResponsePart]:
        sent = exchange.sent
        async for part in Provider._release(provider, exchange, start=start):
            yield part
            if exchange.sent > sent:
                sent = exchange.sent
                await action(sent)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(provider, "_release", release)
        yield


class SkippingClock:
    """Lets the provider's release window expire at once."""

    def __init__(self, pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
        clock = pair.provider.provider._clock
        real, self._skipped_s = clock.monotonic_s, 0.0
        monkeypatch.setattr(clock, "monotonic_s", lambda: real() + self._skipped_s)

    async def expire_window(self, _sent: int = 0) -> None:
        self._skipped_s += 3_600
