"""Takes screenshots of a running city. `make screenshots` updates those in `docs/images`.

    python -m system.browser.screenshots [console] [town] [readme] [--output DIRECTORY]

`console` captures the five departments of the demo, and `town` the example city after a simulated
day. `readme` takes the README's three pictures, in a city of each language. To capture every page
state at each screen size for review:

    python -m system.browser.screenshots review --output DIRECTORY
"""

import asyncio
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click
import httpx2
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.incident import stage_incident
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from support.paths import PROJECT

from node.web.console.i18n import LANGUAGES
from system.browser.helpers import chromium
from system.browser.page_states import MAIN_PAGES, OTHER_STATES, PageState, RunningCity, run_city
from system.browser.palette import quantize
from system.browser.portal import sign_in_until_complete

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, ViewportSize

IMAGES_DIR = PROJECT / "docs" / "images"

UNPUBLISHED = {"sign-in"}
"""The main pages that no document shows."""

TRAVELLER = "SYN-000010"
"""Books the journey, so that the visitor's access log stays short."""

PHONE: ViewportSize = {"width": 390, "height": 780}


def save(page: Page, directory: Path, name: str, language: str = "en") -> None:
    """Save what the page shows as `NAME.png`, or `NAME.LANGUAGE.png` if not in English."""
    stem = name if language == "en" else f"{name}.{language}"
    (directory / f"{stem}.png").write_bytes(quantize(page.screenshot()))


def submit(page: Page) -> None:
    with page.expect_navigation():
        page.click(".first")


def capture(city: RunningCity, state: PageState, directory: Path) -> None:
    """Capture a page's first screen."""
    is_dashboard = state.path.startswith("/console/overview")
    width, height = (1440, 900) if is_dashboard else (1280, 840)
    page = city.person(state, viewport={"width": width, "height": height})
    city.open(page, state)
    page.wait_for_load_state("networkidle")  # seals are filled once their proofs are verified
    if is_dashboard:  # it updates itself until the statistics have caught up
        page.locator("#status .normal").wait_for(timeout=600_000)
    save(page, directory, state.name)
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
def run_town(directory: Path, minutes: float) -> Iterator[tuple[Town, SimulatedDay]]:
    """Start the example city, and simulate a whole day."""
    directory.chmod(0o711)  # lets the PostgreSQL user in
    town = Town(directory, 12, index_interval_ms=30_000)
    residents = generate_people(max(100, round(200 * minutes)))
    try:
        town.launch(residents, print)
        stage_incident(town)
        # A node counts only once its statistics have been requested, and catches up slowly.
        office = town["civil-affairs"]
        headers = {"Authorization": f"Bearer {office.tokens['steward']}"}
        httpx2.get(f"{office.url}/v1/usage/summary", headers=headers, timeout=30, trust_env=False)
        day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
        asyncio.run(day.run(60 * minutes, print))
        yield town, day
    finally:
        town.close()


def capture_dashboards(browser: Browser, town: Town, directory: Path) -> None:
    """Capture the example city's dashboards, with their default period."""
    city = RunningCity(town, browser, {})
    capture(city, PageState("town-overview", "/console/overview"), directory)
    register = "/console/overview/datasets/civil-affairs/residents"
    capture(city, PageState("town-dataset", register), directory)
    capture(city, PageState("town-alerts", "/console/alerts"), directory)


def capture_portal(browser: Browser, town: Town, directory: Path) -> None:
    """Capture the portal at phone size, during an epidemic."""
    page = browser.new_page(base_url=town.app, viewport=PHONE)
    page.request.post("/sign-in", form={"card": TRAVELLER})
    page.goto("/journeys")
    page.fill("#phone", "555 0100")
    submit(page)
    submit(page)
    page.locator(".slips").scroll_into_view_if_needed()
    save(page, directory, "town-journey")

    page.request.post("/sign-in", form={"card": VISITOR})
    page.goto("/health-code")
    submit(page)
    save(page, directory, "town-code")
    with page.expect_navigation():
        page.click("main a[href*='/entrance']")
    save(page, directory, "town-entrance")
    page.close()


