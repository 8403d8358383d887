"""A provider's officer records a withdrawal, and a consent's status follows its grant."""

import asyncio
import re

import pytest
from msgspec.structs import replace
from support import id_tokens
from support.api_caller import Caller
from support.consents import BY_CONSENT, give
from support.console_client import console_session, is_confirmation
from support.node_pair import catch_up, create_grant, pass_proposal, run
from support.residents import ADA, BEN, CLEO
from support.subject_portal import Browsers, enable_portal

from contracts.catalogue import DatasetWithdraw
from contracts.grants import GrantAmend, GrantApprove, GrantDecision, get_grant
from contracts.membership import AddIssuer, SuspendDepartment
from integration.consents.lookups import is_released, list_statuses
from node.admin.dev import _submit
from node.privacy.consent.fetcher import ConsentFetcher
from node.replication.runtime.node import OutcomeUnknown

pytestmark = pytest.mark.slow

PAGE = "/console/data-protection/consents"


async def consent_twice(pair):
    """Have Ada and Ben consent to two grants, and return the grants' ids."""
    await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
    grants = [await create_grant(pair, description=each, **BY_CONSENT) for each in ("bus", "pool")]
    for grant_id in grants:
        for person in (ADA, BEN):
            await give(pair.consumer, grant_id, person)
    return grants


async def post(caller, action, number=ADA, **body):
    body = {"identifiers": [number], "reason": "letter 17"} | body
    return await caller.send("POST", f"/v1/consents/{action}", json=body)


def statuses(response):
    assert response.status_code == 200, response.text
    return [each["status"] for each in response.json()["consents"]]


def shown(page):
    return re.findall('data-status="([^"]+)"', page.text)


def list_records(department, *kinds):
    view = department.node.view()
    records = view.iter_records(range(view.count_leaves()), kinds=kinds)
    return [
        each for each in records if getattr(each.body, "act", "consents-shown") == "consents-shown"
    ]


def test_officer_withdraws_by_resident_number(tmp_path):
    async def scenario(pair):
        bus, pool = await consent_twice(pair)
        officer = Caller(pair.provider, "dpo")
        answer = await post(officer, "withdraw", grant_id=bus.hex())
        assert statuses(answer) == ["active", "withdrawn"]
        assert answer.json()["consents"][1]["withdrawn_by"] == "registry"
        records = list_records(pair.provider, "node.admin-event", "consent.withdraw")
        assert [each.header.kind for each in records] == ["node.admin-event", "consent.withdraw"]
        assert not await is_released(pair, bus, ADA)
        assert await is_released(pair, pool, ADA) and await is_released(pair, bus, BEN)
        for _ in range(2):
            assert statuses(await post(officer, "withdraw")) == ["withdrawn"] * 2
        assert await list_statuses(pair.consumer, ADA) == ["withdrawn"] * 2
        assert statuses(await post(officer, "search", BEN)) == ["active"] * 2

    run(tmp_path, scenario)


def test_withdrawal_that_cannot_be_right_is_refused(tmp_path, monkeypatch):
    async def is_behind(_):
        return False

    async def scenario(pair):
        await consent_twice(pair)
        officer = Caller(pair.provider, "dpo")
        for caller, number, body, status in (
            (Caller(pair.provider, "auditor"), ADA, {}, 403),
            (Caller(pair.provider, "dpo", datasets=("registry/other",)), ADA, {}, 403),
            (officer, "no number", {}, 422),
            (officer, ADA, {"reason": f"letter of {ADA.lower()}"}, 422),
            (officer, CLEO, {}, 404),
            (officer, ADA, {"grant_id": pair.grant_id.hex()}, 404),
            (Caller(pair.consumer, "dpo"), ADA, {}, 404),
        ):
            answer = await post(caller, "withdraw", number, **body)
            assert answer.status_code == status, answer.text
        assert await list_statuses(pair.consumer, ADA) == ["active"] * 2
        monkeypatch.setattr(ConsentFetcher, "fetch_now", is_behind)
        assert "still recovering" in (await post(officer, "withdraw")).text
        found = await post(officer, "search")
        assert statuses(found) == ["withdrawn"] * 2 and found.json()["incomplete"]

    run(tmp_path, scenario)


