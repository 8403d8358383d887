"""A browser shows the exchanges that a lost disk interrupted, and does not call them a gap."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from support import id_tokens
from support.pair_servers import serve
from support.residents import ADA, BEN
from support.restorable_pair import REGISTRY, RestorablePair
from support.subject_portal import Browsers
from system.browser.helpers import chromium, expect, needs_browser

from node.gateway.exchange.consumer.acknowledger import Acknowledger
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.privacy.usage_index.indexer import UsageIndexer

pytestmark = pytest.mark.slow


def test_interrupted_exchange_is_shown_and_the_log_is_not_incomplete(tmp_path, monkeypatch):
    needs_browser()
    for component in (UsageIndexer, CopyDepositor):
        monkeypatch.setattr(component, "run", AsyncMock(return_value=None))

    def visit(url):
        with chromium() as browser:
            page = browser.new_page()
            page.goto(f"{url}/my-data/sign-in/callback")
            expect(page.locator("#limited")).to_be_visible(timeout=30_000)
            expect(page.locator("[data-interrupted]")).to_contain_text("1 request by")
            expect(page.locator("#incomplete")).to_be_hidden()

    async def scenario(city):
        await city.look_up(ADA)
        with monkeypatch.context() as patch:  # as if the release had never arrived
            patch.setattr(CopyDepositor, "deposit", AsyncMock(return_value=None))
            patch.setattr(Acknowledger, "acknowledge", lambda *_: None)
            await city.look_up(BEN)
        await city.lose_vault(REGISTRY)
        assert await city.publish_index() == 1
        Browsers(city.pair, monkeypatch).token = id_tokens.token(ADA)
        async with serve(city.pair, "") as http:
            await asyncio.to_thread(visit, str(http.base_url))

    RestorablePair(tmp_path).run(scenario)
