"""What a node does with requests while it has no CPU time for another exchange."""

from pathlib import Path
from unittest.mock import patch

import pytest
from support.api_caller import Caller
from support.node_pair import PURPOSE, Pair, run

from integration.exchanges.large_results import ONE
from node.gateway.exchange import admission
from node.gateway.exchange.consumer.release_fetcher import ReleaseFetcher
from node.gateway.exchange.provider.authorizer import RequestAuthorizer
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def without_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "TICK_S", 600)


async def saturate(department: DepartmentContext) -> None:
    """Take all slots, which must be free, and make each seem to be held for minutes."""
    controller = department.shared.admission
    for _ in range(admission.SLOTS_MIN):
        assert await controller.acquire("flood", due_s=0) is not None
    controller._queue._hold_times.append(600)


@pytest.mark.parametrize(
    ("party", "signer", "method", "ending"),
    [
        ("consumer", ReleaseFetcher, "sign", "withdraw"),
        ("provider", RequestAuthorizer, "authenticate", "revoke"),
    ],
)
def test_only_exchanges_are_shed_before_any_signature_or_receipt(
    tmp_path: Path, party: str, signer: type, method: str, ending: str
) -> None:
    async def scenario(pair: Pair) -> None:
        department, grant_id = getattr(pair, party), pair.grant_id.hex()
        (await pair.exchange(ONE)).close()
        await saturate(department)
        caller = Caller(pair.consumer, "steward")
        body = {"grant_id": grant_id, "purpose": PURPOSE, "case": "A-1", "query": {"where": ONE}}
        with patch.object(signer, method) as signature:
            for query in ("", "?timeout_ms=9000", "?dry_run=false"):
                response = await caller.send("POST", f"/v1/exchanges{query}", json=body)
                assert (response.status_code, response.json()["code"]) == (503, "node-overloaded")
                assert response.headers["Retry-After"] == "1"
                assert "not-executed" in response.headers["Concordat-Error-Class"]
        signature.assert_not_called()
        registry = department.node.metrics.registry
        assert registry.get_sample_value("concordat_exchanges_shed_total") == 3
        assert pair.consumer.consumer.in_flight == pair.provider.provider.in_flight == 0

        assert (await caller.send("POST", "/v1/exchanges?dry_run=true", json=body)).is_success
        steward = Caller(department, "steward")
        assert await steward.status("/healthz") == await steward.status("/readyz") == 200
        path = f"/v1/grants/{grant_id}/{ending}"
        assert (await steward.send("POST", path, json={"reason": "flooding"})).is_success
        assert len(pair.receipts()) == 1

    run(tmp_path, scenario)
