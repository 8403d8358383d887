"""End-to-end tests of the console in a real browser against real nodes."""

import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import httpx2
import pytest
from support.cluster import build_command
from support.demo_scenes import build_offer
from support.dev_consortium import run_dev_consortium
from support.write_load import wait_for

from node.web.console.i18n import Translator
from node.web.console.views.grants import STATUSES
from system.browser.helpers import (
    PAGE_BYTES_MAX,
    chromium,
    confirm,
    expect,
    find_accessibility_violations,
    open_session,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.interop

ASKED = {
    "purpose": "dpv:ServiceProvision",
    "legal_basis": "dpv:LegalObligation",
    "applications": ["demo-app"],
    "description": "free bus passes",
}
ATTACK = "<script>document.title = 'owned'</script>"


@dataclass
class Consoles:
    """Three running departments and a browser."""

    port: int
    browser: Browser

    def url(self, department: str) -> str:
        place = {"service-desk": 0, "registry": 4, "tax-office": 5}[department]
        return f"http://127.0.0.1:{self.port + place}"

    def person(self, department: str, role: str = "steward", **options: Any) -> Page:
        token = f"cct_dev-{department}-{role}"
        return open_session(self.browser, self.url(department), token, **options).new_page()

    def ask(self, department: str, path: str, **body: Any) -> Any:
        """Write through the HTTP API as a steward."""
        answer = httpx2.post(
            f"{self.url(department)}/v1/{path}",
            headers={"Authorization": f"Bearer cct_dev-{department}-steward"},
            json=body,
            trust_env=False,
            timeout=30,
        )
        assert answer.is_success, answer.text
        return answer.json()

    def request(self, **more: Any) -> str:
        """Request the tax office's companies, which needs manual approval. Returns the grant ID."""
        wanted = {"provider": "tax-office", "dataset": "companies", "fields": ["name"]}
        written = self.ask("service-desk", "grants", **(wanted | ASKED | more))
        grant_id: str = written["record_id"]
        return grant_id


@pytest.fixture(scope="module")
def consoles(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consoles]:
    with chromium() as browser, run_dev_consortium(tmp_path_factory.mktemp("city")) as made:
        yield Consoles(int(made.url.rpartition(":")[2]), browser)


def submit_decision(page: Page, decision: str, text: str = "") -> None:
    page.get_by_role("radio", name=decision, exact=True).check()
    if text:
        page.locator("textarea:visible").fill(text)
    page.get_by_role("button", name=re.compile("Sign the (decision|reply)")).click()


def read_summary(page: Page) -> tuple[str, str]:
    """Return the title of a grant's page with its tags, and the grant's fields."""
    fields = page.locator("dt:text-is('Fields') + dd").evaluate(
        "dd => (dd.querySelector('summary')?.nextSibling ?? dd.firstChild).data.trim()"
    )
    return page.locator("h1").inner_text(), fields


def decide(page: Page, decision: str, text: str = "") -> None:
    submit_decision(page, decision, text)
    confirm(page)


def test_steward_approves_request_and_sees_active_grant(consoles: Consoles) -> None:
    grant_id = consoles.request(description="pupils' bus passes")
    page = consoles.person("tax-office")
    page.goto("/console/inbox")
    page.locator(f"a[href$='{grant_id}']").click()
    assert "pupils' bus passes" in page.locator("#overview").inner_text().lower()
    decide(page, "Approve")
    assert read_summary(page) == ("Service Desk: Companies In force", "name")


def create_grants_in_every_status(consoles: Consoles) -> dict[str, str]:
    """Return grants by status. They have many fields, and every text is as long as it can be."""
    long_text = "A rather long explanation. " * 20
    names = [f"field_{number:02}" for number in range(80)]
    fields = [{"name": name, "type": "text", "meaning": long_text} for name in names]
    offer = {"title": long_text[:200], "classification": "internal", "sharing": "conditional"}
    for name in ("long", "short-lived"):
        consoles.ask("tax-office", "datasets", name=name, fields=fields, **offer)
    terms = {"dataset": "long", "fields": names[:70], "description": long_text[:300]}
    terms |= {"legal_reference": long_text[:200], "modes": ["export", "lookup", "search"]}
    tomorrow_ms = int(datetime.now(UTC).timestamp() + 86_400) * 1000
    lives: dict[str, tuple[str, dict[str, Any]]] = {
        "requested": ("", {}),
        "active": ("approve" + " suspend resume" * 10, {}),
        "suspended": ("approve suspend", {}),
        "blocked": ("approve", {"valid_from_ms": tomorrow_ms}),
        "ended": ("approve", {"dataset": "short-lived"}),
        "revoked": ("approve revoke", {}),
        "refused": ("refuse", {}),
        "withdrawn": ("approve withdraw", {}),
        "expired": ("approve", {"valid_for_ms": 10_000}),
    }
    grants = {}
    for status, (actions, changes) in lives.items():
        grants[status] = consoles.request(**terms | changes)
        for action in actions.split():
            party = "service-desk" if action == "withdraw" else "tax-office"
            query = "?version=1" if action in ("approve", "refuse") else ""
            body = {} if action == "approve" else {"reason": long_text[:500]}
            consoles.ask(party, f"grants/{grants[status]}/{action}{query}", **body)
    consoles.ask("tax-office", "datasets/short-lived/withdraw", reason="replaced")
    return grants


def create_service_grant(consoles: Consoles) -> str:
    operation = {"name": "get_rate", "effect": "read", "method": "GET", "path": "/rate"}
    service = {"protocol": "rest", "description_digest": "0" * 64, "operations": [operation]}
    fields = [{"name": "get_rate", "type": "operation", "meaning": "The tax rate."}]
    offer = {"name": "rates", "title": "Rates", "classification": "internal"}
    consoles.ask(
        "tax-office", "datasets", sharing="conditional", fields=fields, service=service, **offer
    )
    grant_id = consoles.request(dataset="rates", fields=["get_rate"], modes=["call"])
    consoles.ask("tax-office", f"grants/{grant_id}/approve?version=1")
    return grant_id


def test_first_screen_of_a_grant_has_its_overview_and_actions(consoles: Consoles) -> None:
    grants = create_grants_in_every_status(consoles)
    assert grants.keys() == STATUSES.keys()
    cases = [("active", create_service_grant(consoles)), *grants.items()]
    for department, language in (("tax-office", "en"), ("service-desk", "zh-Hans")):
        page = consoles.person(department, viewport={"width": 1440, "height": 900})
        for status, grant_id in cases:
            url = f"/console/requests/{grant_id}?lang={language}"
            label = Translator(language)(STATUSES[status])
            wait_for(partial(has_status, page, url, label), f"the grant to be {status}")
            assert page.locator("#overview dt").count() == 4
            for element in page.locator("#overview, #actions .button").all():
                expect(element).to_be_in_viewport(ratio=1)
            is_deciding = status == "requested" and department == "tax-office"
            if status in ("requested", "active", "suspended") and not is_deciding:
                assert page.locator("#actions .final").count() == 1
            text = page.locator("main").inner_text()
            if grant_id == grants[status]:
                assert text.count("field 69") == (2 if is_deciding else 1), status


def has_status(page: Page, url: str, label: str) -> bool:
    page.goto(url)
    return page.locator("h1 .tag").all_text_contents()[:1] == [label]


def test_grant_is_revoked_without_javascript_after_an_error(consoles: Consoles) -> None:
    grant_id = consoles.request()
    consoles.ask("tax-office", f"grants/{grant_id}/approve?version=1")
    page = consoles.person("tax-office", java_script_enabled=False)
    page.goto(f"/console/requests/{grant_id}")
    page.get_by_role("button", name="Revoke the grant").click()
    for reason in ("x" * 501, "It is no longer needed."):
        page.get_by_role("textbox", name="Reason").fill(reason)
        page.get_by_role("button", name="Continue").click()
    confirm(page)
    page.get_by_role("heading", name="Revoked").wait_for()


@pytest.mark.parametrize(
    ("decision", "verdict", "other", "status"),
    [
        ("Not justified", "Ruled unjustified", "Ruled justified", "Revoked"),
        ("Justified", "Ruled justified", "Ruled unjustified", "Revoked"),
    ],
)
def test_verdict_on_an_emergency_is_shown_with_the_grant(
    consoles: Consoles, decision: str, verdict: str, other: str, status: str
) -> None:
    terms = {"provider": "tax-office", "dataset": "companies", "fields": ["employees"]} | ASKED
    limits = {"valid_for_ms": 3_600_000, "limits": {"exchanges_max": 5}}
    declared = consoles.ask("service-desk", "emergencies", situation="a flood", **terms, **limits)
    grant_id = declared["record_id"]
    office, desk = consoles.person("tax-office"), consoles.person("service-desk")
    office.goto(f"/console/requests/{grant_id}")
    decide(office, "Confirm the emergency")
    expect(office.get_by_label("Justified", exact=True)).to_have_count(0)
    if decision == "Justified":
        office.get_by_role("button", name="Revoke the grant").click()
        office.get_by_role("textbox", name="Reason").fill("It is over.")
        office.get_by_role("button", name="Continue").click()
        confirm(office)
    decide(office, decision, "The river was measured.")
    desk.goto(f"/console/requests/{grant_id}")
    for page in (office, desk):
        assert page.locator("h1 .tag").all_inner_texts() == [status, verdict]
        assert "Tax Office: “The river was measured.”" in page.locator(".head").inner_text()
        latest = page.locator(".uses li").first.inner_text()
        assert f"emergency access by Service Desk to “Companies” {verdict.split()[1]}" in latest
        assert other not in page.locator("main").inner_text()
    assert find_accessibility_violations(desk) == []
    history = desk.request.get(f"/console/requests/{grant_id}?download=history").text()
    assert f",{verdict.split()[1]},The river was measured." in history

    def is_listed_with_verdict() -> bool:
        desk.goto(f"/console/grants?q={grant_id}")
        return verdict in desk.locator("main").inner_text()

    wait_for(is_listed_with_verdict, "the verdict in the list of grants")
    desk.goto("/console/inbox")
    if decision == "Not justified":
        expect(desk.locator("#changes")).to_contain_text("emergency was ruled unjustified")


@pytest.mark.parametrize(
    ("role", "landing_page"),
    [
        ("steward", "inbox"),
        ("delegate", "overview"),
        ("auditor", "overview"),
        ("dpo", "data-protection"),
        ("operator", "node"),
    ],
)
def test_role_reaches_all_its_pages_from_at_most_seven_sections(
    consoles: Consoles, role: str, landing_page: str
) -> None:
    page = consoles.person("tax-office", role)
    page.goto("/console")
    assert page.url.endswith(f"/console/{landing_page}")
    read_paths = "links => links.map(link => link.pathname)"
    sections = page.locator(".top nav a").evaluate_all(read_paths)
    assert len(sections) <= 7
    linked = set(sections)
    for path in sections:
        page.goto(path)
        linked.update(page.locator("nav.tabs a").evaluate_all(read_paths))
    names = ["inbox", "overview", "grants", "catalogue", "alerts", "access-log"]
    names += ["exchange", "exchanges", "ledger", "consortium", "node", "data-protection"]
    names += ["data-protection/consents", "data-protection/processing", "data-protection/retention"]
    paths = [f"/console/{name}" for name in names]
    assert linked == {path for path in paths if page.request.get(path).status != 403}


def test_similar_requests_show_what_differs(consoles: Consoles) -> None:
    variants: list[dict[str, Any]] = [
        {},
        {},
        {"fields": ["district"]},
        {"modes": ["export"]},
        {"description": "a census"},
    ]
    grant_ids = [consoles.request(**variant) for variant in variants]
    for department in ("tax-office", "service-desk"):
        page = consoles.person(department)
        page.goto("/console/inbox")
        rows = [page.locator("li", has=page.locator(f"a[href$='{each}']")) for each in grant_ids]
        texts = [row.inner_text() for row in rows]
        assert len(set(texts)) == len(variants)
        assert "district" in texts[2]
        assert "download in full" in texts[3]
        assert "a census" in texts[4]


def test_request_to_data_flow_works_without_javascript(consoles: Consoles) -> None:
    desk = consoles.person("service-desk", java_script_enabled=False)
    desk.goto("/console/catalogue?q=companies")
    desk.get_by_role("link", name="Companies").click()
    desk.get_by_label("district").check()
    desk.get_by_label("Intended use").fill("a map of employers")
    desk.get_by_label("Purpose").select_option("dpv:ServiceProvision")
    desk.get_by_label("Legal basis").select_option("dpv:PublicInterest")
    desk.get_by_role("button", name="Submit request").click()
    assert read_summary(desk) == ("Service Desk: Companies Awaiting a decision", "district")
    grant_id = desk.url.rpartition("/")[2]
    office = consoles.person("tax-office", java_script_enabled=False)
    office.goto(f"/console/requests/{grant_id}")
    decide(office, "Approve")
    asked = {"purpose": "dpv:ServiceProvision", "case": "E-1", "query": {"all": True}}
    got = consoles.ask("service-desk", "exchanges", grant_id=grant_id, **asked)
    assert got["fields"] == ["district"]
    assert got["rows"]


def test_second_steward_sees_decision_of_first(consoles: Consoles) -> None:
    grant_id = consoles.request()
    first, second = consoles.person("tax-office"), consoles.person("tax-office")
    for page in (first, second):
        page.goto(f"/console/requests/{grant_id}")
    decide(first, "Approve")
    first.get_by_role("heading", name="In force").wait_for()
    submit_decision(second, "Refuse", "no legal basis")
    alert = second.get_by_role("alert").inner_text()
    assert "has changed since the page was opened" in alert
    assert read_summary(second) == ("Service Desk: Companies In force", "name")
    approval = "Tax Office approved the request by Service Desk for “Companies”."
    assert f"{approval} (developer-steward)" in second.locator("main").inner_text()
    assert second.get_by_label("Your unsent text").input_value() == "no legal basis"
    assert find_accessibility_violations(second) == []


def test_only_one_of_two_concurrent_decisions_is_applied(consoles: Consoles) -> None:
    grant_id = consoles.request()
    pages = consoles.person("tax-office"), consoles.person("tax-office")
    for page, decision in zip(pages, ("Approve", "Refuse"), strict=True):
        page.goto(f"/console/requests/{grant_id}")
        page.get_by_role("radio", name=decision, exact=True).check()
    pages[1].locator("#refuse").fill("no legal basis")
    for page in pages:
        page.get_by_role("button", name="Sign the decision").click()
        page.locator("[name=confirmed]").wait_for()
    for page in pages:
        page.locator("[name=confirmed]").evaluate("each => void setTimeout(() => each.click())")
    for page in pages:
        page.get_by_role("heading", name="In force").wait_for()
    [alert] = [text for page in pages for text in page.get_by_role("alert").all_inner_texts()]
    assert "has changed since the page was opened" in alert


def test_grant_can_be_ended_from_stale_page(consoles: Consoles) -> None:
    grant_id = consoles.request()
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{grant_id}")
    decide(page, "Approve")
    page.get_by_role("button", name="Revoke the grant").click()
    page.get_by_role("textbox", name="Reason").fill("It is misused.")
    wanted = {"provider": "tax-office", "dataset": "companies", "fields": ["district", "name"]}
    consoles.ask("service-desk", f"grants/{grant_id}/amend", **wanted, **ASKED)
    change = page.context.new_page()
    change.goto(f"/console/requests/{grant_id}")
    change.get_by_text("Until now: name").wait_for()
    page.get_by_role("button", name="Continue").click()
    confirm(page)
    page.get_by_role("heading", name="Revoked").wait_for()


def test_request_is_questioned_answered_and_refused(consoles: Consoles) -> None:
    grant_id = consoles.request()
    office, desk = consoles.person("tax-office"), consoles.person("service-desk")
    office.goto(f"/console/requests/{grant_id}")
    submit_decision(office, "Ask Service Desk a question", "Why do you need it?")
    desk.goto("/console/inbox")
    desk.locator(f"a[href$='{grant_id}']").click()
    assert "Why do you need it?" in desk.locator("main").inner_text()
    submit_decision(desk, "Reply", "To print the passes.")
    office.goto("/console/inbox")
    row = office.locator("li", has=office.locator(f"a[href$='{grant_id}']"))
    assert "To print the passes." in row.inner_text()
    row.get_by_role("link").click()
    decision = office.locator("section", has=office.get_by_role("heading", name="Your decision"))
    assert "Service Desk replied: “To print the passes.”" in decision.inner_text()
    decide(office, "Refuse", "Ask for less.")
    assert "Refused" in office.locator("h1").inner_text()


def test_question_without_deadline_does_not_hide_decision_deadline(consoles: Consoles) -> None:
    consoles.request()
    wanted = {"provider": "registry", "dataset": "residents", "fields": ["name"]}
    grant_id = consoles.ask("tax-office", "grants", **wanted, **ASKED)["record_id"]
    consoles.ask("registry", f"grants/{grant_id}/ask?version=1", reason="Why do you need it?")
    page = consoles.person("tax-office")
    page.goto("/console/inbox")
    assert "no deadline" in page.locator("main ol li").first.inner_text()
    assert "Action needed" in page.locator("h1").inner_text()
    assert re.search(r"in \d|until \d", page.locator("main ol .day").nth(1).inner_text())


def test_refusal_lists_other_grants_and_shows_full_reason(consoles: Consoles) -> None:
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{consoles.request(fields=['district'])}")
    decide(page, "Approve")
    page.goto(f"/console/requests/{consoles.request()}")
    submit_decision(page, "Refuse", "x" * 501)
    assert "You entered 501." in page.locator("#refuse-error").inner_text()
    assert page.locator("#refuse").input_value() == "x" * 501
    decide(page, "Refuse", "No law allows it.")
    assert page.locator(".slip").count() == 0
    others = page.locator("section", has=page.get_by_role("heading", name="Existing access"))
    assert "district · look up by identifier" in others.inner_text()


def test_consumer_requests_extension_without_other_changes(consoles: Consoles) -> None:
    grant_id = consoles.request(valid_for_ms=40 * 86_400_000)
    provider, reader = consoles.person("tax-office"), consoles.person("service-desk")
    provider.goto(f"/console/requests/{grant_id}")
    decide(provider, "Approve")
    reader.goto(f"/console/requests/{grant_id}")
    today = datetime.now(UTC)
    reader.get_by_role("link", name="Amend or renew").click()
    for days, answer in ((-9, "in the past"), (4000, "latest possible end date"), (90, "")):
        reader.get_by_label("Valid until").fill(f"{today + timedelta(days=days):%Y-%m-%d}")
        reader.get_by_role("button", name="Submit request").click()
        if answer:
            assert answer in reader.locator("#until-error").inner_text()
    confirm(reader)
    assert "Awaiting action by Tax Office." in reader.locator("main").inner_text()
    provider.goto(f"/console/requests/{grant_id}")
    assert "This request amends a grant." in provider.locator("main").inner_text()
    decide(provider, "Approve")
    assert "Awaiting action" not in provider.locator("main").inner_text()
    last = Translator("en").format_date(int((today + timedelta(days=90)).timestamp() * 1000))
    assert f"Valid until\n{last}\n" in provider.locator("main").inner_text()


def test_reason_accepts_newlines_and_accents_and_reports_unknown_character(
    consoles: Consoles,
) -> None:
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{consoles.request()}")
    submit_decision(page, "Refuse", "No law allows it \U0001fae9")
    assert "an unsupported character" in page.get_by_role("alert").inner_text()
    decide(page, "Refuse", "No law allows it.\nAsk the Cafe\u0301 Bureau.")
    assert "Refused" in page.locator("h1").inner_text()
    assert "Ask the Caf\u00e9 Bureau." in page.locator("main").inner_text()
    terms = page.locator("section", has=page.get_by_role("heading", name="Details"))
    assert "Fields\nname\n" in terms.inner_text()


def test_steward_approves_subset_of_requested_fields(consoles: Consoles) -> None:
    grant_id = consoles.request(fields=["district", "employees", "name"])
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{grant_id}")
    page.get_by_role("checkbox", name="employees").uncheck()
    decide(page, "Approve selected fields")
    assert read_summary(page) == ("Service Desk: Companies In force", "district, name")
    assert "Originally requested: district, employees, name" in page.locator("main").inner_text()


def test_unmodified_approval_grants_all_of_many_fields(consoles: Consoles) -> None:
    names = [f"field_{number:02}" for number in range(80)]
    fields = [{"name": name, "type": "text", "meaning": ""} for name in [*names, "last"]]
    terms = {"classification": "internal", "sharing": "conditional"}
    offer = {"name": "wide", "title": "Wide table", "fields": fields} | terms
    consoles.ask("tax-office", "datasets", **offer)
    grant_id = consoles.request(dataset="wide", fields=names)
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{grant_id}")
    assert "1 more fields are withheld" in page.locator("main").inner_text()
    decide(page, "Approve")
    page.get_by_role("heading", name="In force").wait_for()
    assert page.get_by_role("row", name="visible").count() == len(names)
    assert "Originally requested" not in page.locator("main").inner_text()


def test_steward_approves_shorter_period_and_lower_limits(consoles: Consoles) -> None:
    grant_id = consoles.request()
    page = consoles.person("tax-office", java_script_enabled=False)
    page.goto(f"/console/requests/{grant_id}")
    page.get_by_role("radio", name="Approve", exact=True).check()
    page.get_by_text("Restrict the rows, the period or the limits").click()
    last = datetime.now(UTC).date() + timedelta(days=30)
    page.get_by_label("Valid until").fill(last.isoformat())
    page.get_by_label("Exchanges per 24 hours").fill("5")
    page.get_by_label("Total rows").fill("a few")
    page.get_by_role("button", name="Sign the decision").click()
    field = page.get_by_label("Total rows")
    assert field.get_attribute("aria-invalid") == "true"
    assert "whole number" in page.locator("#rows_max-error").inner_text()
    assert page.get_by_label("Valid until").input_value() == last.isoformat()
    field.fill("100")
    page.get_by_role("button", name="Sign the decision").click()
    page.get_by_text("at most 100 rows in total, 5 exchanges per 24 hours").wait_for()
    page.get_by_role("button", name="Go back").click()
    assert page.get_by_label("Total rows").input_value() == "100"
    page.get_by_role("button", name="Sign the decision").click()
    confirm(page)
    assert page.locator(".terms .changed").count() == 2
    assert (
        "at most 100 rows in total, 5 exchanges per 24 hours" in page.locator("main").inner_text()
    )
    desk = consoles.person("service-desk")
    desk.goto(f"/console/requests/{grant_id}")
    assert "Originally requested: no limits" in desk.locator("main").inner_text()


def test_invalid_partial_approval_keeps_page_accessible(consoles: Consoles) -> None:
    grant_id = consoles.request()
    for language in ("en", "zh-Hans"):
        page = consoles.person("tax-office")
        page.set_viewport_size({"width": 390, "height": 900})
        page.goto(f"/console/requests/{grant_id}?lang={language}")
        page.locator("input[value=approve]").check()
        page.locator(".less summary").click()
        page.locator("#rate").fill("0")
        page.locator("button.first").click()
        page.locator("#rate-error").wait_for()
        assert find_accessibility_violations(page) == []


def test_forms_show_errors_next_to_fields(consoles: Consoles) -> None:
    desk = consoles.person("service-desk")
    desk.set_viewport_size({"width": 390, "height": 900})
    desk.goto("/console/catalogue/tax-office/companies")
    desk.locator("form").evaluate_all("forms => forms.forEach(form => form.noValidate = true)")
    desk.get_by_text("Amounts, hours and onward sharing").click()
    desk.get_by_label("Total rows").fill("many")
    desk.get_by_label("Law and section").fill("x" * 301)
    desk.get_by_label("Valid until").fill("2020-01-31")
    desk.get_by_role("button", name="Submit request").click()
    for name, word in {
        "field": "at least one",
        "description": "This field is required",
        "purpose": "This field is required",
        "reference": "You entered 301",
        "until": "This date is in the past",
        "rows_max": "1 or more",
    }.items():
        assert word in desk.locator(f"#{name}-error").inner_text()
        assert word in desk.locator(f"[role=alert] a[href='#{name}']").inner_text()
        assert f"{name}-error" in str(desk.locator(f"#{name}").get_attribute("aria-describedby"))
    expect(desk.get_by_role("alert")).to_be_focused()
    assert find_accessibility_violations(desk) == []
    for day in ("9999-12-31", "2400-01-01"):
        desk.locator("form").evaluate_all("forms => forms.forEach(form => form.noValidate = true)")
        desk.get_by_label("Valid until").fill(day)
        desk.get_by_role("button", name="Submit request").click()
        assert "latest possible end date" in desk.locator("#until-error").inner_text()
    owner = consoles.person("tax-office")
    owner.goto("/console/publish/companies")
    owner.get_by_label("Meaning of name").fill("")
    owner.get_by_label("personal data").check()
    owner.get_by_label("Field that identifies a person").select_option("")
    owner.get_by_role("button", name="Sign the change").click()
    assert "about individuals" in owner.locator("#subject-error").inner_text()
    assert owner.get_by_label("personal data").is_checked()
    assert owner.get_by_label("Meaning of name").input_value() == ""
    assert find_accessibility_violations(owner) == []


@pytest.mark.parametrize("scripts", [True, False])
def test_back_button_returns_to_rejected_form(consoles: Consoles, scripts: bool) -> None:
    page = consoles.person("tax-office", java_script_enabled=scripts)
    page.goto(f"/console/requests/{consoles.request()}")
    submit_decision(page, "Refuse")
    page.locator("#refuse-error").wait_for()
    page.get_by_role("link", name="Oversight").click()
    page.wait_for_url("**/console/alerts")
    page.go_back()
    assert read_summary(page) == ("Service Desk: Companies Awaiting a decision", "name")


def test_expiry_date_is_consistent_across_pages(consoles: Consoles) -> None:
    last = datetime.now(UTC).date() + timedelta(days=20)
    desk = consoles.person("service-desk", java_script_enabled=False)
    desk.goto("/console/catalogue/tax-office/companies")
    desk.get_by_role("checkbox", name="name").check()
    desk.get_by_label("Intended use").fill("a check of dates")
    desk.get_by_label("Purpose").select_option("dpv:ServiceProvision")
    desk.get_by_label("Legal basis").select_option("dpv:LegalObligation")
    desk.get_by_label("Valid until").fill(last.isoformat())
    desk.get_by_role("button", name="Submit request").click()
    day = Translator("en").format_date(Translator("en").midnight_ms(last.isoformat()))
    assert f"Valid until\n{day}, 23:59:59 UTC\n" in desk.locator("main").inner_text()
    owner = consoles.person("tax-office")
    owner.goto(f"/console/requests/{desk.url.rpartition('/')[2]}")
    decide(owner, "Approve")
    for path in ("inbox", "catalogue/tax-office/companies"):
        owner.goto(f"/console/{path}")
        assert day in owner.locator("main").inner_text()


def test_form_input_survives_session_expiry(consoles: Consoles) -> None:
    grant_id = consoles.request()
    page = consoles.person("tax-office")
    page.goto(f"/console/requests/{grant_id}")
    page.context.clear_cookies()
    submit_decision(page, "Refuse", "It took me long to write this.")
    assert "Your entries have been kept" in page.locator(".lead").inner_text()
    page.get_by_label("Token").fill("cct_dev-tax-office-steward")
    page.get_by_role("button", name="Sign in").click()
    assert page.locator("#refuse").input_value() == "It took me long to write this."
    assert page.get_by_label("Refuse", exact=True).is_checked()
    page.get_by_role("button", name="Sign the decision").click()
    confirm(page)
    assert "Refused" in page.locator("h1").inner_text()


def test_wrong_token_ended_session_and_cross_site_request_are_rejected(consoles: Consoles) -> None:
    url = consoles.url("tax-office")
    page = consoles.person("tax-office")
    stolen = page.context.cookies()
    page.goto("/console")
    page.get_by_role("button", name="Sign out").click()
    page.get_by_label("Token").wait_for()
    page.context.add_cookies(stolen)
    page.goto("/console/inbox")
    page.get_by_label("Token").fill("cct_wrong")
    page.get_by_role("button", name="Sign in").click()
    assert "is not valid on this node" in page.get_by_role("alert").inner_text()
    cookies = {
        each["name"]: each["value"] for each in consoles.person("tax-office").context.cookies()
    }
    form = {"decision": "approve", "version": "1"}
    grant_id = consoles.request()
    for headers in ({"Origin": "https://elsewhere.example"}, {"Sec-Fetch-Site": "cross-site"}, {}):
        answer = httpx2.post(
            f"{url}/console/requests/{grant_id}",
            data=form,
            headers=headers,
            cookies=cookies,
            trust_env=False,
            follow_redirects=True,
            timeout=60,
        )
        assert answer.status_code == 422
    unstamped = {"Origin": url}
    answer = httpx2.post(
        f"{url}/console/requests/{grant_id}",
        data=form,
        headers=unstamped,
        cookies=cookies,
        trust_env=False,
        follow_redirects=True,
        timeout=60,
    )
    assert "has not been submitted yet" in answer.text


def test_table_is_published_and_malicious_names_are_escaped(consoles: Consoles) -> None:
    page = consoles.person("tax-office")
    page.goto("/console/publish/companies")
    title = ATTACK + "y" * 100
    page.get_by_label("Title", exact=True).fill(title)
    page.get_by_label("Short description").fill("x" * 200)
    page.get_by_role("button", name="Sign the change").click()
    confirm(page)
    page.get_by_role("heading", name="Consumers").wait_for()
    assert page.locator("h1").inner_text().startswith(f"{title} ")
    grant_id = consoles.request(description=ATTACK + "z" * 200)
    page.set_viewport_size({"width": 390, "height": 844})
    for path in ("catalogue", "catalogue/tax-office/companies", "inbox", f"requests/{grant_id}"):
        page.goto(f"/console/{path}")
        assert "owned" not in page.title().replace(ATTACK, "")
        assert find_accessibility_violations(page) == []


def test_dataset_with_field_missing_from_source_can_be_changed(consoles: Consoles) -> None:
    headers = {"Authorization": "Bearer cct_dev-tax-office-steward"}
    url = f"{consoles.url('tax-office')}/v1/datasets"
    with httpx2.Client(headers=headers, trust_env=False, timeout=30) as client:
        known = client.get(f"{url}/tax-office/companies").json()
        described = client.get(f"{url}/tax-office/companies/description").json()
        terms = {name: known[name] for name in ("name", "classification", "sharing")}
        described["fields"].append({"name": "motto", "type": "text", "meaning": ""})
        answer = client.put(f"{url}/companies", json=described | terms)
        assert answer.is_success, answer.text
    page = consoles.person("tax-office")
    page.goto("/console/publish/companies")
    page.get_by_label("Meaning of motto").fill("what they say of themselves")
    page.get_by_role("button", name="Sign the change").click()
    page.get_by_label("Publish anyway").check()
    page.get_by_role("button", name="Sign the change").click()
    confirm(page)
    page.get_by_text("its source needs attention").wait_for()
    assert page.get_by_label("Meaning of motto").input_value() == "what they say of themselves"
    page.get_by_label("Meaning of motto").fill("a motto")
    page.get_by_role("button", name="Sign the change").click()
    page.get_by_label("Publish anyway").check()
    page.get_by_role("button", name="Sign the change").click()
    confirm(page)
    page.locator("[name='meaning.motto'][value='a motto']").wait_for()
    assert page.get_by_text("The dataset was not published.").count() == 0


@pytest.mark.parametrize(
    "numbers",
    [range(500), pytest.param(range(500, 5_000), marks=pytest.mark.extended)],
    ids=["500", "5000"],
)
def test_catalogue_search_finds_dataset_among_many(consoles: Consoles, numbers: range) -> None:
    offers = [build_offer(f"sheet-{number}", description="x" * 100) for number in numbers]
    headers = {"Authorization": "Bearer cct_dev-registry-steward"}
    url = consoles.url("registry")
    with httpx2.Client(base_url=url, headers=headers, trust_env=False, timeout=60) as client:

        def publish(offer: dict[str, Any]) -> None:
            answer = client.post("/v1/datasets?wait=committed", json=offer)
            assert answer.is_success, answer.text

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(publish, offers))
    page = consoles.person("service-desk")
    answer = page.goto("/console/catalogue")
    assert answer is not None
    assert len(answer.body()) < PAGE_BYTES_MAX
    page.get_by_role("link", name="Next page").click()
    expect(page.get_by_role("row").nth(50)).to_be_attached()
    page.get_by_label("Search").fill(f"sheet {numbers[-1]}")
    page.keyboard.press("Enter")
    page.get_by_role("link", name=f"Sheet {numbers[-1]}").click()


