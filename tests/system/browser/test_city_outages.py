"""What residents, managers and the council are told when a part of the city fails."""

import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import httpx2
import pytest
from city.journeys import APPLICATION, HOTEL
from city.store import Store
from city.town.bootstrap import START_TIMEOUT_S, VISITOR, Town, run_command
from city.town.incident import stage_incident
from city.town.members import PORTAL
from city.town.registers import days_ago
from support.town import run_town
from support.write_load import wait_for

from system.browser.helpers import (
    expect,
    find_accessibility_violations,
    needs_browser,
    open_session,
    select_proof,
)
from system.browser.portal import reload_until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

JOURNEY = f"day={days_ago(-7)}&nights=2&adults=2&phone=5550100&parts=room&parts=ticket"
PLAN = [
    {"operator": "scenic-park", "part": "ticket", "price": 24},
    {"operator": HOTEL, "part": "room", "price": 68},
]


@pytest.fixture(scope="module")
def town() -> Iterator[Town]:
    needs_browser()
    with run_town(12, index_interval_ms=10_000) as running:
        yield running


@pytest.fixture
def page(browser: Browser, town: Town) -> Iterator[Page]:
    """A traveller's phone."""
    with browser.new_page(base_url=town.app, viewport={"width": 390, "height": 844}) as phone:
        phone.set_default_timeout(120_000)
        phone.request.post("/sign-in", form={"card": "SYN-000020"})
        yield phone


def check_accessibility(page: Page) -> None:
    assert find_accessibility_violations(page) == [], page.url


def press(page: Page, label: str) -> None:
    with page.expect_navigation():
        page.get_by_role("button", name=label).click()


def press_until(page: Page, label: str, heading: str) -> None:
    """Repeat an action, because a node that has just failed is avoided for some seconds."""

    def is_done() -> bool:
        press(page, label)
        return heading in page.locator("h1").inner_text()

    wait_for(is_done, heading)


def plan_journey(page: Page) -> str:
    """Open the quote for a ticket and a room, and return the journey's number."""
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    page.goto(page.request.post("/journeys", data=JOURNEY, headers=headers).url)
    return page.url.rpartition("/")[2]


def order_journey(page: Page, town: Town) -> str:
    """Stop between the order and its bookings, where a failure does the most harm."""
    number = plan_journey(page)
    with closing(Store(town[PORTAL].folder / "app.db")) as store:
        store.place_order(number, "Ada Example", PLAN)
    page.reload()
    return number


def cancel_journey(page: Page) -> None:
    press(page, "Cancel the whole journey")
    check_accessibility(page)
    press(page, "Yes, cancel everything")


def read_statuses(page: Page) -> list[str]:
    """Return the status of the ticket and that of the room."""
    return page.locator(".booking").all_inner_texts()


def list_rooms(town: Town, number: str) -> list[str]:
    url = httpx2.URL(town.tax_register).join(f"/hotel/reception/{number}")
    return list(httpx2.get(url, trust_env=False, timeout=60).raise_for_status().json())


@contextmanager
def suspended(town: Town, provider: str, consumer: str, dataset: str) -> Iterator[None]:
    steward = town[provider].client("steward")
    [grant] = steward.pages("/v1/grants", consumer=consumer, dataset=dataset, status="approved")
    steward.post(f"/v1/grants/{grant['grant_id']}/suspend", {"reason": "A test."})
    try:
        yield
    finally:
        steward.post(f"/v1/grants/{grant['grant_id']}/resume", {"reason": "It is over."})
        town[consumer].client("steward").get(f"/v1/grants/{grant['grant_id']}", consistent=True)


@contextmanager
def killed(town: Town, node: str) -> Iterator[None]:
    town[node].kill()
    try:
        yield
    finally:
        town[node].start()
        town.wait_ready(town[node], START_TIMEOUT_S)


def test_suggested_resident_is_the_one_whom_the_simulation_leaves_alone(town: Town) -> None:
    response = httpx2.post(
        f"{town.app}/sign-in",
        data={"card": "?"},
        follow_redirects=True,
        trust_env=False,
        timeout=60,
    )
    assert set(re.findall(r"SYN-\d+", response.text)) == {VISITOR}


def test_journeys_rest_on_a_contract(town: Town) -> None:
    grants = town[PORTAL].client("steward").pages("/v1/grants", status="approved")
    bases = {
        grant["legal_basis"]
        for grant in grants
        if grant["dataset"] == "journeys" or APPLICATION in grant["applications"]
    }
    assert bases == {"dpv:Contract"}


