"""`/verify/labels.json` tells only what the holder of an access log needs to read it."""

from pathlib import Path

import httpx2
import pytest
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA

from contracts.calendars import DAY_MS
from node.web.console.app import Console
from node.web.console.views.verify import LABELLED_GRANTS_MAX

pytestmark = pytest.mark.slow


def test_only_used_and_disclosed_grants_have_labels(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        until_ms = pair.provider.node.ledger_clock.now_ms() + DAY_MS
        deferred = await create_grant(pair, disclosure="deferred", deferred_until_ms=until_ms)
        used = await create_grant(pair, fields=("name",))
        unused = await create_grant(pair)
        for grant_id in (deferred, used):
            await exchange_for_case(pair, ADA, case="C-1", by=grant_id)
        await catch_up(pair)
        transport = httpx2.ASGITransport(Console(pair.consumer))
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:

            async def fetch(*ids: bytes) -> httpx2.Response:
                query = {"grants": ",".join(each.hex() for each in ids)}
                return await client.get("/verify/labels.json", params=query)

            [labels] = (await fetch(used, used)).json()
            assert [each["name"] for each in labels["fields"]] == ["id_number", "name"]
            assert (await fetch(deferred, unused, bytes(32))).json() == []
            for ids in ((), (used[:8],), (used,) * (LABELLED_GRANTS_MAX + 1)):
                assert (await fetch(*ids)).status_code == 422

    run(tmp_path, scenario)
