"""What the portal sends to suspended and retired departments, and what people are then told."""

import asyncio
import html
from pathlib import Path
from typing import Any

import pytest
from support import id_tokens
from support.console_client import console_session
from support.node_pair import Pair, catch_up, exchange_for_case, pass_proposal, run
from support.residents import ADA
from support.subject_portal import Browsers, enable_portal, fetch_access_log, get_portal_grant
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.governance import Propose
from contracts.membership import Action, RenameDepartment, RetireDepartment, SuspendDepartment
from node.admin.dev import _submit
from node.privacy.access_logs import portal_grants
from node.privacy.usage_index import indexer
from node.replication.storage.scope_schedule import Scope
from node.web.handlers import my_data
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_checks import check_action
from node.web.http.availability import check_in_service

pytestmark = pytest.mark.slow

OTHERS = ("tax-office", "trade")


async def decide(pair: Pair, action: Action) -> None:
    """Pass a proposal without the ballot of the registry."""
    await pass_proposal(Pair(pair.others[0], pair.consumer, b"", *pair.others[1:]), action)
    await pair.consumer.node.certified_barrier(timeout_s=10)


async def read_my_data(browsers: Browsers) -> str:
    async with browsers.sign_in(ADA) as browser:
        return (await browser.get("/my-data")).text


def test_id_token_reaches_a_suspended_department_only_if_it_keeps_its_access_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        await pass_proposal(pair, SuspendDepartment("registry"))
        await pair.consumer.node.certified_barrier(timeout_s=10)
        with monkeypatch.context() as patched:
            patched.setattr(pair.consumer.consumer, "exchange", fail)
            patched.setattr(my_data, "call_department", fail)
            page = await read_my_data(Browsers(pair, monkeypatch))
            assert "your sign-in was not sent there" in page and "again later" not in page
            assert not await my_data._fetch_consumer_details(pair.consumer, "x", "registry", [])

        await decide(pair, SuspendDepartment("registry", keep_access_log=True))
        expiring = get_portal_grant(pair)
        with monkeypatch.context() as patched:
            patched.setattr(portal_grants, "RENEW_BEFORE_MS", 2 * portal_grants.VALIDITY_MS_MAX)
            await pair.consumer.access_logs.portal_grants.reconcile()
        await catch_up(pair)
        await pair.provider.access_logs.portal_grants.reconcile()
        await catch_up(pair)
        renewed = get_portal_grant(pair)
        assert renewed.grant_id != expiring.grant_id and renewed.status == "approved"
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        assert [entry.case for entry in log.entries] == ["A-17"]
        # The portal expires this visit's receipt, even if the provider is retired by then.
        assert pair.consumer.vault.scopes.is_used(Scope(renewed.grant_id, log.period.number))

    run(tmp_path, scenario, settings=EVERY_SECOND, others=OTHERS)


async def fail(*_arguments: Any, **_options: Any) -> None:
    raise AssertionError("the ID token was sent")


def test_pages_show_a_rename_and_what_a_retirement_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await pass_proposal(pair, RenameDepartment("registry", "Civil Office"))
        for title in (" ", "Trade\nOffice", "Civil Office"):
            with pytest.raises(Problem, match="title"):
                await check_action(pair.provider, RenameDepartment("trade", title))
        retirement = RetireDepartment("registry", abandon_evidence=True)
        await _submit(pair.consumer, "consortium.propose", Propose(retirement, "expelled"), None)
        async with console_session(pair.consumer, "steward") as visit:
            page = html.unescape((await visit("/console/consortium")).text)
            assert "Rename Registry to “Civil Office”" in page
            assert "Civil Office holds evidence of accesses that must be retained until" in page
            dataset_url = "/console/catalogue/registry/residents"
            assert dataset_url in (await visit("/console/catalogue")).text
            assert 'name="basis"' in (await visit(dataset_url)).text

            await pass_proposal(pair, retirement)
            await pair.consumer.node.certified_barrier(timeout_s=10)
            assert dataset_url not in (await visit("/console/catalogue")).text
            page = (await visit(dataset_url)).text
            assert "left the consortium permanently" in page and 'name="basis"' not in page
            page = (await visit(f"/console/requests/{pair.grant_id.hex()}")).text
            assert "cannot be used or renewed" in page

        assert await pair.refused({"id_number": ADA}) == "department-retired"
        page = await read_my_data(Browsers(pair, monkeypatch))  # it never published an index
        assert "<b>Civil Office</b> has left this system permanently" in page
        assert "again later" not in page and "again tomorrow" not in page
        while pair.provider.node.out_of_service is None:
            await asyncio.sleep(0.01)
        with pytest.raises(Problem) as refused:
            check_in_service(pair.provider.node, "/v1/subject-accesses")
        assert refused.value.code == "department-retired"

    run(tmp_path, scenario, others=OTHERS)
