"""An application names a dataset, and its node chooses the grant, for every kind of request."""

import base64
from pathlib import Path
from typing import Any

import pytest
from concordat_client import InvalidProof
from concordat_client.receipts import verify_grant_request
from support import services
from support.api_caller import Caller
from support.node_pair import PURPOSE, Pair
from support.service_pair import run_with_service

from contracts import application_grants
from contracts.grants import GrantAmend, GrantApprove, GrantDecision, GrantReply
from contracts.limits import Limits
from contracts.row_filters import RowCondition
from integration.grants.application import CALLS, TABLE_REQUESTS, Application
from node.admin.dev import _submit

OTHER_PURPOSE = "dpv:ServiceProvision"


async def single_grant_is_served_and_denied_as_if_named(app: Application) -> None:
    await app.expect("grant-required")
    grant_id = await app.request()
    await app.expect("grant-not-active")
    await app.decide("grant.approve", GrantApprove(grant_id, 1))
    await app.expect(grant_id)
    await app.expect("purpose-mismatch", purpose=OTHER_PURPOSE)
    await app.request(purpose=OTHER_PURPOSE)
    await app.expect("grant-not-active", purpose=OTHER_PURPOSE)
    await app.revoke(grant_id)
    await app.expect("grant-revoked")
    await app.expect(await app.grant())


async def stopped_grant_does_not_give_way_to_another_purpose(app: Application) -> None:
    first, second = await app.grant(), await app.grant(purpose=OTHER_PURPOSE)
    candidates = (await app.send(app.kinds[0])).json()["candidates"]
    assert [each["grant_id"] for each in candidates] == [first.hex(), second.hex()]
    for action, code in (("suspend", "grant-suspended"), ("revoke", "grant-revoked")):
        await app.decide(f"grant.{action}", GrantDecision(first, "misuse"))
        await app.expect("ambiguous-grant")
        await app.expect(code, purpose=PURPOSE)
    await app.expect(second, purpose=OTHER_PURPOSE)
    await app.expect(second, grant_id=second.hex()[:16])


async def removal_from_a_grant_counts_as_its_end(app: Application) -> None:
    first = await app.grant()
    await app.grant(purpose=OTHER_PURPOSE)
    await app.amend(first, applications=("another",))
    await app.expect("ambiguous-grant")
    await app.expect("application-not-granted", purpose=PURPOSE)
    assert first.hex()[:16] not in (await app.send(app.kinds[0])).text


async def retry_keeps_its_grant(app: Application) -> None:
    kind = app.kinds[-1]
    first = await app.grant(limits=Limits(exchanges_max=1))
    assert await app.get_outcome(kind, key="once") == first
    second = await app.grant()
    assert await app.get_outcome(kind) == second
    await app.grant(purpose=OTHER_PURPOSE)
    assert await app.get_outcome(kind, key="once") == first


async def scope_of_the_token_applies(app: Application) -> None:
    app.create_token(datasets=("registry/other",))
    await app.expect("outside-scope")


async def grants_that_it_never_had_do_not_count(app: Application) -> None:
    own = await app.grant()
    await app.grant(purpose=OTHER_PURPOSE, applications=("another",))
    _, refused, withdrawn = [await app.request(purpose=OTHER_PURPOSE) for _ in range(3)]
    await _submit(app.pair.consumer, "grant.withdraw", GrantDecision(withdrawn, "a typo"), None)
    await app.decide("grant.refuse", GrantReply(refused, "no", 1))
    assert await app.get_outcome("lookup") == own


async def purpose_does_not_settle_other_differences(app: Application) -> None:
    differences = {
        "description": "fraud investigation",
        "legal_reference": "Criminal Code §263",
        "legal_basis": "dpv:LegalObligation",
        "row_filter": (RowCondition("registered", "=", ("true",)),),
        "disclosure": "folded",
    }
    assert {"purpose", *differences} == set(application_grants.DISTINGUISHING_TERMS)
    for term, value in differences.items():
        app = Application(app.pair, app.caller)
        await app.revoke(await app.grant(**{term: value}))
        await app.grant()
        problem = (await app.send("lookup", purpose=PURPOSE)).json()
        assert f"differ in {term.replace('_', ' ')}" in problem["detail"]


async def terms_count_as_the_application_last_had_them(app: Application) -> None:
    filtered = await app.grant(row_filter=(RowCondition("registered", "=", ("true",)),))
    await app.grant()
    await app.amend(filtered, applications=("another",), row_filter=())
    await app.expect("ambiguous-grant")


