"""Signs in to My data through the `fake_issuer` fixture."""

import html
import re
from pathlib import Path

import httpx2
from support import id_tokens
from support.console_client import confirm

PORTAL, APP = "https://portal.example", "https://apps.example"


def configure_portal(folder: Path) -> None:
    with (folder / "service-desk" / "node.toml").open("a", encoding="utf-8") as file:
        file.write(f'\n[console]\npublic_url = "{PORTAL}"\nreturn_origins = "{APP}"\n')
        file.write(f'my_data_issuer = "{id_tokens.URL}"\n')


def find(pattern: str, page: httpx2.Response) -> str:
    return html.unescape(re.findall(pattern, page.text)[0])


def next_url(page: httpx2.Response) -> str:
    return page.headers.get("Location") or find('url=([^"]+)"', page)


def callback_url(page: httpx2.Response, number: str) -> str:
    """Return the URL to which the issuer redirects once this person has signed in."""
    request = httpx2.URL(next_url(page)).params
    params = {"state": request["state"], "code": f"{number} {request['nonce']}"}
    return str(httpx2.URL(request["redirect_uri"], params=params))


async def sign_in_to_decide(
    browser: httpx2.AsyncClient, url: str, decision: str, number: str
) -> httpx2.Response:
    """Choose a decision on a request for consent, and return the page that asks to confirm it."""
    form = {"decision": decision, "version": "1"}
    started = await browser.post(url, data=form, headers={"Sec-Fetch-Site": "same-origin"})
    return await browser.get(next_url(await browser.get(callback_url(started, number))))


async def decide(
    browser: httpx2.AsyncClient, url: str, decision: str, number: str
) -> httpx2.Response:
    return await confirm(browser, await sign_in_to_decide(browser, url, decision, number))


async def open_my_data(browser: httpx2.AsyncClient, number: str) -> httpx2.Response:
    await browser.get(callback_url(await browser.get("/my-data/sign-in"), number))
    return await browser.get("/my-data")
