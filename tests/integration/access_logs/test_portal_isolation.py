"""Members cannot read a data subject's access log without the subject's sign-in.

Each provider enforces this independently of the portal's node.
"""

from pathlib import Path

import msgspec
import pytest
from support import id_tokens
from support.node_pair import Pair, create_grant, exchange_for_case, run
from support.residents import ADA, CLEO
from support.subject_portal import enable_portal, get_portal_grant
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.grants import Grant, GrantApprove, get_grant
from ledger.codec import encode
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.access_logs import portal_grants
from node.privacy.access_logs.access_log import (
    DETAILS_METHOD,
    DETAILS_RESPONSE,
    AccessDetailsRequest,
)
from node.replication.peers.rpc import RpcError, method_name_at
from node.web.handlers.context import DepartmentContext

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]


async def query_provider(
    asking: DepartmentContext, access: Grant, id_token: str, *people: str
) -> str:
    """Query the provider, bypassing the local node's checks, and return the refusal code."""
    query = {"where": {"person": {"in": list(people)}}}
    wanted = DataRequest(
        access.grant_id, access.request.purpose, "", query, None, "", id_token=id_token
    )
    with pytest.raises(ExchangeRefused) as refused:
        await asking.consumer.exchange(wanted, timeout_s=10.0)
    return refused.value.code


def test_portal_learns_nothing_without_valid_sign_in(
    tmp_path: Path, published_keys: list[object]
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        access, portal = get_portal_grant(pair), pair.consumer
        fresh = id_tokens.token(ADA)
        assert await query_provider(portal, access, "", ADA) == "sign-in-refused"
        assert await query_provider(portal, access, fresh, CLEO) == "sign-in-refused"
        assert await query_provider(portal, access, fresh, ADA, CLEO) == "sign-in-refused"
        hour_ago = id_tokens.claims(ADA)["iat"] - 3_600
        replayed = id_tokens.token(ADA, auth_time=hour_ago)
        assert await query_provider(portal, access, replayed, ADA) == "sign-in-expired"
        assert (
            await query_provider(portal, access, id_tokens.token(ADA, aud="shop"), ADA)
            == "sign-in-refused"
        )
        published_keys.remove(id_tokens.KEYS["ES256"])
        await pair.provider.shared.issuer_keys.refresh(id_tokens.URL)
        assert await query_provider(portal, access, fresh, ADA) == "sign-in-refused"
        assert get_portal_grant(pair).exchanges == 0, "nobody looked"
        await pair.provider.provider.stop()
        denials = {each.code for each in pair.items("exchange.denials")}  # type: ignore[union-attr]
        assert denials == {"sign-in-refused", "sign-in-expired"}, "everybody sees who tried"

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.slow
def test_member_without_portal_gets_nothing_from_provider_or_consumer(
    tmp_path: Path,
) -> None:
    """This holds even with a mistakenly approved grant and a captured ID token."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        [office], access = pair.others, get_portal_grant(pair)
        assert await query_provider(office, access, id_tokens.token(ADA), ADA) == "not-the-consumer"
        own_id = await _submit(office, "grant.request", access.request, None)
        await _submit(pair.provider, "grant.approve", GrantApprove(own_id, 1), None)
        own = Grant(own_id, *(getattr(access, name) for name in Grant.__struct_fields__[1:]))
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            if (
                portal_grants.latest_portal_grant(pair.provider.node, "tax-office", "registry")
                is not None
            ):
                break
        assert await query_provider(office, own, id_tokens.token(ADA), ADA) == "sign-in-refused"
        exchange_id = pair.receipts()[0].exchange_id
        for portal in ("tax-office", "service-desk"):
            wanted = AccessDetailsRequest(portal, id_tokens.token(ADA), (exchange_id,))
            with pytest.raises(RpcError, match="sign-in-refused"):
                await query_consumer(office, pair.consumer, wanted)

    run(tmp_path, scenario, settings=EVERY_SECOND, others=("tax-office",))


def test_portal_cannot_discover_subjects_of_other_exchanges(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, CLEO, case="C-3")
        ends_ms = pair.provider.node.ledger_clock.now_ms() + 86_400_000
        deferred = await create_grant(pair, disclosure="deferred", deferred_until_ms=ends_ms)
        await exchange_for_case(pair, ADA, case="an investigation", by=deferred)
        ids = (*(each.exchange_id for each in pair.receipts()), bytes(32))
        wanted = AccessDetailsRequest("service-desk", id_tokens.token(ADA), ids)
        answer = await query_consumer(pair.consumer, pair.consumer, wanted)
        assert DETAILS_RESPONSE.decode(answer) == (None, None, None)

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_portal_grant_that_hides_lookups_is_not_auto_approved(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        usual = get_portal_grant(pair).request
        later_ms = pair.provider.node.ledger_clock.now_ms() + 86_400_000
        terms = {"disclosure": "deferred", "deferred_until_ms": later_ms}
        hidden = msgspec.structs.replace(usual, **terms)
        open_id = await _submit(pair.consumer, "grant.request", usual, None)
        hidden_id = await _submit(pair.consumer, "grant.request", hidden, None)
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            await pair.provider.access_logs.portal_grants.reconcile()
            view = pair.provider.node.view()
            known = [get_grant(view, each) for each in (hidden_id, open_id)]
            statuses = [each and each.status for each in known]
            if statuses[1] == "approved":
                break
        assert statuses == ["requested", "approved"]

    run(tmp_path, scenario)


async def query_consumer(
    asking: DepartmentContext, asked: DepartmentContext, wanted: AccessDetailsRequest
) -> bytes:
    """Query a consumer's node directly."""
    network, node_id = asking.node.network, asked.node.identity.node_id
    assert network is not None
    method = method_name_at(asking.node.view(), node_id, DETAILS_METHOD, "service-desk")
    return b"".join(
        [part async for part in network.call(node_id, method, encode(wanted), timeout_s=10.0)]
    )
