"""A portal where people see the uses of their data, and the issuer that signs them in."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from city.town.issuer import write_certificate
from demo.cluster import Cluster, free_ports
from demo.datasets import DATASETS
from demo.sources import generate_people
from faults.load import wait_for
from support.proposals import pass_proposal

from browser.openid_server import CLIENT_ID, SECRET, ServedPerson, openid_provider
from ledger.genesis import Setting

if TYPE_CHECKING:
    from playwright.sync_api import Page

PORTAL = "civil-affairs"

OFTEN = (Setting("index-interval-ms", 20_000),)
"""Setting of a consortium whose people see each use within a minute, not the next morning. Nodes
look every 10 s whether they have to publish an index or to count one again."""

PERSON = generate_people()[100]


@contextmanager
def issuer(cluster: Cluster) -> Iterator[ServedPerson]:
    """Run an issuer, and configure the portal's node for it. The nodes start afterwards."""
    department, trusted = cluster[PORTAL], cluster.folder / "localhost.pem"
    write_certificate(trusted)
    department.launcher = ("env", f"SSL_CERT_FILE={trusted}")
    (department.folder / "people.secret").write_text(SECRET)
    with (department.folder / "node.toml").open("a", encoding="utf-8") as file:
        secret = 'my_data_secret_file = "people.secret"'
        file.write(f'\n[console]\npublic_url = "{department.url}"\n{secret}\n')
    (port,) = free_ports(1)
    back = f"{department.url}/my-data/sign-in/callback"
    with openid_provider(port, back, trusted) as person:
        be(person, PERSON.name, PERSON.id_number)
        yield person


def be(person: ServedPerson, name: str, number: str, **claims: object) -> None:
    """Let somebody else sign in from now on."""
    person.name, person.subject = name, f"u-{number}"
    person.claims = {"number": number, **claims}


def open_portal(cluster: Cluster, person: ServedPerson) -> None:
    """Let the departments name the issuer."""
    named = {
        "url": person.issuer,
        "keys": person.keys,
        "person_claim": "number",
        "represented_claim": "represents.number",
        "represented_until_claim": "represents.until",
        "portals": [{"department": PORTAL, "client_id": CLIENT_ID}],
    }
    pass_proposal(cluster, by=list(cluster.departments), action="add-issuer", issuer=named)


def until_listed(cluster: Cluster, provider: str) -> None:
    """Wait until the portal may ask a provider, and a confirmed index has all uses until now.

    An index needs a later block, and nobody else may be at work. So the provider publishes its
    dataset again, once a second.
    """
    since_ms = time.time_ns() // 1_000_000
    auditor, steward = cluster[PORTAL].client("auditor"), cluster[provider].client("steward")
    offer, seconds = DATASETS[provider], set[int]()

    def is_listed() -> bool:
        known = auditor.get("/v1/grants", consumer=PORTAL, status="approved", limit=500)["items"]
        opened = {each["provider"] for each in known if each["dataset"] == "access-log"}
        indexes = auditor.get("/v1/records", kind="subjects.index", department=provider, limit=500)
        recounts = auditor.get("/v1/records", kind="subjects.recount", limit=500)["items"]
        if int(time.monotonic()) not in seconds:
            seconds.add(int(time.monotonic()))
            steward.write("PUT", f"/v1/datasets/{offer['name']}", offer)
        until_ms = max((each["body"]["until_ms"] for each in indexes["items"]), default=0)
        counted = {(each["body"]["provider"], each["body"]["until_ms"]) for each in recounts}
        return provider in opened and until_ms > since_ms and (provider, until_ms) in counted

    wait_for(is_listed, "the next index of uses")


def sign_in(page: "Page", person: ServedPerson) -> None:
    """Sign in to the portal, and again until all offices have answered in time."""
    while True:
        page.goto("/my-data/sign-in")
        page.get_by_role("button", name=f"I am {person.name}").click()
        page.get_by_role("button", name="Sign out").wait_for()
        if not page.locator(".notice").count():
            return


def until_complete(page: "Page", sign_in: Callable[[], None]) -> None:
    """Sign in until the list is complete: another department first counts a new index again."""
    checked = [f"#check > [data-state={state}]:visible" for state in ("valid", "partial")]
    while True:
        sign_in()
        page.locator(", ".join(checked)).wait_for()
        if page.locator("#complete").is_visible():
            return
