"""Every page in every state: people with disabilities can use it, it is light, and translated."""

from collections.abc import Iterator
from itertools import product
from typing import TYPE_CHECKING

import pytest

from browser.browsing import PAGE_BYTES_MAX, english, faults
from browser.example import HALTED, PLACES, STATES, WRITTEN, LivingCity, Place, living_city
from node.console.i18n import LANGUAGES

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

SCREENS = tuple(product((1440, 390), ("light", "dark")))


@pytest.fixture(scope="module")
def city(browser: "Browser", tmp_path_factory: pytest.TempPathFactory) -> Iterator[LivingCity]:
    with living_city(tmp_path_factory.mktemp("city"), browser) as made:
        yield made


@pytest.fixture(scope="module")
def findings() -> Iterator[dict[tuple[str, str], list[str]]]:
    """The faults, by page and language. Prints at the end how much was looked at."""
    found: dict[tuple[str, str], list[str]] = {}
    yield found
    pages, looks = len({name for name, _ in found}), len(SCREENS) * len(found)
    print(f"\n{looks} looks at {pages} pages: {sum(map(len, found.values()))} findings")


def wrong(city: LivingCity, place: Place, language: str) -> list[str]:
    """Return what is wrong with a place on any screen, and print its weight."""
    page = city.person(place)
    size = city.open(page, place, language)
    found = [] if size < PAGE_BYTES_MAX else [f"{size} bytes"]
    if language != "en":
        found += english(page, WRITTEN)
    for width, scheme in SCREENS:
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        found += [f"{width} px, {scheme}: {each}" for each in faults(page)]
    page.context.close()
    print(f"{place.name}, {language}: {size / 1000:.0f} kB, {len(found)} findings")
    return found


@pytest.mark.parametrize(
    "language",
    # A translated page goes through every check that its English version does.
    [pytest.param(each, marks=pytest.mark.extended if each == "en" else ()) for each in LANGUAGES],
)
@pytest.mark.parametrize("place", PLACES + STATES, ids=lambda place: place.name)
def test_every_page_is_light_translated_and_accessible(
    city: LivingCity, findings: dict[tuple[str, str], list[str]], place: Place, language: str
) -> None:
    findings[place.name, language] = wrong(city, place, language)
    assert findings[place.name, language] == []


@pytest.mark.timeout(900)
def test_pages_of_a_node_without_a_majority_are_accessible(
    city: LivingCity, findings: dict[tuple[str, str], list[str]]
) -> None:
    others = ("health", "tourism", "transport")
    for name in others:
        city.cluster[name].stop()
    for place, language in product(HALTED, LANGUAGES):
        findings[place.name, language] = wrong(city, place, language)
    city.cluster.start()
    halted = {place.name for place in HALTED}
    assert [found for (name, _), found in findings.items() if name in halted and found] == []
