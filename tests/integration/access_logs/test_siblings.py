"""Any node of a provider may serve a lookup, and each of them can account for it afterwards."""

import asyncio
from pathlib import Path

import pytest
from support import id_tokens
from support.api_caller import Caller
from support.console_client import console_session
from support.grants import grant_seen_by
from support.node_pair import create_grant, exchange_for_case
from support.residents import ADA, BEN
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings, run
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, add_block, get_index

from contracts.grants import Grant, get_subject_tag_key
from ledger.genesis import Setting
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault.subjects import TagKey

pytestmark = pytest.mark.slow


async def look_up(nodes: Siblings, person: str = ADA, case: str = "case") -> None:
    await exchange_for_case(nodes.pair(DESK), person, case=case)


async def build_index(nodes: Siblings, name: str) -> None:
    """Wait until a node can prove an index that covers all lookups so far."""
    provider, since_ms = nodes[name], nodes[DESK].node.ledger_clock.now_ms()
    while (
        (state := get_index(provider)) is None
        or state.index.until_ms <= since_ms
        or provider.usage_indexer.publisher.list_missing()
    ):
        await add_block(nodes[DESK])
        await provider.usage_indexer.poll()


def get_epoch(nodes: Siblings) -> int:
    return grant_seen_by(nodes[DESK], nodes.grant_id).subjects_epoch


async def fetch_no_keys(*_: object) -> bool:
    return False


def test_my_data_has_the_case_of_a_lookup_that_a_stopped_sibling_served(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await enable_portal(nodes.pair(FIRST))
        await look_up(nodes, case="at the first")
        await nodes.start(SECOND)
        await nodes[SECOND].usage_indexer.unindexed.poll()  # copies the key and the tags
        await nodes.stop(FIRST)
        await look_up(nodes, case="at the second")
        assert get_epoch(nodes) == 1

        await build_index(nodes, SECOND)
        log = await fetch_access_log(nodes.pair(SECOND), id_tokens.token(ADA))
        assert [entry.case for entry in log.entries] == ["at the second", "at the first"]

    run(tmp_path, scenario, *EVERY_SECOND)


def test_officer_finds_unindexed_lookups_of_a_sibling_or_is_told_of_the_gap(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await look_up(nodes)
        await nodes.start(SECOND)
        history = nodes[SECOND].access_logs.history
        found = await history.find([ADA])
        assert len(found.accesses) == 1 and found.is_exhaustive

        await nodes.stop(SECOND)
        await look_up(nodes)
        await nodes.stop(FIRST)
        with nodes.frozen(FIRST):
            await nodes.start(SECOND)
            await look_up(nodes)
            found = await nodes[SECOND].access_logs.history.find([ADA])
        assert len(found.accesses) == 2 and found.unsearched == {nodes.grant_id}

        await nodes.start(FIRST)
        for name in (FIRST, SECOND):
            found = await nodes[name].access_logs.history.find([ADA])
            assert len(found.accesses) == 3 and found.is_exhaustive

    run(tmp_path, scenario, Setting("rules", 1))  # or a sealed copy would close the gap


def test_lookup_starts_one_new_epoch_while_the_node_with_the_key_is_down(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await look_up(nodes)
        await nodes.stop(FIRST)
        with nodes.frozen(FIRST):
            await nodes.start(SECOND)
            await look_up(nodes)
            found = await nodes[SECOND].access_logs.history.find([ADA])
        assert get_epoch(nodes) == 2
        assert len(found.accesses) == 1 and found.unsearched and not found.unopened

        await nodes.stop(SECOND)
        await nodes.start(FIRST)
        with pytest.raises(ExchangeRefused):
            await look_up(nodes)
        assert get_epoch(nodes) == 2

        await nodes.start(SECOND)
        for name in (FIRST, SECOND):
            await nodes[name].usage_indexer.unindexed.poll()
            for epoch in (1, 2):
                key = get_subject_tag_key(nodes[DESK].node.view(), nodes.grant_id, epoch)
                assert key is not None and nodes[name].vault.subjects.get_tag_key(key)
            found = await nodes[name].access_logs.history.find([ADA])
            assert len(found.accesses) == 2 and found.is_exhaustive

    run(tmp_path, scenario)


def test_my_data_states_the_gap_of_an_unavailable_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TagKeys, "fetch_missing", fetch_no_keys)

    async def scenario(nodes: Siblings) -> None:
        await enable_portal(nodes.pair(FIRST))
        await look_up(nodes, case="under the first key")
        await nodes.start(SECOND)
        await nodes[SECOND].usage_indexer.unindexed.poll()
        await nodes.stop(FIRST)
        await look_up(nodes, case="under the second key")
        await build_index(nodes, SECOND)
        log = await fetch_access_log(nodes.pair(SECOND), id_tokens.token(ADA))
        assert [entry.case for entry in log.entries] == ["under the second key"]
        [missing] = [each.missing for each in log.providers if each.department == FIRST]
        assert missing is not None and missing.code == "log-incomplete"

    run(tmp_path, scenario, *EVERY_SECOND)


def test_siblings_agree_on_the_first_key_of_grants_that_they_use_at_once(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        for _ in range(3):
            grant_id = await create_grant(nodes.pair(FIRST))
            await nodes[SECOND].node.certified_barrier(timeout_s=10)
            grant = grant_seen_by(nodes[SECOND], grant_id)
            keys = await asyncio.gather(
                *(nodes[name].provider.tag_keys.get_or_create(grant) for name in (FIRST, SECOND))
            )
            assert len({key.prover.public_key for key in keys}) == 1 and keys[0].epoch == 1
        grant_id, pair = await create_grant(nodes.pair(FIRST)), nodes.pair(FIRST)
        await asyncio.gather(
            *(exchange_for_case(pair, BEN, case="first", by=grant_id) for _ in range(8))
        )

    run(tmp_path, scenario)


def test_lookup_is_repeated_if_a_sibling_replaces_the_key_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        get_or_create = TagKeys.get_or_create

        async def get_replaced_key(keys: TagKeys, grant: Grant) -> TagKey:
            monkeypatch.undo()
            key = await get_or_create(keys, grant)
            [sibling] = {nodes[name].provider.tag_keys for name in (FIRST, SECOND)} - {keys}
            await sibling._start_epoch(grant.grant_id, key.epoch + 1, key.period)
            return key

        monkeypatch.setattr(TagKeys, "get_or_create", get_replaced_key)
        await look_up(nodes)
        grant = grant_seen_by(nodes[DESK], nodes.grant_id)
        assert (grant.subjects_epoch, grant.exchanges, grant.denied) == (2, 1, 0)

    run(tmp_path, scenario)


def test_results_that_cover_one_node_say_so(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await look_up(nodes)
        await nodes.start(SECOND)
        openings = await Caller(nodes[SECOND], "auditor").send("GET", "/v1/openings?reason=audit")
        assert openings.text == ""
        assert openings.headers["Concordat-Other-Nodes"] == nodes[FIRST].node.identity.node_id.hex()

        page = await Caller(nodes[DESK], "auditor").get("/v1/exchanges?case=case&reason=audit")
        assert len(page["items"]) == len(page["other_nodes"]) == 1
        async with console_session(nodes[DESK], "auditor") as visit:
            result = await visit("/console/exchange", search="unknown", reason="audit")
        assert "covers only the exchanges that this node requested" in result.text
        assert "No exchanges of your department" not in result.text

    run(tmp_path, scenario)
