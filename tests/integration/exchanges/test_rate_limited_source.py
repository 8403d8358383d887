"""An API that limits its rate gets one request per provider node, and the application waits."""

from pathlib import Path

import pytest
from support.json_api import Call, Reply, json_api
from support.sibling_cluster import FIRST, SECOND, Siblings, run

from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.sources.base import SourceRegistry
from node.web.handlers.problems import refusal_problem

pytestmark = pytest.mark.slow

ANNA, SAMPLE = "SYN-0001", "SYN-9999"


def test_429_of_a_probe_or_a_read_reaches_the_application_as_503(tmp_path: Path) -> None:
    limited = {ANNA, SAMPLE}

    def respond(call: Call) -> Reply:
        if call.path.rpartition("/")[2] in limited:
            return Reply({}, 429, {"Retry-After": "2"})
        return Reply({"id_number": SAMPLE, "name": "Test", "born": None, "registered": True})

    async def assert_rate_limited(siblings: Siblings, *, receipts: int) -> None:
        for name in (FIRST, SECOND):
            source = api.create_source("/{id_number}", single=True, sample={"id_number": SAMPLE})
            siblings[name].sources.replace_all(SourceRegistry({"residents": source})).close()
        api.calls.clear()
        pair = siblings.pair(FIRST)
        with pytest.raises(ExchangeRefused) as refused:
            await pair.exchange({"id_number": ANNA})
        assert refused.value.code == "source-rate-limited"
        response = refusal_problem(refused.value).response()
        assert (response.status_code, response.headers["Retry-After"]) == (503, "2")
        assert sum(call.path.rpartition("/")[2] in limited for call in api.calls) == 2
        assert await pair.provider.node.certified_barrier(timeout_s=10)
        assert len(pair.receipts()) == receipts

    async def scenario(siblings: Siblings) -> None:
        await siblings.start(SECOND)
        await assert_rate_limited(siblings, receipts=0)
        limited.remove(SAMPLE)
        await assert_rate_limited(siblings, receipts=2)

    with json_api() as api:
        api.respond = respond
        run(tmp_path, scenario)
