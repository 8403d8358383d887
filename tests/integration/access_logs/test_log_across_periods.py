"""Real nodes live through more periods than the retention, with all their background tasks.

In each period, a person's verified access log is compared with what the test did.
"""

import asyncio
import time
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from typing import NamedTuple

import pytest
from structlog.testing import capture_logs
from support import id_tokens
from support.grants import grant_seen_by
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA, EVE
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import add_block

from audit.proofs.verify import check_proof
from contracts.catalogue import ACCESS_LOG_DATASET, DatasetOffer
from contracts.grants import GrantDecision
from contracts.retention import list_unconfirmed_custodians
from ledger.genesis import Setting
from node.admin import dev
from node.privacy.usage_index import indexer
from node.system.lookup_rate_limiter import LookupRateLimiter
from node.web.handlers.problems import Problem

PERIOD_MS, MARGIN_MS = 4_000, 1_000
SETTINGS = (Setting("index-interval-ms", 1_000), Setting("retention-period-ms", PERIOD_MS))

SHORT, LONG, ROUNDS = 1, 3, 7
"""The two retentions and the length of the test, in periods."""


def get_period() -> int:
    return time.time_ns() // 1_000_000 // PERIOD_MS


@dataclass(eq=False)
class Terms:
    """What the test agreed for a grant. All numbers are periods, and include the margin."""

    grant_id: bytes
    retention: int
    disclosed_from: int = 0
    is_held: bool = False


class Lookup(NamedTuple):
    """A lookup of Ada. Its receipt is in the period in which it started or in which it ended."""

    terms: Terms
    record_id: str
    started: int
    ended: int

    def is_visible(self, period: int) -> bool:
        terms = self.terms
        expiry = max(self.started + 1, terms.disclosed_from) + terms.retention
        return terms.disclosed_from <= period < (inf if terms.is_held else expiry)


async def look_up(pair: Pair, terms: Terms) -> Lookup:
    started = get_period()
    case = f"{terms.grant_id.hex()[:16]}-{started}"
    await exchange_for_case(pair, ADA, case=case, by=terms.grant_id)
    ended = get_period()
    await exchange_for_case(pair, EVE, case="somebody else", by=terms.grant_id)
    [(_, entry)] = pair.consumer.vault.entries.find_requests("case", case)
    assert entry.receipt_record is not None
    return Lookup(terms, entry.receipt_record.hex(), started, ended)


async def tick(pair: Pair) -> None:
    """Let time pass on the ledger, which has no blocks without records."""
    await asyncio.sleep(0.2)
    await add_block(pair.consumer)


async def read_page(pair: Pair, period: int) -> list[str]:
    """Wait until a period's log is proven complete or has expired, and return its record ids."""
    while True:
        try:
            page = await fetch_access_log(pair, id_tokens.token(ADA), period=period)
        except Problem as problem:
            if problem.kind != "not-found":
                raise
            return []
        if page.proof is not None:
            facts = check_proof(page.proof.encode(), pair.consumer.node.genesis).facts
            assert not any(each["differing"] or each["unopened"] for each in facts["providers"])
            if facts["is_complete"] or not facts["providers"]:
                assert all(each["time_ms"] // PERIOD_MS == period for each in facts["accesses"])
                accesses = (x for x in facts["accesses"] if x["dataset"] != ACCESS_LOG_DATASET)
                return [record for access in accesses for record in access["records"]]
        await tick(pair)


async def check_log(pair: Pair, lookups: list[Lookup]) -> None:
    """Assert that the log lacks no lookup and shows none early. Wait until none is overdue."""
    periods = {period for each in lookups for period in range(each.started, each.ended + 1)}
    while True:
        before = get_period()
        await tick(pair)
        shown = [record for period in periods for record in await read_page(pair, period)]
        after = get_period()
        expected = {x.record_id for x in lookups if x.is_visible(before) and x.is_visible(after)}
        disclosed = {x.record_id for x in lookups if x.terms.disclosed_from <= after}
        assert expected <= set(shown) <= disclosed
        if sorted(shown) == sorted(expected):
            return


def add_second_source(folder: Path) -> None:
    with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.archive]\nkind = "sql"\ndataset = "archive"\n'
            'url = "sqlite:///residents.db"\ntable = "residents"\n'
        )


@pytest.mark.slow
def test_verified_log_equals_what_happened_in_every_period(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def set_retention(periods: int) -> None:
        offer = partial(DatasetOffer, retention_ms=periods * PERIOD_MS - MARGIN_MS)
        monkeypatch.setattr(dev, "DatasetOffer", offer)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        set_retention(LONG)
        archive = await dev._set_up_sample_grant([pair.provider, pair.consumer], dataset="archive")
        held = Terms(await create_grant(pair), SHORT, is_held=True)
        hold = GrantDecision(held.grant_id, "a lawsuit")
        await dev._submit(pair.provider, "retention.hold", hold, None)
        end = get_period() + 4
        deferred = await create_grant(
            pair, disclosure="deferred", deferred_until_ms=end * PERIOD_MS - MARGIN_MS
        )
        grants = [
            Terms(pair.grant_id, SHORT),
            Terms(bytes.fromhex(archive), LONG),
            Terms(deferred, SHORT, disclosed_from=end),
            held,
        ]
        await catch_up(pair)

        lookups: list[Lookup] = []
        for number in range(ROUNDS):
            if number == ROUNDS - 1:
                held.is_held = False
                await dev._submit(pair.provider, "retention.release", hold, None)
            added = [await look_up(pair, terms) for terms in grants]
            await check_log(pair, lookups)
            lookups += added
            while get_period() <= added[-1].ended:
                await tick(pair)
        await check_log(pair, lookups)

        for terms in grants:
            grant = grant_seen_by(pair.provider, terms.grant_id)
            assert grant.expiry is not None
            while list_unconfirmed_custodians(pair.provider.node.view(), grant):
                await tick(pair)

    set_retention(SHORT)
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 0.1)
    monkeypatch.setattr(LookupRateLimiter, "acquire", lambda *_, **__: 0)
    options = {"prepare": add_second_source, "others": ("tax-office",), "timeout_s": 240}
    with capture_logs() as lines:
        run(tmp_path, scenario, settings=SETTINGS, **options)
    assert "differs from the published one" not in repr(lines), "no index was rebuilt needlessly"
