"""The consortium, exchange lookup and access log pages in a browser."""

from typing import TYPE_CHECKING

import pytest
from support.dev_consortium import DevConsortium

from system.browser.helpers import confirm, expect
from system.browser.sessions import open_signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


def test_delegate_votes_on_proposal(browser: Browser, node: DevConsortium) -> None:
    page = open_signed_in(browser, node, "delegate", java_script_enabled=False)
    others = node.token.replace("steward", "delegate")
    made = page.request.post(
        "/v1/proposals",
        headers={"Authorization": f"Bearer {others}"},
        data={
            "action": {"action": "change-setting", "name": "decide-days-open", "value": 2},
            "reason": "one day is short",
        },
    )
    assert made.ok, made.text()
    page.goto("/console/consortium")
    proposal = page.get_by_role("listitem").filter(has_text="change to 2")
    expect(proposal).to_contain_text("Until now: 1")
    expect(proposal).to_contain_text("Service Desk voted in favour")
    same, late = page.context.new_page(), page.context.new_page()
    for each in (same, late):
        each.goto("/console/consortium")
    proposal.get_by_role("button", name="Vote against").click()
    expect(page.locator("main")).to_contain_text("change to 2")
    confirm(page)
    expect(proposal).to_contain_text("Service Desk voted against")
    assert page.url.endswith("/console/consortium")
    same.get_by_role("button", name="Vote against").click()
    expect(same.get_by_role("alert")).to_contain_text("has already cast this vote")
    late.locator("[name=proposal]").evaluate("each => each.value = 'ff'.repeat(32)")
    late.get_by_role("button", name="Vote against").click()
    expect(late.get_by_role("alert")).to_contain_text("Your vote was not counted.")


def test_failed_exchange_lookup_preserves_input(browser: Browser, node: DevConsortium) -> None:
    page = open_signed_in(browser, node, "steward", java_script_enabled=False)
    page.goto("/console/exchange")
    page.get_by_label("Case number").fill(" ")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Find an exchange")
    page.get_by_label("Case number").fill("c0" * 32)
    page.get_by_label("Reason for the search").fill("a complaint")
    page.get_by_role("button", name="Search").click()
    expect(page.locator(".lead")).to_contain_text("No exchanges")
    assert page.get_by_label("Reason for the search").input_value() == "a complaint"
    page.get_by_label("Reason for the search").fill("very new \U0001fae9")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("alert")).to_contain_text("an unsupported character, U+1FAE9")
    assert page.get_by_label("Case number").input_value() == "c0" * 32


def test_not_found_page_is_translated(browser: Browser, node: DevConsortium) -> None:
    page = open_signed_in(browser, node, "steward")
    page.goto("/console/nowhere?lang=zh-Hans")
    assert "Not Found" not in page.locator("main").inner_text()


def test_language_switch_keeps_the_page_and_selects_titles(
    browser: Browser, node: DevConsortium
) -> None:
    page = open_signed_in(browser, node, "steward", java_script_enabled=False)
    page.goto("/console/catalogue?q=residents")
    page.get_by_role("banner").get_by_role("link", name="简体中文").click()
    assert page.url.endswith("/console/catalogue?q=residents&lang=zh-Hans")
    page.get_by_role("link", name="居民", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("居民")
    page.get_by_role("banner").get_by_role("link", name="English").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Residents")


def test_access_log_shows_served_and_denied_consumers(
    browser: Browser, node: DevConsortium
) -> None:
    page = open_signed_in(browser, node, "auditor", java_script_enabled=False)
    page.goto("/console/access-log")
    expect(page.locator(".lead")).to_contain_text("accessed your data")


def test_marks_are_kept_but_reorder_nothing(browser: Browser, node: DevConsortium) -> None:
    page = open_signed_in(browser, node, "delegate")
    reason = "نامه\u200cها, from \u200f10 \u200f20"
    action = {"action": "change-setting", "name": "voters-max", "value": 9}
    headers = {"Authorization": f"Bearer {node.token.replace('steward', 'delegate')}"}
    made = page.request.post(
        "/v1/proposals",
        headers=headers,
        data={"action": action, "reason": reason},
    )
    assert made.ok, made.text()
    page.goto("/console/consortium")
    first, second = page.get_by_text(reason).evaluate("""(element) => ["10", "20"].map((number) => {
        const range = new Range();
        range.selectNode([...element.childNodes].find((each) => each.data?.startsWith(number)));
        return range.getBoundingClientRect().left;
    })""")
    assert first < second
    withdrawal = f"/v1/proposals/{made.json()['record_id']}/withdraw"  # other tests share the node
    assert page.request.post(withdrawal, headers=headers).ok
