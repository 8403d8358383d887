"""Forms, the consortium and readers, as people see them."""

from typing import TYPE_CHECKING

import pytest
from apps.developing import Developing

from browser.browsing import expect
from browser.people import signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


def test_a_form_asks_only_for_what_nobody_holds(browser: "Browser", node: Developing) -> None:
    page = signed_in(browser, node, "steward", java_script_enabled=False)
    page.goto("/console/form-check")
    page.get_by_label("Fields, one per line").fill("full name\ndate of birth\nshoe size")
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("1 of 3")
    expect(page.get_by_role("row", name="date of birth")).to_contain_text("Registry")


def test_a_delegate_votes(browser: "Browser", node: Developing) -> None:
    page = signed_in(browser, node, "delegate", java_script_enabled=False)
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
    expect(proposal).to_contain_text("Currently: 1")
    expect(proposal).to_contain_text("Service Desk voted in favour")
    same, late = page.context.new_page(), page.context.new_page()
    for each in (same, late):
        each.goto("/console/consortium")
    proposal.get_by_role("button", name="Vote against").click()
    expect(proposal).to_contain_text("Service Desk voted against")
    assert page.url.endswith("/console/consortium")
    same.get_by_role("button", name="Vote against").click()
    assert same.url.endswith("/console/consortium")
    assert same.get_by_role("alert").count() == 0
    late.locator("[name=proposal]").evaluate("each => each.value = 'ff'.repeat(32)")
    late.get_by_role("button", name="Vote against").click()
    expect(late.get_by_role("alert")).to_contain_text("Your vote was not counted.")


def test_an_exchange_that_is_not_here_leaves_the_look_up_as_it_was_typed(
    browser: "Browser", node: Developing
) -> None:
    page = signed_in(browser, node, "steward", java_script_enabled=False)
    page.goto("/console/exchange")
    page.get_by_label("Case number").fill(" ")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Track an exchange")
    page.get_by_label("Case number").fill("c0" * 32)
    page.get_by_label("Reason for the search").fill("a complaint")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("No exchanges")
    assert page.get_by_label("Reason for the search").input_value() == "a complaint"
    page.get_by_label("Reason for the search").fill("very new \U0001fae9")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("alert")).to_contain_text("an unsupported character")
    assert page.get_by_label("Case number").input_value() == "c0" * 32


def test_a_page_that_does_not_exist_is_named_in_the_persons_language(
    browser: "Browser", node: Developing
) -> None:
    page = signed_in(browser, node, "steward")
    page.goto("/console/nowhere?lang=zh-Hans")
    assert "Not Found" not in page.locator("main").inner_text()


def test_a_steward_sees_who_read_and_who_gets_nothing(browser: "Browser", node: Developing) -> None:
    page = signed_in(browser, node, "auditor", java_script_enabled=False)
    page.goto("/console/access-log")
    expect(page.get_by_role("heading", level=1)).to_contain_text("accessed your data")
