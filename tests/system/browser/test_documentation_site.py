"""Builds the documentation site, and uses its navigation and search in a browser."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.paths import PROJECT

from system.browser.helpers import expect

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(directory)]
    subprocess.run(command, cwd=PROJECT, check=True)
    return directory


@pytest.fixture(scope="module")
def page(browser: "Browser", site: Path) -> Iterator["Page"]:
    with browser.new_context(base_url="http://docs.test") as context:
        context.route(
            "http://docs.test/**",
            lambda route: route.fulfill(path=site / route.request.url.split("/", 3)[3]),
        )
        home = context.new_page()
        home.goto("/index.html")
        yield home


def test_site_has_four_sections(page: "Page") -> None:
    sections = ["Get started", "How-to guides", "Concepts", "Reference"]
    expect(page.get_by_label("Tabs").get_by_role("link")).to_have_text(sections)


def test_search_omits_only_decision_records_and_format_fields(site: Path) -> None:
    entries = json.loads((site / "search" / "search_index.json").read_bytes())["docs"]
    indexed = {site / entry["location"].partition("#")[0] for entry in entries}
    assert set(site.rglob("*.html")) - indexed == {
        *site.glob("internals/decisions/*.html"),
        site / "reference" / "format-fields.html",
        site / "404.html",
    }


@pytest.mark.parametrize(
    ("query", "title"),
    [
        ("quick start", "Quick start"),
        ("revoke", "Request, approve and revoke grants"),
        ("TLS certificate", "Set up and renew a TLS certificate"),
        ("restore", "Restore a node"),
        ("complaint", "Investigate a complaint"),
        ("troubleshooting", "Troubleshooting"),
        ("docker", "Run Concordat with Docker"),
    ],
)
def test_search_finds_the_guide_first(page: "Page", query: str, title: str) -> None:
    search = page.get_by_role("textbox", name="Search")
    search.fill(query)
    search.press("End")  # the search runs when a key is released
    expect(page.locator(".md-search-result__item h1").first).to_have_text(title)