def test_my_data_says_who_sent_data_to_the_hotel(page: Page, town: Town) -> None:
    page.request.post("/sign-in", form={"card": VISITOR})
    page.request.post("/services/rent-allowance")
    plan_journey(page)
    expect(page.locator("h1")).to_contain_text("Your journey costs CN¥320.")
    press(page, "Book everything")
    sentence = "City Services Office sent data about you to Cloud Valley Hotel."
    while (
        not page.get_by_text(sentence).count()
        or page.locator("#check .warning:not(#limited):visible, #not-in-file").count()
    ):
        town.check_housing_eligibility("SYN-000021")  # an index is due only after a later block
        page.wait_for_timeout(5_000)  # a person may sign in only 30 times an hour
        page.context.clear_cookies(name="concordat-my-data")
        page.goto(f"{town[PORTAL].url}/my-data/sign-in")
        page.locator("#anchor:not([hidden])").wait_for(state="attached")

    expect(page.locator("#limited")).to_be_visible()
    line = page.locator(".accesses > li", has_text="Rent allowance")
    expect(line).to_have_count(1)
    expect(line.locator("a")).to_have_count(3)
    check_accessibility(page)

    with page.expect_download() as download:
        page.get_by_role("link", name="Download with proofs").click()
    row = page.locator(".accesses > li", has_text=sentence)
    row.locator("a").first.dispatch_event("click")  # the write is the portal's latest access
    expect(page.locator(".facts")).to_contain_text(re.compile(r"Sent to\s*Cloud Valley Hotel"))
    expect(page.locator(".facts")).not_to_contain_text(re.compile("Source|data received"))
    check_accessibility(page)

    page.goto(f"{town['housing'].url}/verify")
    select_proof(page, download.value.path())
    expect(page.locator("#result")).to_contain_text("City Services Office sent data to Cloud")


def test_access_report_does_not_call_the_sender_of_a_write_its_recipient(
    browser: Browser, page: Page, town: Town
) -> None:
    plan_journey(page)
    press(page, "Book everything")
    with open_session(browser, town[HOTEL].url, town[HOTEL].tokens["dpo"]) as context:
        report = context.new_page()
        report.goto("/console/data-protection")
        report.locator("#identifiers").fill("SYN-000020")
        report.locator("#reason").fill("An access request.")
        press(report, "Create report")
        table = report.locator("table", has_text="Office sent data to Cloud Valley Hotel")
        expect(table.locator("th").first).to_have_text("Accessed by")


def test_manager_sees_the_staged_misuse(browser: Browser, town: Town) -> None:
    stage_incident(town)
    with open_session(browser, town[PORTAL].url, town[PORTAL].tokens["delegate"]) as context:
        page = context.new_page()
        reload_until(page, "/console/alerts", "#anomalies h3")
        expect(page.locator("#anomalies h3")).to_contain_text("Housing Bureau")
        check_accessibility(page)


def test_steward_starts_with_her_own_grants(browser: Browser, town: Town) -> None:
    office = town["tax-office"]
    with open_session(browser, office.url, office.tokens["steward"]) as context:
        page = context.new_page()
        datasets = page.locator("td[data-is=Dataset]")
        reload_until(page, "/console/grants", "tbody tr:has-text('Social housing')")
        # As provider, co-approver and consumer.
        assert set(datasets.all_inner_texts()) == {"Incomes", "Tenancies", "Vehicles"}
        check_accessibility(page)
        reload_until(page, "/console/grants?scope=my-data", "tbody tr")
        [internal] = set(datasets.all_inner_texts())
        page.goto("/console/grants?scope=all")
        assert {"Residents", internal} & set(datasets.all_inner_texts()) == {"Residents"}


def test_half_booked_journey_shows_its_room_and_can_be_cancelled(page: Page, town: Town) -> None:
    number = plan_journey(page)
    with suspended(town, PORTAL, "scenic-park", "journeys"):
        press(page, "Book everything")
    assert read_statuses(page) == ["Not booked", "Booked"]
    [room] = list_rooms(town, number)
    expect(page.locator("[data-part=room]")).to_contain_text(room)
    check_accessibility(page)

    with suspended(town, HOTEL, PORTAL, "reservations"):
        cancel_journey(page)
    assert read_statuses(page) == ["Not booked", "Cancellation not confirmed"]
    press_until(page, "Send the cancellation again", "Your journey is cancelled.")
    page.request.post(f"/journeys/{number}")  # from another tab
    assert list_rooms(town, number) == []


