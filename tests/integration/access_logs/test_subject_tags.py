"""Subject tags between real nodes: dishonest providers, and key sharing within a department."""

import asyncio
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from support import event_loop
from support.cluster import Cluster
from support.grant_harness import Harness, Row
from support.grant_harness import run as run_with_harness
from support.grants import grant_seen_by, request_grant
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, run

from contracts.exchanges import group_tags, list_tags, subjects_root
from contracts.grants import get_grant, get_subject_tag_key
from contracts.subjects import get_proven_tag, subject_tag
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange import subject_tags
from node.gateway.exchange.provider.subject_collector import SubjectCollector
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.documents import search_term
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.replication.peers.rpc import RpcError
from node.replication.runtime import department_rpc

pytestmark = pytest.mark.slow

ADA, EVE = "SYN-0001", "SYN-0002"


async def lose_tag_key(vault: Vault, public_key: bytes) -> None:
    """Remove a tag key from a vault, as if it had been restored from an older backup."""
    (scope,) = vault._storage.scoped.locate(search_term("tag-key", public_key))
    await vault._storage.writer.write(
        {vault._storage.scoped.store_key(scope, "tag-key", public_key): None}
    )
    assert vault.subjects.get_tag_key(public_key) is None


@pytest.mark.parametrize("people", [[EVE], [], [ADA, EVE]])
def test_consumer_rejects_response_whose_receipt_tags_other_subjects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, people: list[str]
) -> None:
    async def scenario(pair: Pair) -> None:
        def lying(collector: SubjectCollector, rows: Iterable[Any]) -> Iterable[Any]:
            collector.subjects.update(dict.fromkeys(people, collector.subjects.pop(ADA)))
            return rows

        monkeypatch.setattr(SubjectCollector, "collect", lying)
        assert await pair.refused({"id_number": ADA}) == "receipt-mismatch"
        monkeypatch.undo()
        (await pair.exchange({"id_number": ADA})).close()

    run(tmp_path, scenario)


def test_consumer_rejects_search_whose_receipt_states_a_lookup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        search = {"name": "Nobody"}
        (await pair.exchange(search)).close()
        assert grant_seen_by(pair.provider, pair.grant_id).searches == 1
        monkeypatch.setattr(
            "node.gateway.exchange.provider.query_adapter.classify_query", lambda _: "lookup"
        )
        assert await pair.refused(search) == "receipt-mismatch"

    run(tmp_path, scenario)


def test_data_dependent_refusal_is_tagged_with_queried_subjects(tmp_path: Path) -> None:
    """Two rows exceed the limit, so the refusal reveals that both people are registered."""

    def one_row_at_most(folder: Path) -> None:
        with (folder / "registry" / "node.toml").open("a") as file:
            file.write("\n[limits]\nresult_rows_max = 1\n")

    async def scenario(pair: Pair) -> None:
        assert await pair.refused({"id_number": {"in": [ADA, EVE]}}) == "query-refused"
        await pair.wait_for_void()
        [receipt] = pair.receipts()
        opened = pair.provider.vault.entries.get(receipt.exchange_id)
        assert isinstance(opened, ProviderEntry)
        key = await pair.provider.provider.tag_keys.get_or_create(
            grant_seen_by(pair.provider, pair.grant_id)
        )
        tags = {subject_tag(key.prover, pair.grant_id, each) for each in (ADA, EVE)}
        assert set(list_tags(opened.subjects)) == tags

    run(tmp_path, scenario, prepare=one_row_at_most)


