"""The search for all of a person's accesses, compared with a scan of the whole ledger."""

import asyncio
import os
import shutil
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import patch

import pytest
from support import event_loop
from support.aged_consortium import build_aged_consortium
from support.aged_history import ADA, BEN, PROVIDER, Plan, open_history
from support.cluster import Cluster
from support.grants import request_grant
from support.in_process_cluster import bootstrap_cluster

from contracts.calendars import DAY_MS
from contracts.external_exchanges import Report
from contracts.grants import GrantApprove
from contracts.state import receipts_list
from contracts.usage_index_proofs import iter_state_list
from ledger.codec import encode
from ledger.genesis import Setting
from ledger.store_keys import find_record
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.batcher import Batcher, CertifiedItem
from node.gateway.exchange.external_receipts import PreparedReceipt, resolve_access
from node.gateway.exchange.receipt_lookup import read_items
from node.privacy.usage_index import unindexed_accesses
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.tree import read_receipt
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def stop_background_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Publish no index, and update the table only on request, in batches that split lines."""

    async def do_nothing(_component: object) -> None:
        pass

    monkeypatch.setattr(UsageIndexer, "run", do_nothing)
    monkeypatch.setattr(unindexed_accesses.AccessTableUpdater, "run", do_nothing)
    monkeypatch.setattr(unindexed_accesses, "RECEIPTS_MAX", 3)


async def find(department: DepartmentContext, person: str) -> tuple[list[bytes], bool]:
    """Return the exchange ids of a person's accesses, and whether they are said to be all."""
    found = await department.access_logs.history.find([person])
    receipts = (read_receipt(department.node.store.get, x.access_id) for x in found.accesses)
    return sorted(receipt.exchange_id for receipt in receipts), found.is_exhaustive


def scan(nodes: Sequence[DepartmentContext], grants: Sequence[bytes], person: str) -> list[bytes]:
    """Return the id of each receipt whose query, in one of these vaults, names the person."""
    node, found = nodes[0].node, []
    for grant_id in grants:
        for line in iter_state_list(node.store.get, receipts_list(grant_id)):
            location = find_record(node.store.get, line[:32])
            assert location is not None
            kind, name = "exchange.receipts", nodes[0].name
            for _, item in read_items(node, location.leaf_index, kind=kind, department=name):
                entries = (each.vault.entries.get(item.exchange_id) for each in nodes)
                if any(entry and person.encode() in entry.query for entry in entries):
                    found.append(item.exchange_id)
    return sorted(found)


async def check_cancellation(provider: DepartmentContext) -> None:
    history, started, cancelled = provider.access_logs.history, Event(), Event()

    def block(*_: Any) -> None:
        started.set()
        cancelled.wait()

    with patch.object(history, "_search_period", side_effect=block) as search_period:
        search = asyncio.create_task(history.find([ADA]))
        await asyncio.to_thread(started.wait)
        search.cancel()
        cancelled.set()
        await asyncio.wait([search])
    assert search_period.call_count == 1


def test_search_covers_every_period_and_does_not_read_the_backlog(tmp_path: Path) -> None:
    """One grant is deferred throughout, and the latest index is two days late."""
    end_ms = Plan().end_ms - 2 * DAY_MS
    plan = Plan(quarters=3, retention_days=(1_096, 900), deferred_quarters=5, end_ms=end_ms)
    aged = build_aged_consortium(tmp_path, plan)
    history = aged.history
    grants = [*history.grants, history.deferred_grant]

    async def count_reads() -> tuple[int, int]:
        async with asyncio.timeout(60), run_node(aged.config(PROVIDER)) as provider:
            await provider.usage_indexer.unindexed.poll()
            expected = scan([provider], grants, ADA)
            assert expected == sorted(each.exchange_id for each in history.accesses[ADA])
            ledger, vault = provider.node.store, provider.vault._storage.scoped
            with (
                patch.object(ledger, "get", wraps=ledger.get) as ledger_get,
                patch.object(vault, "get", wraps=vault.get) as vault_get,
            ):
                assert await find(provider, ADA) == (expected, True)
            assert await find(provider, BEN) == (scan([provider], grants, BEN), True)
            for period in plan.periods[:-1]:
                response = await provider.access_logs.history.audit_subject(ADA, period)
                [access] = response.unindexed
                assert response.log and access.grant_id == history.deferred_grant.hex()
            await check_cancellation(provider)
            attachments = [x for x in ledger_get.call_args_list if x.args[0].startswith(b"a")]
            return len(attachments), vault_get.call_count

    with open_history(tmp_path, history) as writer:
        writer.add_lookups([(each, ADA) for each in 2 * grants])
    before = event_loop.run(count_reads())
    with open_history(tmp_path, history) as writer:
        writer.add_traffic(60, until_ms=end_ms + DAY_MS)
    assert event_loop.run(count_reads()) == before