def test_lost_confirmation_is_found_after_the_grant_has_ended(page: Page, town: Town) -> None:
    number = plan_journey(page)
    press(page, "Book everything")
    with closing(Store(town[PORTAL].folder / "app.db")) as store:
        store.update_booking(number, HOTEL, "unconfirmed", if_statuses=["booked"])
    page.reload()
    with suspended(town, HOTEL, PORTAL, "reservations"):
        press(page, "Ask again")
    assert read_statuses(page) == ["Booked", "Booked"]
    assert len(list_rooms(town, number)) == 1


def test_cancellation_that_races_with_the_booking_leaves_no_room(page: Page, town: Town) -> None:
    number = order_journey(page, town)
    cookies = {each["name"]: each["value"] for each in page.context.cookies()}
    with (
        httpx2.Client(cookies=cookies, trust_env=False, timeout=120) as tabs,
        ThreadPoolExecutor() as pool,
    ):
        list(pool.map(tabs.post, [page.url, page.url, f"{page.url}/cancel"]))
    page.reload()
    assert read_statuses(page) == ["Cancelled", "Cancelled"]
    assert list_rooms(town, number) == []


def test_unknown_outcome_says_whom_to_ask(page: Page, town: Town) -> None:
    number = order_journey(page, town)
    [systems] = (each for each in town.helpers if "city.town.operators" in str(each.args))
    systems.send_signal(signal.SIGSTOP)
    try:
        while read_statuses(page) != ["Not confirmed", "Outcome unknown"]:
            press(page, "Ask again")
    finally:
        systems.send_signal(signal.SIGCONT)
    check_accessibility(page)

    press(page, "Ask again")
    assert read_statuses(page) == ["Booked", "Outcome unknown"]
    advice = f"call Cloud Valley Hotel on 555 0114 and quote {number}"
    expect(page.locator("[data-part=room]")).to_contain_text(advice)
    expect(page.get_by_role("button", name="Ask again")).to_have_count(0)
    cancel_journey(page)
    assert read_statuses(page) == ["Cancelled", "Cancelled"]
    assert list_rooms(town, number) == []


def test_dead_provider_shows_in_the_metrics_and_never_as_a_success_rate(
    browser: Browser, town: Town, tmp_path: Path
) -> None:
    portal = town[PORTAL]
    application = portal.client("rent-allowance")
    [grant] = application.pages("/v1/grants", provider="tax-office")

    def look_up(_: int) -> int:
        query = {"where": {"id_number": VISITOR}}
        return httpx2.post(
            f"{portal.url}/v1/exchanges?timeout_ms=2000",
            json={"grant_id": grant["grant_id"], "case": "A-1", "query": query},
            headers={"Authorization": f"Bearer {portal.tokens['rent-allowance']}"},
            trust_env=False,
            timeout=60,
        ).status_code

    def count_failures() -> float:
        headers = {"Authorization": f"Bearer {portal.tokens['operator']}"}
        page = httpx2.get(f"{portal.url}/v1/metrics", headers=headers, trust_env=False, timeout=60)
        series = r'consumer_requests_total{outcome="failed",provider="tax-office"} (\S+)'
        return sum(map(float, re.findall(series, page.text)))

    before = count_failures()
    with killed(town, "health"), ThreadPoolExecutor() as pool:  # it hosts the Tax Office
        assert min(pool.map(look_up, range(4))) >= 500
        with open_session(browser, portal.url, portal.tokens["delegate"]) as context:
            failing = "#flows li.stop:has-text('Tax Office')"
            reload_until(context.new_page(), "/console/overview", failing)
    assert count_failures() == before + 4

    mirror, report = ("--mirror", str(tmp_path / "mirror")), tmp_path / "report.html"
    source = (portal.url, "--genesis", str(town.genesis), "--token", portal.tokens["auditor"])
    run_command("concordat", "audit", "sync", *source, *mirror)
    period = ("--from", str(days_ago(2)), "--to", str(days_ago(-2)))
    run_command("concordat", "audit", "report", *mirror, *period, "-o", str(report))
    with open_session(browser, portal.url, portal.tokens["delegate"]) as context:
        page = context.new_page()
        for url in ("/console/overview", report.as_uri()):
            reload_until(page, url, "#key-figures")
            text = page.locator("body").inner_text()
            assert "Failures reported by providers" in text and "reports nothing" in text
            assert not re.search(r"(?i)success rate|response time|that failed|\(exact\)", text)
            check_accessibility(page)


def test_journey_is_completed_after_an_outage_of_the_portals_node(page: Page, town: Town) -> None:
    number = order_journey(page, town)
    with killed(town, PORTAL):
        press(page, "Ask again")
        assert read_statuses(page) == ["Not confirmed", "Not confirmed"]
    press_until(page, "Ask again", "Booked.")
    assert len(list_rooms(town, number)) == 1
