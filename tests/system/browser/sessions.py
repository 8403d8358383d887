"""Separate browser sessions for users of the development consortium's service desk."""

from typing import TYPE_CHECKING, Any

from support.dev_consortium import DevConsortium

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page


def open_anonymous(browser: Browser, node: DevConsortium, **settings: Any) -> Page:
    """Open a page in a new context without signing in."""
    settings = {"locale": "en-GB", "base_url": node.url} | settings
    return browser.new_context(**settings).new_page()


def open_signed_in(browser: Browser, node: DevConsortium, role: str, **settings: Any) -> Page:
    """Open a page and sign in with the given role. Works in any language."""
    page = open_anonymous(browser, node, **settings)
    page.goto("/console")
    page.locator("input[type=password]").fill(node.token.replace("steward", role))
    page.keyboard.press("Enter")
    page.locator("form[action='/console/sign-out']").wait_for(state="attached")
    return page
