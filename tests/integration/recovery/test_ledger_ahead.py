"""Sharing continues after all clocks were a day ahead, and what cannot work says why."""

import time
from pathlib import Path

import pytest
from support import id_tokens
from support.api_caller import Caller
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA
from support.subject_portal import enable_portal, fetch_access_log

from audit.proofs.verify import check_proof
from contracts.calendars import DAY_MS
from contracts.limits import Limits, Rate
from contracts.periods import get_provider_periods
from ledger.timestamps import format_time
from node.gateway.exchange.errors import ExchangeRefused

pytestmark = pytest.mark.slow


async def jump_and_return(pair: Pair) -> bytes:
    """Create a grant and a usage index while all clocks are a day ahead. Return the grant's id."""
    time_ns = time.time_ns
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: time_ns() + DAY_MS * 1_000_000)
        grant_id = await create_grant(pair)
        view = pair.provider.node.view
        while not get_provider_periods(view(), "registry").periods[0].indexed_until_ms:
            await pair.provider.usage_indexer.poll()
            await catch_up(pair)
    return grant_id


async def check_rate_limit_names_the_cause(pair: Pair) -> None:
    grant_id = await create_grant(pair, limits=Limits(rate=Rate(1, 60_000)), applications=("app",))
    await catch_up(pair)
    await exchange_for_case(pair, ADA, case="the first", by=grant_id)
    body = {"grant_id": grant_id.hex(), "purpose": PURPOSE, "query": {"where": {"id_number": ADA}}}
    application = Caller(pair.consumer, "app", application="app")
    response = await application.send("POST", "/v1/exchanges", json=body | {"case": "the second"})
    problem = response.json()
    assert problem["code"] == "rate-exceeded"
    until = format_time(pair.provider.node.tip().time_ms)
    assert f"ahead of this node's clock and stands still until {until}" in problem["detail"]


async def check_access_log_is_incomplete(pair: Pair) -> None:
    log = await fetch_access_log(pair, id_tokens.token(ADA))
    assert [entry.case for entry in log.entries] == ["before the jump"]
    [provider] = log.providers
    assert provider.missing is not None and provider.missing.code == "ledger-ahead"
    assert log.proof is not None
    assert not check_proof(log.proof.encode(), pair.consumer.node.genesis).facts["is_whole"]


def test_sharing_continues_while_ledger_time_is_ahead(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="before the jump")
        later_ms = pair.provider.node.clock.now_ms() + DAY_MS // 2
        scheduled = [await create_grant(pair, valid_from_ms=later_ms)]
        usable = [pair.grant_id, await jump_and_return(pair), await create_grant(pair)]
        scheduled.append(await create_grant(pair, valid_from_ms=later_ms))
        await catch_up(pair)

        for grant_id in usable:
            await exchange_for_case(pair, ADA, case="after the jump", by=grant_id)
        for grant_id in scheduled:
            with pytest.raises(ExchangeRefused, match="grant-not-started"):
                await exchange_for_case(pair, ADA, case="too early", by=grant_id)
        found = await pair.provider.access_logs.history.find([ADA])
        assert {each.grant_id for each in found.accesses} == set(usable)
        await check_rate_limit_names_the_cause(pair)
        await check_access_log_is_incomplete(pair)

    run(tmp_path, scenario)
