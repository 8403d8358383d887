"""A person gives and withdraws a consent through the pages, with real nodes and a fake issuer."""

from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import AsyncClient
from support.console_client import confirm
from support.node_pair import Pair, create_grant, run
from support.pair_servers import add_token, serve
from support.residents import ADA, CLEO
from support.runbook_commands import code_blocks
from support.subject_portal import enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.proofs.verify import check_proof
from contracts.consents import NO_CONSENTS
from integration.consents.portal_browser import (
    APP,
    PORTAL,
    callback_url,
    configure_portal,
    decide,
    find,
    next_url,
    open_my_data,
)
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.consent import portal as consent_portal
from node.privacy.consent.fetcher import ConsentFetcher, MissingConsents
from node.privacy.consent.lookup import ConsentLookup
from node.web.console.app import Console

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]


SAME_ORIGIN = {"Sec-Fetch-Site": "same-origin"}


async def decline_then_agree(browser: httpx2.AsyncClient, url: str) -> None:
    page = await browser.get(url)
    assert all(text in page.text for text in ("Service Desk", "full name", "another task"))
    for other in ("https://evil.example", f"{APP}.evil.example", f"{APP}@evil.example", "//evil"):
        forged = httpx2.URL(url).copy_set_param("return_to", other)
        response = await browser.post(forged, data={"decision": "decline"}, headers=SAME_ORIGIN)
        assert response.is_client_error and "url=" not in response.text, other
    returned = await decide(browser, url, "decline", ADA)
    assert next_url(returned) == f"{APP}/pass?consent=declined"

    form = {"decision": "agree", "version": find(r'name="version" value="(\d+)"', page)}
    forged_form = await browser.post(url, data=form, headers={"Sec-Fetch-Site": "cross-site"})
    stale_form = await browser.post(url, data=form | {"version": "0"}, headers=SAME_ORIGIN)
    assert forged_form.is_client_error and "request changed" in stale_form.text
    assert not browser.cookies, "no sign-in has started"
    callback = callback_url(await browser.post(url, data=form, headers=SAME_ORIGIN), ADA)
    confirmation = await browser.get(next_url(await browser.get(callback)))
    assert next_url(await confirm(browser, confirmation)) == f"{APP}/pass?consent=given"
    assert not browser.cookies, "she is not left signed in"
    assert (await browser.get(callback)).is_client_error, "the callback cannot be replayed"


async def withdraw_and_prove(browser: httpx2.AsyncClient, pair: Pair) -> None:
    async def check_download(page: httpx2.Response) -> dict[str, Any]:
        file = await browser.get(find(r'href="([^"]+/proof\.json[^"]+)"', page))
        return check_proof(file.content, pair.consumer.node.genesis).facts

    page = await open_my_data(browser, ADA)
    action = find(r'action="([^"]+/withdraw[^"]+)"', page)
    await browser.post(action, data={"csrf_token": "wrong"}, headers=SAME_ORIGIN)

    other = await open_my_data(browser, CLEO)
    assert "My consents" not in other.text
    foreign = f"{action.partition('?')[0]}?session={find('session=([0-9a-f]+)', other)}"
    form = {"csrf_token": find('name="csrf_token" value="([^"]+)"', other)}
    assert (await browser.post(foreign, data=form, headers=SAME_ORIGIN)).status_code == 404
    assert (await browser.get(foreign.replace("withdraw", "proof.json"))).status_code == 404

    page = await open_my_data(browser, ADA)
    assert "In force until" in page.text and (await check_download(page))["withdrawn_ms"] is None
    action = find(r'action="([^"]+/withdraw[^"]+)"', page)
    form = {"csrf_token": find('name="csrf_token" value="([^"]+)"', page)}
    page = await browser.post(action, data=form, headers=SAME_ORIGIN)
    assert "can no longer use this consent to look up" in page.text
    page = await confirm(browser, page)
    assert "Withdrawal confirmed" in page.text and "Withdraw consent" not in page.text
    facts = await check_download(page)
    assert facts["consent_id"] in action and facts["given_ms"] <= facts["withdrawn_ms"]
    assert (facts["consumer"], facts["description"]) == ("service-desk", "another task")


