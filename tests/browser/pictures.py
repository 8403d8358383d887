"""Pictures of the pages, from a city that runs: `make pictures` writes those in `docs/images`.

python -m browser.pictures FOLDER      each page in each state, on each screen, to look at
"""

import asyncio
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from bench.city import large_city
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay

from browser.browsing import chromium
from browser.example import PLACES, STATES, LivingCity, Place, living_city
from browser.palette import with_palette

if TYPE_CHECKING:
    from playwright.sync_api import Browser

PICTURES = Path(__file__).resolve().parents[2] / "docs" / "images"


def take(city: LivingCity, place: Place, folder: Path, part: str = "") -> None:
    """Take the picture of a place, or of a part of it (a CSS selector)."""
    page = city.person(place, viewport={"width": 1100, "height": 840})
    city.open(page, place)
    page.wait_for_load_state("networkidle")  # seals are filled once their proofs are checked
    picture = page.locator(part).screenshot() if part else page.screenshot()
    (folder / f"{place.name}.png").write_bytes(with_palette(picture))
    page.context.close()


def take_all(city: LivingCity, place: Place, folder: Path) -> None:
    """Take pictures of a whole page, on a large screen and a phone, light and dark."""
    page = city.person(place)
    city.open(page, place)
    page.wait_for_load_state("networkidle")
    for width, scheme in product((1440, 390), ("light", "dark")):
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        name = f"{place.name} {width} {scheme}.png".replace(" ", "-")
        page.screenshot(path=folder / name, full_page=True)
    page.context.close()


@contextmanager
def living_town(folder: Path) -> Iterator[Town]:
    """Let the people of the example city live a day, and then declare an epidemic."""
    folder.chmod(0o711)  # for the user of PostgreSQL
    town, residents = Town(folder, 12), generate_people(300)
    try:
        town.launch(residents, print)
        day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
        asyncio.run(day.run(90, print))
        asyncio.run(day.declare_emergency(600))
        yield town
    finally:
        town.close()


def take_town(browser: "Browser", town: Town) -> None:
    """Take the pictures of the example city: its app, and the pages about all of it."""
    take_app(browser, town.app)
    city = LivingCity(town, browser, {})
    for name, path in (("now", ""), ("operation", "/operation")):
        take(city, Place(f"town-{name}", f"/console/city{path}"), PICTURES)


def take_app(browser: "Browser", url: str) -> None:
    """Take the pictures of the app, as a resident sees it on a phone."""
    page = browser.new_page(base_url=url, viewport={"width": 390, "height": 780})

    def keep(name: str) -> None:
        (PICTURES / f"town-{name}.png").write_bytes(with_palette(page.screenshot()))

    page.goto("/")
    page.fill("#card", VISITOR)
    page.click(".first")
    page.goto("/services/rent-allowance")
    page.click(".first")
    keep("form")
    page.goto("/journeys")
    page.fill("#phone", "555 0100")
    page.click(".first")
    page.click(".first")
    page.locator(".slips").scroll_into_view_if_needed()
    keep("journey")
    page.goto("/health-code")
    page.click(".first")
    keep("code")
    while True:  # until the next index of uses has hers
        page.goto("/")
        page.get_by_text("See who used my data").click()
        page.locator("main .button").first.click()
        page.get_by_text("Sign out").wait_for()
        if page.locator(".uses").count():
            break
        page.get_by_text("Sign out").click()
        page.wait_for_timeout(15_000)
    page.locator('[data-state="valid"]').first.wait_for()
    keep("my-data")
    page.close()


def main() -> None:
    """Take the pictures."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # else the nodes would go on
    with chromium() as browser:
        with TemporaryDirectory() as folder, living_city(Path(folder), browser) as city:
            if len(sys.argv) > 1:
                for place in PLACES + STATES:
                    take_all(city, place, Path(sys.argv[1]))
                return
            for place in PLACES:
                take(city, place, PICTURES)
        with TemporaryDirectory() as folder, large_city(Path(folder)) as large:
            city = LivingCity(large.cluster, browser, {})
            take(city, Place("large-city", "/console/city"), PICTURES, part="#now")
    with TemporaryDirectory() as folder, living_town(Path(folder)) as town, chromium() as browser:
        take_town(browser, town)


if __name__ == "__main__":
    main()
