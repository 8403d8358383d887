"""A consumer with a modified node cannot use one exchange ID for two exchanges."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support.node_pair import Pair, create_grant
from support.sibling_cluster import FIRST, SECOND, Siblings, run

from contracts.exchanges import ExchangeRequest
from contracts.external_exchanges import external_exchange_id
from node.gateway.exchange.provider import authorizer
from node.replication.peers.rpc import RpcError

pytestmark = pytest.mark.slow


async def send(pair: Pair, request: ExchangeRequest) -> str:
    """Send a request to the pair's provider, and return "served" or the error code."""
    signed = pair.consumer.consumer._fetcher.sign(request)
    try:
        async for part in pair.provider.provider.serve(pair.consumer.node.identity.node_id, signed):
            assert callable(part)
            part()
    except RpcError as error:
        return error.code
    return "served"


def test_exchange_id_is_valid_for_one_grant_node_and_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        first, second = nodes.pair(FIRST), nodes.pair(SECOND)
        other_grant_id = first.grant_id
        first.grant_id = await create_grant(first, modes=("export", "lookup", "search"))
        request = first.build_request()
        assert await send(second, request) == "malformed-request"
        for altered in (
            replace(request, grant_id=other_grant_id),
            replace(request, created_ms=request.created_ms + 1),
            replace(request, nonce=bytes(32)),
            replace(request, exchange_id=bytes(32)),
            replace(request, exchange_id=external_exchange_id(request.grant_id, "1")),
        ):
            assert await send(first, altered) == "malformed-request"
        assert await send(first, request) == "served"
        assert await send(first, replace(request, case=bytes(32))) == "repeated-exchange"

        # A restore from a backup makes the node forget the id, which has expired by then.
        monkeypatch.setattr(authorizer.RequestAuthorizer, "claim_id", lambda *_: True)
        monkeypatch.setattr(authorizer, "REQUEST_AGE_MS_MAX", 0)
        assert await send(first, request) == "stale-request"
        assert [each.exchange_id for each in first.receipts()] == [request.exchange_id]

    run(tmp_path, scenario)
