"""My data lists accesses before an index proves them, and nothing of deferred grants."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import AsyncMock

import pytest
from lxml import html
from msgspec.structs import replace
from support import id_tokens, sibling_cluster
from support.grants import grant_seen_by
from support.node_pair import Pair, create_grant, exchange_for_case, run
from support.residents import ADA, BEN, CLEO
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings
from support.subject_portal import TOKEN, Browsers, enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, add_block, publish_index

from contracts.calendars import DAY_MS
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import get_grant
from contracts.limits import Limits
from contracts.usage_index_proofs import PendingReceipt
from ledger.genesis import Setting
from node.admin.dev import _submit
from node.privacy.access_logs import recent_accesses
from node.privacy.usage_index.builder import IndexBuilder
from node.privacy.usage_index.indexer import UsageIndexer
from node.web.console import subject_sessions
from node.web.handlers import my_data
from node.web.handlers.schemas.my_data import AccessLogView


@pytest.fixture(autouse=True)
def index_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(UsageIndexer, "run", AsyncMock(return_value=None))


async def fetch(pair: Pair, person: str = ADA, **request: int) -> AccessLogView:
    return await fetch_access_log(pair, id_tokens.token(person), **request)


def list_cases(log: AccessLogView) -> tuple[list[str | None], list[str | None]]:
    """Return the cases of the recent and of the proven entries."""
    proven = [entry.case for entry in log.entries if entry.kind == "exchange"]
    return [entry.case for entry in log.recent.entries], proven


async def create_deferred_grant(pair: Pair, deferral_ms: int = DAY_MS) -> bytes:
    until_ms = pair.provider.node.ledger_clock.now_ms() + deferral_ms
    return await create_grant(pair, disclosure="deferred", deferred_until_ms=until_ms)


def test_lookup_is_listed_at_once_and_moves_to_the_proven_entries(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="first")
        await exchange_for_case(pair, BEN, case="another person")
        log = await fetch(pair)
        assert list_cases(log) == (["first"], [])
        assert log.cutoff_ms is None and not log.recent.missing
        assert list_cases(await fetch(pair, CLEO)) == ([], [])

        await publish_index(pair)
        await exchange_for_case(pair, ADA, case="second")
        assert list_cases(await fetch(pair)) == (["second"], ["first"])
        await publish_index(pair)
        assert list_cases(await fetch(pair)) == ([], ["second", "first"])

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.slow
def test_first_lookup_of_a_period_is_on_the_default_page(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="old")
        index = await publish_index(pair)
        while pair.provider.usage_indexer.settled_ms() < index.end_ms:
            await add_block(pair.provider)
        await exchange_for_case(pair, ADA, case="new")
        assert list_cases(await fetch(pair))[0] == ["new"]
        assert list_cases(await fetch(pair, period=index.index.period))[0] == []

    run(tmp_path, scenario, settings=(*EVERY_SECOND, Setting("retention-period-ms", 6_000)))


def test_folded_accesses_are_one_entry_in_both_apis(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        folded = await create_grant(pair, disclosure="folded")
        for _ in range(3):
            await exchange_for_case(pair, ADA, case="routine", by=folded)
        [entry] = (await fetch(pair)).recent.entries
        assert (entry.count, entry.case, entry.proven) == (3, None, False)

        id_token = id_tokens.token(ADA)
        subject = await my_data.authenticate_person(pair.consumer, id_token)
        person = my_data.SignedInPerson(TOKEN, id_token, subject)
        assert (await my_data.list_accesses(pair.consumer, person, 0, None)).entries == [entry]

    run(tmp_path, scenario)


def test_emergency_is_not_folded_into_ordinary_accesses(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        folded = await create_grant(pair, disclosure="folded", modes=("lookup",))
        grant = get_grant(pair.provider.node.view(), folded)
        assert grant is not None
        until_ms = grant.request.valid_from_ms + DAY_MS
        terms = replace(grant.request, limits=Limits(exchanges_max=9), valid_until_ms=until_ms)
        start = EmergencyStart(terms, "a flood")
        emergency = await _submit(pair.consumer, "emergency.start", start, None)
        await _submit(pair.provider, "emergency.confirm", EmergencyConfirm(emergency), None)
        for grant_id in (emergency, emergency, folded):
            await exchange_for_case(pair, ADA, case="routine", by=grant_id)
        entries = (await fetch(pair)).recent.entries
        assert [(each.grant_id, each.count) for each in entries] == [
            (folded.hex(), 1),
            (emergency.hex(), 2),
        ]

    run(tmp_path, scenario)


def test_only_disclosed_accesses_count_towards_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent_accesses, "RECENT_ACCESSES_MAX", 2)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for case in ("1", "2"):
            await exchange_for_case(pair, ADA, case=case)
        before = await fetch(pair)
        deferred = await create_deferred_grant(pair)
        for _ in range(3):
            await exchange_for_case(pair, ADA, case="secret", by=deferred)
        assert (await pair.provider.access_logs.history.find([ADA])).is_exhaustive
        after = await fetch(pair)
        assert after.model_dump(exclude={"proof"}) == before.model_dump(exclude={"proof"})
        assert not after.recent.has_more

        await exchange_for_case(pair, ADA, case="3")
        log = await fetch(pair)
        assert list_cases(log)[0] == ["3", "2"] and log.recent.has_more

    run(tmp_path, scenario)


def test_work_on_a_deferred_grant_delays_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        deferred = await create_deferred_grant(pair)
        blocked, released, original = Event(), Event(), IndexBuilder.open_receipts

        def block(*arguments: Any, **options: Any) -> Any:
            receipts: Sequence[PendingReceipt] = arguments[-1]
            if any(each.grant_id == deferred for each in receipts):
                blocked.set()
                released.wait()
            return original(*arguments, **options)

        monkeypatch.setattr(IndexBuilder, "open_receipts", block)
        await exchange_for_case(pair, ADA, case="secret", by=deferred)
        search = asyncio.create_task(pair.provider.access_logs.history.find([ADA]))
        try:
            assert await asyncio.to_thread(blocked.wait, 30)
            await exchange_for_case(pair, ADA, case="open")
            log = await fetch(pair)
        finally:
            released.set()
            await search
        assert list_cases(log)[0] == ["open"] and not log.recent.missing

    run(tmp_path, scenario)


@pytest.mark.slow
def test_access_is_listed_once_its_deferral_has_ended(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        deferred = await create_deferred_grant(pair, 3_000)
        end_ms = grant_seen_by(pair.provider, deferred).disclosed_from_ms
        await exchange_for_case(pair, ADA, case="during", by=deferred)
        await pair.provider.usage_indexer.unindexed.poll()
        while pair.provider.usage_indexer.settled_ms() < end_ms:
            await add_block(pair.provider)
        await exchange_for_case(pair, ADA, case="after", by=deferred)
        assert list_cases(await fetch(pair)) == (["after", "during"], [])

    run(tmp_path, scenario, settings=(*EVERY_SECOND, Setting("retention-period-ms", 6_000)))


@pytest.mark.slow
def test_stopped_sibling_is_reported_unless_it_served_only_deferred_grants(tmp_path: Path) -> None:
    async def look_up_and_switch(nodes: Siblings, case: str, grant_id: bytes) -> AccessLogView:
        await nodes.stop(SECOND)
        await exchange_for_case(nodes.pair(DESK), ADA, case=case, by=grant_id)
        await nodes.stop(FIRST)
        await nodes.start(SECOND)
        log = await fetch(nodes.pair(SECOND))
        await nodes.start(FIRST)
        return log

    async def scenario(nodes: Siblings) -> None:
        await enable_portal(nodes.pair(FIRST))
        deferred = await create_deferred_grant(nodes.pair(FIRST))
        await exchange_for_case(nodes.pair(DESK), ADA, case="copied")
        await nodes.start(SECOND)
        await nodes[SECOND].usage_indexer.unindexed.poll()

        log = await look_up_and_switch(nodes, "secret", deferred)
        assert list_cases(log)[0] == ["copied"] and log.recent.missing == []
        log = await look_up_and_switch(nodes, "missed", nodes.grant_id)
        assert list_cases(log)[0] == ["copied"] and log.recent.missing == [FIRST]
        log = await fetch(nodes.pair(SECOND))
        assert list_cases(log)[0] == ["missed", "copied"] and log.recent.missing == []

    sibling_cluster.run(tmp_path, scenario, Setting("rules", 1))  # without sealed copies


@pytest.mark.slow
def test_portal_drops_what_is_proven_or_contradicts_the_ledger(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="proven")
        await publish_index(pair)
        await exchange_for_case(pair, ADA, case="recent")
        await exchange_for_case(pair, ADA, case="secret", by=await create_deferred_grant(pair))
        claimed = []
        for found in (await pair.provider.access_logs.history.find([ADA])).accesses:
            real = recent_accesses.RecentAccess(
                found.grant_id, found.access_id, found.time_ms, found.terms, is_named=True
            )
            claimed += [real, real, replace(real, time_ms=real.time_ms + 1)]
            claimed += [replace(real, grant_id=bytes(32)), replace(real, access=bytes(34))]
        response = recent_accesses.RecentAccesses(tuple(claimed), is_whole=True)
        monkeypatch.setattr(recent_accesses.RecentAccessFinder, "find", lambda *_, **__: response)
        assert list_cases(await fetch(pair)) == (["recent"], ["proven"])

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.slow
def test_reloaded_page_has_the_lookup_marked_as_not_yet_proven(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject_sessions, "REFRESH_AFTER_MS", 0)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            assert 'class="accesses"' not in (await browser.get("/my-data")).text
            await exchange_for_case(pair, ADA, case="RA-17")
            page = html.fromstring((await browser.get("/my-data")).text)
            assert "Not yet proven" in page.find_class("accesses")[0].text_content()
            assert not page.xpath("//*[@data-receipts or @id='no-accesses']")
            [link] = page.xpath("//*[@class='accesses']//a/@href")
            details = (await browser.get(link)).text
            assert "RA-17" in details and "Not yet proven" in details

            limiter = pair.consumer.access_logs.service.portal_rate_limiter
            monkeypatch.setattr(limiter, "acquire", lambda *_: 1)
            assert link in html.fromstring((await browser.get("/my-data")).text).xpath("//@href")

    run(tmp_path, scenario)