def test_consumer_can_prove_subjects_of_receipt_if_provider_cannot(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        received = await pair.exchange({"id_number": ADA})
        received.close()
        kept = pair.consumer.vault.entries.get(received.exchange_id)
        key = get_subject_tag_key(pair.consumer.node.view(), pair.grant_id, 1)
        assert isinstance(kept, ConsumerEntry) and key is not None
        assert kept.subjects is not None and kept.subjects.blinding is not None
        tag = get_proven_tag(key, pair.grant_id, ADA, kept.subjects.proofs)
        assert tag is not None
        [receipt] = pair.receipts()
        of = (pair.consumer.node.ledger_id, kept.subjects.blinding, group_tags({tag: kept.fields}))
        root = subjects_root(*of, count=receipt.subjects)
        assert root == receipt.subjects_root

    run(tmp_path, scenario)


def test_provider_cannot_bypass_tags_for_data_it_delivers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        row = Row("", dataset="archive")
        grant_id = await harness.create_grant(row)
        sources = harness.provider.provider._builder._sources
        source = sources.for_dataset("residents")
        monkeypatch.setattr(sources, "for_dataset", lambda _: source)
        monkeypatch.setattr(
            "node.gateway.exchange.provider.authorizer.find_request_refusal", lambda *_, **__: None
        )
        assert await harness.ask(row, grant_id) == "receipt-mismatch"

    run_with_harness(tmp_path, scenario)


def test_lost_key_publicly_starts_new_epoch(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider
        (await pair.exchange({"id_number": ADA})).close()
        first = await provider.provider.tag_keys.get_or_create(
            grant_seen_by(provider, pair.grant_id)
        )
        await lose_tag_key(provider.vault, first.prover.public_key)
        (await pair.exchange({"id_number": ADA})).close()
        assert grant_seen_by(provider, pair.grant_id).subjects_epoch == 1, "memory still had it"
        provider.provider.tag_keys.clear_cache()
        (await pair.exchange({"id_number": ADA})).close()
        second = await provider.provider.tag_keys.get_or_create(
            grant_seen_by(provider, pair.grant_id)
        )
        assert (first.epoch, second.epoch) == (1, 2)
        assert first.prover.public_key != second.prover.public_key

    run(tmp_path, scenario)


def test_all_nodes_of_department_share_tag_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The nodes start concurrently; then one is sent the key, one fetches it, and one is down."""
    titles = {"desk": "Desk", "registry": "Registry", "registry-2": "its second node"}
    cluster = Cluster(tmp_path, titles)
    bootstrap_cluster(cluster, second_nodes={"registry-2": "registry"})

    async def scenario(stack: AsyncExitStack) -> None:
        folders = [cluster[name].folder for name in titles]
        desk, one = [
            await stack.enter_async_context(run_node(load_config(folder / "node.toml")))
            for folder in folders[:2]
        ]
        async with run_node(load_config(folders[2] / "node.toml")) as other:
            grant_id = await request_grant((one, desk))
            async for _ in other.node.events.heights(-1, certified=True):
                if get_grant(other.node.view(), grant_id) is not None:
                    break
            keys = [each.provider.tag_keys for each in (one, other)]
            known = grant_seen_by(one, grant_id)
            both = await asyncio.gather(*(each.get_or_create(known) for each in keys))
            public_key = both[0].prover.public_key
            assert {(each.epoch, each.prover.public_key) for each in both} == {(1, public_key)}
            await lose_tag_key(one.vault, public_key)
            keys[0].clear_cache()
            known = grant_seen_by(one, grant_id)
            again = await keys[0].get_or_create(known)
            assert again.prover.public_key == public_key and one.vault.subjects.get_tag_key(
                public_key
            )
            await lose_tag_key(one.vault, public_key)
            keys[0].clear_cache()
            # a node that does not serve this hosted department
            with monkeypatch.context() as hosted:
                for module in (subject_tags, department_rpc):
                    hosted.setattr(module, "method_name_at", lambda *_: "tag-key/registry")
                second = await keys[0].get_or_create(known)
            assert second.epoch == 2
            await lose_tag_key(one.vault, second.prover.public_key)
            keys[0].clear_cache()
        with pytest.raises(RpcError, match="tag-key-unavailable"):  # a second replacement
            await keys[0].get_or_create(known)
        assert grant_seen_by(one, grant_id).subjects_epoch == 2

    async def play() -> None:
        async with asyncio.timeout(100), AsyncExitStack() as stack:
            await scenario(stack)

    event_loop.run(play())


def test_tag_keys_are_not_shared_with_other_departments(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        (await pair.exchange({"id_number": ADA})).close()
        network = pair.consumer.node.network
        assert network is not None
        provider = pair.provider.node.identity.node_id
        with pytest.raises(RpcError, match="only nodes of the same department"):
            await anext(network.call(provider, "tag-key", b"", timeout_s=10.0))

    run(tmp_path, scenario)