def test_pages_report_that_signing_is_unavailable_without_quorum(
    consoles: Consoles, tmp_path: Path
) -> None:
    with run_dev_consortium(tmp_path):
        pass
    settings = tmp_path / "dev" / "tax-office" / "node.toml"
    found = re.search(r'\[http\]\nlisten = "(.+)"', settings.read_text(encoding="utf-8"))
    assert found is not None
    url = f"http://{found[1]}"
    command = build_command("concordat-node", "run", "--config", str(settings))
    with (tmp_path / "alone").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            wait_for(lambda: "ready" in (tmp_path / "alone").read_text("utf-8"), "the node")
            page = open_session(consoles.browser, url, "cct_dev-tax-office-steward").new_page()
            page.goto("/console/inbox")
            assert "Signing is currently unavailable" in page.get_by_role("status").inner_text()
            head, notice = page.locator("header").bounding_box(), page.locator("p.notice")
            said = notice.bounding_box()
            assert head is not None and said is not None
            assert said["y"] > head["y"] + head["height"] + 8
            assert find_accessibility_violations(page) == []
            page.get_by_role("link", name="View node status").click()
            page.get_by_text("Cannot record decisions").wait_for()
        finally:
            process.terminate()
            process.wait()


def test_pages_forbid_external_and_inline_code_and_use_hashed_asset_names(
    consoles: Consoles,
) -> None:
    answer = httpx2.get(f"{consoles.url('registry')}/console", trust_env=False, timeout=60)
    rules = answer.headers["content-security-policy"]
    assert "default-src 'none'" in rules
    assert "unsafe" not in rules
    assert not re.search(r"<[^>]+ (style|on\w+)=", answer.text)
    (sheet,) = re.findall(r'rel="stylesheet" href="([^"]+)"', answer.text)
    stylesheet = httpx2.get(consoles.url("registry") + sheet, trust_env=False, timeout=60)
    assert "immutable" in stylesheet.headers["cache-control"]
