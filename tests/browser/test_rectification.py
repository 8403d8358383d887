"""Residents of the example city correct an income on a phone, and change their minds on consent."""

import re
import time
from typing import TYPE_CHECKING

import pytest
from city.i18n import Translator
from city.town.bootstrap import ROLES, VISITOR, Town
from city.town.members import HOSTED_DEPARTMENTS, NODES, PORTAL, REGISTERS
from concordat_client import Client, ConsentRequired
from faults.load import wait_for

from browser.helpers import (
    confirm,
    expect,
    find_accessibility_violations,
    find_untranslated,
)
from browser.portal import reload_until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

RECIPIENTS = (PORTAL, "housing")
CLAIM, REPLY = "12,345", "12,345 (2026/17)"
USER_CONTENT = f"A city's departments {REGISTERS} {NODES} {HOSTED_DEPARTMENTS} {ROLES}"


def open_phone(browser: "Browser", language: str, url: str) -> "Page":
    page = browser.new_page(locale=language, viewport={"width": 390, "height": 844}, has_touch=True)
    page.goto(url)
    return page


def sign_in_as_dpo(browser: "Browser", language: str, town: Town, department: str) -> "Page":
    page = open_phone(browser, language, f"{town[department].url}/console/data-protection")
    page.locator("input[type=password]").fill(town[department].tokens["dpo"])
    page.keyboard.press("Enter")
    page.locator("form[action='/console/sign-out']").wait_for()
    return page


def check_page(page: "Page", language: str) -> None:
    assert find_accessibility_violations(page) == [], page.url
    if language != "en-GB":
        assert find_untranslated(page, USER_CONTENT) == [], page.url


def apply_for_allowance(page: "Page", town: Town) -> None:
    page.goto(f"{town.app}/services/rent-allowance")
    page.locator("main button.first").click()
    page.locator(".facts").wait_for()


def wait_until_notified(town: Town, request_id: str) -> None:
    """Wait for the root of the notices. Its index needs later blocks, so keep the city busy."""
    auditor, seconds = town[PORTAL].client("auditor"), set[int]()

    def is_notified() -> bool:
        if int(time.monotonic()) in seconds:
            return False
        seconds.add(int(time.monotonic()))
        town.check_housing_eligibility("SYN-000099")
        records = auditor.pages("/v1/records", kind="subject-request.notify")
        return request_id in {each["body"]["request_id"] for each in records}

    wait_for(is_notified, "the root of the notices")


