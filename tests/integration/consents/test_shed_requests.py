"""A shed request gets no receipt, so its outcome must not depend on a person's consent."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support import id_tokens
from support.consents import BY_CONSENT
from support.node_pair import Pair, create_grant, pass_proposal, run
from support.residents import ADA

from contracts.membership import AddIssuer
from node.privacy.consent.lookup import ConsentLookup


def test_request_is_shed_before_consents_are_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_active = AsyncMock(return_value=None)
    monkeypatch.setattr(ConsentLookup, "find_active", find_active)

    async def scenario(pair: Pair) -> None:
        await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
        pair.grant_id = await create_grant(pair, **BY_CONSENT)
        assert await pair.refused({"id_number": ADA}) == "consent-required"
        find_active.assert_awaited_once()
        source = pair.provider.sources.for_dataset("residents")
        assert source is not None
        async with AsyncExitStack() as slots, asyncio.timeout(30):
            for _ in range(source.concurrency_max):
                slot = pair.provider.shared.bulkheads.slot(
                    "residents",
                    concurrency_max=source.concurrency_max,
                    consumer="tax",
                    workload="short",
                    timeout_s=60,
                )
                await slots.enter_async_context(slot)
            assert await pair.refused({"id_number": ADA}, timeout_s=3) == "source-overloaded"
        find_active.assert_awaited_once()

    run(tmp_path, scenario)
