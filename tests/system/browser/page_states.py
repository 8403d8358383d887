"""A running city of five departments, and a list of every page in each of its states."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urljoin

from support.cluster import Cluster, build_command, run
from support.demo_scenes import PURPOSES, play_opening_scenes, read_demo_source
from support.in_process_cluster import bootstrap_cluster

from node.privacy.access_logs import access_log, portal_grants
from system.browser.helpers import confirm, open_session, select_proof
from system.browser.portal import (
    FREQUENT_INDEXING,
    register_issuer,
    run_issuer,
    sign_in_until_complete,
    wait_until_indexed,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

USER_CONTENT = read_demo_source() + "".join(
    Path(file).read_text(encoding="utf-8")
    for file in (portal_grants.__file__, access_log.__file__, __file__)
)
"""Source text of all user content on this city's ledger, which is exempt from translation."""

DAY_MS = 86_400_000

CASE = "BP-2027-0114"


@dataclass(frozen=True)
class PageState:
    """A page in a particular state.

    Attributes:
        path: URL path, with `{name}` placeholders for the city's IDs.
        then: User action to perform after loading the page and before checking it.
    """

    name: str
    path: str
    role: str = "steward"
    department: str = "civil-affairs"
    then: Callable[[Page], None] | None = None


@dataclass
class RunningCity:
    """The running departments and a browser.

    Attributes:
        ids: Grant IDs by placeholder name.
        signed_in: Saved cookies by department and role.
    """

    cluster: Cluster
    browser: Browser
    ids: dict[str, str]
    signed_in: dict[tuple[str, str], Any] = field(default_factory=dict)

    def person(self, state: PageState, **options: Any) -> Page:
        """Open a page signed in with the state's role, or anonymously if it has none."""
        department, key = self.cluster[state.department], (state.department, state.role)
        if state.role and key not in self.signed_in:
            context = open_session(self.browser, department.url, department.tokens[state.role])
            self.signed_in[key] = context.storage_state()
            context.close()
        options |= {"base_url": department.url, "storage_state": self.signed_in.get(key)}
        options |= {"ignore_https_errors": True}  # the issuer's certificate is self-signed
        return self.browser.new_context(locale="en-GB", **options).new_page()

    def open(self, page: Page, state: PageState, language: str = "en") -> int:
        """Load a page state and run its action. Returns the total size of its files in bytes."""
        path = state.path.format(**self.ids)
        page.goto(f"{path}{'&' if '?' in path else '?'}lang={language}")
        if state.then is not None:
            state.then(page)
        size: int = page.evaluate(_PAGE_SIZE_JS)
        return size


_PAGE_SIZE_JS = (
    "performance.getEntries().reduce((sum, each) => sum + (each.decodedBodySize ?? 0), 0)"
)


@contextmanager
def run_city(directory: Path, browser: Browser) -> Iterator[RunningCity]:
    """Run the first scenes of the demo and leave pending work on each page."""
    cluster = Cluster(directory)
    bootstrap_cluster(cluster, FREQUENT_INDEXING)
    stack = ExitStack()
    try:
        person = stack.enter_context(run_issuer(cluster))
        grants = play_opening_scenes(cluster)
        register_issuer(cluster, person)
        wait_until_indexed(cluster, "civil-affairs")
        settings = cluster["civil-affairs"].folder / "node.toml"
        run(
            build_command(
                "concordat-node", "backup", str(directory / "kept"), "--config", str(settings)
            )
        )
        yield RunningCity(
            cluster, browser, _create_requests(cluster, grants) | {"active": grants["housing"]}
        )
    finally:
        stack.close()
        cluster.close()


