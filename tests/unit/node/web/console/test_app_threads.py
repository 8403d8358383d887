"""`app`: the thread pool that renders pages, and rendering errors."""

import asyncio
import threading
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import parse_qsl, unquote

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console import app
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage


class ConcurrencyProbe:
    """A page that records its peak number of concurrent requests."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._now = self.peak = 0

    def handle(self, visit: PageContext) -> PageResponse:
        with self._lock:
            self._now += 1
            self.peak = max(self.peak, self._now)
        time.sleep(0.01)
        with self._lock:
            self._now -= 1
        return visit.redirect("/")


def test_anonymous_clients_use_limited_number_of_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = ConcurrencyProbe()
    monkeypatch.setattr(app, "PAGES", (WebPage("/slow", page.handle, roles=PUBLIC),))

    async def visit() -> None:
        config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
        async with run_node(config) as department:
            transport = httpx2.ASGITransport(app.Console(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                responses = await asyncio.gather(*[client.get("/slow") for _ in range(20)])
        assert {each.status_code for each in responses} == {303}

    event_loop.run(visit())
    assert page.peak == app.ANONYMOUS_THREADS_MAX


def test_form_is_parsed_in_worker_thread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Parsing a megabyte would block the event loop."""
    threads: list[threading.Thread] = []

    def parse(text: str, **options: Any) -> list[tuple[str, str]]:
        threads.append(threading.current_thread())
        return parse_qsl(text, **options)

    page = WebPage("/echo", lambda visit: visit.redirect(f"/{visit.form['to']}"), roles=PUBLIC)
    monkeypatch.setattr(app, "PAGES", (page,))
    monkeypatch.setattr(app, "parse_qsl", parse)

    async def visit() -> None:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            transport = httpx2.ASGITransport(app.Console(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                site = {"Sec-Fetch-Site": "same-origin"}
                response = await client.post("/echo", data={"to": "深 圳"}, headers=site)
        assert unquote(response.headers["location"]) == "/深 圳"
        assert threads and threading.current_thread() not in threads

    event_loop.run(visit())


def test_rendering_error_returns_html_error_page(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`no_role.html` fails to render without a name."""
    page = WebPage("/broken", lambda visit: visit.render("no_role.html"), roles=PUBLIC)
    monkeypatch.setattr(app, "PAGES", (page,))
    monkeypatch.setattr(app, "log", Mock())  # formatting the traceback takes seconds

    async def visit() -> None:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            transport = httpx2.ASGITransport(app.Console(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                response = await client.get("/broken")
        assert response.status_code == 500
        assert response.headers["Content-Type"].startswith("text/html")

    event_loop.run(visit())
