"""`node.console.app`: threads for people without a session, and pages that fail."""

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

from node.config import load_config
from node.console import app
from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.server.wiring import run_node


class Counting:
    """A page that notes how many of its answers are made at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._now = self.most = 0

    def answer(self, visit: PageContext) -> PageResponse:
        with self._lock:
            self._now += 1
            self.most = max(self.most, self._now)
        time.sleep(0.01)
        with self._lock:
            self._now -= 1
        return visit.redirect("/")


def test_strangers_leave_most_threads_to_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = Counting()
    monkeypatch.setattr(app, "PAGES", (WebPage("/slow", page.answer, roles=PUBLIC),))

    async def visit() -> None:
        config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
        async with run_node(config) as department:
            transport = httpx2.ASGITransport(app.Console(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                answers = await asyncio.gather(*[client.get("/slow") for _ in range(20)])
        assert {each.status_code for each in answers} == {303}

    event_loop.run(visit())
    assert page.most == app.ANONYMOUS_THREADS_MAX


def test_a_thread_parses_a_form(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A megabyte would hold up the event loop."""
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
                answer = await client.post("/echo", data={"to": "深 圳"}, headers=site)
        assert unquote(answer.headers["location"]) == "/深 圳"
        assert threads and threading.current_thread() not in threads

    event_loop.run(visit())


def test_a_page_that_cannot_be_written_has_a_problem_for_people(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`no_role.html` needs a name."""
    page = WebPage("/broken", lambda visit: visit.render("no_role.html"), roles=PUBLIC)
    monkeypatch.setattr(app, "PAGES", (page,))
    monkeypatch.setattr(app, "log", Mock())  # a traceback with all values takes seconds

    async def visit() -> None:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            transport = httpx2.ASGITransport(app.Console(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                answer = await client.get("/broken")
        assert answer.status_code == 500
        assert answer.headers["Content-Type"].startswith("text/html")

    event_loop.run(visit())
