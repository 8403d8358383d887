"""The overview with 46 departments and three weeks of history."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from system.browser.helpers import expect, find_accessibility_violations, needs_browser
from system.browser.large_city import LargeCity, large_city
from system.browser.page_states import PageState, RunningCity

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def city(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LargeCity]:
    needs_browser()
    with large_city(tmp_path_factory.mktemp("large")) as city:
        yield city


@pytest.fixture(scope="module")
def shared_page(city: LargeCity, browser: Browser) -> Page:
    return RunningCity(city.cluster, browser, {}).person(PageState("overview", "/console/overview"))


@pytest.fixture
def page(shared_page: Page) -> Page:
    """The overview of the last seven days, on a laptop's screen."""
    shared_page.set_viewport_size({"width": 1440, "height": 900})
    shared_page.goto("/console/overview")
    return shared_page


def test_dashboard_is_complete_without_scrolling(page: Page) -> None:
    for part in (
        "#status",
        "#key-figures",
        "#chart-served",
        "#chart-failed",
        "#flows",
        "#tables",
    ):
        box = page.locator(part).bounding_box()
        assert box is not None and box["y"] + box["height"] <= 900, part
    expect(page.get_by_role("list", name="Providers").get_by_role("link")).to_have_count(11)
    expect(page.get_by_role("list", name="Consumers")).to_contain_text("others")
    expect(page.locator("#flows figcaption")).to_contain_text("Most used: Residents")


@pytest.mark.parametrize("width", [1440, 390])
def test_46_departments_are_accessible_at_each_screen_size(page: Page, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    assert find_accessibility_violations(page) == []


def test_failing_service_is_named_in_the_status_and_the_diagram(page: Page) -> None:
    page.goto("/console/overview?status=all")  # the departments without a node are failing too
    expect(page.locator("#status")).to_contain_text("Properties")
    assert {"Land Registry", "Trade Licences"} <= {
        *page.locator("#flows .stop a").all_inner_texts()
    }
    failing = {
        text.split(",")[0] for text in page.locator("#status .failure .soft").all_inner_texts()
    }
    providers = page.get_by_role("list", name="Providers")
    shown = set(providers.locator("a").all_inner_texts())
    assert set(providers.locator(".stop a").all_inner_texts()) == shown & failing < shown


def test_provider_links_to_what_depends_on_it(page: Page) -> None:
    page.get_by_role("list", name="Providers").get_by_role("link", name="Civil Affairs").click()
    page.get_by_role("link", name="If its data sources fail").click()
    expect(page.locator("#source-outage tbody tr")).to_have_count(41)