def _create_requests(cluster: Cluster, grants: dict[str, str]) -> dict[str, str]:
    """Create grant requests in various states and return their IDs."""

    def request_grant(
        consumer: str,
        dataset: str,
        fields: list[str],
        description: str,
        law: str,
        days: int,
        basis: str = "dpv:OfficialAuthorityOfController",
    ) -> str:
        provider, _, name = dataset.partition("/")
        body = {
            "provider": provider,
            "dataset": name,
            "fields": fields,
            "purpose": "dpv:RequestedServiceProvision",
            "description": description,
            "legal_basis": basis,
            "applications": ["demo-app"],
            "legal_reference": law,
            "valid_until_ms": time.time_ns() // 1_000_000 + days * DAY_MS,
        }
        response = cluster[consumer].client("steward").post("/v1/grants", body)
        return str(response["record_id"])

    booked = {
        "grant_id": grants["civil-affairs"],
        "purpose": PURPOSES["booking a trip"],
        "case": CASE,
        "query": {"where": {"iata": "TXN"}},
    }
    cluster["civil-affairs"].client("app").post("/v1/exchanges", booked)
    residents, office = "civil-affairs/residents", cluster["civil-affairs"].client("steward")
    pending = request_grant(
        *("housing", residents, ["address", "born", "name"]),
        *("heating allowance for low incomes", "Heating Allowance Act §7", 365),
    )
    answered = request_grant(
        *("health", residents, ["address", "born", "name"]),
        *("invitations to the measles vaccination", "Health Act §20", 180),
    )
    office.post(
        f"/v1/grants/{answered}/ask?version=1", {"reason": "Do you need the address of everybody?"}
    )
    answer = {"reason": "Only of children born since 2020."}
    cluster["health"].client("steward").post(f"/v1/grants/{answered}/answer?version=1", answer)
    refused = request_grant(
        *("tourism", residents, ["name", "registered"]),
        *("letters to guests of last summer", "Tourism Ordinance §2", 90),
    )
    office.post(
        f"/v1/grants/{refused}/refuse?version=1",
        {"reason": "The ordinance does not cover letters."},
    )
    ours = request_grant(
        *("civil-affairs", "housing/tenancies", ["flat", "since"]),
        *("removals without a visit to the office", "Registration Act §17", 365),
    )
    consent = request_grant(
        *("transport", residents, ["address", "born"]),
        *("a discount on the annual ticket", "the passenger's consent", 365, "dpv:Consent"),
    )
    office.post(f"/v1/grants/{consent}/approve?version=1", {})
    amended = request_grant(
        *("transport", residents, ["address", "name"]),
        *("parking permits for residents", "Road Traffic Act §45", 90),
    )
    office.post(f"/v1/grants/{amended}/approve?version=1", {})
    transport = cluster["transport"].client("steward")
    current = transport.get(f"/v1/grants/{amended}", consistent=True)
    kept = {name: current[name] for name in ("provider", "dataset", "purpose", "legal_basis")}
    changes = {
        "fields": ["address", "born", "name"],
        "description": "parking fines",
        "onward": True,
    }
    transport.post(f"/v1/grants/{amended}/amend", kept | changes)
    setting = {"action": "change-setting", "name": "decide-days-conditional", "value": 5}
    proposal = {"action": setting, "reason": "Ten days are long for people who wait for money."}
    cluster["health"].client("delegate").post("/v1/proposals", proposal)
    return {
        "pending": pending,
        "answered": answered,
        "amended": amended,
        "refused": refused,
        "ours": ours,
        "held": grants["civil-affairs"],
        "consent": consent,
    }


SUBMIT_BUTTON = "main form:not([role=search]) .button.first"
"""Selector of the page's submit button."""


def fill_and_submit(name: str, text: str) -> Callable[[Page], None]:
    """Return an action that fills the field with ID `name` and submits the form."""

    def then(page: Page) -> None:
        page.locator(f"#{name}").fill(text)
        page.locator(SUBMIT_BUTTON).click()
        page.wait_for_load_state()

    return then


def _open_certificate(page: Page) -> None:
    page.locator("footer .seal").click()


def _submit_without_fields(page: Page) -> None:
    """Submit the grant request form with no field selected and too few rows."""
    page.locator("#description").fill("a map")
    page.locator("#purpose").select_option(index=1)
    page.locator("#basis").select_option("dpv:Contract")
    page.locator(SUBMIT_BUTTON).click()
    page.get_by_role("alert").wait_for()


def _expire_session(page: Page) -> None:
    page.context.clear_cookies(name="concordat-session")
    page.locator("#search").fill(CASE)
    page.locator(SUBMIT_BUTTON).click()
    page.locator("#secret").wait_for()


def _submit_approval(page: Page) -> None:
    page.locator("[name=decision][value=approve]").check()
    page.locator(SUBMIT_BUTTON).click()
    page.locator("[name=confirmed]").wait_for()


def _decide(page: Page) -> None:
    _submit_approval(page)
    confirm(page)
    page.get_by_role("alert").wait_for()


def _upload_invalid_proof(page: Page) -> None:
    file = {"name": "proof.json", "mimeType": "application/json", "buffer": b"a letter"}
    select_proof(page, file)
    page.locator("#result .verdict").wait_for()


def _sign_in(page: Page) -> None:
    """Sign in as a resident and wait until the access log is verified and complete."""

    def sign_in() -> None:
        page.goto(urljoin(page.url, "/my-data/sign-in"))
        page.get_by_role("button").click()

    sign_in_until_complete(page, sign_in)


