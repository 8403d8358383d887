"""A consent to a service covers only the spelling with which the person signed in."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support import id_tokens, services
from support.consents import BY_CONSENT, give, withdraw
from support.node_pair import Pair, pass_proposal
from support.pair_servers import add_token, serve
from support.service_application import Application
from support.service_pair import run_with_service
from support.services import RegistryService, Reply

from contracts.membership import AddIssuer

pytestmark = pytest.mark.slow

BASE = "/v1/services/registry/persons"
DESCRIPTION = replace(services.DESCRIPTION, normalization=("trim", "unpad", "uppercase"))


async def is_released(app: Application, identifier: str, *, is_write: bool = False) -> bool:
    app.service.received.clear()
    if is_write:
        response = await app.http.post(f"{BASE}/persons/{identifier}/notices", json={})
    else:
        response = await app.http.post(f"{BASE}/queries", json={"id": identifier})
    if not response.is_success:
        assert response.json()["code"] == "consent-required" and not app.service.received
    return response.is_success


async def other_spellings_are_refused_and_tagged(app: Application) -> None:
    for identifier in ("abc1", "123"):
        await give(app.pair.consumer, app.grant_id, identifier)
    for spelling in ("ABC1", " abc1", "0123"):
        assert not await is_released(app, spelling)
    assert not await is_released(app, "ABC1", is_write=True)
    assert (app.count_accesses("ABC1"), app.count_accesses("123")) == (3, 1)
    assert await is_released(app, "abc1") and await is_released(app, "123")
    assert await is_released(app, "abc1", is_write=True)


async def persons_with_the_same_tag_decide_separately(app: Application) -> None:
    portal = app.pair.consumer
    await give(portal, app.grant_id, "xyz2")
    later = await give(portal, app.grant_id, "XYZ2")
    assert await is_released(app, "xyz2") and await is_released(app, "XYZ2")
    await withdraw(portal, later, "XYZ2")
    await app.pair.provider.node.read_barrier(timeout_s=30)
    assert await is_released(app, "xyz2") and not await is_released(app, "XYZ2")


def test_consent_needs_the_exact_identifier(tmp_path: Path) -> None:
    async def scenario(pair: Pair, service: RegistryService) -> None:
        await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
        fields = ("file_notice", "post_query")
        grant_id = await services.grant_service(pair.provider, pair.consumer, fields, **BY_CONSENT)
        async with serve(pair, add_token(pair)) as http:
            app = Application(pair, service, http, grant_id)
            app.set_reply(Reply({}))
            await other_spellings_are_refused_and_tagged(app)
            await persons_with_the_same_tag_decide_separately(app)

    run_with_service(tmp_path, scenario, description=DESCRIPTION)
