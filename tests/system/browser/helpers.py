"""Chromium helpers and the checks that apply to every page."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from support.paths import PROJECT
from support.requirements import needs_package, skip_or_fail
from support.shown_times import find_incomplete_times

if TYPE_CHECKING:
    from playwright.sync_api import Browser, BrowserContext, Locator, LocatorAssertions, Page

FIND_CHROMIUM = PROJECT / "scripts" / "find_chromium.sh"

PAGE_BYTES_MAX = 150_000

EXPECT_TIMEOUT_MS = 60_000
"""Ends an assertion that never becomes true. Playwright's 5 s would test the machine's speed."""


def needs_browser() -> str:
    """Return the path of Chromium. Skips the test if it is not on PATH, or fails if CI=true."""
    needs_package("playwright")
    found = subprocess.run(["bash", FIND_CHROMIUM], capture_output=True, text=True, check=False)
    if found.returncode:
        skip_or_fail("not installed: chromium")
    return found.stdout.strip()


LIKE_A_PHONE = {
    "ignore_default_args": ["--disable-back-forward-cache"],
    "args": ["--test-third-party-cookie-phaseout"],
}
"""Options of `chromium` that enable the back/forward cache and block third-party cookies."""


@contextmanager
def chromium(**options: Any) -> Iterator[Browser]:
    """Launch Chromium with Playwright's options, or skip the test if it is missing."""
    path = needs_browser()
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=path, chromium_sandbox=False, **options
        )
        try:
            yield browser
        finally:
            browser.close()


def expect(locator: Locator) -> LocatorAssertions:
    """Playwright's `expect`, imported lazily because the package is optional."""
    from playwright.sync_api import expect as expected

    expected.set_options(timeout=EXPECT_TIMEOUT_MS)
    return expected(locator)


def open_session(browser: Browser, url: str, token: str, **options: Any) -> BrowserContext:
    """Open a new browser context and sign in with a token."""
    context = browser.new_context(base_url=url, locale="en-GB", **options)
    page = context.new_page()
    page.goto("/console")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    page.locator("#menu").wait_for(state="attached")
    page.close()
    return context


def confirm(page: Page) -> None:
    """Wait for the confirmation page of the submitted form, and confirm. Works in any language."""
    page.locator("button[name=confirmed]").click()


def select_proof(page: Page, file: Any) -> None:
    """Select a file to verify. Playwright would not wait for the script that shows the form."""
    field = page.locator("#file")
    field.wait_for()
    field.set_input_files(file)


def find_accessibility_violations(page: Page) -> list[str]:
    """Return the page's accessibility violations, including horizontal overflow."""
    from axe_playwright_python.sync_playwright import Axe

    violations = [
        f"{violation['id']}: {violation['nodes'][0]['html'][:200]}"
        for violation in Axe().run(page).response["violations"]
    ]
    width = page.viewport_size["width"] if page.viewport_size else 0
    if page.evaluate("document.documentElement.scrollWidth") > width:
        violations.append(f"wider than {width} px")
    return violations


_FIND_PHONE_PROBLEMS_JS = """() => {
    const ROW_PX = 54;
    const found = [];
    const main = document.querySelector("main");
    const box = (element) => element.getBoundingClientRect();
    if (box(main).top + scrollY > 2 * ROW_PX) found.push("the header has more than two rows");
    const content = [...main.querySelectorAll("section, table, dl, figure")];
    for (const filter of main.querySelectorAll(".filters, .periods, form:not([method]) select")) {
        if (content.some((each) => each.checkVisibility() && box(each).top > box(filter).top)) {
            found.push(`a filter precedes the content: ${filter.className || filter.name}`);
        }
    }
    return found;
}"""


def find_phone_problems(page: Page) -> list[str]:
    """Return what displaces a page's content at 390 px: filters, or the header with its tabs."""
    page.set_viewport_size({"width": 390, "height": 900})
    return list(page.evaluate(_FIND_PHONE_PROBLEMS_JS))


_READ_EVIDENCE_JS = """() => {
    const main = document.querySelector("main").cloneNode(true);
    // A chart's axis, a deadline's calendar leaf and the hours in an alert rule are no evidence.
    main.querySelectorAll("svg, .day.due, #rules, pre, script").forEach((each) => each.remove());
    // A page for residents names its zone once, and leaves out seconds.
    if (main.querySelector("#time-zone")) main.querySelectorAll("time").forEach((x) => x.remove());
    main.querySelectorAll("*").forEach((each) => each.append(" "));
    return main.textContent;
}"""


def find_time_problems(page: Page) -> list[str]:
    """Return the times on a page that lack their year, seconds or zone."""
    text = page.evaluate(_READ_EVIDENCE_JS)
    return [f"incomplete time: {each}" for each in find_incomplete_times(text)]


_FIND_ENGLISH_JS = """() => {
    const found = [];
    const walker = document.createTreeWalker(document.querySelector("body"), NodeFilter.SHOW_TEXT);
    for (let node = walker.nextNode(); node; node = walker.nextNode()) {
        const inside = node.parentElement;
        if (inside.closest("[lang=en], code, .id, script, template, pre, [hidden]")) continue;
        found.push(...(node.data.match(/[A-Za-z]+( [a-z]+){2,}/g) ?? []));
    }
    return found;
}"""


def find_untranslated(page: Page, user_content: str) -> list[str]:
    """Return English phrases on a translated page, except those found in `user_content`."""
    return [
        f"not translated: {text}"
        for text in page.evaluate(_FIND_ENGLISH_JS)
        if text not in user_content
    ]
