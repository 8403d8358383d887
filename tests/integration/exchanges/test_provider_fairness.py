"""Fairness at a provider: a slow or greedy consumer can exhaust only its own quota."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support import event_loop
from support.identifiers import RESIDENT_NUMBER
from support.node_pair import PURPOSE, Pair, run
from support.ports import free_ports
from support.residents import insert_residents
from support.sample_nodes import create_nodes
from support.transfers import wait_until_reading

from contracts.access_modes import TABLE_MODES
from contracts.grants import GrantApprove, get_grant
from integration.exchanges.large_results import LONG_WINDOW_MS, ONE, set_limits
from ledger.genesis import Setting
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.sources.base import LOOKUP_SUBJECTS_MAX, Source
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

LONG_LIST = {"id_number": {"in": [f"SYN-{number:04}" for number in range(LOOKUP_SUBJECTS_MAX + 1)]}}

SLOTS = 4
NAMES = ("registry", "service-desk", "tax-office")


def test_consumer_that_never_reads_leaves_slots_for_others(tmp_path: Path) -> None:
    async def scenario(
        provider: DepartmentContext,
        greedy: DepartmentContext,
        honest: DepartmentContext,
        plain: bytes,
    ) -> None:
        known = get_grant(provider.node.view(), plain)
        assert known is not None and greedy.node.network is not None
        grant_id = await _submit(honest, "grant.request", known.request, "request")
        await _submit(provider, "grant.approve", GrantApprove(grant_id, 1), "another approval")
        line = await greedy.node.network.get_rpc_client(
            provider.node.identity.node_id, timeout_s=30
        )
        line._writer.transport.pause_reading()  # type: ignore[attr-defined]
        wanted = DataRequest(plain, PURPOSE, "case", {"all": True}, None, "greedy")
        asking = [
            asyncio.ensure_future(greedy.consumer.exchange(wanted, timeout_s=60))
            for _ in range(2 * SLOTS)
        ]
        async for _ in provider.node.events.heights(-1, certified=True):
            known = get_grant(provider.node.view(), plain)
            if known is not None and known.exchanges == SLOTS // 2:
                break
        one = DataRequest(
            grant_id, PURPOSE, "case", {"where": {"id_number": "SYN-0001"}}, None, "app"
        )
        for _ in range(3):
            with closing(await honest.consumer.exchange(one, timeout_s=30)) as received:
                assert received.read_chunk().rows == (("SYN-0001", "Ada Example", True),)
        assert 0 < provider.provider.in_flight <= SLOTS // 2, "those that nobody reads"
        line._writer.transport.resume_reading()  # type: ignore[attr-defined]
        for found in await asyncio.gather(*asking, return_exceptions=True):
            if isinstance(found, DataResponse):
                found.close()
            else:
                assert isinstance(found, ExchangeRefused) and found.code == "busy"

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(
                    run_node(load_config(tmp_path / name / "node.toml"))
                )
                for name in NAMES
            ]
            plain = bytes.fromhex(await _set_up_sample_grant(services[:2], modes=TABLE_MODES))
            await scenario(*services, plain)

    port = free_ports(4)[0]
    settings = (Setting("release-window-ms", LONG_WINDOW_MS),)
    create_nodes(
        tmp_path, NAMES, f"127.0.0.1:{port}", settings=settings, resident_number=RESIDENT_NUMBER
    )
    insert_residents(tmp_path, rows=1_500, name_bytes=4_000)
    set_limits(tmp_path, exchanges_in_flight_max=SLOTS, source_timeout_ms=60_000)
    event_loop.run(play())


@contextmanager
def stall_reads(*, named_min: int = 0) -> Iterator[None]:
    """Stall the reads of queries that name at least this many persons."""
    fetch, go_on = QueryAdapter.fetch, threading.Event()

    def stalled(adapter: QueryAdapter, result: Any) -> int:
        if len(adapter.named) >= named_min:
            go_on.wait()
        return fetch(adapter, result)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(QueryAdapter, "fetch", stalled)
        try:
            yield
        finally:
            go_on.set()


def get_source(pair: Pair) -> Source:
    source = pair.provider.sources.for_dataset("residents")
    assert source is not None
    return source


def test_data_subject_lookup_is_not_blocked_by_long_application_queries(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        get_source(pair).concurrency_max = SLOTS
        with stall_reads(named_min=LOOKUP_SUBJECTS_MAX + 1):
            lists = [asyncio.ensure_future(pair.exchange(LONG_LIST)) for _ in range(2 * SLOTS)]
            await wait_until_reading(pair, SLOTS - 1)
            with closing(await pair.exchange(ONE)) as received:
                assert received.read_chunk().rows
        for received in await asyncio.gather(*lists):
            received.close()

    run(tmp_path, scenario)


def test_abandoned_read_keeps_its_slot_until_its_thread_ends(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        get_source(pair).concurrency_max = 1
        with stall_reads():
            assert await pair.refused(ONE) == "source-timeout"
            assert await pair.refused(ONE, timeout_s=2) == "source-overloaded"
        assert pair.provider.node.metrics.source_errors.labels("residents")._value.get() == 1
        (await pair.exchange(ONE)).close()
        assert len(pair.receipts()) == 2, "the request that was shed has none"

    run(tmp_path, scenario, prepare=lambda folder: set_limits(folder, source_timeout_ms=500))


def test_queued_request_is_dropped_when_its_caller_leaves_and_may_be_sent_again(
    tmp_path: Path,
) -> None:
    async def scenario(pair: Pair) -> None:
        provider, sender = pair.provider.provider, pair.consumer.node.identity.node_id
        signed = pair.consumer.consumer._fetcher.sign(pair.build_request())
        queued = pair.provider.node.metrics.source_queue_length.labels("residents")
        get_source(pair).concurrency_max = 1
        with stall_reads():
            first = asyncio.ensure_future(pair.exchange(ONE))
            await wait_until_reading(pair)
            second = asyncio.ensure_future(anext(provider.serve(sender, signed)))
            while not queued.collect()[0].samples[0].value:
                await asyncio.sleep(0)
            second.cancel()
            while provider.in_flight > 1:
                await asyncio.sleep(0)
        (await first).close()
        assert len(pair.receipts()) == 1
        await anext(provider.serve(sender, signed))
        assert len(pair.receipts()) == 2

    run(tmp_path, scenario)
