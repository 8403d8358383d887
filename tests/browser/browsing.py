"""Chromium for tests, and the checks that hold for every page."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from support.requirements import needs_file, needs_package

if TYPE_CHECKING:
    from playwright.sync_api import Browser, BrowserContext, Locator, LocatorAssertions, Page

CHROMIUM = "/usr/bin/chromium"

PAGE_BYTES_MAX = 150_000


def needs_browser() -> None:
    """Skip the test with a reason if there is no browser. Under CI=true it fails."""
    needs_package("playwright")
    needs_file(CHROMIUM)


@contextmanager
def chromium() -> Iterator["Browser"]:
    """Run Chromium. Without it, the test is skipped."""
    needs_browser()
    from playwright.sync_api import sync_playwright

    with sync_playwright() as made:
        browser = made.chromium.launch(executable_path=CHROMIUM, chromium_sandbox=False)
        try:
            yield browser
        finally:
            browser.close()


def expect(found: "Locator") -> "LocatorAssertions":
    """Wait for what a part of a page has to show."""
    from playwright.sync_api import expect as expected

    return expected(found)


def visitor(browser: "Browser", url: str, token: str, **options: Any) -> "BrowserContext":
    """Open a browser of its own for a person, who signs in with a token."""
    context = browser.new_context(base_url=url, locale="en-GB", **options)
    page = context.new_page()
    page.goto("/console")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("button", name="Sign out").wait_for()
    page.close()
    return context


def faults(page: "Page") -> list[str]:
    """Return what is wrong with a page for people with disabilities, or on a narrow screen."""
    from axe_playwright_python.sync_playwright import Axe

    found = [
        f"{each['id']}: {each['nodes'][0]['html'][:200]}"
        for each in Axe().run(page).response["violations"]
    ]
    width = page.viewport_size["width"] if page.viewport_size else 0
    if page.evaluate("document.documentElement.scrollWidth") > width:
        found.append(f"wider than {width} px")
    return found


_ENGLISH = """() => {
    const found = [];
    const walker = document.createTreeWalker(document.querySelector("body"), NodeFilter.SHOW_TEXT);
    for (let node = walker.nextNode(); node; node = walker.nextNode()) {
        const inside = node.parentElement;
        if (inside.closest("[lang=en], code, .id, script, template, pre, [hidden]")) continue;
        found.push(...(node.data.match(/[A-Za-z]+( [a-z]+){2,}/g) ?? []));
    }
    return found;
}"""


def english(page: "Page", written: str) -> list[str]:
    """Return English words on a page in another language. written: what people wrote there."""
    return [f"not translated: {text}" for text in page.evaluate(_ENGLISH) if text not in written]
