"""Residents of the example city correct an income on a phone, and change their minds on consent."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import httpx2
import pytest
from city.i18n import Translator
from city.town.bootstrap import ROLES, VISITOR, Town
from city.town.members import HOSTED_DEPARTMENTS, NODES, PORTAL, REGISTERS
from city.town.registers import get_plate
from concordat_client import Client, ConsentRequired
from support.write_load import wait_for

from system.browser.helpers import (
    LIKE_A_PHONE,
    chromium,
    confirm,
    expect,
    find_accessibility_violations,
    find_untranslated,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

CONTACT = "privacy@city.example"
USER_CONTENT = f"Example City {REGISTERS} {NODES} {HOSTED_DEPARTMENTS} {ROLES} {CONTACT}"


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium(**LIKE_A_PHONE) as instance:
        yield instance


def open_phone(browser: Browser, language: str, url: str) -> Page:
    page = browser.new_page(locale=language, viewport={"width": 390, "height": 844}, has_touch=True)
    page.goto(url)
    return page


def sign_in_as_dpo(browser: Browser, language: str, town: Town, department: str) -> Page:
    page = open_phone(browser, language, f"{town[department].url}/console/data-protection")
    page.locator("input[type=password]").fill(town[department].tokens["dpo"])
    page.keyboard.press("Enter")
    page.locator("form[action='/console/sign-out']").wait_for(state="attached")
    return page


def check_page(page: Page, language: str) -> None:
    assert find_accessibility_violations(page) == [], page.url
    if language != "en-GB":
        assert find_untranslated(page, USER_CONTENT) == [], page.url


def apply_for_allowance(page: Page, town: Town) -> None:
    page.goto(f"{town.app}/services/rent-allowance")
    page.locator("main button.first").click()
    page.locator(".facts").wait_for()


@pytest.mark.parametrize(
    ("language", "person", "wrong"),
    [
        pytest.param(
            "en-GB",
            VISITOR,
            "This is wrong: Income",
            marks=pytest.mark.extended,
        ),
        ("zh-CN", "SYN-000010", "信息有误：去年收入"),
    ],
    ids=["English", "Chinese"],
)
def test_wrong_income_leads_to_its_holder_who_finds_both_recipients(
    browser: Browser, town: Town, language: str, person: str, wrong: str
) -> None:
    town.check_housing_eligibility(person)
    phone = open_phone(browser, language, town.app)
    phone.locator("[name=card]").fill(person)
    phone.keyboard.press("Enter")
    phone.locator("form[action='/sign-out']").wait_for()
    apply_for_allowance(phone, town)
    form_url = phone.url
    assert find_accessibility_violations(phone) == []

    # She learns who holds the income, and where to write.
    phone.get_by_role("link", name=wrong).click()
    phone.locator("a[href^='/my-data/sign-in']").click()
    _ = Translator("en" if language == "en-GB" else "zh-Hans")
    expect(phone.locator(".head")).to_contain_text(_("Tax Office"))
    expect(phone.locator("#addresses a")).to_have_attribute("href", f"mailto:{CONTACT}")
    check_page(phone, language)
    phone.locator("#return").click()
    phone.wait_for_url(form_url)

    # The Tax Office corrects its own register, and looks up whom to notify.
    office = sign_in_as_dpo(browser, language, town, "tax-office")
    register = office.request.post(town.tax_register, form={"id_number": person, "income": 12_345})
    assert register.ok
    check_page(office, language)
    office.locator("#identifiers").fill(person)
    office.locator("#reason").fill("2026/17")
    office.locator("main button.first").click()
    recipients = office.locator("table").first.get_by_role("rowheader")
    expect(recipients).to_have_text(sorted([_("City Services Office"), _("Housing Bureau")]))
    assert find_accessibility_violations(office) == []
    apply_for_allowance(phone, town)
    expect(phone.locator(".facts")).to_contain_text("12,345")


def test_lookup_by_plate_appears_in_the_log_of_the_owner_alone(
    browser: Browser, town: Town
) -> None:
    steward = town[PORTAL].client("steward")

    def has_portal_grant() -> bool:
        grants = steward.get("/v1/grants", consumer=PORTAL, status="approved", limit=500)["items"]
        return ("transport", "access-log") in {(g["provider"], g["dataset"]) for g in grants}

    wait_for(has_portal_grant, "the grant that the nodes set up for My data")
    owner, neighbour = "SYN-000031", "SYN-000032"
    town.assess_vehicle_tax(get_plate(owner))
    for person in (owner, neighbour):
        page = browser.new_page(locale="en-GB")
        page.request.post(f"{town.app}/sign-in", form={"card": person})
        page.goto(f"{town[PORTAL].url}/my-data/sign-in")
        expect(page.locator("main")).to_contain_text(person)
        assert ("Vehicle tax" in page.locator("main").inner_text()) == (person == owner)


def open_consent_tabs(browser: Browser, town: Town, person: str, count: int) -> list[Page]:
    """Apply for the leisure pass in several tabs, each of which then asks for consent."""
    context = browser.new_context(locale="en-GB")
    context.request.post(f"{town.app}/sign-in", form={"card": person})
    tabs = [context.new_page() for _ in range(count)]
    for tab in tabs:
        tab.goto(f"{town.app}/services/leisure-pass")
        tab.locator("main button.first").click()
        tab.get_by_role("button", name="Agree").wait_for()
    return tabs


def decide(tab: Page, decision: str, message: str) -> None:
    tab.get_by_role("button", name=decision).click()
    tab.get_by_role("button", name="Confirm").click()
    expect(tab.get_by_role("status")).to_contain_text(message)


def is_income_released(town: Town, person: str) -> bool:
    """Request a person's income from the Tax Office, under the grant that relies on consent."""
    with Client(town[PORTAL].url, town[PORTAL].tokens["leisure-pass"]) as client:
        [grant] = client.list_grants()
        query = {"where": {"id_number": person}}
        try:
            client.exchange(grant["grant_id"], purpose=grant["purpose"], case="T-1", query=query)
        except ConsentRequired:
            return False
    return True