@pytest.mark.parametrize(
    ("language", "person", "wrong", "verdict"),
    [
        pytest.param(
            *("en-GB", VISITOR, "This is wrong: Income", "No recipient was left out."),
            marks=pytest.mark.extended,
        ),
        ("zh-CN", "SYN-000010", "信息有误：去年收入", "未遗漏任何接收方"),
    ],
    ids=["English", "Chinese"],
)
def test_correction_of_an_income_reaches_both_recipients(
    browser: "Browser", town: Town, language: str, person: str, wrong: str, verdict: str
) -> None:
    town.check_housing_eligibility(person)
    phone = open_phone(browser, language, town.app)
    phone.locator("[name=card]").fill(person)
    phone.keyboard.press("Enter")
    phone.locator("form[action='/sign-out']").wait_for()
    apply_for_allowance(phone, town)
    form_url = phone.url
    assert find_accessibility_violations(phone) == []

    # She reports the income, and the request goes to its holder.
    phone.get_by_role("link", name=wrong).click()
    phone.locator("a[href^='/my-data/sign-in']").click()
    _ = Translator("en" if language == "en-GB" else "zh-Hans")
    expect(phone.locator(".head")).to_contain_text(_("Tax Office"))
    expect(phone.locator("[name=kind]:checked")).to_have_value("rectification")
    expect(phone.locator("[name=field]:checked")).to_have_value("income")
    check_page(phone, language)
    phone.locator("#text").fill(CLAIM)
    phone.locator("main button.first").click()
    phone.locator(".steps[data-status=open]").wait_for()
    request_url = phone.url.partition("?")[0]
    request_id = request_url.rpartition("/")[2]
    check_page(phone, language)
    phone.locator("#return").click()
    phone.wait_for_url(form_url)

    # The Tax Office corrects its own register, and then decides.
    office = sign_in_as_dpo(browser, language, town, "tax-office")
    reload_until(office, office.url, f"[data-request='{request_id}']")
    office.locator(f"[data-request='{request_id}'] button").click()
    expect(office.locator("main")).to_contain_text(person)
    expect(office.locator("main")).to_contain_text(CLAIM)
    check_page(office, language)
    register = office.request.post(town.tax_register, form={"id_number": person, "income": 12_345})
    assert register.ok
    office.locator("[name=outcome][value=fulfilled]").check()
    office.locator("#reply").fill(REPLY)
    office.locator("main button.first").click()
    office.locator("[name=confirmed]").wait_for()
    check_page(office, language)
    confirm(office)
    office.locator("[name=confirmed]").wait_for(state="detached")

    # Both departments that read the income confirm their notices.
    for name in RECIPIENTS:
        recipient = sign_in_as_dpo(browser, language, town, name)
        reload_until(recipient, recipient.url, "[data-notice]")
        recipient.locator("[data-notice] button").click()
        expect(recipient.locator("main")).to_contain_text(person)
        recipient.locator("main button.first").click()
        confirm(recipient)
        recipient.locator("main button.first").wait_for(state="detached")

    # She follows each step, and her browser verifies the list of recipients.
    wait_until_notified(town, request_id)
    for path in ("/new", ""):
        phone.goto(f"{town[PORTAL].url}/my-data/requests{path}")
        check_page(phone, language)
    phone.locator("#requests a").click()
    phone.wait_for_url(request_url)
    reload_until(
        phone, request_url, "[data-notice-state=confirmed] ~ [data-notice-state=confirmed]"
    )
    expect(phone.locator("#reply")).to_contain_text(REPLY)
    confirmed = phone.locator("[data-notice-state=confirmed] b").all_inner_texts()
    assert sorted(confirmed) == sorted([_("City Services Office"), _("Housing Bureau")])
    expect(phone.locator("#notices-check").get_by_text(verdict)).to_be_visible()
    check_page(phone, language)
    apply_for_allowance(phone, town)
    expect(phone.locator(".facts")).to_contain_text(CLAIM)


def open_consent_tabs(browser: "Browser", town: Town, person: str, count: int) -> list["Page"]:
    """Apply for the leisure pass in several tabs, each of which then asks for consent."""
    context = browser.new_context(locale="en-GB")
    context.request.post(f"{town.app}/sign-in", form={"card": person})
    tabs = [context.new_page() for _ in range(count)]
    for tab in tabs:
        tab.goto(f"{town.app}/services/leisure-pass")
        tab.locator("main button.first").click()
        tab.get_by_role("button", name="Agree").wait_for()
    return tabs


def decide(tab: "Page", decision: str, message: str) -> None:
    tab.get_by_role("button", name=decision).click()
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


def test_last_decision_about_a_consent_is_in_force(browser: "Browser", town: Town) -> None:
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
    decide(third, "Decline", "You declined")
    assert not is_income_released(town, person)


def test_consent_is_requested_in_chinese(browser: "Browser", town: Town) -> None:
    [tab] = open_consent_tabs(browser, town, "SYN-000022", 1)
    tab.get_by_role("link", name="简体中文").click()
    expect(tab.locator(".facts")).to_contain_text("收入")
    assert not re.search("[A-Za-z]", tab.locator("main").inner_text())
    assert tab.get_by_role("link", name="返回办事门户").get_attribute("href") == town.app


def test_withdrawal_on_an_outdated_page_ends_a_newer_consent(
    browser: "Browser", town: Town
) -> None:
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
