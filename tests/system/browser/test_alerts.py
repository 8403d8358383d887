"""The alerts page in a browser."""

from dataclasses import replace
from typing import TYPE_CHECKING

import httpx2
import pytest
from concordat_client import Client
from support.dev_consortium import ADA, PURPOSE, DevConsortium
from support.write_load import wait_for

from common.statistics.anomalies import BASELINE_EXCHANGES_MIN
from system.browser.helpers import expect, find_accessibility_violations
from system.browser.sessions import open_signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow

PHONE = {"viewport": {"width": 390, "height": 844}, "color_scheme": "dark", "locale": "zh-CN"}


@pytest.fixture(scope="module")
def desk(node: DevConsortium) -> DevConsortium:
    """The service desk, which has made no exchanges yet."""
    return node


@pytest.fixture(scope="module")
def registry(desk: DevConsortium) -> DevConsortium:
    """The registry that provides data to the service desk."""
    host, _, port = desk.url.rpartition(":")
    return replace(desk, url=f"{host}:{int(port) + 4}", token="cct_dev-registry-steward")


def title(page: Page) -> str:
    page.goto("/console/alerts")
    return page.get_by_role("heading", level=1).inner_text()


def call_api(node: DevConsortium, path: str) -> httpx2.Response:
    """Call a node's HTTP API."""
    headers = {"Authorization": f"Bearer {node.token}"}
    with httpx2.Client(
        base_url=f"{node.url}/v1/", headers=headers, trust_env=False, timeout=60
    ) as client:
        return client.get(path)


def test_anomalous_exchange_triggers_alert(
    browser: Browser, desk: DevConsortium, registry: DevConsortium
) -> None:
    auditor = open_signed_in(browser, registry, "auditor", java_script_enabled=False)
    wait_for(lambda: "No alerts" in title(auditor), "the usage statistics")
    with Client(desk.url, desk.token, genesis=desk.genesis) as client:
        for fields in [["registered"]] * BASELINE_EXCHANGES_MIN + [["registered", "name"]]:
            client.exchange(desk.grant_id, purpose=PURPOSE, case="C-1", query=ADA, fields=fields)
    wait_for(lambda: "Unusual activity" in title(auditor), "the alert")
    alert = auditor.get_by_role("listitem").filter(has_text="had not used before")
    expect(alert).to_contain_text("fields from Residents that it had not used before: name")
    for settings in ({}, PHONE):
        page = open_signed_in(browser, registry, "auditor", **settings)
        page.goto("/console/alerts")
        assert find_accessibility_violations(page) == []
    alert.get_by_role("link", name="View exchanges").click()
    expect(auditor.locator(".exchanges tbody tr")).to_have_count(BASELINE_EXCHANGES_MIN + 1)
    (same,) = call_api(registry, "alerts").json()
    assert same["fields"] == ["name"]
    assert (same["responsible"], same["topic"]) == ("service-desk", "new-field")


def test_browser_verifies_the_seals_of_receipts_and_denials(
    browser: Browser, desk: DevConsortium
) -> None:
    headers = {"Authorization": f"Bearer {desk.token}"}
    with httpx2.Client(base_url=desk.url, headers=headers, trust_env=False, timeout=60) as client:
        for field in ("name", "born"):
            body = {"grant_id": desk.grant_id, "case": "C-2", "query": ADA, "fields": [field]}
            client.post("/v1/exchanges", json=body)
    page = open_signed_in(browser, desk, "auditor")
    url = f"/console/exchanges?grant={desk.grant_id}"
    rows = page.locator(".exchanges tbody tr")
    wait_for(lambda: page.goto(url) and rows.filter(has_text="Denial").count(), "the denial")
    for kind in ("Denial", "Receipt"):
        seal = rows.filter(has_text=kind).first.locator(".seal")
        seal.scroll_into_view_if_needed()
        expect(seal).to_have_attribute("data-state", "valid")
    assert find_accessibility_violations(page) == []


def test_operator_is_told_which_roles_have_access(browser: Browser, desk: DevConsortium) -> None:
    page = open_signed_in(browser, desk, "operator")
    page.goto("/console/access-log")
    expect(page.get_by_text("Permitted roles: steward, auditor")).to_be_visible()
