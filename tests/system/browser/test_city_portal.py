"""The example portal decides on current data that the user has seen, and grants a benefit once."""

import asyncio
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from typing import TYPE_CHECKING, Any

import httpx2
import pytest
from city.town.bootstrap import DESK_PASSWORD, Town
from city.town.members import PORTAL
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay

from system.browser.helpers import confirm, expect, find_accessibility_violations
from system.browser.portal import reload_until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

LOW, BORDERLINE, HIGH = 12_345, 41_234, 98_765
"""Incomes for which the rules grant a benefit, ask an official, and refuse it."""

_card_numbers = count(20)


def execute(town: Town, department: str, file: str, sql: str, *values: object) -> list[Any]:
    with closing(sqlite3.connect(town[department].folder / file)) as database, database:
        return database.execute(sql, values).fetchall()


def set_income(town: Town, person: str, income: int) -> None:
    execute(town, "tax-office", "incomes.db", "DELETE FROM incomes WHERE id_number = ?", person)
    execute(town, "tax-office", "incomes.db", "INSERT INTO incomes VALUES (?, ?)", person, income)


def list_statuses(town: Town, person: str) -> list[str]:
    query = "SELECT status FROM applications WHERE person = ? ORDER BY rowid"
    return [status for (status,) in execute(town, PORTAL, "app.db", query, person)]


def dump_portal_database(town: Town) -> str:
    with closing(sqlite3.connect(town[PORTAL].folder / "app.db")) as database:
        return "\n".join(database.iterdump())


def sign_in(browser: Browser, town: Town, card: str) -> Page:
    context = browser.new_context(
        base_url=town.app,
        locale="en-GB",
        viewport={"width": 390, "height": 844},
        ignore_https_errors=True,
    )
    context.request.post("/sign-in", form={"card": card})
    return context.new_page()


@pytest.fixture
def person(town: Town) -> str:
    """A resident with a low income who has not used the portal yet."""
    card = f"SYN-{next(_card_numbers):06}"
    set_income(town, card, LOW)
    return card


@pytest.fixture
def page(browser: Browser, town: Town, person: str) -> Iterator[Page]:
    page = sign_in(browser, town, person)
    yield page
    page.context.close()


@pytest.fixture
def desk(browser: Browser, town: Town) -> Iterator[Page]:
    page = sign_in(browser, town, DESK_PASSWORD)
    yield page
    page.context.close()


def press(page: Page, name: str) -> None:
    with page.expect_navigation():
        page.get_by_role("button", name=name, exact=True).click()


def open_form(page: Page, service: str = "leisure-pass") -> None:
    page.goto(f"/services/{service}")
    press(page, "Fill in my form")


def give_consent(page: Page) -> None:
    open_form(page)
    page.locator("button[value=agree]").click()
    page.locator("button[name=confirmed]").click()
    expect(page.get_by_role("status")).to_contain_text("Thank you for your consent")


def withdraw_consent(page: Page, town: Town) -> None:
    tab = page.context.new_page()
    tab.goto(f"{town[PORTAL].url}/my-data/sign-in")
    tab.locator("form[action*='/withdraw'] button").click()
    tab.locator("button[name=confirmed]").wait_for()
    with tab.expect_navigation():
        confirm(tab)
    reload_until(tab, f"{town[PORTAL].url}/my-data", "[data-status=withdrawn]")
    tab.close()


def open_review(desk: Page, page: Page) -> None:
    """Open the application that the resident's page shows, as an official."""
    desk.goto("/desk")
    desk.get_by_role("link", name=page.url.rpartition("/")[2]).click()
    desk.get_by_label("Reason").fill("Checked.")


def test_corrected_value_is_shown_before_it_decides(page: Page, town: Town, person: str) -> None:
    give_consent(page)
    open_form(page)
    set_income(town, person, HIGH)
    press(page, "Confirm and apply")
    assert list_statuses(town, person)[-1] == "draft"
    expect(page.get_by_role("alert")).to_contain_text("has changed")
    expect(page.locator(".facts .changed")).to_contain_text(f"{HIGH:,}")
    assert find_accessibility_violations(page) == []
    press(page, "Confirm and apply")
    expect(page.locator("h1")).to_contain_text("Refused")
    page.go_back()
    expect(page.locator("h1")).to_contain_text("Refused")

    set_income(town, person, LOW)
    open_form(page)
    press(page, "Confirm and apply")
    assert list_statuses(town, person) == ["refused", "granted"]


def test_draft_keeps_no_values(page: Page, town: Town, person: str) -> None:
    open_form(page, "rent-allowance")
    old_tab = page.context.new_page()
    old_tab.goto(page.url)
    assert f": {LOW}" not in dump_portal_database(town)
    set_income(town, person, HIGH)
    page.reload()
    expect(page.locator(".facts")).to_contain_text(f"{HIGH:,}")
    press(old_tab, "Confirm and apply")
    assert list_statuses(town, person) == ["draft"], "that tab showed the old income"


def test_withdrawn_consent_stops_a_draft(page: Page, town: Town, person: str) -> None:
    give_consent(page)
    open_form(page)
    withdraw_consent(page, town)
    press(page, "Confirm and apply")
    assert set(list_statuses(town, person)) == {"draft"}
    page.locator("button[value=decline]").click()
    page.locator("button[name=confirmed]").click()
    expect(page.get_by_role("status")).to_contain_text("You declined")


