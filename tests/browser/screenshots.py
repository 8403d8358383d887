"""Takes screenshots of a running city. `make pictures` updates those in `docs/images`.

To capture every page state at each screen size for review:

    python -m browser.screenshots DIRECTORY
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

from browser.helpers import chromium
from browser.page_states import MAIN_PAGES, OTHER_STATES, PageState, RunningCity, run_city
from browser.palette import quantize

if TYPE_CHECKING:
    from playwright.sync_api import Browser

IMAGES_DIR = Path(__file__).resolve().parents[2] / "docs" / "images"


def capture(city: RunningCity, state: PageState, directory: Path, part: str = "") -> None:
    """Capture a page, or the part of it that matches the CSS selector `part`."""
    page = city.person(state, viewport={"width": 1100, "height": 840})
    city.open(page, state)
    page.wait_for_load_state("networkidle")  # seals are filled once their proofs are verified
    png = page.locator(part).screenshot() if part else page.screenshot()
    (directory / f"{state.name}.png").write_bytes(quantize(png))
    page.context.close()


def capture_variants(city: RunningCity, state: PageState, directory: Path) -> None:
    """Capture a full page at desktop and phone widths, in light and dark mode."""
    page = city.person(state)
    city.open(page, state)
    page.wait_for_load_state("networkidle")
    for width, scheme in product((1440, 390), ("light", "dark")):
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        name = f"{state.name} {width} {scheme}.png".replace(" ", "-")
        page.screenshot(path=directory / name, full_page=True)
    page.context.close()


@contextmanager
def run_town(directory: Path) -> Iterator[Town]:
    """Simulate a day in the example city and then declare an epidemic."""
    directory.chmod(0o711)  # lets the PostgreSQL user in
    town, residents = Town(directory, 12), generate_people(300)
    try:
        town.launch(residents, print)
        day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
        asyncio.run(day.run(90, print))
        asyncio.run(day.declare_emergency(600))
        yield town
    finally:
        town.close()


def capture_town(browser: "Browser", town: Town) -> None:
    """Capture the example city's application and overview pages."""
    capture_app(browser, town.app)
    city = RunningCity(town, browser, {})
    for name, path in (("now", ""), ("operation", "/service-levels")):
        capture(city, PageState(f"town-{name}", f"/console/city{path}"), IMAGES_DIR)


def capture_app(browser: "Browser", url: str) -> None:
    """Capture the application at phone size."""
    page = browser.new_page(base_url=url, viewport={"width": 390, "height": 780})

    def save(name: str) -> None:
        (IMAGES_DIR / f"town-{name}.png").write_bytes(quantize(page.screenshot()))

    page.goto("/")
    page.fill("#card", VISITOR)
    page.click(".first")
    page.goto("/services/rent-allowance")
    page.click(".first")
    save("form")
    page.goto("/journeys")
    page.fill("#phone", "555 0100")
    page.click(".first")
    page.click(".first")
    page.locator(".slips").scroll_into_view_if_needed()
    save("journey")
    page.goto("/health-code")
    page.click(".first")
    save("code")
    while True:  # until a usage index includes this resident
        page.goto("/")
        page.get_by_text("See who used my data").click()
        page.locator("main .button").first.click()
        page.get_by_text("Sign out").wait_for()
        if page.locator(".uses").count():
            break
        page.context.clear_cookies(name="concordat-my-data")  # stay signed in at the city's portal
        page.wait_for_timeout(15_000)
    page.locator('[data-state="valid"]').first.wait_for()
    save("my-data")
    page.close()


def main() -> None:
    # so that the nodes are stopped on SIGTERM
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with chromium() as browser:
        with TemporaryDirectory() as directory, run_city(Path(directory), browser) as city:
            if len(sys.argv) > 1:
                for state in MAIN_PAGES + OTHER_STATES:
                    capture_variants(city, state, Path(sys.argv[1]))
                return
            for state in MAIN_PAGES:
                capture(city, state, IMAGES_DIR)
        with TemporaryDirectory() as directory, large_city(Path(directory)) as large:
            city = RunningCity(large.cluster, browser, {})
            capture(city, PageState("large-city", "/console/city"), IMAGES_DIR, part="#now")
    with (
        TemporaryDirectory() as directory,
        run_town(Path(directory)) as town,
        chromium() as browser,
    ):
        capture_town(browser, town)


if __name__ == "__main__":
    main()