def test_last_decision_about_a_consent_is_in_force(browser: Browser, town: Town) -> None:
    person = "SYN-000020"
    first, second, third = open_consent_tabs(browser, town, person, 3)
    decide(first, "Agree", "Thank you for your consent")
    assert is_income_released(town, person)

    decide(second, "Decline", "You declined")
    assert not is_income_released(town, person)
    first.reload()
    assert "Thank you for your consent" not in first.content()

    decide(third, "Agree", "Thank you for your consent")
    assert is_income_released(town, person)
    second.reload()
    assert "You declined" not in second.content()

    third.go_back()
    expect(third.locator("main")).to_contain_text("This page has expired")
    third.go_back()
    decide(third, "Decline", "You declined")
    assert not is_income_released(town, person)


def test_consent_is_requested_in_chinese(browser: Browser, town: Town) -> None:
    [tab] = open_consent_tabs(browser, town, "SYN-000022", 1)
    tab.get_by_role("link", name="简体中文").click()
    expect(tab.locator(".facts")).to_contain_text("收入")
    assert not re.search("[A-Za-z]", tab.locator("main").inner_text().replace("UTC", ""))
    assert tab.get_by_role("link", name="返回办事门户").get_attribute("href") == town.app


def test_withdrawal_on_an_outdated_page_ends_a_newer_consent(browser: Browser, town: Town) -> None:
    person = "SYN-000021"
    outdated, declining, agreeing = open_consent_tabs(browser, town, person, 3)
    decide(outdated, "Agree", "Thank you for your consent")
    outdated.goto(f"{town[PORTAL].url}/my-data/sign-in")
    outdated.get_by_role("button", name="Withdraw consent").click()
    decide(declining, "Decline", "You declined")
    decide(agreeing, "Agree", "Thank you for your consent")

    confirm(outdated)
    expect(outdated.locator("#consents [data-status=withdrawn]")).to_have_count(2)
    assert not is_income_released(town, person)


def sign_in_to_portal(page: Page, person: str) -> None:
    page.locator("[name=card]").fill(person)
    page.keyboard.press("Enter")
    page.locator("form[action='/sign-out']").wait_for()


def open_my_data(page: Page, person: str) -> None:
    page.get_by_role("link", name="See who used my data").click()
    page.get_by_role("link", name="Sign in").click()
    expect(page.locator("#searched")).to_contain_text(person)


def test_signing_out_of_the_portal_leaves_nothing_on_a_shared_phone(
    browser: Browser, town: Town
) -> None:
    first, second = "SYN-000027", "SYN-000028"
    phone = browser.new_context(locale="en-GB").new_page()
    phone.goto(town.app)
    sign_in_to_portal(phone, first)
    open_my_data(phone, first)
    other_tab = phone.context.new_page()
    other_tab.goto(phone.url)
    expect(other_tab.locator("#searched")).to_contain_text(first)
    copy = {each["name"]: each["value"] for each in phone.context.cookies()}

    phone.get_by_role("link", name="Back to the portal").first.click()
    phone.get_by_role("button", name="Sign out").click()
    phone.locator("[name=card]").wait_for()
    while not phone.url.endswith("/my-data"):
        phone.go_back(wait_until="commit")
        phone.locator("main").wait_for()  # Chromium cannot go back while it swaps pages
    expect(phone.get_by_role("link", name="Sign in")).to_be_visible()
    other_tab.evaluate("dispatchEvent(new Event('focus'))")  # Playwright keeps all tabs focused
    expect(other_tab.get_by_role("link", name="Sign in")).to_be_visible()
    with httpx2.Client(cookies=copy, trust_env=False, timeout=60) as thief:
        assert "Sign out" not in thief.get(town.app).text
        assert first not in thief.get(f"{town[PORTAL].url}/my-data").text

    phone.goto(town.app)
    sign_in_to_portal(phone, second)
    open_my_data(phone, second)


def test_signing_in_as_another_person_ends_the_pages_of_the_first(
    browser: Browser, town: Town
) -> None:
    first, second = "SYN-000029", "SYN-000030"
    context = browser.new_context(locale="en-GB", base_url=town.app)
    tab, sign_in_tab, form_tab, income_tab = (context.new_page() for _ in range(4))
    for each in (tab, sign_in_tab):
        each.goto("/")
    sign_in_to_portal(tab, first)
    open_my_data(tab, first)
    form_tab.goto("/services/rent-allowance")
    apply_for_allowance(income_tab, town)
    income_tab.evaluate("dispatchEvent(new Event('focus'))")
    expect(income_tab.locator(".facts")).to_be_visible()

    sign_in_to_portal(sign_in_tab, second)
    open_my_data(sign_in_tab, second)
    income_tab.evaluate("dispatchEvent(new Event('focus'))")
    income_tab.wait_for_url(f"{town.app}/")
    form_tab.locator("main button.first").click()  # Playwright sends it no focus event
    expect(form_tab.get_by_role("alert")).to_contain_text("opened by somebody else")