async def grant_that_covers_the_request_is_chosen(app: Application) -> None:
    narrow = await app.grant(fields=("name",), modes=("lookup",))
    wide = await app.grant()
    assert await app.get_outcome("lookup") == narrow
    assert await app.get_outcome("lookup", fields=["registered"]) == wide
    verification = {"where": {"id_number": "SYN-0001", "registered": True}}
    assert await app.get_outcome("lookup", query=verification) == wide
    assert await app.get_outcome("export", fields=["name"]) == wide
    assert await app.get_outcome("lookup", query={"where": 1}) == "query-refused"
    await app.revoke(wide)
    assert await app.get_outcome("search") == "grant-revoked"


async def ordinary_grant_is_preferred_to_an_emergency(app: Application) -> None:
    emergency = await app.declare_emergency()
    assert await app.get_outcome("lookup") == emergency
    raw = base64.b64decode((await app.caller.get(f"/v1/records/{emergency.hex()}"))["raw"])
    assert verify_grant_request(raw, emergency.hex())["dataset"] == "residents"
    ordinary = await app.grant()
    with pytest.raises(InvalidProof):
        verify_grant_request(raw, ordinary.hex())
    assert await app.get_outcome("lookup") == ordinary


async def emergency_is_used_only_if_named(app: Application) -> None:
    ordinary = await app.grant()
    same = await app.declare_emergency()
    flood = await app.declare_emergency(description="flood")
    fire = await app.declare_emergency(description="fire", purpose=OTHER_PURPOSE)
    storm = await app.declare_emergency(description="storm", purpose=OTHER_PURPOSE)
    assert await app.get_outcome("lookup") == ordinary
    assert await app.get_outcome("lookup", description="flood") == flood
    assert await app.get_outcome("lookup", grant_id=same.hex()) == same
    await app.declare_emergency(description="")
    assert await app.get_outcome("lookup", description="") == "grant-required"
    assert await app.get_outcome("lookup", purpose=OTHER_PURPOSE) == fire
    await app.revoke(fire)
    assert await app.get_outcome("lookup", purpose=OTHER_PURPOSE) == storm
    await app.revoke(ordinary)
    assert await app.get_outcome("lookup") == "grant-revoked"
    await app.revoke(same)  # takes the ordinary grant's place in the ledger's index
    assert await app.get_outcome("lookup") == "grant-revoked"


async def description_selects_the_grant(app: Application) -> None:
    heating = "供暖补贴, 100% + " + "长" * 280
    first, second = await app.grant(description=heating), await app.grant(description="moving")
    await app.grant(description="hidden", applications=("another",))
    problem = (await app.send(app.kinds[0])).json()
    assert problem["code"] == "ambiguous-grant" and '"moving"' in problem["detail"]
    assert [each["description"] for each in problem["candidates"]] == [heating, "moving"]
    await app.expect(first, description=heating)
    await app.expect(second, description="moving", purpose=PURPOSE)
    await app.expect("purpose-mismatch", description="moving", purpose=OTHER_PURPOSE)
    await app.expect("grant-required", description="moving", grant_id=first.hex())
    await app.revoke(second)
    await app.expect("grant-revoked", description="moving")


async def unknown_description_gets_no_other_grant(app: Application) -> None:
    await app.grant(description="heating")
    await app.grant(description="hidden", applications=("another",))
    for description in ("Heating", "heat", "", "hidden"):
        await app.expect("grant-required", description=description)
    problem = (await app.send(app.kinds[0], description="heat")).json()
    assert '"heating"' in problem["detail"] and "hidden" not in str(problem)
    await app.request(description="pending")
    await app.expect("grant-not-active", description="pending")


async def new_description_frees_a_successor(app: Application) -> None:
    await app.revoke(await app.grant(description="heating", legal_reference="Act of 2020"))
    successor = await app.grant(description="heating")
    await app.expect("ambiguous-grant", description="heating")
    await app.amend(successor, description="heating 2027")
    await app.expect(successor, description="heating 2027")
    await app.expect("grant-revoked", description="heating")


async def grant_withdrawn_unused_no_longer_counts(app: Application) -> None:
    first, mistake = await app.grant(), await app.grant(description="moving")
    await app.expect("ambiguous-grant")
    await app.withdraw(mistake)
    await app.expect(first)
    used = await app.grant(description="moving")
    await app.expect(used, description="moving")
    await app.withdraw(used)
    await app.expect("ambiguous-grant")
    # This one takes the used grant's place in the ledger's index.
    await app.withdraw(await app.grant(description="moving"))
    await app.expect("ambiguous-grant")


async def retry_survives_a_new_description(app: Application) -> None:
    kind, first = app.kinds[-1], await app.grant(description="heating")
    assert await app.get_outcome(kind, key="once", description="heating") == first
    await app.amend(first, description="renamed")
    await app.grant(description="heating")
    # An amendment discards the stored response, but the write is not sent again.
    expected = "write-completed" if kind == "write" else first
    assert await app.get_outcome(kind, key="once", description="heating") == expected


