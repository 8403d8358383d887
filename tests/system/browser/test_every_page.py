"""Every page in every state is accessible, small and translated, and fits a phone."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from node.web.console.i18n import LANGUAGES
from system.browser.helpers import (
    PAGE_BYTES_MAX,
    expect,
    find_accessibility_violations,
    find_phone_problems,
    find_time_problems,
    find_untranslated,
)
from system.browser.page_states import (
    MAIN_PAGES,
    NO_QUORUM_PAGES,
    OTHER_STATES,
    USER_CONTENT,
    PageState,
    RunningCity,
    run_city,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.interop

SCREENS = {"en": ((1440, "dark"), (390, "light")), "zh-Hans": ((1440, "light"), (390, "dark"))}
"""Widths and colour schemes by language. Each language gets both widths and both schemes."""


@pytest.fixture(scope="module")
def city(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCity]:
    with run_city(tmp_path_factory.mktemp("city"), browser) as made:
        yield made


@pytest.fixture(scope="module")
def findings() -> Iterator[dict[tuple[str, str], list[str]]]:
    """Problems by page and language. Prints a coverage summary at the end."""
    found: dict[tuple[str, str], list[str]] = {}
    yield found
    pages, looks = len({name for name, _ in found}), sum(len(SCREENS[each]) for _, each in found)
    print(f"\n{looks} looks at {pages} pages: {sum(map(len, found.values()))} findings")


def find_problems(city: RunningCity, place: PageState, language: str) -> list[str]:
    """Return a page state's problems on its language's screens, and print its size in bytes."""
    page = city.person(place)
    size = city.open(page, place, language)
    found = [] if size < PAGE_BYTES_MAX else [f"{size} bytes"]
    if language != "en":
        found += find_untranslated(page, USER_CONTENT)
    for width, scheme in SCREENS[language]:
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        found += [f"{width} px, {scheme}: {each}" for each in find_accessibility_violations(page)]
    found += find_phone_problems(page) + find_time_problems(page)
    if place.path.startswith(("/my-data", "/verify")):
        name = page.locator(".mark").inner_text()
        if "Concordat" in name or not name or not page.title().endswith(name):
            found.append("residents do not see their city's name")
        if page.locator("a[href$='/docs']").count():
            found.append("residents see a link to the API")
    page.context.close()
    print(f"{place.name}, {language}: {size / 1000:.0f} kB, {len(found)} findings")
    return found


@pytest.mark.parametrize(
    "language",
    # A translated page gets all the checks of its English version.
    [pytest.param(each, marks=pytest.mark.extended if each == "en" else ()) for each in LANGUAGES],
)
@pytest.mark.parametrize("place", MAIN_PAGES + OTHER_STATES, ids=lambda place: place.name)
def test_every_page_is_small_translated_and_accessible(
    city: RunningCity, findings: dict[tuple[str, str], list[str]], place: PageState, language: str
) -> None:
    findings[place.name, language] = find_problems(city, place, language)
    assert findings[place.name, language] == []


_CROWD_HEADER_JS = """() => {
    for (const selector of [".top nav li", ".top .me form", ".tabs li"]) {
        const item = document.querySelector(selector);
        item.after(...Array.from({ length: 4 }, () => item.cloneNode(true)));
    }
    document.querySelector(".mark span").append(" and its surrounding districts".repeat(3));
}"""


@pytest.mark.parametrize("language", LANGUAGES)
def test_phone_reaches_filters_and_any_number_of_sections_and_roles(
    city: RunningCity, language: str
) -> None:
    state = PageState("grants", "/console/grants")
    page = city.person(state)
    city.open(page, state, language)
    page.evaluate(_CROWD_HEADER_JS)
    assert find_phone_problems(page) == []
    page.locator("a[href='#filters']").click()
    expect(page.locator("#status")).to_be_in_viewport()
    page.locator("[popovertarget=menu]").click()
    for control in page.locator("#menu :is(a, button)").all():
        expect(control).to_be_visible()
    assert find_accessibility_violations(page) == []
    page.locator("#menu a[href$='/inbox']").click()
    page.wait_for_url("**/inbox")
    page.context.close()


@pytest.mark.timeout(900)
def test_pages_are_accessible_without_quorum(
    city: RunningCity, findings: dict[tuple[str, str], list[str]]
) -> None:
    others = ("health", "tourism", "transport")
    for name in others:
        city.cluster[name].stop()
    for place in NO_QUORUM_PAGES:
        findings[place.name, "zh-Hans"] = find_problems(city, place, "zh-Hans")
    city.cluster.start()
    halted = {place.name for place in NO_QUORUM_PAGES}
    assert [found for (name, _), found in findings.items() if name in halted and found] == []
