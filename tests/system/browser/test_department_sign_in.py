"""Sign-in through a department's OpenID Connect provider on another origin."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.ports import free_ports

from system.browser.helpers import chromium
from system.browser.openid_server import CLIENT_ID, SECRET, ProviderUser, openid_provider

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


@dataclass
class Office:
    """A department with an OpenID provider."""

    url: str
    folder: Path
    browser: Browser
    person: ProviderUser

    def open(self, path: str) -> Page:
        page = self.browser.new_context(base_url=self.url, locale="en-GB").new_page()
        page.goto(path)
        return page


@pytest.fixture(scope="module")
def office(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    with chromium() as browser:
        made = Cluster(tmp_path_factory.mktemp("office"), {"housing": "Housing Bureau"})
        (port,) = free_ports(1)
        try:
            bootstrap_cluster(made)
            housing = made["housing"]
            (housing.folder / "client.secret").write_text(SECRET)
            (housing.folder / "client.secret").chmod(0o600)
            with (housing.folder / "node.toml").open("a", encoding="utf-8") as file:
                file.write(
                    f'\n[console]\npublic_url = "{housing.url}"\nissuer = "http://localhost:{port}"\n'
                    f'client_id = "{CLIENT_ID}"\nclient_secret_file = "client.secret"\n'
                    '[roles]\ndata-stewards = "steward"\nnode-operators = "operator"\n'
                )
            with openid_provider(port, f"{housing.url}/console/sign-in/callback") as person:
                made.start()
                yield Office(housing.url, housing.folder, browser, person)
        finally:
            made.close()


def sign_in(page: Page) -> None:
    page.get_by_role("link", name="Sign in").click()
    page.get_by_role("button", name="I am Lin Gao").click()
    page.get_by_role("button", name="Sign out").wait_for()


def test_user_returns_to_original_page_with_roles_from_groups(office: Office) -> None:
    page = office.open("/console/catalogue")
    sign_in(page)
    assert page.url == f"{office.url}/console/catalogue"
    assert "Lin Gao, steward" in page.locator("header").inner_text()
    page.get_by_role("button", name="Switch to operator").click()
    page.get_by_text("Lin Gao, operator").wait_for()
    (actor,) = json.loads((office.folder / "spool" / "people.json").read_text())
    assert "Lin" not in actor
    page.get_by_role("button", name="Sign out").click()
    page.get_by_role("link", name="Sign in").wait_for()
    assert office.person.signed_out


def test_user_without_role_is_told_whom_to_contact(office: Office) -> None:
    groups, office.person.groups = office.person.groups, ["canteen"]
    try:
        page = office.open("/console")
        page.get_by_role("link", name="Sign in").click()
        page.get_by_role("button", name="I am Lin Gao").click()
        page.get_by_text("No role assigned:").wait_for()
        assert "canteen" in page.locator("main").inner_text()
    finally:
        office.person.groups = groups


def test_unsolicited_callback_does_not_sign_in(office: Office) -> None:
    page = office.open("/console/sign-in/callback?code=abc&state=def")
    assert "did not confirm your identity" in page.locator("main").inner_text()
    assert page.get_by_role("button", name="Sign out").count() == 0
