"""The city overview page in a browser."""

from typing import TYPE_CHECKING

import pytest
from apps.dev_consortium import ADA, PURPOSE, DevConsortium
from concordat_client import Client, Problem

from browser.helpers import expect, find_accessibility_violations
from browser.sessions import open_signed_in

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", autouse=True)
def exchanges(node: DevConsortium) -> None:
    """Perform some exchanges, one of which is denied."""
    with Client(node.url, node.token, genesis=node.genesis) as client:
        for _ in range(3):
            client.exchange(node.grant_id, purpose=PURPOSE, case="C-1", query=ADA)
        with pytest.raises(Problem):
            client.exchange(node.grant_id, purpose="dpv:Marketing", case="C-2", query=ADA)


def reload_until_counted(page: "Page") -> None:
    """Reload the page until the usage statistics include the exchanges."""
    city = page.get_by_role("img", name="Diagram of data flows")
    while True:
        page.goto("/console/city")
        if city.count():
            return


def test_city_pages_show_traffic_service_levels_and_dataset_usage(
    browser: "Browser", node: DevConsortium
) -> None:
    page = open_signed_in(browser, node, "steward")
    asked = page.request.post(
        "/v1/grants",
        headers={"Authorization": f"Bearer {node.token}"},
        data={
            "provider": "tax-office",
            "dataset": "companies",
            "fields": ["name"],
            "purpose": "dpv:ServiceProvision",
            "legal_basis": "dpv:LegalObligation",
            "applications": ["demo-app"],
        },
    )
    assert asked.ok, asked.text()
    reload_until_counted(page)
    expect(page.get_by_text("awaiting a decision.")).to_be_visible()
    row = page.get_by_role("row", name="Registry")
    expect(row).to_contain_text("Service Desk")
    expect(row).to_contain_text("purpose does not match the grant")
    expect(page.get_by_text("There is no earlier week")).to_be_visible()
    page.get_by_label("Impact of a provider outage").select_option("registry")
    page.get_by_role("button", name="Show").first.click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("1 department is affected")
    assert find_accessibility_violations(page) == []
    page.goto("/console/city?day=2026-02-30")
    expect(page.get_by_text("2026-02-30 is not a valid date")).to_be_visible()
