"""My data accepts only sign-ins that are strong and recent enough, wherever a token is used."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import httpx2
import pytest
from support import id_tokens
from support.api_caller import Caller
from support.consents import BY_CONSENT, give
from support.console_client import console_session, skip_minutes
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, pass_proposal, run
from support.residents import ADA, BEN
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.membership import AddIssuer
from integration.consents import restorable_cluster
from integration.consents.portal_browser import (
    PORTAL,
    callback_url,
    configure_portal,
    find,
    next_url,
    open_my_data,
)
from integration.consents.restorable_cluster import DESK, REGISTRY, RestorableCluster
from ledger.genesis import Setting
from node.admin.server.app import make_app
from node.privacy.oidc import id_token
from node.web.console import oidc
from node.web.handlers import my_data, proposal_checks
from node.web.handlers.problems import Problem

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]

STRONG = AddIssuer(DESK, id_tokens.issuer(acr_values=["substantial", "high"]))
ADVICE = "Sign in with a more secure method"
SIGN_IN_LINK = "/my-data/sign-in?issuer="


@pytest.fixture
def claims(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Claims that replace those of the issuer's next tokens."""
    changes: dict[str, Any] = {}
    token = id_tokens.token
    monkeypatch.setattr(id_tokens, "token", lambda number, **own: token(number, **own | changes))
    return changes


def run_in_browser(
    folder: Path, scenario: Callable[[Pair, httpx2.AsyncClient], Awaitable[None]], *, rules: int = 2
) -> None:
    async def open_browser(pair: Pair) -> None:
        await enable_portal(pair)
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(make_app(pair.consumer)),
            base_url=PORTAL,
            headers={"Sec-Fetch-Site": "same-origin"},
        ) as browser:
            await scenario(pair, browser)

    settings = (*EVERY_SECOND, Setting("rules", rules))
    run(folder, open_browser, prepare=configure_portal, settings=settings)


async def vote(pair: Pair, action: AddIssuer) -> None:
    await pass_proposal(pair, action)
    await catch_up(pair)


async def call_back(browser: httpx2.AsyncClient) -> httpx2.Response:
    return await browser.get(callback_url(await browser.get("/my-data/sign-in"), ADA))


def test_weak_sign_in_gets_advice_and_no_access_log(tmp_path: Path, claims: dict[str, Any]) -> None:
    async def scenario(pair: Pair, browser: httpx2.AsyncClient) -> None:
        claims["acr"] = "low"
        assert ADA in (await open_my_data(browser, ADA)).text
        await vote(pair, STRONG)
        assert SIGN_IN_LINK in (await browser.get("/my-data")).text

        request = httpx2.URL(next_url(await browser.get("/my-data/sign-in"))).params
        assert request["acr_values"] == "substantial high"
        unmet = {"state": request["state"], "error": "unmet_authentication_requirements"}
        assert ADVICE in (await browser.get(request["redirect_uri"], params=unmet)).text
        for claims["acr"] in ("low", None):
            page = await call_back(browser)
            assert page.status_code == 403 and ADVICE in page.text
            assert ADA not in (await browser.get("/my-data")).text

        started = await browser.get("/my-data/sign-in?next=/my-data/contacts")
        page = await browser.get(callback_url(started, ADA))
        assert find('href="([^"]+)">Sign in again', page) == "/my-data/contacts"

        grant_id = await create_grant(pair, **BY_CONSENT)
        await catch_up(pair)
        url = f"/my-data/consents/new?grant={grant_id.hex()}"
        started = await browser.post(url, data={"decision": "agree", "version": "1"})
        page = await browser.get(callback_url(started, ADA))
        assert find('href="([^"]+)">Back to the request', page) == url

        claims["acr"] = "substantial"
        assert ADA in (await open_my_data(browser, ADA)).text

    run_in_browser(tmp_path, scenario)


def test_provider_checks_the_level_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(pair: Pair, _: httpx2.AsyncClient) -> None:
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        await vote(pair, STRONG)
        weak = id_tokens.token(ADA, acr="low")
        with pytest.raises(Problem) as refused:
            await fetch_access_log(pair, weak)
        assert refused.value.code == "sign-in-too-weak"

        person = await my_data.authenticate_person(pair.consumer, id_tokens.token(ADA))

        async def skip_check(*_: Any, **__: Any) -> id_token.VerifiedSubject:
            return person

        monkeypatch.setattr(my_data, "verify_id_token", skip_check)
        log = await fetch_access_log(pair, weak)
        [missing] = [each.missing for each in log.providers if each.missing]
        assert (missing.code, missing.cause) == ("sign-in-too-weak", "sign-in")

    run_in_browser(tmp_path, scenario)