def _agree_to_consent(page: Page) -> None:
    page.locator("[name=decision][value=agree]").click()
    page.get_by_role("button", name="I am").click()
    page.locator("[name=confirmed]").wait_for()


def _decline_consent(page: Page) -> None:
    page.locator("[name=decision][value=decline]").click()
    page.get_by_role("button", name="I am").click()
    page.locator("[name=confirmed]").click()
    page.locator("#declined").wait_for()


def _open_about(page: Page) -> None:
    _sign_in(page)
    page.locator("#reasons summary").click()
    page.locator("#about summary").click()


def _open_first_entry(page: Page) -> None:
    _sign_in(page)
    page.goto(page.locator(".accesses a").first.get_attribute("href") or "")
    page.locator("a[href*='/my-data/contacts/']").wait_for()


def _open_block(page: Page) -> None:
    page.locator(".crumb a").last.click()
    page.locator(".blocks").wait_for()


def _open_routine_run(page: Page) -> None:
    page.locator(".routine summary").first.click()


def _open_revocation(page: Page) -> None:
    page.locator("#actions [popovertarget=revoke-form]").click()


def _open_exchange(page: Page) -> None:
    _open_record(page)
    page.locator("#exchanges a[href^='?exchange=']").first.click()
    page.locator("#exchange").wait_for()


def _declare_emergency(page: Page) -> None:
    page.locator("#purpose").select_option(index=1)
    page.locator("#basis").select_option(index=1)
    page.locator("[name=field]").first.check()
    fill_and_submit("situation", "the river floods the old town")(page)
    page.locator("[name=confirmed]").wait_for()


def _stop_sharing(page: Page) -> None:
    page.locator("[name=sharing][value=closed]").check()
    page.locator(SUBMIT_BUTTON).click()
    page.locator("[name=confirmed]").wait_for()


def _open_record(page: Page) -> None:
    page.locator(".records a").first.click()
    _wait_until_verified(page)


def _wait_until_verified(page: Page) -> None:
    page.locator('[data-result="valid"]').wait_for()


MAIN_PAGES = (
    PageState("ledger", "/console/ledger"),
    PageState("my-data", "/my-data", "", then=_sign_in),
    PageState("consent", "/my-data/consents/new?grant={consent}", ""),
    PageState("waiting", "/console/inbox"),
    PageState("request", "/console/requests/{pending}"),
    PageState("confirmation", "/console/requests/{pending}", then=_submit_approval),
    PageState("catalogue", "/console/catalogue"),
    PageState("dataset", "/console/catalogue/housing/tenancies"),
    PageState("access-log", "/console/access-log"),
    PageState("exchange", "/console/exchange", "steward", then=fill_and_submit("search", CASE)),
    PageState("overview", "/console/overview"),
    PageState("ledger-block", "/console/ledger/records/{active}", then=_open_block),
    PageState("ledger-record", "/console/ledger/records/{active}", then=_wait_until_verified),
    PageState("consortium", "/console/consortium", "delegate"),
    PageState("alerts", "/console/alerts", "auditor"),
    PageState("grants", "/console/grants"),
    PageState("node", "/console/node", "operator"),
    PageState("verify", "/verify", ""),
    PageState("sign-in", "/console", ""),
)
"""Each page in its most common state. `docs/images` has screenshots of them."""

