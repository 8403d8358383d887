"""The overview, the usage API and the council's report all count what really happened."""

import asyncio
import csv
import io
import time
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import httpx2
import pytest
from support import id_tokens
from support.consents import BY_CONSENT
from support.mirrors import create_mirror
from support.node_pair import PURPOSE, Pair, create_grant, run
from support.pair_servers import bearer, serve_node
from support.residents import ADA, BEN
from support.subject_portal import enable_portal, fetch_access_log, get_portal_grant
from support.usage_indexes import EVERY_SECOND, get_index
from support.write_load import wait_for

from audit.mirror import Mirror
from audit.report.content import fetch_totals
from audit.sql.queries import NAMED_QUERIES
from common.statistics.anomalies import DENIED_MIN
from common.statistics.metrics import compute_figures
from common.statistics.usage_stats import ALL_TIME
from contracts.exchanges import Denial
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider import denials
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.sources.base import SourceNotReached
from node.privacy.oidc import issuer_keys
from system.browser.helpers import chromium, expect, needs_browser, open_session

pytestmark = pytest.mark.slow

OUTCOMES = ("served", "denied", "failed")
COLUMNS = ("Requests served", "Denied", "Reported failures")


async def make_requests(pair: Pair) -> Counter[str]:
    """Make requests of every kind, and return how many had each outcome."""
    consumer, outcomes = pair.consumer.consumer, Counter[str]()

    async def send(query: dict[str, Any], grant_id: bytes = pair.grant_id) -> None:
        request = DataRequest(grant_id, PURPOSE, "case", query, ("name",), "tester")
        try:
            if "format" in query:
                (await consumer.export(request)).close()
            else:
                (await consumer.exchange(request, timeout_s=30.0)).close()
            outcomes["served"] += 1
        except ExchangeRefused as error:
            outcomes[error.code] += 1

    lookups_only = await create_grant(pair, modes=("lookup",))
    by_consent = await create_grant(pair, **BY_CONSENT)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(QueryAdapter, "fetch", Mock(side_effect=SourceNotReached("it is down")))
        await send({"where": {"id_number": ADA}})
    while not pair.items("exchange.denials"):
        await asyncio.sleep(0.05)
    for person in (ADA, BEN):
        await send({"where": {"id_number": person}})
    while get_index(pair.provider) is None:  # My data needs an index, which needs new blocks
        await send({"where": {"id_number": BEN}})
        await pair.provider.usage_indexer.poll()
    await send({"where": {"name": "Ada Example"}})
    await send({"all": True, "format": "csv"})
    await send({"where": {"name": "Ada Example"}}, lookups_only)
    for _ in range(DENIED_MIN):
        await send({"where": {"id_number": ADA}}, by_consent)
    return outcomes


def count_denials(pair: Pair) -> int:
    return sum(item.count for item in pair.items("exchange.denials") if isinstance(item, Denial))


def check_api(api: httpx2.Client, expected: Counter[str], height: int) -> None:
    wait_for(lambda: api.get("/v1/usage/summary").json().get("height", 0) >= height, "the counts")
    for period in ({}, {"from_ms": time.time_ns() // 10**6 - 3_600_000}):  # by day, and by minute
        grants = api.get("/v1/usage/summary", params=period).json()["grants"]
        assert {each["dataset"] for each in grants} == {"registry/residents"}
        for items in (grants, api.get("/v1/usage/timeseries", params=period).json()):
            counts = [each["counts"] for each in items]
            assert {name: sum(each[name] for each in counts) for name in OUTCOMES} == expected
            assert sum(each["exchanges"] - each["voided"] for each in counts) == expected["served"]


def check_pages(url: str, token: str, expected: Counter[str]) -> None:
    with chromium() as browser:
        page = open_session(browser, url, token).new_page()
        for path in ("", "/departments/registry", "/datasets/registry/residents"):
            page.goto(f"/console/overview{path}")
            served, failed, *_ = page.locator("#key-figures .value b").all_inner_texts()
            assert int(served) == expected["served"], path
            assert int(failed) == expected["failed"], path
            expect(page.locator("#status .normal")).to_be_visible()
        for path, table in (("overview", "over-time"), ("access-log", "access-log")):
            text = page.request.get(f"/console/{path}?download={table}").body().decode("utf-8-sig")
            rows = list(csv.DictReader(io.StringIO(text)))
            totals = [sum(int(row[name]) for row in rows) for name in COLUMNS]
            assert totals == [expected[name] for name in OUTCOMES], path
        page.goto("/console/access-log")
        expect(page.locator("main")).not_to_contain_text("Failing")
        page.goto("/console/alerts")
        expect(page.locator("main")).not_to_contain_text("was denied")


def check_report(mirror_path: Path, expected: Counter[str]) -> None:
    period = dict(zip(("from_ms", "to_ms"), ALL_TIME, strict=True))
    with Mirror.open(mirror_path) as mirror:
        figures = compute_figures(fetch_totals(mirror, period))
        *_, total = mirror.database.query(NAMED_QUERIES["totals"].sql, period).rows
    assert figures["served"].value == expected["served"]
    assert figures["failed"].value == expected["failed"]
    assert dict(zip(OUTCOMES, total[2:5], strict=True)) == expected


def test_overview_api_and_report_agree_with_what_happened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    needs_browser()
    monkeypatch.setattr(issuer_keys, "fetch_keys", AsyncMock(return_value=id_tokens.public_keys()))
    monkeypatch.setattr(denials, "FAILURE_INTERVAL_S", 0.1)

    def check_all(pair: Pair, url: str, expected: Counter[str]) -> None:
        tokens, height = pair.provider.tokens, pair.provider.node.events.certified_height
        token = tokens.add(name="ann", role="auditor", expires_at_ms=2**50)
        genesis = tmp_path / "registry" / "genesis.json"
        check_report(create_mirror(url, genesis, tmp_path / "mirror", token=token), expected)
        with httpx2.Client(base_url=url, headers=bearer(token), trust_env=False, timeout=60) as api:
            check_api(api, expected, height)
        check_pages(url, token, expected)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        outcomes = await make_requests(pair)
        refusals = {"mode-not-granted": 1, "consent-required": DENIED_MIN}
        assert outcomes == {"served": outcomes["served"], "source-unavailable": 1, **refusals}
        for person in (ADA, BEN):
            await fetch_access_log(pair, id_tokens.token(person))
        assert get_portal_grant(pair).exchanges >= 2
        expected = Counter(served=outcomes["served"], denied=sum(refusals.values()), failed=1)
        while count_denials(pair) <= expected["denied"] or len(pair.voids()) < DENIED_MIN:
            await asyncio.sleep(0.05)
        events = pair.provider.node.events
        await anext(events.heights(events.height - 1, certified=True))
        async with serve_node(pair) as port:
            await asyncio.to_thread(check_all, pair, f"http://127.0.0.1:{port}", expected)

    run(tmp_path, scenario, settings=EVERY_SECOND, timeout_s=300)