def test_releases_stop_while_withdrawal_is_not_committed(tmp_path, monkeypatch):
    async def scenario(pair):
        grants, node = await consent_twice(pair), pair.provider.node
        submit_all, is_reachable = node.submit_all, asyncio.Event()

        async def delay(records, *, timeout_s, **options):
            if records[0].header.kind == "consent.withdraw":
                if timeout_s is not None:
                    return [OutcomeUnknown(records[0].record_id)]
                await is_reachable.wait()
            return await submit_all(records, timeout_s=timeout_s, **options)

        monkeypatch.setattr(node, "submit_all", delay)
        try:
            assert "still pending" in (await post(Caller(pair.provider, "dpo"), "withdraw")).text
            assert [await is_released(pair, each, ADA) for each in grants] == [False, False]
        finally:
            is_reachable.set()
        while await list_statuses(pair.consumer, ADA) != ["withdrawn"] * 2:
            await asyncio.sleep(0.02)

    run(tmp_path, scenario)


def test_officer_withdraws_in_console_and_resident_sees_it(tmp_path, monkeypatch):
    async def scenario(pair):
        await enable_portal(pair)
        grant_id = await create_grant(pair, **BY_CONSENT)
        await give(pair.consumer, grant_id, ADA)
        async with console_session(pair.provider, "dpo") as visit:
            form = {"identifiers": ADA, "reason": "letter 17"}
            assert "Expected format" in (await visit(PAGE, **form | {"identifiers": "?"})).text
            assert (await visit(PAGE, **form, withdraw="?")).status_code == 409
            assert shown(await visit(PAGE, **form)) == ["active"]
            form["withdraw"] = grant_id.hex()
            assert is_confirmation(await visit(PAGE, stop_at_confirmation=True, **form))
            assert await is_released(pair, grant_id, ADA)
            assert shown(await visit(PAGE, **form)) == ["withdrawn"]
        assert not await is_released(pair, grant_id, ADA)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            page = await browser.get("/my-data")
        assert shown(page) == ["withdrawn"] and "Registry recorded it for you" in page.text

    run(tmp_path, scenario)


def test_consent_is_active_only_while_its_grant_allows_lookups(tmp_path, monkeypatch):
    async def scenario(pair):
        registry, desk = pair.provider, pair.consumer
        bus, pool = await consent_twice(pair)

        async def after(author, kind, body):
            await _submit(author, kind, body, None)
            await catch_up(pair)
            return (await list_statuses(desk, ADA))[::-1]

        decision = GrantDecision(bus, "as agreed")
        assert await after(registry, "grant.suspend", decision) == ["suspended", "active"]
        assert await after(registry, "grant.resume", decision) == ["active", "active"]
        terms = get_grant(desk.node.view(), bus).request
        end_ms = desk.node.ledger_clock.now_ms() + 60_000
        await after(desk, "grant.amend", GrantAmend(bus, replace(terms, valid_until_ms=end_ms)))
        await after(registry, "grant.approve", GrantApprove(bus, 2))
        with monkeypatch.context() as patch:
            patch.setattr(desk.node.ledger_clock, "now_ms", lambda: end_ms)
            entries = await desk.consent.portal._list_stored([ADA])
        assert [each.status for each in entries] == ["active", "suspended"], "it can be renewed"
        assert await after(registry, "grant.revoke", decision) == ["ended", "active"]
        await pass_proposal(pair, SuspendDepartment("registry"))
        assert await list_statuses(desk, ADA) == ["suspended", "ended"]
        answer = await post(Caller(registry, "dpo"), "withdraw", BEN, grant_id=pool.hex())
        assert statuses(answer) == ["withdrawn", "ended"], "a suspended consent could come back"
        closing = DatasetWithdraw("residents", "closed")
        assert await after(registry, "dataset.withdraw", closing) == ["ended", "ended"]

    run(tmp_path, scenario)
