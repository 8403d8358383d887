"""Builds the documentation site, and uses its navigation and search in a browser."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import lxml.html
import pytest
from support.paths import PROJECT

from system.browser.helpers import expect

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow

SECTIONS = ["Get started", "How-to guides", "Concepts", "Reference"]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("project")  # Zensical writes next to its configuration
    shutil.copytree(PROJECT / "docs", directory / "docs")
    shutil.copy(PROJECT / "mkdocs.yml", directory)
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    subprocess.run(command, cwd=directory, check=True)
    return directory / "site"


@pytest.fixture(scope="module")
def page(browser: Browser, site: Path) -> Iterator[Page]:
    with browser.new_context(base_url="http://docs.test") as context:
        context.route(
            "http://docs.test/**",
            lambda route: route.fulfill(path=site / route.request.url.split("/", 3)[3]),
        )
        home = context.new_page()
        home.goto("/index.html")
        yield home


def test_site_has_four_sections(page: Page) -> None:
    expect(page.get_by_label("Tabs").get_by_role("link")).to_have_text(SECTIONS)


def test_pages_link_to_existing_files_and_load_nothing_from_elsewhere(site: Path) -> None:
    """Zensical checks only links to Markdown files."""
    for path in set(site.rglob("*.html")) - {site / "404.html"}:
        for element, _, link, _ in lxml.html.fromstring(path.read_bytes()).iterlinks():
            url = urlsplit(link)
            if url.scheme or url.netloc:
                assert element.tag == "a", f"{path} loads {link}"
            else:
                target = (path.parent / url.path).resolve()
                assert target.is_relative_to(site) and target.exists(), f"{path} links to {link}"


def test_navigation_and_search_omit_only_decision_records_and_format_fields(site: Path) -> None:
    entries = json.loads((site / "search.json").read_bytes())["items"]
    assert {entry["path"][0] for entry in entries} == set(SECTIONS)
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
        ("审计", "从数据集到审计"),
    ],
)
def test_search_finds_the_guide_first(page: Page, query: str, title: str) -> None:
    page.get_by_role("button", name="Search").first.click()
    page.get_by_role("combobox", name="Search").fill(query)
    expect(page.get_by_role("option").first.locator("li").last).to_have_text(title)
    page.keyboard.press("Escape")