async def catch_up(department: DepartmentContext) -> None:
    while not await department.node.certified_barrier(timeout_s=5.0):  # it may know no leader yet
        await asyncio.sleep(0.1)


async def prepare(
    department: DepartmentContext, grant_id: bytes, *persons: Sequence[str]
) -> list[PreparedReceipt]:
    """Store a vault entry for one external exchange about each group of persons."""
    await catch_up(department)
    preparer = department.provider.external_preparer
    grant, dataset = preparer.get_usable_grant(grant_id)
    exchanges = (
        Report(grant_id=grant_id.hex(), subjects=tuple(each), mode="lookup") for each in persons
    )
    view = department.node.view()
    accesses = [resolve_access(view, grant, dataset, each, os.urandom(32)) for each in exchanges]
    receipts = await preparer.prepare(grant, dataset, accesses)
    await department.vault.exchange_journal.begin([each.vault_entry for each in receipts])
    return receipts


async def record(department: DepartmentContext, receipts: Sequence[PreparedReceipt]) -> None:
    batcher = Batcher("exchange.receipts", node=department.node, author=department.signer)
    outcomes = [
        batcher.add(each.vault_entry.entry.grant_id, encode(each.receipt), terms=each.terms)
        for each in receipts
    ]
    for outcome in await asyncio.gather(*outcomes):
        assert isinstance(outcome, CertifiedItem)


def test_search_is_exhaustive_only_if_every_receipt_was_opened(tmp_path: Path) -> None:
    titles = {"desk": "Desk", "registry": "Registry", "registry-2": "its second node"}
    cluster = Cluster(tmp_path, titles)
    without_copies = [Setting("rules", 1)]
    bootstrap_cluster(
        cluster, without_copies, voters={"desk"}, second_nodes={"registry-2": "registry"}
    )
    configs = [load_config(cluster[name].folder / "node.toml") for name in titles]
    crowd = [ADA, *(f"SYN-{number:06}" for number in range(300))]

    async def scenario(stack: AsyncExitStack) -> None:
        desk, one = [await stack.enter_async_context(run_node(each)) for each in configs[:2]]
        grant_id = await request_grant((one, desk))
        await _submit(one, "grant.approve", GrantApprove(grant_id, 1), None)
        await prepare(one, grant_id, [ADA])  # its receipt never reaches the ledger
        async with run_node(configs[2]) as other:
            await record(other, await prepare(other, grant_id, [ADA], [BEN], crowd, [ADA]))
            interrupted = await prepare(other, grant_id, [ADA])
        await record(one, interrupted)  # its node has stopped before it learnt the outcome
        await record(one, await prepare(one, grant_id, [ADA], [BEN]))
        assert await find(one, ADA) == (scan([one], [grant_id], ADA), False)

        async with run_node(configs[2]) as other:
            await catch_up(other)
            expected = scan([one, other], [grant_id], ADA)
            assert len(expected) == 5
            while not (await find(one, ADA))[1]:  # until it has reconnected
                await asyncio.sleep(0.1)
            assert await find(one, ADA) == await find(other, ADA) == (expected, True)
            assert len((await find(one, crowd[-1]))[0]) == 1

        vault = configs[2].path(configs[2].node.spool) / "vault"
        shutil.rmtree(vault)
        vault.mkdir()
        async with run_node(configs[2]) as other:
            await catch_up(other)
            while (
                await other.access_logs.history.find([ADA])
            ).unsearched:  # until it has reconnected
                await asyncio.sleep(0.1)
            assert await find(other, ADA) == (expected, True), "the first node has copies"
            await record(other, await prepare(other, grant_id, [ADA]))

        await catch_up(one)  # the second node is lost for good, with the only opening
        found = await one.access_logs.history.find([ADA])
        assert (found.unsearched, found.unopened) == ({grant_id}, set())
        with patch("node.privacy.usage_index.builder.get_outage_wait_ms", return_value=0):
            found = await one.access_logs.history.find([ADA])
        assert (found.unsearched, found.unopened) == (set(), {grant_id})

    async def main() -> None:
        async with asyncio.timeout(100), AsyncExitStack() as stack:
            await scenario(stack)

    event_loop.run(main())
