"""The city page with 46 departments and three weeks of history."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from bench.city import PURPOSES, LargeCity, large_city

from browser.helpers import expect, find_accessibility_violations, needs_browser
from browser.page_states import PageState, RunningCity

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow

_OVERLAPPING = """() => {
    const shown = [...document.querySelectorAll(".city text")].filter((each) => each.textContent)
        .map((each) => [each.textContent, each.getBoundingClientRect()])
        .filter(([, box]) => box.width);
    const meet = (one, other) => one.left < other.right - 1 && other.left < one.right - 1
        && one.top < other.bottom - 4 && other.top < one.bottom - 4;
    return shown.flatMap(([words, box], at) => shown.slice(at + 1)
        .filter(([, other]) => meet(box, other)).map(([more]) => `${words} / ${more}`));
}"""
"""Finds overlapping labels in the diagram. Bounding boxes extend a few pixels above the text."""


@pytest.fixture(scope="module")
def city(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LargeCity]:
    needs_browser()
    with large_city(tmp_path_factory.mktemp("large")) as city:
        yield city


@pytest.fixture(scope="module")
def shared_page(city: LargeCity, browser: "Browser") -> "Page":
    return RunningCity(city.cluster, browser, {}).person(PageState("city", "/console/city"))


@pytest.fixture
def page(city: LargeCity, shared_page: "Page") -> "Page":
    """The city page, with exchanges in the last few minutes."""
    city.add_recent_exchanges()
    shared_page.set_viewport_size({"width": 1440, "height": 900})
    shared_page.goto("/console/city")
    return shared_page


@pytest.mark.parametrize("width", [1440, 390])
def test_46_departments_are_legible_at_each_screen_size(page: "Page", width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    assert page.evaluate(_OVERLAPPING) == []
    assert find_accessibility_violations(page) == []
    picture = page.get_by_role("img", name="Diagram of data flows")
    if width > 1000:
        assert [name for name in PURPOSES if name not in (picture.text_content() or "")] == []
    expect(picture).to_contain_text("read by 41")


def test_page_shows_failing_services_and_recent_changes(page: "Page") -> None:
    expect(page.get_by_text("licences for shops")).to_be_visible()
    expect(page.get_by_text("Culture’s request for Residents")).to_be_visible()
    expect(page.get_by_text("New: free swimming lessons")).to_be_visible()
    expect(page.get_by_text("Ended: allotments")).to_be_visible()
    first = page.get_by_role("table").get_by_role("row").nth(1)
    expect(first).to_contain_text("Trade Licences: failing")


def test_page_lists_services_affected_by_provider_outage(page: "Page") -> None:
    page.get_by_role("table").get_by_role("link", name="Civil Affairs").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("41 departments are affected")
    expect(page.get_by_role("row", name="Social Security")).to_contain_text("pensions")
    assert page.get_by_role("row").count() == 1 + 41
    assert find_accessibility_violations(page) == []
