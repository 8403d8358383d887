"""The interactive API documentation at /docs."""

from typing import TYPE_CHECKING

import pytest
from support.dev_consortium import DevConsortium

from system.browser.helpers import expect

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Route

pytestmark = pytest.mark.slow


def test_request_is_sent_with_token_under_path_prefix(
    node: DevConsortium, browser: Browser
) -> None:
    """The browser's request interception plays a proxy that serves the node under a prefix."""
    public_url = "https://gateway.example/sharing"
    problems: list[str] = []

    def forward(route: Route) -> None:
        url = route.request.url
        if url.startswith(f"{public_url}/"):
            route.fulfill(response=route.fetch(url=url.replace(public_url, node.url)))
        else:
            problems.append(f"requested {url}")
            route.abort()

    with browser.new_context() as context:
        context.route("**", forward)
        page = context.new_page()
        # The console reports violations of the content security policy.
        page.on("console", lambda message: problems.append(message.text))
        page.on("pageerror", lambda error: problems.append(error.message))
        page.goto(f"{public_url}/docs")
        page.get_by_role("button", name="Authorize", exact=True).click()
        page.get_by_label("auth-bearer-value").fill(node.token)
        page.get_by_role("button", name="Apply credentials").click()
        page.get_by_role("button", name="Close", exact=True).last.click()
        page.get_by_text("Get Status", exact=True).click()
        page.get_by_role("button", name="Try it out").click()
        page.get_by_role("button", name="Execute").click()
        response = page.locator(".live-responses-table .response")
        expect(response.locator(".response-col_status")).to_have_text("200")
        expect(response).to_contain_text("service-desk")
        assert node.token not in str(context.storage_state())
    assert problems == []