def test_restored_provider_applies_the_levels_of_each_consents_time(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA, acr="low")
        await cluster.pass_proposal(STRONG)
        with pytest.raises(Problem, match="acr is not one of"):
            await give(cluster[DESK], cluster.grant_id, BEN, acr="low")
        with pytest.MonkeyPatch.context() as patch:  # a portal that records it regardless
            patch.setattr(id_token, "_check_level", lambda *_: None)
            await give(cluster[DESK], cluster.grant_id, BEN, acr="low")
        await cluster.pass_proposal(AddIssuer(DESK, id_tokens.issuer(acr_values=["high"])))

        await cluster.restore(REGISTRY)
        while (await cluster[REGISTRY].consent.fetcher.summarize_missing()).is_recovering:
            await asyncio.sleep(0.05)
        assert await cluster.would_release(ADA)
        assert not await cluster.would_release(BEN)

    restorable_cluster.run(tmp_path, scenario)


def test_issuer_without_auth_time_works_unless_it_sends_refresh_tokens(
    tmp_path: Path, claims: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair, browser: httpx2.AsyncClient) -> None:
        claims["auth_time"] = None
        assert "the claim auth_time is missing" in (await call_back(browser)).text
        await vote(pair, AddIssuer(DESK, id_tokens.issuer(iat_is_auth_time=True)))
        assert ADA in (await open_my_data(browser, ADA)).text

        request_token = oidc.request_token

        async def add_refresh_token(*arguments: Any, form: str) -> dict[str, Any]:
            return await request_token(*arguments, form=form) | {"refresh_token": "r"}

        monkeypatch.setattr(oidc, "request_token", add_refresh_token)
        assert "it issues refresh tokens" in (await call_back(browser)).text
        status = pair.consumer.shared.issuer_keys.get_status(id_tokens.URL)
        assert "refresh tokens" in status.claim_error

    run_in_browser(tmp_path, scenario)


@pytest.mark.parametrize(("rules", "issuer"), [(1, {"acr_values": []}), (2, {})])
def test_voter_is_warned_before_the_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rules: int, issuer: dict[str, Any]
) -> None:
    metadata = {"jwks_uri": id_tokens.URL, "claims_supported": ["number", "represents"]}
    monkeypatch.setattr(proposal_checks, "discover", AsyncMock(return_value=metadata))
    keys = AsyncMock(return_value=id_tokens.public_keys())
    monkeypatch.setattr(proposal_checks, "fetch_keys", keys)

    async def scenario(pair: Pair) -> None:
        action = {"action": "add-issuer", "portal": DESK, "issuer": id_tokens.issuer_json(**issuer)}
        body = {"action": action, "reason": "sign-in"}
        proposed = await Caller(pair.provider, "delegate").send("POST", "/v1/proposals", json=body)
        proposal_id = proposed.json()["record_id"]
        await catch_up(pair)
        ballot = await Caller(pair.consumer, "delegate").send(
            "POST", f"/v1/proposals/{proposal_id}/ballot?dry_run=true", json={"approves": True}
        )
        async with console_session(pair.consumer, "delegate") as visit:
            form = {"proposal": proposal_id, "approves": "yes"}
            page = await visit("/console/consortium/vote", stop_at_confirmation=True, **form)
        for response in (proposed, ballot, page):
            assert "nobody can sign in" in response.text
            assert ("no node will check how strongly" in response.text) == (rules == 1)

    run(tmp_path, scenario, settings=(Setting("rules", rules),))


@pytest.mark.parametrize("rules", [1, 2])
def test_expired_token_ends_the_session_only_under_rules_1(
    tmp_path: Path, claims: dict[str, Any], monkeypatch: pytest.MonkeyPatch, rules: int
) -> None:
    async def scenario(_: Pair, browser: httpx2.AsyncClient) -> None:
        claims["exp"] = int(time.time()) - 61
        assert "not valid now" in (await call_back(browser)).text
        claims["exp"] = int(time.time()) + 120
        assert ADA in (await open_my_data(browser, ADA)).text
        skip_minutes(monkeypatch, 4)
        page = await browser.get("/my-data")
        assert page.status_code == 200
        assert (ADA in page.text, SIGN_IN_LINK in page.text) == (rules == 2, rules == 1)
        skip_minutes(monkeypatch, 6)
        assert SIGN_IN_LINK in (await browser.get("/my-data")).text

    run_in_browser(tmp_path, scenario, rules=rules)
