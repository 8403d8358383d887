"""The page City with 46 departments on a ledger of three weeks."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from bench.city import READS_FOR, LargeCity, large_city

from browser.browsing import expect, faults, needs_browser
from browser.example import LivingCity, Place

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
"""Finds texts of the picture that lie upon each other. Boxes include some pixels above letters."""


@pytest.fixture(scope="module")
def city(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LargeCity]:
    needs_browser()
    with large_city(tmp_path_factory.mktemp("large")) as city:
        yield city


@pytest.fixture(scope="module")
def visited(city: LargeCity, browser: "Browser") -> "Page":
    return LivingCity(city.cluster, browser, {}).person(Place("city", "/console/city"))


@pytest.fixture
def page(city: LargeCity, visited: "Page") -> "Page":
    """The page City, with exchanges of the last minutes."""
    city.go_on()
    visited.set_viewport_size({"width": 1440, "height": 900})
    visited.goto("/console/city")
    return visited


@pytest.mark.parametrize("width", [1440, 390])
def test_46_departments_are_readable_on_each_screen(page: "Page", width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    assert page.evaluate(_OVERLAPPING) == []
    assert faults(page) == []
    picture = page.get_by_role("img", name="Diagram of data flows")
    if width > 1000:
        assert [name for name in READS_FOR if name not in (picture.text_content() or "")] == []
    expect(picture).to_contain_text("read by 41")


def test_the_page_says_what_is_stuck_and_what_changed(page: "Page") -> None:
    expect(page.get_by_text("licences for shops")).to_be_visible()
    expect(page.get_by_text("Culture’s request for Residents")).to_be_visible()
    expect(page.get_by_text("New: free swimming lessons")).to_be_visible()
    expect(page.get_by_text("Ended: allotments")).to_be_visible()
    first = page.get_by_role("table").get_by_role("row").nth(1)
    expect(first).to_contain_text("Trade Licences: failing")


def test_the_page_lists_what_a_register_that_fails_stops(page: "Page") -> None:
    page.get_by_role("table").get_by_role("link", name="Civil Affairs").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("41 departments are affected")
    expect(page.get_by_role("row", name="Social Security")).to_contain_text("pensions")
    assert page.get_by_role("row").count() == 1 + 41
    assert faults(page) == []
