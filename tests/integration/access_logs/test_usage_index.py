"""The usage index between real nodes: a provider publishes it and another member recounts it."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from threading import get_ident
from typing import Any

import pytest
from support import event_loop
from support.cluster import Cluster
from support.grants import grant_seen_by, request_grant
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, run
from support.residents import ADA, EVE
from support.usage_indexes import (
    EVERY_SECOND,
    collect_openings,
    exchange_about,
    publish_index,
    wait_for_recount,
)

from audit.proofs.verify import check_proof
from contracts.exchanges import Receipt, group_tags, subjects_root
from contracts.grants import Grant, get_grant
from contracts.periods import period_of
from contracts.subjects import subject_tag
from contracts.usage_index_proofs import OpenedTags
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.vault.entries import ProviderEntry
from node.privacy.usage_index import builder, indexer
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.tree import (
    ReceiptBatch,
    get_index_entry,
    has_staged,
    iter_pending_batches,
    stage_batch,
)
from node.replication.peers.rpc import PeerUnavailable, ResponsePart, RpcError

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def disable_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each node poll only at startup. Tests trigger further polls explicitly."""
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)


def omit_first_exchange(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the provider's indexing thread, but not the recounter's, leave out one exchange."""
    provider_thread = pair.provider.usage_indexer._builder._executor.submit(get_ident).result()

    def iter_batches(*arguments: Any, **options: Any) -> Iterator[ReceiptBatch]:
        hidden = pair.receipts()[0] if get_ident() == provider_thread else None
        for batch in iter_pending_batches(*arguments, **options):
            kept = [each for each in batch.receipts if each.receipt != hidden]
            yield replace(batch, receipts=kept)

    monkeypatch.setattr(builder, "iter_pending_batches", iter_batches)


def test_recount_confirms_correct_index(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_about(pair, ADA)
        await publish_index(pair)
        known = await wait_for_recount(pair)
        assert (known.confirmed, known.differing) == (("service-desk",), ())
        assert known.index.unopened == 0
        key = await pair.provider.provider.tag_keys.get_or_create(
            grant_seen_by(pair.provider, pair.grant_id)
        )
        tag = subject_tag(key.prover, pair.grant_id, ADA)
        with pair.provider.usage_indexer.publisher.open_published(known.index.period) as own:
            assert get_index_entry(own.get, pair.grant_id + tag).accesses.count == 1
        assert not pair.consumer.node.alarms.get_details("usage-index-mismatch")

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_recount_leaves_threads_for_serving_requests(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))  # of both nodes
        await exchange_about(pair, ADA)
        await publish_index(pair)
        assert (await wait_for_recount(pair)).confirmed == ("service-desk",)

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.timeout(60)
def test_shutdown_does_not_wait_for_throttled_indexer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        loop, begun = asyncio.get_running_loop(), asyncio.Event()

        def noted(*found: Any) -> dict[bytes, bytes]:
            monkeypatch.setattr(builder, "THROTTLE_STEP_S", 0)
            monkeypatch.setattr(builder, "THROTTLE_FACTOR", 1_000_000_000)
            loop.call_soon_threadsafe(begun.set)
            return stage_batch(*found)

        monkeypatch.setattr(builder, "stage_batch", noted)
        publishing = asyncio.create_task(publish_index(pair))
        await begun.wait()
        publishing.cancel()

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_recount_exposes_provider_that_omits_access(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        omit_first_exchange(pair, monkeypatch)
        await exchange_about(pair, ADA)
        await exchange_about(pair, ADA)
        await publish_index(pair)
        known = await wait_for_recount(pair)
        assert (known.confirmed, known.differing) == ((), ("service-desk",))
        [alarm] = pair.consumer.node.alarms.get_details("usage-index-mismatch")
        assert "registry's usage index" in alarm and "omits an access" in alarm
        proof = Path(alarm.rpartition("The proof is ")[2]).read_bytes()
        proved = check_proof(proof, pair.consumer.node.genesis)
        assert proved.facts["provider"] == "registry"
        assert proved.facts["exchange_id"] == pair.receipts()[0].exchange_id.hex()

        consumer = pair.consumer
        consumer.node.alarms.clear("usage-index-mismatch", about=f"registry-{known.index.period}")
        consumer.usage_indexer._stores.close()
        folder = consumer.usage_indexer._stores.directory
        begun_again = UsageIndexer(
            node=consumer.node,
            author=consumer.signer,
            vault=consumer.vault,
            tag_keys=consumer.provider.tag_keys,
            directory=folder,
        )
        await begun_again.poll()
        assert consumer.node.alarms.get_details("usage-index-mismatch") == [alarm], (
            "a new start forgets nothing"
        )

        begun_again.remove_expired_stores()
        assert [*folder.glob("registry-*.json")]
        monkeypatch.setattr(Grant, "expired_until_ms", known.index.until_ms)
        begun_again.remove_expired_stores()
        assert not [*folder.glob("registry-*")], "the proof expires with its receipt"
        begun_again.close()

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_endless_provider_response_is_cut_off_by_recount_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    honest, asked_for = UsageIndexer.serve_tags, asyncio.Event()

    async def endless(
        self: UsageIndexer, sender: bytes, body: bytes
    ) -> AsyncIterator[ResponsePart]:
        del self, sender, body
        asked_for.set()
        while True:
            yield b"\x91"
            await asyncio.sleep(0.01)

    async def served(self: UsageIndexer, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        async for part in (honest if asked_for.is_set() else endless)(self, sender, body):
            yield part

    monkeypatch.setattr(builder, "RPC_BUDGET_S", 0.2)
    monkeypatch.setattr(UsageIndexer, "serve_tags", served)

    async def scenario(pair: Pair) -> None:
        await exchange_about(pair, ADA)
        await publish_index(pair)
        while not asked_for.is_set():
            await exchange_about(pair, EVE)
            await pair.consumer.usage_indexer.poll()
        known = await wait_for_recount(pair)
        assert (known.confirmed, known.differing) == (("service-desk",), ())

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_node_stops_during_endless_provider_response(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked_for = asyncio.Event()

    async def endless(
        self: UsageIndexer, sender: bytes, body: bytes
    ) -> AsyncIterator[ResponsePart]:
        del self, sender, body
        while True:
            asked_for.set()
            yield b"\x91"
            await asyncio.sleep(0.01)

    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 0.1)
    monkeypatch.setattr(builder, "RPC_BUDGET_S", 3_600.0)
    monkeypatch.setattr(UsageIndexer, "serve_tags", endless)

    async def scenario(pair: Pair) -> None:
        await exchange_about(pair, ADA)
        while not asked_for.is_set():
            await exchange_about(pair, EVE)

    run(tmp_path, scenario, settings=EVERY_SECOND)


def receipt_about(ledger_id: bytes, exchange_id: bytes, opened: OpenedTags) -> Receipt:
    """Build a receipt for the subjects with these tags."""
    root = subjects_root(ledger_id, opened.blinding, opened.groups, count=10)
    return Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root)


def test_only_nodes_of_same_department_can_open_each_others_receipts(
    tmp_path: Path,
) -> None:
    """A consumer may reuse one id for exchanges at two nodes; only one matches a given receipt.

    While one node is down, indexing waits, because a receipt would otherwise appear to be lost.
    """
    titles = {"desk": "Desk", "registry": "Registry", "registry-2": "its second node"}
    cluster = Cluster(tmp_path, titles)
    bootstrap_cluster(cluster, second_nodes={"registry-2": "registry"})
    configs = [load_config(cluster[name].folder / "node.toml") for name in titles]
    exchange_id, unknown = bytes([1] * 32), bytes([2] * 32)
    first, second = (
        OpenedTags(bytes([each] * 32), group_tags({bytes([each] * 32): ()})) for each in (3, 4)
    )

    async def play() -> None:
        async with asyncio.timeout(100), run_node(configs[0]) as desk, run_node(configs[1]) as one:
            async with run_node(configs[2]) as other:
                grant_id = await request_grant((one, desk))
                async for _ in other.node.events.heights(-1, certified=True):
                    if get_grant(other.node.view(), grant_id) is not None:
                        break
                period = period_of(one.node.view(), one.node.clock.now_ms())
                for department, opened in ((one, first), (other, second)):
                    about_tags = (opened.groups, opened.blinding, 1)
                    kept = ProviderEntry(grant_id, bytes(32), bytes(32), b"{}", (), *about_tags)
                    await department.vault.entries.put(exchange_id, kept, period=period)
                ledger_id = one.node.genesis.ledger_id
                receipts = [
                    receipt_about(ledger_id, *each)
                    for each in ((exchange_id, first), (exchange_id, second), (unknown, first))
                ]
                assert await collect_openings(one, period, receipts) == [first, second, None]
                with pytest.raises(RpcError, match="not-the-recounter"):
                    await collect_openings(desk, period, receipts)
            with pytest.raises(PeerUnavailable):
                await collect_openings(one, period, receipts)
            in_bulk = [Receipt(*4 * [unknown], 10, 10_000, 0, bytes(32))]
            found = await collect_openings(one, period, in_bulk)
            assert found == [None], "no node could open it, so none is asked"

    event_loop.run(play())


def test_readers_do_not_see_a_store_with_staged_accesses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its root is still the published one, but its progress would hide the staged accesses."""

    async def scenario(pair: Pair) -> None:
        index, usage = (await publish_index(pair)).index, pair.provider.usage_indexer
        monkeypatch.setattr(builder, "TIME_SLICE_S", 0)
        await exchange_about(pair, ADA)
        while await usage.poll() is None:
            await exchange_about(pair, ADA)
        with usage._stores.open(usage._stores.list_ids("registry")[0]) as store:
            assert has_staged(store.get)
        with usage.publisher.open_searchable(index.period) as published:
            assert not has_staged(published.get)

    run(tmp_path, scenario, settings=EVERY_SECOND)