def assert_unknown(page: httpx2.Response, text: str) -> None:
    assert text in page.text and "url=" not in page.text
    assert find('id="return" href="([^"]+)"', page) == f"{APP}/pass?consent=unknown"


def test_application_is_told_of_a_refusal_only_if_no_consent_can_be_in_force(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(*_: Any, **__: Any) -> None:
        raise ExchangeRefused("unknown-outcome", "not certified yet")

    async def summarize_missing(_: Any) -> MissingConsents:
        return MissingConsents(is_recovering=True, lost=None)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await create_grant(pair, legal_basis="dpv:Consent", modes=("lookup",))
        await pair.consumer.node.read_barrier(timeout_s=10.0)
        url = f"/my-data/consents/new?grant={grant_id.hex()}&return_to={APP}/pass"
        pages = httpx2.ASGITransport(Console(pair.consumer))
        async with httpx2.AsyncClient(transport=pages, base_url=PORTAL) as browser:
            with monkeypatch.context() as patch:
                patch.setattr(ConsentFetcher, "summarize_missing", summarize_missing)
                assert_unknown(await decide(browser, url, "decline", ADA), "still in force")

            await decide(browser, url, "agree", ADA)
            with monkeypatch.context() as patch:
                patch.setattr(consent_portal.ConsentPortal, "_certify", time_out)
                assert_unknown(await decide(browser, url, "decline", ADA), "still in force")
                assert "In force until" in (await open_my_data(browser, ADA)).text
                assert_unknown(await decide(browser, url, "agree", ADA), "may still take effect")
            assert_unknown(await decide(browser, url, "decline", ADA), "still in force")
            assert "In force until" not in (await open_my_data(browser, ADA)).text

    run(tmp_path, scenario, prepare=configure_portal)


def test_consent_is_given_used_withdrawn_and_proven(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guide: dict[str, Any] = {}
    [example] = code_blocks("Ask for consent", "python", guide="consent-and-access-logs.md")
    exec(example, guide)

    async def scenario(pair: Pair) -> None:
        node = pair.consumer.node
        await enable_portal(pair)
        await create_grant(
            pair, legal_basis="dpv:Consent", modes=("lookup",), applications=("forms",)
        )
        token, pages = (
            add_token(pair, "forms"),
            httpx2.ASGITransport(Console(pair.consumer)),
        )
        async with (
            serve(pair, token) as api,
            AsyncClient(str(api.base_url), token) as client,
            httpx2.AsyncClient(transport=pages, base_url=PORTAL) as browser,
        ):
            await node.read_barrier(timeout_s=10.0)

            async def apply() -> Any:
                return await guide["fill_in_form"](client, ADA)

            await decline_then_agree(browser, (await apply())["redirect"])
            assert await apply() == {"name": "Ada Example"}
            await withdraw_and_prove(browser, pair)
            assert "redirect" in await apply()
            await publish_index(pair)
            page = (await open_my_data(browser, ADA)).text
            rows = page.split("<li data-receipts")[1:]
            refused = "".join(row for row in rows if "Nothing released" in row)
            assert refused.count("/access-log/") == 2 and "violation" not in page
            assert page.count("/access-log/") == 3

            async def ignore_withdrawal(*_: Any) -> Any:
                return NO_CONSENTS

            monkeypatch.setattr(ConsentLookup, "find_active", ignore_withdrawal)
            assert await apply() == {"name": "Ada Example"}
            await publish_index(pair)
            page = (await open_my_data(browser, ADA)).text
            assert page.count("After your withdrawal") == 1 and "violation" in page

    run(tmp_path, scenario, prepare=configure_portal, settings=EVERY_SECOND)
