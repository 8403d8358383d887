"""`app`: responses to anonymous clients, and the store of rendered pages."""

from pathlib import Path

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.app import Console
from node.web.console.post_redirect import BYTES_MAX, COUNT_MAX, RenderedPage, RenderedPageStore
from node.web.http import admission


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status", "words"),
    [
        ("/console/inbox", 401, "Sign in"),
        ("/console/nowhere", 404, "Page not found"),
        ("/console/sign-in/callback", 404, "Page not found"),
    ],
)
def test_anonymous_request_gets_expected_page(
    tmp_path: Path, path: str, status: int, words: str
) -> None:
    async def request() -> httpx2.Response:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            transport = httpx2.ASGITransport(make_app(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                return await client.get(path)

    response = event_loop.run(request())
    assert response.status_code == status
    assert words in response.text


def test_request_over_the_concurrency_limit_is_rejected_without_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_thread(*_: object) -> None:
        raise AssertionError("a thread renders the response")

    async def request() -> httpx2.Response:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            transport = httpx2.ASGITransport(make_app(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                return await client.get("/console/overview")

    monkeypatch.setattr(Console, "run_in_thread", no_thread)
    monkeypatch.setattr(admission, "ANONYMOUS_REQUESTS_MAX", 0)
    response = event_loop.run(request())
    assert response.status_code == 503
    assert response.headers["retry-after"] == "1"
    assert response.text.endswith("Try again a moment later.")


@pytest.mark.parametrize(("count", "size"), [(COUNT_MAX, 1), (32, BYTES_MAX // 32)])
def test_full_page_store_accepts_page_of_new_user(count: int, size: int) -> None:
    pages, page = RenderedPageStore(), bytes(size)
    for number in range(count + 10):
        key = pages.add(RenderedPage(f"person {number}", "session", 200, page))
        assert pages.find(key, "session") is not None


def test_page_store_evicts_same_users_pages_first() -> None:
    pages = RenderedPageStore()
    others = [
        pages.add(RenderedPage(f"person {number}", "theirs", 200, b""))
        for number in range(COUNT_MAX - 1)
    ]
    for number in range(10):
        key = pages.add(RenderedPage("ann", f"session {number}", 200, b""))
        assert pages.find(key, f"session {number}") is not None
    assert all(pages.find(each, "theirs") is not None for each in others)
