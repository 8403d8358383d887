"""Searches and the Inbox read again only what has changed, and never show what is outdated."""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.api_caller import Caller
from support.console_client import ConsoleClient, console_session
from support.node_pair import Pair, catch_up, create_grant, run

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantDecision
from ledger.codec import encode
from node.admin.dev import _submit
from node.replication.storage.ledger_view import LedgerView
from node.web.console.views import grants

COUNT = 6


def count_calls(monkeypatch: pytest.MonkeyPatch, method: str) -> Callable[[], int]:
    """Return a function that counts the calls of a method of `LedgerView` since its last use."""
    calls, original = [], getattr(LedgerView, method)

    def counting(*arguments: Any) -> Any:
        calls.append(None)
        return original(*arguments)

    def take() -> int:
        count = len(calls)
        calls.clear()
        return count

    monkeypatch.setattr(LedgerView, method, counting)
    return take


async def publish(pair: Pair, name: str, title: str, kind: str = "dataset.publish") -> None:
    field = Field("code", "text", "", title=title, translations=(("zh-Hans", f"编号{title}"),))
    document = encode(Description(name.title(), "", (field,), None))
    offer = DatasetOffer(name, "internal", "conditional", True, delivery="external")
    await _submit(pair.provider, kind, offer, None, document=document)
    await catch_up(pair)


async def add_grants(pair: Pair) -> list[str]:
    """Publish `COUNT` datasets, and approve a grant on each."""

    async def add(number: int) -> str:
        await publish(pair, f"set-{number}", "Harbour")
        terms = {"dataset": f"set-{number}", "fields": ("code",), "modes": ("search",)}
        return (await create_grant(pair, description=f"Ferry {number}", **terms)).hex()

    grant_ids = await asyncio.gather(*map(add, range(COUNT)))
    await catch_up(pair)
    return grant_ids


async def find_grants(visit: ConsoleClient, query: str) -> list[str]:
    """Return the grants on all pages of a search."""
    found, following = [], [None, f"?scope=all&{query}"]
    while following:
        page = (await visit(f"/console/grants{following[1]}".replace("&amp;", "&"))).text
        found += re.findall('href="/console/requests/([0-9a-f]{64})"', page)
        following = re.search('rel="next" href="([^"]+)"', page)
    return found


async def check_datasets(pair: Pair, visit: ConsoleClient, count_reads: Callable[[], int]) -> None:
    async def find(word: str, **restrictions: Any) -> list[str]:
        page = await Caller(pair.consumer, "app", **restrictions).get(f"/v1/datasets?search={word}")
        return [item["name"] for item in page["items"]]

    assert len(await find("harb")) == len(await find("编号")) == COUNT
    assert await find("harbour", datasets=("registry/set-2",)) == ["set-2"]
    count_reads()
    assert await find("absent") == await find("arbour") == []
    assert "set-0" not in (await visit("/console/catalogue?q=absent")).text
    assert count_reads() == 0
    await publish(pair, "set-0", "Airport", "dataset.change")
    assert await find("airport") == ["set-0"]
    assert "set-0" not in await find("harbour")
    assert count_reads() == 1


async def check_grants(
    pair: Pair, visit: ConsoleClient, grant_ids: list[str], count_reads: Callable[[], int]
) -> None:
    while len(await find_grants(visit, "q=ferry")) < COUNT:  # the list's order is counted later
        await asyncio.sleep(0.1)
    count_reads()
    assert await find_grants(visit, "q=absent") == await find_grants(visit, "q=编号") == []
    assert count_reads() == 0
    await publish(pair, "set-1", "Tramway", "dataset.change")
    assert await find_grants(visit, "q=absent") == []
    assert count_reads() == 1
    assert await find_grants(visit, "q=TRAM+ferry") == [grant_ids[1]]
    assert grant_ids[1] not in await find_grants(visit, "q=harbour")
    assert await find_grants(visit, "q=编号tram&lang=zh-Hans") == [grant_ids[1]]


async def check_inbox(
    pair: Pair, visit: ConsoleClient, grant_id: str, count_histories: Callable[[], int]
) -> None:
    await visit("/console/inbox")
    count_histories()
    assert "Overuse" not in (await visit("/console/inbox")).text
    assert count_histories() == 0
    decision = GrantDecision(bytes.fromhex(grant_id), "Overuse")
    await _submit(pair.provider, "grant.suspend", decision, None)
    await catch_up(pair)
    assert "Overuse" in (await visit("/console/inbox")).text
    assert await find_grants(visit, "q=overuse") == [grant_id]
    await _submit(pair.provider, "grant.resume", replace(decision, reason="Settled"), None)
    await catch_up(pair)
    assert "Settled" in (await visit("/console/inbox")).text


def test_repeated_searches_read_only_what_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        grant_ids = await add_grants(pair)
        count_reads = count_calls(monkeypatch, "read_description")
        async with console_session(pair.consumer, "steward") as visit:
            await check_datasets(pair, visit, count_reads)
            await check_inbox(pair, visit, grant_ids[2], count_calls(monkeypatch, "listed_records"))
            await check_grants(pair, visit, grant_ids, count_reads)
            everything = await find_grants(visit, "q=e")
            for name, value in (("SEARCHED_MAX", 3), ("PAGE_SIZE", 2), ("_FIRST_BATCH_SIZE", 2)):
                monkeypatch.setattr(grants, name, value)
                assert await find_grants(visit, "q=e") == everything

    run(tmp_path, scenario)