def test_two_tabs_get_one_benefit(page: Page, town: Town, person: str) -> None:
    give_consent(page)
    second, third = page.context.new_page(), page.context.new_page()
    open_form(page)
    open_form(second)
    third.goto("/services/leisure-pass")
    press(page, "Confirm and apply")
    press(second, "Confirm and apply")
    assert list_statuses(town, person) == ["granted"]
    press(third, "Fill in my form")
    assert page.url == second.url == third.url.partition("?")[0]
    page.goto("/services/leisure-pass")
    expect(page.locator("h1")).to_contain_text("Approved")
    expect(page.get_by_role("status")).to_contain_text("You have already applied")
    assert find_accessibility_violations(page) == []


def test_concurrent_submissions_get_one_benefit(page: Page, town: Town, person: str) -> None:
    give_consent(page)
    open_form(page)
    seen = page.locator("[name=seen]").evaluate_all("inputs => inputs.map(each => each.value)")
    cookies = {cookie["name"]: cookie["value"] for cookie in page.context.cookies()}

    def apply(_: int) -> None:
        with httpx2.Client(
            base_url=town.app, cookies=cookies, follow_redirects=True, trust_env=False, timeout=60
        ) as client:
            form = client.post("/services/leisure-pass")
            assert "Approved" in client.post(form.url.path, data={"seen": seen}).text

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(apply, range(6)))
    assert list_statuses(town, person) == ["granted"]
    insert = "INSERT INTO applications (number, person, service, status) VALUES ('A-1', ?, ?, ?)"
    with pytest.raises(sqlite3.IntegrityError):
        execute(town, PORTAL, "app.db", insert, person, "leisure-pass", "granted")


def test_official_decides_on_current_values(
    page: Page, desk: Page, town: Town, person: str
) -> None:
    set_income(town, person, BORDERLINE)
    give_consent(page)
    open_form(page)
    press(page, "Confirm and apply")
    assert f": {BORDERLINE}" not in dump_portal_database(town)
    open_review(desk, page)
    set_income(town, person, HIGH)
    press(desk, "Approve")
    assert list_statuses(town, person) == ["pending"]
    expect(desk.locator(".facts .changed")).to_contain_text(f"{HIGH:,}")
    assert find_accessibility_violations(desk) == []

    withdraw_consent(page, town)
    press(desk, "Approve")
    assert list_statuses(town, person) == ["pending"]
    expect(desk.locator("main")).to_contain_text("no longer available")
    expect(desk.get_by_role("button", name="Approve")).to_have_count(0)
    press(desk, "Refuse")
    assert list_statuses(town, person) == ["refused"]


def test_journey_is_booked_under_the_current_name(page: Page, town: Town, person: str) -> None:
    def rename(name: str) -> None:
        update = "UPDATE residents SET name = ? WHERE id_number = ?"
        execute(town, "civil-affairs", "residents.db", update, name, person)

    rename("Ada Before")
    page.goto("/journeys")
    page.get_by_label("Telephone").fill("555 0100")
    press(page, "Plan my journey")
    rename("Ada After")
    press(page, "Book everything")
    assert page.locator(".ticket").count() == 0
    expect(page.get_by_role("alert")).to_contain_text("has changed")
    expect(page.locator("main")).to_contain_text("Ada After")
    press(page, "Book everything")
    expect(page.locator("h1")).to_contain_text("Booked")
    stored = dump_portal_database(town)
    assert "Ada After" in stored and "Ada Before" not in stored


def test_back_returns_to_the_health_code_which_needs_a_test_result(page: Page, town: Town) -> None:
    day = SimulatedDay(town.app, DESK_PASSWORD, generate_people(100), town.steward)
    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in this thread
        pool.submit(asyncio.run, day.declare_emergency(600)).result()
    page.goto("/health-code")
    press(page, "Show my code")
    page.get_by_role("link", name="See what it sees").click()
    expect(page.locator(".pass")).to_contain_text("Issued by the city")
    page.go_back()
    expect(page.locator(".qr")).to_be_visible()

    page.request.post("/sign-in", form={"card": "SYN-999999"})
    page.goto("/health-code")
    press(page, "Show my code")
    expect(page.locator("h1")).to_contain_text("We cannot issue a code.")
    assert find_accessibility_violations(page) == []


def test_sign_in_continues_to_the_site_that_asked_for_it(
    page: Page, town: Town, person: str
) -> None:
    page.context.clear_cookies()
    page.goto(f"{town[PORTAL].url}/my-data/sign-in")
    for card in ("SYN-9", person):
        page.get_by_label("Citizen card number").fill(card)
        press(page, "Sign in")
    page.wait_for_url(f"{town[PORTAL].url}/my-data")
    expect(page.locator("main")).to_contain_text(person)


def test_revoked_grant_stops_a_draft(page: Page, town: Town, person: str) -> None:
    open_form(page, "student-card")
    steward = town["education"].client("steward")
    [grant] = (
        each
        for each in steward.pages("/v1/grants", provider="education", status="approved")
        if each["dataset"] == "students"
    )
    steward.post(f"/v1/grants/{grant['grant_id']}/revoke", {"reason": "No longer needed."})
    press(page, "Confirm and apply")
    assert list_statuses(town, person) == ["draft"]
    expect(page.locator("h1")).to_contain_text("has not granted access")