def capture_application(browser: Browser, town: Town, directory: Path) -> None:
    """Capture a filled-in form, its receipts on the ledger, and the applicant's access log."""
    language = town.translator.tag
    resident = browser.new_page(base_url=town.app, viewport=PHONE)
    resident.request.post("/sign-in", form={"card": VISITOR})
    resident.goto("/services/rent-allowance")
    submit(resident)
    save(resident, directory, "town-form", language)

    city = RunningCity(town, browser, {})
    ledger = PageState("town-ledger", "/console/ledger?kind=exchange.receipts")
    official = city.person(ledger, viewport=PHONE)
    city.open(official, ledger, language)
    official.locator("h1").evaluate("heading => scrollTo(0, heading.offsetTop - 16)")
    save(official, directory, ledger.name, language)

    open_access_log(resident, town, accesses=6)  # three by offices, three for the form
    save(resident, directory, "town-my-data", language)


def open_access_log(page: Page, town: Town, accesses: int) -> None:
    """Open My data once usage indexes cover this many accesses, and its verification is done."""

    def sign_in() -> None:
        town.check_housing_eligibility(TRAVELLER)  # an index is due only after a later block
        page.wait_for_timeout(10_000)
        page.context.clear_cookies(name="concordat-my-data")  # stay signed in at the city's portal
        page.goto("/")
        page.get_by_text(town.translator("See who used my data")).click()
        page.locator("main a[href^='/my-data/sign-in']").click()

    while page.locator(".accesses a").count() < accesses:
        sign_in_until_complete(page, sign_in)


def capture_console(directory: Path, *, is_review: bool) -> None:
    """Capture the main pages of five departments, or every page state for a review."""
    with chromium() as browser, TemporaryDirectory() as data, run_city(Path(data), browser) as city:
        if is_review:
            for state in MAIN_PAGES + OTHER_STATES:
                capture_variants(city, state, directory)
            return
        for state in MAIN_PAGES:
            if state.name not in UNPUBLISHED:
                capture(city, state, directory)


def capture_town(directory: Path, minutes: float) -> None:
    """Capture the example city at the end of its day, and then during another epidemic."""
    # Playwright's event loop must not be running while the simulation's is.
    with TemporaryDirectory() as data, run_town(Path(data), minutes) as (town, day):
        with chromium() as browser:
            capture_dashboards(browser, town, directory)
        asyncio.run(day.declare_emergency(600))
        with chromium() as browser:
            capture_portal(browser, town, directory)


def capture_readme(directory: Path) -> None:
    """Capture one resident's application in a new city of each language."""
    for language in LANGUAGES:
        with TemporaryDirectory() as data:
            Path(data).chmod(0o711)  # lets the PostgreSQL user in
            town = Town(Path(data), 12, index_interval_ms=30_000, language=language)
            with closing(town):
                town.launch(generate_people(300, language), print)
                stage_incident(town)
                with chromium() as browser:
                    capture_application(browser, town, directory)


@click.command()
@click.argument("parts", nargs=-1, type=click.Choice(["console", "town", "readme", "review"]))
@click.option("--minutes", default=12.0, help="Duration of the day. A chart has a point a minute.")
@click.option("--output", type=click.Path(file_okay=False, path_type=Path), default=IMAGES_DIR)
def main(parts: tuple[str, ...], minutes: float, output: Path) -> None:
    """Take all screenshots of the documentation, or only those of PARTS."""
    if "review" in parts and output == IMAGES_DIR:
        raise click.UsageError("A review has hundreds of images. Pass --output DIRECTORY.")
    # so that the nodes are stopped on SIGTERM
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    output.mkdir(parents=True, exist_ok=True)
    for part in parts or ("console", "town", "readme"):
        if part == "town":
            capture_town(output, minutes)
        elif part == "readme":
            capture_readme(output)
        else:
            capture_console(output, is_review=part == "review")


if __name__ == "__main__":
    main()
