"""Fairness at a provider: a slow or greedy consumer can exhaust only its own quota."""

import asyncio
import threading
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support import event_loop
from support.node_pair import PURPOSE, Pair, run
from support.ports import free_ports
from support.residents import insert_residents

from contracts.access_modes import TABLE_MODES
from contracts.grants import GrantApprove, get_grant
from integration.exchanges.large_results import LONG_WINDOW_MS, ONE, set_limits
from ledger.genesis import Setting
from node.admin.dev import _create_consortium, _set_up_sample_grant, _submit
from node.config import load_config
from node.exchange.consumer.client import DataRequest, DataResponse
from node.exchange.errors import ExchangeRefused
from node.exchange.provider.query_adapter import QueryAdapter
from node.exchange.provider.response_builder import SHORT_QUERY_SUBJECTS_MAX
from node.exchange.provider.source_pool import THREADS_MAX
from node.handlers.context import DepartmentContext
from node.server.wiring import run_node

pytestmark = pytest.mark.slow

LONG_LIST = {
    "id_number": {"in": [f"SYN-{number:04}" for number in range(SHORT_QUERY_SUBJECTS_MAX + 1)]}
}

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
    _create_consortium(tmp_path, NAMES, f"127.0.0.1:{port}", settings=settings)
    insert_residents(tmp_path, rows=1_500, name_bytes=4_000)
    set_limits(tmp_path, exchanges_in_flight_max=SLOTS, source_timeout_ms=60_000)
    event_loop.run(play())


@contextmanager
def stall_long_queries(provider: DepartmentContext) -> Iterator[None]:
    """Stall queries with long lists of subjects before they start at the provider."""
    preparer, go_on = provider.provider._builder, threading.Event()
    pack = preparer._run_job

    def late(*given: Any) -> Any:
        if len(given[2].adapter.named) > SHORT_QUERY_SUBJECTS_MAX:
            go_on.wait()
        return pack(*given)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(preparer, "_run_job", late)
        try:
            yield
        finally:
            go_on.set()


def test_data_subject_lookup_is_not_blocked_by_long_application_queries(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        with stall_long_queries(pair.provider):
            lists = [asyncio.ensure_future(pair.exchange(LONG_LIST)) for _ in range(THREADS_MAX)]
            while pair.provider.provider._builder._long_pool._consumers.used < THREADS_MAX // 2:
                await asyncio.sleep(0.01)
            with closing(await pair.exchange(ONE)) as received:
                assert received.read_chunk().rows
        for received in await asyncio.gather(*lists):
            received.close()

    run(tmp_path, scenario)


def test_queries_queued_behind_hanging_source_report_source_failure(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        read, go_on = QueryAdapter.fetch, threading.Event()
        errors = pair.provider.node.metrics.source_errors.labels("residents")

        def hanging(*given: Any) -> Any:
            go_on.wait()
            return read(*given)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(QueryAdapter, "fetch", hanging)
            try:
                codes = await asyncio.gather(*(pair.refused(ONE) for _ in range(THREADS_MAX)))
            finally:
                go_on.set()
        assert codes == ["source-timeout"] * THREADS_MAX
        assert errors._value.get() == THREADS_MAX
        (await pair.exchange(ONE)).close()
        with stall_long_queries(pair.provider):
            assert await pair.refused(LONG_LIST) == "busy", "the source has answered since"

    run(tmp_path, scenario, prepare=lambda folder: set_limits(folder, source_timeout_ms=500))


def test_query_that_starts_late_is_not_reported_as_source_failure(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        preparer, go_on = pair.provider.provider._builder, threading.Event()
        read = preparer._run_job

        def begun_late(*given: Any) -> Any:
            given[2].started_s = time.monotonic() + 60
            go_on.wait()
            return read(*given)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(preparer, "_run_job", begun_late)
            try:
                assert await pair.refused(ONE) == "busy"
            finally:
                go_on.set()

    run(tmp_path, scenario, prepare=lambda folder: set_limits(folder, source_timeout_ms=100))
