"""The overview page in a browser."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from concordat_client import Client, Problem
from support.dev_consortium import ADA, PURPOSE, DevConsortium
from support.write_load import wait_for

from system.browser.helpers import expect
from system.browser.sessions import open_signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", autouse=True)
def exchanges(node: DevConsortium) -> None:
    """Perform some exchanges, one of which is denied."""
    with Client(node.url, node.token, genesis=node.genesis) as client:
        for _ in range(3):
            client.exchange(node.grant_id, purpose=PURPOSE, case="C-1", query=ADA)
        with pytest.raises(Problem):
            client.exchange(node.grant_id, purpose="dpv:Marketing", case="C-2", query=ADA)


@pytest.fixture
def page(browser: Browser, node: DevConsortium) -> Iterator[Page]:
    """The overview, once it counts all four requests. The test controls the page's clock."""
    page = open_signed_in(browser, node, "steward")
    page.clock.install()

    def counts_all_requests() -> bool:
        page.goto("/console/overview?period=day")
        rows = page.request.get("/console/overview?download=over-time").text().splitlines()[1:]
        if sum(int(count) for row in rows for count in row.split(",")[1:4]) < 4:
            return False
        page.reload()
        return True

    wait_for(counts_all_requests, "the usage statistics")
    yield page
    page.context.close()


def test_overview_shows_status_figures_and_flows(page: Page) -> None:
    expect(page.locator("#status")).to_contain_text("No service is failing")
    expect(page.locator("#key-figures .value b").first).to_have_text("3")
    expect(page.locator("#key-figures")).to_contain_text("Failures reported by providers 0")
    expect(page.get_by_role("list", name="Providers")).to_contain_text("Registry")
    page.get_by_role("list", name="Consumers").get_by_role("link", name="Service Desk").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Service Desk")
    expect(page.locator("#status")).to_contain_text("No failure or emergency here")


def test_dashboards_fit_one_screen_and_link_to_their_tables(page: Page) -> None:
    page.set_viewport_size({"width": 1440, "height": 900})
    for path in ("", "/departments/registry", "/datasets/registry/residents"):
        page.goto(f"/console/overview{path}")
        assert page.evaluate("document.documentElement.scrollHeight") == 900, path
        expect(page.locator("main")).not_to_contain_text(re.compile("comparison|previous"))
        links = page.get_by_role("navigation", name="Tables").get_by_role("link")
        for caption in links.all_inner_texts():
            links.filter(has_text=caption).click()
            expect(page.get_by_role("heading", name=caption)).to_be_visible()
            expect(page.locator("main")).not_to_contain_text("Previous period")
        with page.expect_download():
            page.get_by_role("link", name="Download CSV").click()


def test_open_page_updates_its_status_or_says_that_it_cannot(page: Page) -> None:
    page.locator("#status").evaluate("status => status.replaceChildren('out of date')")
    page.locator("#tables").evaluate("tables => tables.replaceChildren('out of date')")
    expect(page.get_by_label("Update automatically")).to_be_visible()  # the script has started
    page.clock.fast_forward(10_000)
    expect(page.locator("#tables")).to_contain_text("Most used datasets")
    expect(page.locator("#status")).to_contain_text("No service is failing")
    page.context.clear_cookies()
    page.clock.fast_forward(10_000)
    expect(page.get_by_text("Updating failed")).to_be_visible()


def test_page_reloads_without_javascript_only_on_request(page: Page) -> None:
    assert "refresh" not in page.request.get("/console/overview").headers
    assert page.request.get("/console/overview?reload=on").headers["refresh"] == "15"


def test_open_page_sends_no_request_while_one_is_pending(page: Page) -> None:
    expect(page.get_by_label("Update automatically")).to_be_visible()  # the script has started
    page.evaluate("() => { window.sent = 0; window.fetch = () => new Promise(() => sent++); }")
    page.clock.run_for(30_000)
    assert page.evaluate("sent") == 1
