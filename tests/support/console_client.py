"""An in-process client for a node's web console that needs no browser."""

import asyncio
import csv
import html
import io
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from html import unescape
from typing import TypeAlias

import httpx2
import pytest

from node.admin.server.app import make_app
from node.roles import Role
from node.system.trusted_time import GuardedClock
from node.web.handlers.context import DepartmentContext

ConsoleClient: TypeAlias = Callable[..., Awaitable[httpx2.Response]]
"""Posts the keyword arguments as a form (bytes as files), or sends a GET if there are none.

It confirms a form that asks for confirmation, unless it is called with `stop_at_confirmation=True`.
"""


def skip_minutes(monkeypatch: pytest.MonkeyPatch, minutes: int) -> None:
    """Advance the clocks of the nodes in this process, by which their sessions age."""
    now_ms = GuardedClock.now_ms
    monkeypatch.setattr(GuardedClock, "now_ms", lambda clock: now_ms(clock) + minutes * 60_000)


async def wait_for_statistics(*departments: DepartmentContext) -> None:
    """Wait until these nodes' usage statistics, which the Grants page reads, are up to date."""
    height = max(each.node.events.certified_height for each in departments)
    for each in departments:
        assert each.usage_stats is not None
        while (await asyncio.to_thread(each.usage_stats.last_counted)).height < height:
            await asyncio.sleep(0.02)


def is_confirmation(page: httpx2.Response) -> bool:
    """Return whether a page asks to confirm an action."""
    return 'name="confirmed"' in page.text


def tick_waiver(page: httpx2.Response) -> dict[str, str]:
    """Return the form field of the checkbox "Publish anyway", if the page has it."""
    return dict(re.findall('name="(skip_source_check)" value="([^"]+)"', page.text))


async def confirm(
    client: httpx2.AsyncClient, page: httpx2.Response, button: str = "confirmed"
) -> httpx2.Response:
    """Submit a confirmation page as a browser does. The other `button` is "revise"."""
    assert is_confirmation(page), page.text
    main = page.text.partition("<main")[2]
    form = {button: ["yes"]}
    for name, value in re.findall('<input type="hidden" name="([^"]*)" value="([^"]*)"', main):
        form.setdefault(unescape(name), []).append(unescape(value))
    [action] = re.findall('<form action="([^"]+)"', main)
    headers = {"Sec-Fetch-Site": "same-origin"}
    return await client.post(unescape(action), data=form, headers=headers, follow_redirects=True)


@asynccontextmanager
async def console_session(
    department: DepartmentContext, role: Role, name: str = "ann"
) -> AsyncIterator[ConsoleClient]:
    """Sign in with this role, and yield a client that adds the CSRF token to forms."""
    secret = department.tokens.add(name=name, role=role, expires_at_ms=2**50)
    async with httpx2.AsyncClient(
        transport=httpx2.ASGITransport(app=make_app(department)),
        base_url="http://node",
        headers={"Sec-Fetch-Site": "same-origin"},
        follow_redirects=True,
    ) as client:
        page = await client.post("/console", data={"secret": secret})
        csrf_token = re.search('name="csrf_token" value="([^"]+)"', page.text)
        assert csrf_token is not None

        async def visit(
            path: str, stop_at_confirmation: bool = False, **fields: str | list[str] | bytes
        ) -> httpx2.Response:
            if not fields:
                return await client.get(path)
            files = {key: value for key, value in fields.items() if isinstance(value, bytes)}
            data = {key: value for key, value in fields.items() if key not in files}
            page = await client.post(path, data={"csrf_token": csrf_token[1], **data}, files=files)
            if is_confirmation(page) and not stop_at_confirmation:
                return await confirm(client, page)
            return page

        yield visit


async def download_table(visit: ConsoleClient, url: str, name: str) -> list[dict[str, str]]:
    """Follow a page's link to one of its tables as CSV, and return the rows by heading."""
    page = await visit(url)
    if link := re.search(rf'href="(\?[^"]*table={name})"', page.text):  # on a dashboard
        page = await visit(page.url.path + html.unescape(link[1]))
    link = re.search(rf'href="(\?[^"]*download={name})"', page.text)
    assert link is not None, f"{url} does not offer the table {name}"
    file = await visit(page.url.path + html.unescape(link[1]))
    assert file.headers["content-disposition"] == f'attachment; filename="{name}.csv"'
    assert file.content.startswith(b"\xef\xbb\xbf")
    return list(csv.DictReader(io.StringIO(file.content.decode("utf-8-sig"))))
