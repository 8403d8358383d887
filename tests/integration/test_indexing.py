"""Indexes of uses between real nodes: one publishes, and the other one counts again."""

import asyncio
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from demo.cluster import Cluster
from support import event_loop
from support.in_process_cluster import found_here

from audit.proofs.check import check_proof
from audit.usage_index import OpenedTags, due, extended, result, uses_of
from contracts.exchanges import Receipt, subjects_root
from contracts.grants import get_grant
from contracts.subjects import subject_tag
from contracts.usage_index import IndexState, get_latest_index
from integration.test_gateway import Pair, run
from integration.test_subject_tags import asked_for, known_to
from ledger.genesis import Setting
from node.config import load_config
from node.exchange.vault import ProviderEntry
from node.peers.rpc import Part, PeerUnavailable, RpcError
from node.privacy import usage_index
from node.privacy.usage_index import UsageIndexer
from node.server.wiring import run_node
from node.tasks.department import Department

ADA, EVE = "SYN-0001", "SYN-0002"
EVERY_SECOND = (Setting("index-interval-ms", 1_000),)


@pytest.fixture(autouse=True)
def only_when_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node looks once as it begins. The tests say when it looks again."""
    monkeypatch.setattr(usage_index, "POLL_INTERVAL_S", 3_600.0)


def index_of(department: Department) -> IndexState | None:
    """The provider's newest index, as a node has it."""
    return get_latest_index(department.node.view(), "registry")


async def asked(pair: Pair, person: str) -> None:
    """An exchange about a person. It makes further blocks."""
    (await pair.exchange({"id_number": person})).close()


async def published(pair: Pair) -> IndexState:
    """The provider's first index of all exchanges until now."""
    since_ms = pair.provider.node.ledger_clock.now_ms()
    while (known := index_of(pair.provider)) is None or known.index.until_ms <= since_ms:
        await asked(pair, EVE)
        await pair.provider.usage_indexer.poll()
    return known


async def counted(pair: Pair) -> IndexState:
    """The provider's newest index, once the other department has counted it."""
    while (known := index_of(pair.consumer)) is None or not known.confirmed + known.differing:
        await asked(pair, EVE)
        await pair.consumer.usage_indexer.poll()
    return known


def hiding(
    provider: UsageIndexer, hidden: Callable[[], bytes]
) -> Callable[[str, int], tuple[bytes, int]]:
    """A provider's way to make its index without one exchange."""

    def made(name: str, until_ms: int) -> tuple[bytes, int]:
        store, node = provider._open_store(name), provider._node
        for line in due(node.store.get, node.view(), store.get, provider=name, until_ms=until_ms):
            kept = [each for each in line.receipts if each[1].exchange_id != hidden()]
            shown = provider._collect_openings(
                name, line.ledger_id, [receipt for _, receipt in kept]
            )
            store.write(extended(store.get, replace(line, receipts=kept), shown))
        return result(store.get)

    return made


