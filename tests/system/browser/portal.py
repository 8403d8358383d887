"""Helpers for the My data portal and the OpenID issuer that signs residents in."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from city.town.issuer import write_certificate
from support.cluster import Cluster
from support.demo_scenes import DATASETS, generate_people
from support.ports import free_ports
from support.proposals import pass_proposal
from support.write_load import wait_for

from ledger.genesis import Setting
from system.browser.openid_server import CLIENT_ID, SECRET, ProviderUser, openid_provider

if TYPE_CHECKING:
    from playwright.sync_api import Page

PORTAL = "civil-affairs"

FREQUENT_INDEXING = (Setting("index-interval-ms", 20_000),)
"""Genesis setting that makes accesses visible within a minute instead of the next morning.

Nodes check every 10 s whether a usage index or a recount is due.
"""

STATUS = "#check [role=status] > :visible"
"""Selects the one status of My data."""

PERSON = generate_people()[100]


@contextmanager
def run_issuer(cluster: Cluster) -> Iterator[ProviderUser]:
    """Run an issuer and configure the nodes for it. Call before starting the nodes."""
    department, certificate = cluster[PORTAL], cluster.folder / "localhost.pem"
    write_certificate(certificate)
    for member in cluster.departments.values():
        with (member.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[outgoing]\nca_file = "{certificate}"\n')
    (department.folder / "people.secret").write_text(SECRET)
    (department.folder / "people.secret").chmod(0o600)
    (port,) = free_ports(1)
    redirect_uri = f"{department.url}/my-data/sign-in/callback"
    with openid_provider(port, redirect_uri, certificate) as person:
        with (department.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[console]\npublic_url = "{department.url}"\n')
            file.write(f'my_data_issuer = "{person.issuer}"\n')
            file.write('my_data_secret_file = "people.secret"\n')
        switch_user(person, PERSON.name, PERSON.id_number)
        yield person


def switch_user(person: ProviderUser, name: str, number: str, **claims: object) -> None:
    """Change the user that the issuer signs in."""
    person.name, person.subject = name, f"u-{number}"
    person.claims = {"number": number, "acr": "high", **claims}


def register_issuer(cluster: Cluster, person: ProviderUser) -> None:
    """Register the issuer through a governance vote."""
    registration = {
        "url": person.issuer,
        "person_claim": "number",
        "represented_claim": "represents.number",
        "represented_until_claim": "represents.until",
        "client_id": CLIENT_ID,
        "acr_values": ["high"],
    }
    pass_proposal(
        cluster,
        by=list(cluster.departments),
        action="add-issuer",
        portal=PORTAL,
        issuer=registration,
    )


def wait_until_indexed(cluster: Cluster, provider: str) -> None:
    """Wait until the portal can query `provider` and a confirmed index covers all accesses so far.

    An index needs a later block, and the ledger may be idle, so the provider republishes its
    dataset once per second.
    """
    since_ms = time.time_ns() // 1_000_000
    auditor, steward = cluster[PORTAL].client("auditor"), cluster[provider].client("steward")
    offer, seconds = DATASETS[provider], set[int]()

    def is_indexed() -> bool:
        grants = auditor.get("/v1/grants", consumer=PORTAL, status="approved", limit=500)["items"]
        providers = {each["provider"] for each in grants if each["dataset"] == "access-log"}
        indexes = auditor.get("/v1/records", kind="subjects.index", department=provider, limit=500)
        recounts = auditor.get("/v1/records", kind="subjects.recount", limit=500)["items"]
        if int(time.monotonic()) not in seconds:
            seconds.add(int(time.monotonic()))
            steward.write("PUT", f"/v1/datasets/{offer['name']}", offer)
        until_ms = max((each["body"]["until_ms"] for each in indexes["items"]), default=0)
        recounted = {(each["body"]["provider"], each["body"]["until_ms"]) for each in recounts}
        return provider in providers and until_ms > since_ms and (provider, until_ms) in recounted

    wait_for(is_indexed, "the next usage index")


def sign_in(page: Page, person: ProviderUser) -> None:
    """Sign in to the portal, retrying until all providers respond in time."""
    while True:
        page.goto("/my-data/sign-in")
        assert "prompt=login" in page.url, "the last user's session must not be reused"
        page.get_by_role("button", name=f"I am {person.name}").click()
        page.get_by_role("button", name="Sign out").wait_for()
        if not page.locator("#incomplete:not([data-state])").count():
            return


def sign_in_until_complete(page: Page, sign_in: Callable[[], None]) -> None:
    """Sign in repeatedly until the access log is complete, which requires a recount."""
    while True:
        sign_in()
        page.locator("#anchor:not([hidden])").wait_for(state="attached")
        is_confirmed = page.locator("#check:is([data-result=complete], [data-result=limited])")
        if is_confirmed.count() and page.locator("#incomplete").is_hidden():
            return
        # A person has 30 lookups an hour, and nodes look for a due recount only every 10 s.
        page.wait_for_timeout(5_000)


def reload_until(page: Page, url: str, selector: str) -> None:
    """Load a page until it has an element, which appears once its node has the news."""

    def has_element() -> bool:
        page.goto(url)
        return page.locator(selector).count() > 0

    wait_for(has_element, selector)
