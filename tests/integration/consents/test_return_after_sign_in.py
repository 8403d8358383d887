"""Signing in returns a resident to her page or action, and leads nobody else there."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from html import unescape
from pathlib import Path
from unittest.mock import AsyncMock
from urllib.parse import urlencode

import httpx2
import pytest
from support.console_client import confirm, is_confirmation
from support.node_pair import Pair, create_grant, exchange_for_case, run
from support.residents import ADA, CLEO
from support.subject_portal import enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.proofs.verify import check_proof
from integration.consents.portal_browser import (
    APP,
    PORTAL,
    callback_url,
    configure_portal,
    find,
    next_url,
)
from node.admin.server.app import make_app
from node.privacy.usage_index.indexer import UsageIndexer

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]

ROOT = "/city"
HOME = f"{ROOT}/my-data"
NOT_IN_FILE = "are not in the file yet"


class Visitor:
    """A browser at a portal that is published under a sub-path."""

    def __init__(self, client: httpx2.AsyncClient) -> None:
        self.client = client

    async def sign_in(self, page: httpx2.Response, number: str) -> httpx2.Response:
        """Sign in from a page that asks for it, and return the page that follows."""
        assert ADA not in page.text and "Content-Disposition" not in page.headers
        started = await self.client.get(find(f'href="({HOME}/sign-in[^"]*)"', page))
        return await self.finish_sign_in(started, number)

    async def finish_sign_in(self, started: httpx2.Response, number: str) -> httpx2.Response:
        return await self.open(next_url(await self.client.get(callback_url(started, number))))

    async def open(self, url: str) -> httpx2.Response:
        return await self.client.get(url, follow_redirects=True)

    async def open_log(self, number: str = ADA) -> httpx2.Response:
        return await self.finish_sign_in(await self.client.get(f"{HOME}/sign-in"), number)

    async def submit(self, page: httpx2.Response, action: str, **fields: str) -> httpx2.Response:
        """Submit the form whose action contains a substring."""
        url, form = re.findall(f'(?s)action="([^"]*{action}[^"]*)"(.*?)</form>', page.text)[0]
        hidden = re.findall('type="hidden" name="([^"]+)" value="([^"]*)"', form)
        data = {name: unescape(value) for name, value in hidden} | fields
        return await self.client.post(unescape(url), data=data, follow_redirects=True)

    async def download(self, page: httpx2.Response) -> bytes:
        """Wait on a page until it starts a download by itself."""
        while "Refresh" in page.headers:
            await asyncio.sleep(0.05)
            page = await self.open(str(page.url))
        assert "Sign out" in page.text
        file = await self.client.get(next_url(page))
        assert file.headers["Content-Disposition"].startswith("attachment")
        return file.content

    def expire(self) -> None:
        self.client.cookies.clear()


@asynccontextmanager
async def visit(pair: Pair) -> AsyncIterator[Visitor]:
    async with httpx2.AsyncClient(
        transport=httpx2.ASGITransport(make_app(pair.consumer)),
        base_url=PORTAL,
        headers={"Sec-Fetch-Site": "same-origin"},
    ) as client:
        yield Visitor(client)


@pytest.fixture
def run_visit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    monkeypatch.setattr(UsageIndexer, "run", AsyncMock(return_value=None))

    def prepare(folder: Path) -> None:
        configure_portal(folder)
        file = folder / "service-desk" / "node.toml"
        file.write_text(file.read_text("utf-8").replace(PORTAL, PORTAL + ROOT), "utf-8")

    def run_scenario(scenario: Callable[[Pair, Visitor], Awaitable[None]]) -> None:
        async def start(pair: Pair) -> None:
            await enable_portal(pair)
            async with visit(pair) as visitor:
                await scenario(pair, visitor)

        run(tmp_path, start, prepare=prepare, settings=EVERY_SECOND)

    return run_scenario


async def request_consent(pair: Pair, visitor: Visitor) -> httpx2.Response:
    """Agree to a new request for consent, and return the confirmation page."""
    grant_id = await create_grant(pair, legal_basis="dpv:Consent", modes=("lookup",))
    await pair.consumer.node.read_barrier(timeout_s=10.0)
    page = await visitor.open(f"{HOME}/consents/new?grant={grant_id.hex()}&return_to={APP}/pass")
    return await visitor.finish_sign_in(await visitor.submit(page, "new", decision="agree"), ADA)


def test_pages_are_returned_to_only_by_the_same_person(run_visit: Callable[..., None]) -> None:
    async def scenario(pair: Pair, visitor: Visitor) -> None:
        await exchange_for_case(pair, ADA, case="her case")
        entry = find('href="([^"]+/access-log/[^"]+)"', await visitor.open_log())
        contacts = f"{HOME}/contacts?session={httpx2.URL(entry).params['session']}"
        await exchange_for_case(pair, ADA, case="a later case")
        period = (await publish_index(pair)).index.period  # which renumbers the entries

        for url, text in ((entry, "her case"), (contacts, "/contacts/registry/")):
            visitor.expire()
            page = await visitor.sign_in(await visitor.open(url), CLEO)
            assert page.url == PORTAL + HOME and CLEO in page.text
            assert text in (await visitor.sign_in(await visitor.open(url), ADA)).text
        assert "her case" in (await visitor.open(entry)).text, "her older tabs work again"

        url = f"{HOME}?period={period}"
        from_portal = await visitor.client.get(url, headers={"Sec-Fetch-Site": "cross-site"})
        assert (await visitor.sign_in(from_portal, ADA)).url.params["period"] == str(period)

        async with visit(pair) as after_restart:
            page = await after_restart.sign_in(await after_restart.open(entry), ADA)
            assert "her case" in page.text

    run_visit(scenario)


def test_downloads_ask_for_a_sign_in_and_then_start(run_visit: Callable[..., None]) -> None:
    async def scenario(pair: Pair, visitor: Visitor) -> None:
        await confirm(visitor.client, await request_consent(pair, visitor))
        await exchange_for_case(pair, ADA, case="proven")
        await publish_index(pair)
        await exchange_for_case(pair, ADA, case="recent")
        log = await visitor.open_log()
        visitor.expire()
        history = await visitor.sign_in(await visitor.submit(log, "history"), ADA)
        while "Refresh" in history.headers:
            await asyncio.sleep(0.05)
            history = await visitor.open(str(history.url))
        assert NOT_IN_FILE in history.text

        links = re.findall(r'<a [^>]*href="([^"]+\.json[^"]+)"([^>]*)>', log.text + history.text)
        kinds = []
        for url, attributes in links:
            assert "download" not in attributes, "a browser would save the sign-in page"
            visitor.expire()
            page = await visitor.sign_in(await visitor.open(unescape(url)), CLEO)
            assert page.url == PORTAL + HOME
            page = await visitor.sign_in(await visitor.open(unescape(url)), ADA)
            assert "list.json" not in url or NOT_IN_FILE in page.text
            file = await visitor.download(page)
            kinds.append(check_proof(file, pair.consumer.node.genesis).kind)
        assert kinds == ["consent", "access-log", "access-log"]

    run_visit(scenario)


def test_decisions_are_confirmed_again_and_never_replayed(run_visit: Callable[..., None]) -> None:
    async def scenario(pair: Pair, visitor: Visitor) -> None:
        confirmation = await request_consent(pair, visitor)
        visitor.expire()
        expired = await confirm(visitor.client, confirmation)
        page = await visitor.finish_sign_in(await visitor.submit(expired, "consents/new"), CLEO)
        assert page.url == PORTAL + HOME and "My consents" not in page.text
        page = await visitor.finish_sign_in(await visitor.submit(expired, "consents/new"), ADA)
        assert "Give consent for" in page.text
        assert next_url(await confirm(visitor.client, page)) == f"{APP}/pass?consent=given"

        confirmation = await visitor.submit(await visitor.open_log(), "withdraw")
        visitor.expire()
        expired = await confirm(visitor.client, confirmation)
        assert "has not been withdrawn" in expired.text
        assert (await visitor.sign_in(expired, CLEO)).url == PORTAL + HOME
        page = await visitor.sign_in(expired, ADA)
        assert is_confirmation(page)
        assert is_confirmation(await confirm(visitor.client, confirmation)), "from an older tab"
        assert "In force until" in (await visitor.open(HOME)).text
        assert "Withdrawal confirmed" in (await confirm(visitor.client, page)).text
        assert not is_confirmation(await visitor.open(str(page.url))), "nothing is left to withdraw"

    run_visit(scenario)


def test_cancelled_sign_in_can_be_started_again(run_visit: Callable[..., None]) -> None:
    async def scenario(pair: Pair, visitor: Visitor) -> None:
        async def cancel(started: httpx2.Response, error: str = "access_denied") -> httpx2.Response:
            url = httpx2.URL(callback_url(started, ADA)).copy_remove_param("code")
            return await visitor.open(str(url.copy_set_param("error", error)))

        await visitor.open_log(CLEO)  # who leaves without signing out
        url = f"{HOME}/sign-in?next=/my-data/contacts"
        assert (
            "invalid_scope" in (await cancel(await visitor.client.get(url), "invalid_scope")).text
        )
        page = await cancel(await visitor.client.get(url))
        assert "You were not signed in" in page.text and CLEO not in page.text
        assert (await visitor.sign_in(page, ADA)).url.path == f"{HOME}/contacts"

        request = await visitor.open(
            find('href="([^"]+/new[^"]+)"', await request_consent(pair, visitor))
        )
        page = await cancel(await visitor.submit(request, "new", decision="decline"))
        assert "has not changed any consent" in page.text
        assert request.url.params["grant"] in find('href="([^"]+)">Back to the request', page)

    run_visit(scenario)


def test_only_pages_of_my_data_are_returned_to(run_visit: Callable[..., None]) -> None:
    async def scenario(_: Pair, visitor: Visitor) -> None:
        async def land(url: str) -> httpx2.Response:
            started = await visitor.client.get(f"{HOME}/sign-in?{urlencode({'next': url})}")
            return await visitor.client.get(callback_url(started, ADA))

        for url in ("/my-data/contacts", f"{HOME}/contacts"):
            assert httpx2.URL(next_url(await land(url))).path == f"{HOME}/contacts"
        assert next_url(await land("/my-data#consents")) == f"{HOME}#consents"
        for url in (
            *("https://other.example/my-data", "//other.example/my-data", "//[", "/console"),
            *("/my-database", "/my-data/../console", "/my-data/%2e%2e/console"),
            *("/my-data/end-session", "/my-data/%65nd-session", "/my-data/sign-in?next=/"),
            "/my-data/contacts?session=é",
        ):
            assert next_url(await land(url)) == HOME, url

    run_visit(scenario)