def test_another_department_counts_an_index_and_finds_the_same(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await asked(pair, ADA)
        await published(pair)
        known = await counted(pair)
        assert (known.confirmed, known.differing) == (("service-desk",), ())
        assert known.index.unopened == 0
        own = pair.provider.usage_indexer._open_store("registry")
        key = await pair.provider.provider.tag_keys.get_or_create(
            known_to(pair.provider, pair.grant_id)
        )
        tag = subject_tag(key.prover, pair.grant_id, ADA)
        assert uses_of(own.get, pair.grant_id + tag).accesses.count == 1
        assert not pair.consumer.node.alarms.of("usage-index-mismatch")

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_node_that_counts_leaves_threads_to_those_that_answer(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))  # of both nodes
        await asked(pair, ADA)
        await published(pair)
        assert (await counted(pair)).confirmed == ("service-desk",)

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
@pytest.mark.timeout(60)
def test_a_node_that_stops_waits_for_no_index_that_rests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        loop, begun = asyncio.get_running_loop(), asyncio.Event()

        def noted(*found: Any) -> dict[bytes, bytes]:
            loop.call_soon_threadsafe(begun.set)
            return extended(*found)

        monkeypatch.setattr(usage_index, "extended", noted)
        monkeypatch.setattr(usage_index, "THROTTLE_FACTOR", 1_000_000)
        publishing = asyncio.create_task(published(pair))
        await begun.wait()
        publishing.cancel()

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_a_provider_that_leaves_out_a_use_is_named_by_the_department_that_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.usage_indexer
        monkeypatch.setattr(
            provider, "_extend_index", hiding(provider, lambda: pair.receipts()[0].exchange_id)
        )
        await asked(pair, ADA)
        await asked(pair, ADA)
        await published(pair)
        known = await counted(pair)
        assert (known.confirmed, known.differing) == ((), ("service-desk",))
        [alarm] = pair.consumer.node.alarms.of("usage-index-mismatch")
        assert "registry's usage index" in alarm and "omits an access" in alarm
        proof = Path(alarm.rpartition("The proof is ")[2]).read_bytes()
        proved = check_proof(proof, pair.consumer.node.genesis)
        assert proved.facts["provider"] == "registry"
        assert proved.facts["exchange_id"] == pair.receipts()[0].exchange_id.hex()

        consumer = pair.consumer
        consumer.node.alarms.is_over("usage-index-mismatch", about="registry")
        folder = consumer.usage_indexer._directory
        begun_again = UsageIndexer(
            node=consumer.node, author=consumer.signer, vault=consumer.vault, directory=folder
        )
        await begun_again.poll()
        assert consumer.node.alarms.of("usage-index-mismatch") == [alarm], (
            "a new start forgets nothing"
        )

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_provider_that_never_ends_its_answer_keeps_a_look_for_a_short_time_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    honest, asked_for = UsageIndexer.serve_tags, asyncio.Event()

    async def endless(self: UsageIndexer, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        del self, sender, body
        asked_for.set()
        while True:
            yield b"\x91"
            await asyncio.sleep(0.01)

    async def served(self: UsageIndexer, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        async for part in (honest if asked_for.is_set() else endless)(self, sender, body):
            yield part

    monkeypatch.setattr(usage_index, "RECOUNT_BUDGET_S", 0.2)
    monkeypatch.setattr(UsageIndexer, "serve_tags", served)

    async def scene(pair: Pair) -> None:
        await asked(pair, ADA)
        await published(pair)
        while not asked_for.is_set():
            await asked(pair, EVE)
            await pair.consumer.usage_indexer.poll()
        known = await counted(pair)
        assert (known.confirmed, known.differing) == (("service-desk",), ())

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_a_node_stops_while_a_provider_never_ends_its_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked_for = asyncio.Event()

    async def endless(self: UsageIndexer, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        del self, sender, body
        while True:
            asked_for.set()
            yield b"\x91"
            await asyncio.sleep(0.01)

    monkeypatch.setattr(usage_index, "POLL_INTERVAL_S", 0.1)
    monkeypatch.setattr(usage_index, "RECOUNT_BUDGET_S", 3_600.0)
    monkeypatch.setattr(UsageIndexer, "serve_tags", endless)

    async def scene(pair: Pair) -> None:
        await asked(pair, ADA)
        while not asked_for.is_set():
            await asked(pair, EVE)

    run(tmp_path, scene, settings=EVERY_SECOND)


def about(ledger_id: bytes, exchange_id: bytes, opened: OpenedTags) -> Receipt:
    """A receipt about the persons with these tags."""
    root = subjects_root(ledger_id, opened.blinding, opened.tags, count=10)
    return Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root)


def test_the_nodes_of_a_department_open_each_others_receipts_and_nobody_else_may_ask(
    tmp_path: Path,
) -> None:
    """A consumer may give one id to two exchanges, at two of these nodes. Only one fits a receipt.

    While one of them is away, the index waits: a receipt would seem lost.
    """
    titles = {"desk": "Desk", "registry": "Registry", "registry-2": "its second node"}
    cluster = Cluster(tmp_path, titles)
    found_here(cluster, seconds={"registry-2": "registry"})
    configs = [load_config(cluster[name].folder / "node.toml") for name in titles]
    exchange_id, unknown = bytes([1] * 32), bytes([2] * 32)
    first, second = (OpenedTags(bytes([each] * 32), (bytes([each] * 32),)) for each in (3, 4))

    async def play() -> None:
        async with asyncio.timeout(100), run_node(configs[0]) as desk, run_node(configs[1]) as one:
            async with run_node(configs[2]) as other:
                grant_id = await asked_for((one, desk))
                async for _ in other.node.events.heights(-1, certified=True):
                    if get_grant(other.node.view(), grant_id) is not None:
                        break
                for department, opened in ((one, first), (other, second)):
                    about_tags = (opened.tags, opened.blinding, 1)
                    kept = ProviderEntry(grant_id, bytes(32), bytes(32), b"{}", (), *about_tags)
                    await department.vault.put_entry(exchange_id, kept)
                for each in (one, desk):
                    await each.usage_indexer.poll()
                ledger_id = one.node.genesis.ledger_id
                receipts = [
                    about(ledger_id, *each)
                    for each in ((exchange_id, first), (exchange_id, second), (unknown, first))
                ]
                asked_for_all = ("registry", ledger_id, receipts)
                found = await asyncio.to_thread(one.usage_indexer._collect_openings, *asked_for_all)
                assert found == [first, second, None]
                with pytest.raises(RpcError, match="not-the-recounter"):
                    await asyncio.to_thread(desk.usage_indexer._collect_openings, *asked_for_all)
            with pytest.raises(PeerUnavailable):
                await asyncio.to_thread(one.usage_indexer._collect_openings, *asked_for_all)
            in_bulk = [Receipt(*4 * [unknown], 10, 10_000, 0, bytes(32))]
            found = await asyncio.to_thread(
                one.usage_indexer._collect_openings, "registry", ledger_id, in_bulk
            )
            assert found == [None], "no node could open it, so none is asked"

    event_loop.run(play())
