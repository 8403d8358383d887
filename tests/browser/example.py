"""A city of five departments that runs, and each page of it in each of its states."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urljoin

from demo import cluster as running
from demo import datasets, story
from demo.cluster import Cluster, build_command, run
from support.in_process_cluster import bootstrap_cluster

from browser.browsing import visitor
from browser.portal import OFTEN, issuer, open_portal, until_complete, until_listed
from node.privacy import access_log, portal_grants

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

SCENES = (
    *(story.connect_sources, story.start_nodes, story.publish_datasets, story.approve_grant),
    *(story.decide_bus_passes, story.book_trip, story.exceed_grant, story.run_concurrent_exchanges),
)

WRITTEN = "".join(
    Path(module.__file__ or "").read_text(encoding="utf-8")
    for module in (datasets, portal_grants, running, access_log, story)
) + Path(__file__).read_text(encoding="utf-8")
"""Texts that people, or nodes for them, wrote on the ledger of this city."""

DAY_MS = 86_400_000

CASE = "BP-2027-0114"


@dataclass(frozen=True)
class Place:
    """A page in one of its states. path: with `{name}` for each id of the city.

    then: what a person does there before the page is looked at.
    """

    name: str
    path: str
    role: str = "steward"
    department: str = "civil-affairs"
    then: Callable[["Page"], None] | None = None


@dataclass
class LivingCity:
    """The running departments. ids: of grants, by the names that paths have for them.

    signed_in: cookies, by department and role.
    """

    cluster: Cluster
    browser: "Browser"
    ids: dict[str, str]
    signed_in: dict[tuple[str, str], Any] = field(default_factory=dict)

    def person(self, place: Place, **options: Any) -> "Page":
        """Sign somebody in who may see the place. Without a role, open a browser alone."""
        department, key = self.cluster[place.department], (place.department, place.role)
        if place.role and key not in self.signed_in:
            context = visitor(self.browser, department.url, department.tokens[place.role])
            self.signed_in[key] = context.storage_state()
            context.close()
        options |= {"base_url": department.url, "storage_state": self.signed_in.get(key)}
        options |= {"ignore_https_errors": True}  # the issuer has a certificate of its own
        return self.browser.new_context(locale="en-GB", **options).new_page()

    def open(self, page: "Page", place: Place, language: str = "en") -> int:
        """Open a place and do what belongs to it. Returns the size in bytes of all its files."""
        path = place.path.format(**self.ids)
        page.goto(f"{path}{'&' if '?' in path else '?'}lang={language}")
        if place.then is not None:
            place.then(page)
        size: int = page.evaluate(_SIZE)
        return size


_SIZE = "performance.getEntries().reduce((sum, each) => sum + (each.decodedBodySize ?? 0), 0)"


@contextmanager
def living_city(folder: Path, browser: "Browser") -> Iterator[LivingCity]:
    """Run the first scenes of the demonstration, and leave something to decide on each page."""
    cluster = Cluster(folder)
    bootstrap_cluster(cluster, OFTEN, token_days=90)
    told = story.Story(cluster, story.Summary())
    opened = ExitStack()
    try:
        person = opened.enter_context(issuer(cluster))
        for scene in SCENES:
            scene(told)
        open_portal(cluster, person)
        until_listed(cluster, "civil-affairs")
        settings = cluster["civil-affairs"].folder / "node.toml"
        run(
            build_command(
                "concordat-node", "backup", str(folder / "kept"), "--config", str(settings)
            )
        )
        yield LivingCity(cluster, browser, _asked(told) | {"stands": told.grants["housing"]})
    finally:
        opened.close()
        cluster.close()


def _asked(told: story.Story) -> dict[str, str]:
    """Ask for data, so that decisions wait. Returns the ids of the requests."""
    cluster = told.cluster

    def ask(consumer: str, dataset: str, fields: list[str], why: str, law: str, days: int) -> str:
        provider, _, name = dataset.partition("/")
        wanted = {
            "provider": provider,
            "dataset": name,
            "fields": fields,
            "purpose": "dpv:RequestedServiceProvision",
            "description": why,
            "legal_basis": "dpv:OfficialAuthorityOfController",
            "legal_reference": law,
            "valid_until_ms": time.time_ns() // 1_000_000 + days * DAY_MS,
        }
        written = cluster[consumer].client("steward").post("/v1/grants", wanted)
        return str(written["record_id"])

    booked = {
        "grant_id": told.grants["civil-affairs"],
        "purpose": story.PURPOSES["booking a trip"],
        "case": CASE,
        "query": {"where": {"iata": "TXN"}},
    }
    cluster["civil-affairs"].client("app").post("/v1/exchanges", booked)
    residents, office = "civil-affairs/residents", cluster["civil-affairs"].client("steward")
    waits = ask(
        *("housing", residents, ["address", "born", "name"]),
        *("heating allowance for low incomes", "Heating Allowance Act §7", 365),
    )
    asked = ask(
        *("health", residents, ["address", "born", "name"]),
        *("invitations to the measles vaccination", "Health Act §20", 180),
    )
    office.post(f"/v1/grants/{asked}/ask", {"reason": "Do you need the address of everybody?"})
    answer = {"reason": "Only of children born since 2020."}
    cluster["health"].client("steward").post(f"/v1/grants/{asked}/answer", answer)
    refused = ask(
        *("tourism", residents, ["name", "registered"]),
        *("letters to guests of last summer", "Tourism Ordinance §2", 90),
    )
    office.post(f"/v1/grants/{refused}/refuse", {"reason": "The ordinance does not cover letters."})
    ours = ask(
        *("civil-affairs", "housing/tenancies", ["flat", "since"]),
        *("removals without a visit to the office", "Registration Act §17", 365),
    )
    setting = {"action": "change-setting", "name": "decide-days-conditional", "value": 5}
    proposal = {"action": setting, "reason": "Ten days are long for people who wait for money."}
    cluster["health"].client("delegate").post("/v1/proposals", proposal)
    return {"waits": waits, "asked": asked, "refused": refused, "ours": ours}


SEND = "main form:not([role=search]) .button.first"
"""The button that sends the form of a page."""


def typed(name: str, text: str) -> Callable[["Page"], None]:
    """Type into a field, which its id names, and send the form."""

    def then(page: "Page") -> None:
        page.locator(f"#{name}").fill(text)
        page.locator(SEND).click()
        page.wait_for_load_state()

    return then


def _certificate(page: "Page") -> None:
    page.locator("footer .seal").click()


def _nothing_chosen(page: "Page") -> None:
    """Send the request for a grant without a field, and with too few rows."""
    page.locator("#description").fill("a map")
    page.locator("#purpose").select_option(index=1)
    page.locator("#basis").select_option(index=1)
    page.locator(SEND).click()
    page.get_by_role("alert").wait_for()


def _session_ends(page: "Page") -> None:
    page.context.clear_cookies(name="concordat-session")
    page.locator("#fields").fill("name")
    page.locator(SEND).click()
    page.locator("#secret").wait_for()


def _decide(page: "Page") -> None:
    page.locator("[name=decision][value=approve]").check()
    page.locator(SEND).click()
    page.get_by_role("alert").wait_for()


def _damaged_proof(page: "Page") -> None:
    file = {"name": "proof.json", "mimeType": "application/json", "buffer": b"a letter"}
    page.locator("#file").set_input_files(file)  # type: ignore[arg-type]
    page.locator("#result .notice").wait_for()


def _sign_in(page: "Page") -> None:
    """Sign in as a person of the city, and wait until the list is checked and complete."""

    def sign_in() -> None:
        page.goto(urljoin(page.url, "/my-data/sign-in"))
        page.get_by_role("button").click()

    until_complete(page, sign_in)


def _first_use(page: "Page") -> None:
    _sign_in(page)
    page.locator(".uses a").first.click()
    page.locator("#text").wait_for()


PLACES = (
    Place("my-data", "/my-data", "", then=_sign_in),
    Place("waiting", "/console/inbox"),
    Place("request", "/console/requests/{waits}"),
    Place("catalogue", "/console/catalogue"),
    Place("dataset", "/console/catalogue/housing/tenancies"),
    Place("readers", "/console/access-log"),
    Place("exchange", "/console/exchange", "app", then=typed("search", CASE)),
    Place("city", "/console/city"),
    Place("operation", "/console/city/service-levels"),
    Place("assets", "/console/city/dataset-usage"),
    Place("forms", "/console/form-check", then=typed("fields", "name\naddress\nshoe size")),
    Place("consortium", "/console/consortium", "delegate"),
    Place("oversight", "/console/oversight", "auditor"),
    Place("node", "/console/node", "operator"),
    Place("verify", "/verify", ""),
    Place("sign-in", "/console", ""),
)
"""Each page as people meet it most. `docs/images` has a picture of each."""

STATES = (
    Place("request in force", "/console/requests/{stands}"),
    Place("request answered", "/console/requests/{asked}"),
    Place("request refused", "/console/requests/{refused}"),
    Place("own request", "/console/requests/{ours}"),
    Place("own dataset", "/console/catalogue/civil-affairs/residents"),
    Place("dataset, auditor", "/console/catalogue/civil-affairs/residents", "auditor"),
    Place("dataset, refused", "/console/catalogue/housing/tenancies", then=_nothing_chosen),
    Place("published table", "/console/publish/residents"),
    Place("nothing found", "/console/catalogue?q=zebra"),
    Place("nothing waits", "/console/inbox", department="tourism"),
    Place("no readers", "/console/access-log", department="health"),
    Place("readers, auditor", "/console/access-log?days=365", "auditor"),
    Place("look-up", "/console/exchange"),
    Place("nothing exchanged", "/console/exchange", then=typed("search", "X-1")),
    Place("register fails", "/console/city?without=civil-affairs"),
    Place("operation, a year", "/console/city/service-levels?days=365", "operator"),
    Place("early day", "/console/city?day=2027-02-30"),
    Place("form check", "/console/form-check"),
    Place("proposal, steward", "/console/consortium"),
    Place("certificate", "/console/consortium", then=_certificate),
    Place("node, steward", "/console/node"),
    Place("not allowed", "/console/inbox", "operator"),
    Place("no page", "/console/nowhere"),
    Place("no grant", "/console/requests/00ff"),
    Place("my data, signed out", "/my-data", ""),
    Place("one use", "/my-data", "", then=_first_use),
    Place("damaged proof", "/verify", "", then=_damaged_proof),
    Place("wrong token", "/console", "", then=typed("secret", "cct_wrong")),
    Place("session ended", "/console/form-check", "auditor", then=_session_ends),
    Place("for programs", "/docs", ""),
)
"""Other states: empty, refused, wrong, and not for this person."""

HALTED = (
    Place("waiting, halted", "/console/inbox"),
    Place("request, halted", "/console/requests/{waits}"),
    Place("decision, halted", "/console/requests/{waits}", then=_decide),
    Place("city, halted", "/console/city"),
    Place("node, halted", "/console/node", "operator"),
)
"""Pages of a node that has lost its majority."""