async def removal_counts_although_the_index_is_full(app: Application) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(application_grants, "ENTRIES_MAX", 0)
        first = await app.grant(description="heating", legal_reference="Act of 2020")
        second = await app.grant(description="heating")
        await app.amend(first, applications=("another",), description="other")
        assert await app.get_outcome("lookup", description="heating") == "ambiguous-grant"
        assert await app.get_outcome("lookup", grant_id=second.hex()) == second


async def refused_amendment_gives_no_name(app: Application) -> None:
    own, other = await app.grant(), await app.grant(applications=("another",), description="other")
    amendment = GrantAmend(other, app.build_terms(legal_reference="Act of 2020"))
    await _submit(app.pair.consumer, "grant.amend", amendment, None)
    await app.decide("grant.refuse", GrantReply(other, "no", 2))
    renewal = GrantAmend(other, app.build_terms(applications=("another",), description="other"))
    await _submit(app.pair.consumer, "grant.amend", renewal, None)
    await app.decide("grant.approve", GrantApprove(other, 3))
    assert await app.get_outcome("lookup", description=app.build_terms().description) == own


async def wrong_names_are_explained(app: Application) -> None:
    await app.expect("not-found", dataset="registry/resident")
    for dataset in (None, "residents", "registry/é", f"registry/{services.DATASET}"):
        await app.expect("invalid-request", dataset=dataset)
    grant_id = await app.grant()
    await app.expect("grant-required", dataset="registry/other", grant_id=grant_id.hex())


async def replaced_grants_do_not_accumulate(app: Application) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(application_grants, "ENTRIES_MAX", 3)
        await app.revoke(await app.grant(purpose=OTHER_PURPOSE))
        for _ in range(3):
            await app.revoke(await app.grant())
        current = await app.grant()
        assert await app.get_outcome("lookup") == "ambiguous-grant"
        assert await app.get_outcome("lookup", purpose=PURPOSE) == current
        await app.grant()
        assert await app.get_outcome("lookup", purpose=PURPOSE) == current
        await app.grant(description="added after the index was full")
        assert await app.get_outcome("lookup", purpose=PURPOSE) == "ambiguous-grant"


async def every_request_body_with_a_grant_is_covered(app: Application) -> None:
    document = await app.caller.get("/v1/openapi.json")
    schemas = document["components"]["schemas"]
    names = [name for name, schema in schemas.items() if "grant_id" in schema.get("properties", ())]
    paths = set()
    for path, methods in document["paths"].items():
        body = str([operation.get("requestBody") for operation in methods.values()])
        if "'grant_id'" in body or any(f"/{name}'" in body for name in names):
            paths.add(path)
    # Gateways, the portal and a provider's officer act on other parties' grants.
    others = ("/v1/reports", "/v1/my-data", "/v1/consents")
    own = {path for path in paths if not path.startswith(others)}
    plan = "/v1/lookups/plan"  # releases nothing; see test_many_lookups.py
    assert own == {plan, *(path for path, _ in TABLE_REQUESTS.values())}


COMMON_STEPS = (
    single_grant_is_served_and_denied_as_if_named,
    stopped_grant_does_not_give_way_to_another_purpose,
    removal_from_a_grant_counts_as_its_end,
    retry_keeps_its_grant,
    scope_of_the_token_applies,
    description_selects_the_grant,
    unknown_description_gets_no_other_grant,
    new_description_frees_a_successor,
    grant_withdrawn_unused_no_longer_counts,
    retry_survives_a_new_description,
)
TABLE_STEPS = (
    grants_that_it_never_had_do_not_count,
    purpose_does_not_settle_other_differences,
    terms_count_as_the_application_last_had_them,
    grant_that_covers_the_request_is_chosen,
    ordinary_grant_is_preferred_to_an_emergency,
    emergency_is_used_only_if_named,
    removal_counts_although_the_index_is_full,
    refused_amendment_gives_no_name,
    wrong_names_are_explained,
    replaced_grants_do_not_accumulate,
    every_request_body_with_a_grant_is_covered,
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kinds", "steps"),
    [(tuple(TABLE_REQUESTS), COMMON_STEPS + TABLE_STEPS), (tuple(CALLS), COMMON_STEPS)],
    ids=["table", "service"],
)
def test_node_chooses_the_grant(tmp_path: Path, kinds: tuple[str, ...], steps: Any) -> None:
    async def scenario(pair: Pair, _: object) -> None:
        caller = Caller(pair.consumer, "steward")
        for step in steps:
            await step(Application(pair, caller, kinds))

    run_with_service(tmp_path, scenario, timeout_s=120)
