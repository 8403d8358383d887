"""Two people use My data in one browser, and neither sees or decides anything for the other."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import httpx2
import pytest
from support.console_client import confirm
from support.node_pair import Pair, create_grant, run
from support.residents import ADA, CLEO
from support.subject_portal import enable_portal

from integration.consents.portal_browser import (
    APP,
    PORTAL,
    configure_portal,
    decide,
    find,
    next_url,
    open_my_data,
    sign_in_to_decide,
)
from node.admin.server.app import make_app

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]

END_SESSION = f"/my-data/end-session?return_to={APP}/"
CROSS_SITE = {"Sec-Fetch-Site": "cross-site"}


def run_in_browser(
    folder: Path, scenario: Callable[[httpx2.AsyncClient, str], Awaitable[None]]
) -> None:
    """Call `scenario` with a browser and the URL of a request for consent."""

    async def open_browser(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await create_grant(pair, legal_basis="dpv:Consent", modes=("lookup",))
        await pair.consumer.node.read_barrier(timeout_s=10.0)
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(make_app(pair.consumer)),
            base_url=PORTAL,
            headers={"Sec-Fetch-Site": "same-origin"},
        ) as browser:
            url = f"/my-data/consents/new?grant={grant_id.hex()}&return_to={APP}/pass"
            await scenario(browser, url)

    run(folder, open_browser, prepare=configure_portal)


def copy_cookies(browser: httpx2.AsyncClient) -> dict[str, str]:
    return {"Cookie": "; ".join(f"{name}={value}" for name, value in browser.cookies.items())}


async def has_consent(browser: httpx2.AsyncClient, number: str) -> bool:
    return "In force until" in (await open_my_data(browser, number)).text


def test_portal_ends_the_session_and_any_copy_of_its_cookie(tmp_path: Path) -> None:
    async def scenario(browser: httpx2.AsyncClient, _: str) -> None:
        check_url = find('data-session="([^"]+)"', await open_my_data(browser, ADA))
        copy = copy_cookies(browser)
        assert (await browser.get(check_url)).json() is True
        assert ADA not in (await browser.get("/my-data", headers=CROSS_SITE)).text

        assert next_url(await browser.get(END_SESSION, headers=CROSS_SITE)) == f"{APP}/"
        assert not browser.cookies
        assert ADA not in (await browser.get("/my-data", headers=copy)).text
        await open_my_data(browser, CLEO)
        assert (await browser.get(check_url)).json() is False

        refused = await browser.get("/my-data/end-session?return_to=https://other.example/")
        assert "not registered with this portal" in refused.text
        assert CLEO not in (await browser.get("/my-data")).text

    run_in_browser(tmp_path, scenario)


def test_sign_out_in_an_older_tab_ends_the_current_session(tmp_path: Path) -> None:
    async def scenario(browser: httpx2.AsyncClient, _: str) -> None:
        form = {
            "csrf_token": find('"csrf_token" value="([^"]+)"', await open_my_data(browser, ADA))
        }
        await open_my_data(browser, ADA)
        copy = copy_cookies(browser)
        await browser.post("/my-data/sign-out", data=form, headers=CROSS_SITE)
        assert ADA in (await browser.get("/my-data")).text
        await browser.post("/my-data/sign-out", data=form)
        assert ADA not in (await browser.get("/my-data", headers=copy)).text

    run_in_browser(tmp_path, scenario)


def test_decision_is_recorded_only_after_the_person_was_named(tmp_path: Path) -> None:
    async def scenario(browser: httpx2.AsyncClient, url: str) -> None:
        page = await sign_in_to_decide(browser, url, "agree", ADA)
        assert f"Give consent for <b>Ada Example ({ADA})</b>?" in page.text
        assert ADA not in (await browser.get("/my-data")).text, "this sign-in opens no access log"
        await browser.post(page.url, data={"csrf_token": "wrong", "confirmed": "yes"})
        assert not await has_consent(browser, ADA)
        await confirm(browser, page)
        assert await has_consent(browser, ADA)

        page = await sign_in_to_decide(browser, url, "decline", ADA)
        assert f"Decline for <b>Ada Example ({ADA})</b>?" in page.text
        assert await has_consent(browser, ADA)
        await confirm(browser, page)
        assert not await has_consent(browser, ADA)

    run_in_browser(tmp_path, scenario)


def test_confirmation_records_nothing_once_the_user_has_changed(tmp_path: Path) -> None:
    async def scenario(browser: httpx2.AsyncClient, url: str) -> None:
        for change_user in (
            lambda: browser.get(END_SESSION),
            lambda: browser.post("/my-data/sign-out"),
            lambda: open_my_data(browser, CLEO),
            lambda: sign_in_to_decide(browser, url, "agree", CLEO),
        ):
            page = await sign_in_to_decide(browser, url, "agree", ADA)
            await change_user()
            assert "records no decision" in (await confirm(browser, page)).text
        assert not await has_consent(browser, ADA) and not await has_consent(browser, CLEO)

    run_in_browser(tmp_path, scenario)


def test_deciding_as_another_person_ends_the_previous_session(tmp_path: Path) -> None:
    async def scenario(browser: httpx2.AsyncClient, url: str) -> None:
        await open_my_data(browser, ADA)
        await decide(browser, url, "agree", CLEO)
        assert ADA not in (await browser.get("/my-data")).text

    run_in_browser(tmp_path, scenario)