OTHER_STATES = (
    PageState("ledger without result", "/console/ledger?q=0123abcd&kind=key", "operator"),
    PageState(
        "ledger run opened", "/console/ledger?department=civil-affairs", then=_open_routine_run
    ),
    PageState("ledger first block", "/console/ledger/blocks/1", "dpo"),
    PageState("ledger receipts", "/console/ledger?kind=exchange.receipts", then=_open_record),
    PageState("ledger exchange", "/console/ledger?kind=exchange.receipts", then=_open_exchange),
    PageState("ledger proposal", "/console/ledger?kind=consortium.propose", then=_open_record),
    PageState("request in force", "/console/requests/{active}"),
    PageState("revocation", "/console/requests/{active}", then=_open_revocation),
    PageState("request answered", "/console/requests/{answered}"),
    PageState("changed terms", "/console/requests/{amended}"),
    PageState("changed terms, confirmation", "/console/requests/{amended}", then=_submit_approval),
    PageState("request refused", "/console/requests/{refused}"),
    PageState("own request", "/console/requests/{ours}"),
    PageState("own grant", "/console/requests/{held}"),
    PageState("amendment", "/console/requests/{held}/amend"),
    PageState("renewals", "/console/grants/renew"),
    PageState("renewals to approve", "/console/grants/approve-renewals"),
    PageState("own dataset", "/console/catalogue/civil-affairs/residents"),
    PageState("dataset, auditor", "/console/catalogue/civil-affairs/residents", "auditor"),
    PageState(
        "dataset, refused", "/console/catalogue/housing/tenancies", then=_submit_without_fields
    ),
    PageState("emergency", "/console/catalogue/housing/tenancies/emergency"),
    PageState(
        "emergency, confirmation",
        "/console/catalogue/housing/tenancies/emergency",
        then=_declare_emergency,
    ),
    PageState("withdrawal", "/console/catalogue/civil-affairs/residents/withdraw"),
    PageState(
        "withdrawal, confirmation",
        "/console/catalogue/civil-affairs/residents/withdraw",
        then=fill_and_submit("reason", "the register is closed"),
    ),
    PageState("not shared, confirmation", "/console/publish/residents", then=_stop_sharing),
    PageState("published table", "/console/publish/residents"),
    PageState("service upload", "/console/publish-service"),
    PageState("fields found", "/console/catalogue?q=birth&internal=yes"),
    PageState("nothing found", "/console/catalogue?q=zebra"),
    PageState("nothing waits", "/console/inbox", department="tourism"),
    PageState("no readers", "/console/access-log", department="health"),
    PageState("readers, auditor", "/console/access-log?period=year", "auditor"),
    PageState("no grants", "/console/grants?status=revoked&q=zebra", "auditor"),
    PageState("exchanges by grant", "/console/exchanges", "auditor"),
    PageState("exchanges", "/console/exchanges?grant={active}", "auditor"),
    PageState("no exchanges", "/console/exchanges?grant={active}&period=last-week&outcome=failed"),
    PageState("look-up", "/console/exchange"),
    PageState("nothing exchanged", "/console/exchange", then=fill_and_submit("search", "X-1")),
    PageState("overview, a year", "/console/overview?period=year", "operator"),
    PageState("overview, no requests", "/console/overview?period=last-week"),
    PageState("department", "/console/overview/departments/civil-affairs"),
    PageState("application", "/console/overview/applications/housing/demo-app", "auditor"),
    PageState("dataset use", "/console/overview/datasets/civil-affairs/residents"),
    PageState("overview, table", "/console/overview?table=data-flows"),
    PageState("department, table", "/console/overview/departments/civil-affairs?table=node-outage"),
    PageState(
        "dataset use, table", "/console/overview/datasets/civil-affairs/residents?table=used"
    ),
    PageState("invalid period", "/console/overview?from=2027-02-30"),
    PageState("proposal, steward", "/console/consortium"),
    PageState("certificate", "/console/consortium", then=_open_certificate),
    PageState("node, steward", "/console/node"),
    PageState("not allowed", "/console/inbox", "operator"),
    PageState("no page", "/console/nowhere"),
    PageState("no grant", "/console/requests/00ff"),
    PageState("my data, signed out", "/my-data", ""),
    PageState("download, signed out", "/my-data/list.json?session=ended", ""),
    PageState("expired decision", "/my-data/consents/confirm?decision=decline", ""),
    PageState("my data, no page", "/my-data/nowhere", ""),
    PageState("about my data", "/my-data", "", then=_open_about),
    PageState("one use", "/my-data", "", then=_open_first_entry),
    PageState(
        "consent confirmation", "/my-data/consents/new?grant={consent}", "", then=_agree_to_consent
    ),
    PageState(
        "consent declined", "/my-data/consents/new?grant={consent}", "", then=_decline_consent
    ),
    PageState("access report", "/console/data-protection", "dpo"),
    PageState("consents", "/console/data-protection/consents", "dpo"),
    PageState("processing activities", "/console/data-protection/processing"),
    PageState("retention", "/console/data-protection/retention"),
    PageState("damaged proof", "/verify", "", then=_upload_invalid_proof),
    PageState("wrong token", "/console", "", then=fill_and_submit("secret", "cct_wrong")),
    PageState("session ended", "/console/exchange", "auditor", then=_expire_session),
)
"""Other states: empty, refused, invalid and forbidden."""

NO_QUORUM_PAGES = (
    PageState("waiting, halted", "/console/inbox"),
    PageState("request, halted", "/console/requests/{pending}"),
    PageState("decision, halted", "/console/requests/{pending}", then=_decide),
    PageState("overview, halted", "/console/overview"),
    PageState("node, halted", "/console/node", "operator"),
)
"""Pages of a node that has lost its quorum."""
