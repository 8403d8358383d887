"""Oversight, as people see it: something odd happens, an auditor asks, a department answers."""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

import httpx2
import pytest
from apps.developing import ADA, PURPOSE, Developing, developing
from concordat_client import Client

from audit.reports.anomalies import BASELINE_EXCHANGES_MIN
from browser.browsing import expect, faults
from browser.people import signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow

PHONE = {"viewport": {"width": 390, "height": 844}, "color_scheme": "dark", "locale": "zh-CN"}


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Developing]:
    """The service desk of a consortium of its own, in which nobody has read anything yet."""
    with developing(tmp_path_factory.mktemp("oversight")) as node:
        yield node


@pytest.fixture(scope="module")
def registry(desk: Developing) -> Developing:
    """The registry, whose data the service desk reads."""
    host, _, port = desk.url.rpartition(":")
    return replace(desk, url=f"{host}:{int(port) + 4}", token="cct_dev-registry-steward")


def title(page: "Page") -> str:
    page.goto("/console/oversight")
    return page.get_by_role("heading", level=1).inner_text()


def asked(node: Developing, path: str, **body: str) -> httpx2.Response:
    """Ask a node as a program does."""
    headers = {"Authorization": f"Bearer {node.token}"}
    with httpx2.Client(base_url=f"{node.url}/v1/", headers=headers, trust_env=False) as client:
        return client.post(path, json=body) if body else client.get(path)


def test_an_odd_exchange_is_noticed_asked_about_and_explained(
    browser: "Browser", desk: Developing, registry: Developing
) -> None:
    auditor = signed_in(browser, registry, "auditor", java_script_enabled=False)
    assert "No alerts" in title(auditor)
    with Client(desk.url, desk.token, genesis=desk.genesis) as client:
        for fields in [["registered"]] * BASELINE_EXCHANGES_MIN + [["registered", "name"]]:
            client.exchange(desk.grant_id, purpose=PURPOSE, case="C-1", query=ADA, fields=fields)
    while "1 department triggered alerts" not in title(auditor):  # the node counts a moment later
        pass
    alert = auditor.get_by_role("listitem").filter(has_text="requested name of Residents")
    expect(alert).to_contain_text(f"previous {BASELINE_EXCHANGES_MIN} requests did not use")
    for settings in ({}, PHONE):
        page = signed_in(browser, registry, "auditor", **settings)
        page.goto("/console/oversight")
        page.locator(".asking summary").click()
        assert faults(page) == []
    alert.get_by_text("Ask Service Desk").click()
    alert.get_by_role("button", name="Request an explanation").click()
    heading = auditor.get_by_role("heading", level=1)
    expect(heading).to_contain_text("No other alerts")
    expect(heading).to_contain_text("1 inquiry is awaiting a reply")
    steward = signed_in(browser, desk, "steward", java_script_enabled=False)
    steward.goto("/console/inbox")
    steward.get_by_role("link", name="Registry requests an explanation").click()
    assert faults(signed_in(browser, desk, "steward", **PHONE)) == []
    steward.get_by_label("Your explanation").fill("The new form prints the name.")
    steward.get_by_role("button", name="Sign the reply").click()
    expect(steward.get_by_role("heading", level=1)).to_have_text(
        "Service Desk has replied to Registry."
    )
    assert "inquiry" not in title(auditor)
    expect(auditor.get_by_text("The new form prints the name.")).to_be_visible()
    (known,) = asked(registry, "inquiries?answered=true").json()["items"]
    assert (known["department"], known["topic"]) == ("service-desk", "new-field")
    assert known["reply"]["reason"] == "The new form prints the name."
    (same,) = asked(registry, "alerts").json()
    assert same["fields"] == ["name"]
    again = asked(registry, f"inquiries/{known['inquiry_id'][:16]}/reply", reason="No.")
    assert again.json()["code"] == "not-the-addressee"


def test_an_operator_learns_who_may_see_it(browser: "Browser", desk: Developing) -> None:
    page = signed_in(browser, desk, "operator")
    page.goto("/console/oversight")
    expect(page.get_by_text("Permitted roles: auditor, steward")).to_be_visible()
