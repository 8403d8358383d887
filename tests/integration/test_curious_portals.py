"""Members that try to see people's lists without them. Each provider checks for itself."""

from pathlib import Path

import msgspec
import pytest
from support import id_tokens

from contracts.grants import Grant, GrantApprove, get_grant
from contracts.membership import AddIssuer
from integration.test_gateway import Pair, run
from integration.test_indexing import EVERY_SECOND, published
from integration.test_people import ADA, CLEO, decided, granted, only_when_asked, opened, use
from ledger.codec import encode
from node.admin.dev import _submit
from node.exchange.consumer import DataRequest
from node.exchange.errors import ExchangeRefused
from node.peers.rpc import RpcError, method_at
from node.privacy import portal_grants
from node.privacy.access_log import DETAILS_METHOD, DETAILS_RESPONSE, AccessDetailsRequest
from node.tasks.department import Department

pytestmark = pytest.mark.slow

__all__ = ["only_when_asked"]


async def tried(asking: Department, access: Grant, sign_in: str, *people: str) -> str:
    """Ask the provider past the own node's checks. Returns the code of its refusal."""
    query = {"where": {"person": {"in": list(people)}}}
    wanted = DataRequest(
        access.grant_id, access.request.purpose, "", query, None, "", sign_in=sign_in
    )
    with pytest.raises(ExchangeRefused) as refused:
        await asking.consumer.exchange(wanted, timeout_s=10.0)
    return refused.value.code


def access_of(pair: Pair) -> Grant:
    found = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", "registry")
    assert found is not None
    return found


def test_a_curious_portal_learns_nothing_by_itself(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await published(pair)
        access, portal = access_of(pair), pair.consumer
        fresh = id_tokens.token(ADA)
        assert await tried(portal, access, "", ADA) == "sign-in-refused"
        assert await tried(portal, access, fresh, CLEO) == "sign-in-refused"
        assert await tried(portal, access, fresh, ADA, CLEO) == "sign-in-refused"
        hour_ago = id_tokens.claims(ADA)["iat"] - 3_600
        replayed = id_tokens.token(ADA, auth_time=hour_ago)
        assert await tried(portal, access, replayed, ADA) == "sign-in-expired"
        assert (
            await tried(portal, access, id_tokens.token(ADA, aud="shop"), ADA) == "sign-in-refused"
        )
        await decided(pair, AddIssuer(id_tokens.issuer(id_tokens.KEYS["Ed25519"])))
        assert await tried(portal, access, fresh, ADA) == "sign-in-refused"
        assert access_of(pair).exchanges == 0, "nobody looked"
        await pair.provider.provider.stop()
        denials = {each.code for each in pair.items("exchange.denials")}  # type: ignore[union-attr]
        assert denials == {"sign-in-refused", "sign-in-expired"}, "everybody sees who tried"

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_member_without_a_portal_gets_nothing_from_a_provider_or_a_consumer(
    tmp_path: Path,
) -> None:
    """Not even with a grant that a steward approved by mistake, and a sign-in that it has got."""

    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await published(pair)
        [office], access = pair.others, access_of(pair)
        assert await tried(office, access, id_tokens.token(ADA), ADA) == "not-the-consumer"
        own_id = await _submit(office, "grant.request", access.request, None)
        await _submit(pair.provider, "grant.approve", GrantApprove(own_id), None)
        own = Grant(own_id, *(getattr(access, name) for name in Grant.__struct_fields__[1:]))
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            if (
                portal_grants.latest_portal_grant(pair.provider.node, "tax-office", "registry")
                is not None
            ):
                break
        assert await tried(office, own, id_tokens.token(ADA), ADA) == "sign-in-refused"
        exchange_id = pair.receipts()[0].exchange_id
        for portal in ("tax-office", "service-desk"):
            wanted = AccessDetailsRequest(portal, id_tokens.token(ADA), (exchange_id,))
            with pytest.raises(RpcError, match="sign-in-refused"):
                await told(office, pair.consumer, wanted)

    run(tmp_path, scene, settings=EVERY_SECOND, others=("tax-office",))


def test_a_portal_cannot_find_out_about_whom_other_exchanges_are(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, CLEO, case="C-3")
        ends_ms = pair.provider.node.ledger_clock.now_ms() + 86_400_000
        deferred = await granted(pair, disclosure="deferred", deferred_until_ms=ends_ms)
        await use(pair, ADA, case="an investigation", by=deferred)
        ids = (*(each.exchange_id for each in pair.receipts()), bytes(32))
        wanted = AccessDetailsRequest("service-desk", id_tokens.token(ADA), ids)
        answer = await told(pair.consumer, pair.consumer, wanted)
        assert DETAILS_RESPONSE.decode(answer) == (None, None, None)

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_a_portal_gets_no_grant_by_itself_that_hides_its_looks(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        usual = access_of(pair).request
        later_ms = pair.provider.node.ledger_clock.now_ms() + 86_400_000
        terms = {"disclosure": "deferred", "deferred_until_ms": later_ms}
        hidden = msgspec.structs.replace(usual, **terms)
        open_id = await _submit(pair.consumer, "grant.request", usual, None)
        hidden_id = await _submit(pair.consumer, "grant.request", hidden, None)
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            await pair.provider.portals.reconcile()
            view = pair.provider.node.view()
            known = [get_grant(view, each) for each in (hidden_id, open_id)]
            statuses = [each and each.status for each in known]
            if statuses[1] == "approved":
                break
        assert statuses == ["requested", "approved"]

    run(tmp_path, scene)


async def told(asking: Department, asked: Department, wanted: AccessDetailsRequest) -> bytes:
    """Ask a consumer's node directly."""
    network, node_id = asking.node.network, asked.node.identity.node_id
    assert network is not None
    method = method_at(asking.node.view(), node_id, DETAILS_METHOD, "service-desk")
    return b"".join(
        [part async for part in network.call(node_id, method, encode(wanted), timeout_s=10.0)]
    )
