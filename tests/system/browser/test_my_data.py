"""Data subjects view and verify their own access log, and no one else's."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.cluster import TITLES, Cluster
from support.demo_scenes import (
    PURPOSES,
    Person,
    add_residents_source,
    generate_people,
    share_residents,
)
from support.in_process_cluster import bootstrap_cluster

from system.browser.helpers import (
    chromium,
    expect,
    find_accessibility_violations,
    find_phone_problems,
    open_session,
    select_proof,
)
from system.browser.openid_server import ProviderUser
from system.browser.portal import (
    FREQUENT_INDEXING,
    PERSON,
    PORTAL,
    STATUS,
    register_issuer,
    run_issuer,
    sign_in,
    sign_in_until_complete,
    switch_user,
    wait_until_indexed,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

NEIGHBOUR = generate_people()[101]
WHY = "allocation of social housing"
ROWS = ".accesses > li"
INVALID = "#check[data-result=invalid] #failed"
LINKS = ".accesses a"


def open_newest_access(page: Page) -> None:
    """Open an access's page, whether or not its line has several."""
    for summary in page.locator(".accesses summary").all():
        summary.click()
    page.locator(LINKS).first.click()


@dataclass
class MyDataSite:
    """Three departments, one of which hosts the portal. `person` is the user who signs in."""

    cluster: Cluster
    browser: Browser
    person: ProviderUser
    grant_id: str

    def open(self, **options: Any) -> Page:
        """Open a new browser context."""
        options |= {"base_url": self.cluster[PORTAL].url, "ignore_https_errors": True}
        return self.browser.new_context(locale="en-GB", **options).new_page()

    def use(self, who: Person, case: str) -> None:
        """Have housing access a person's data."""
        wanted = {
            "grant_id": self.grant_id,
            "purpose": PURPOSES[WHY],
            "case": case,
            "query": {"where": {"id_number": who.id_number}},
        }
        self.cluster["housing"].client("app").post("/v1/exchanges", wanted)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MyDataSite]:
    names = (PORTAL, "housing", "transport")
    with chromium() as browser:
        cluster = Cluster(tmp_path_factory.mktemp("city"), {name: TITLES[name] for name in names})
        try:
            bootstrap_cluster(cluster, FREQUENT_INDEXING)
            add_residents_source(cluster)
            with run_issuer(cluster) as person:
                cluster.start()
                grant_id = share_residents(cluster)
                register_issuer(cluster, person)
                made = MyDataSite(cluster, browser, person, grant_id)
                made.use(PERSON, "H-17")
                made.use(PERSON, "H-18")
                made.use(NEIGHBOUR, "H-19")
                wait_until_indexed(cluster, PORTAL)
                yield made
        finally:
            cluster.close()


@pytest.fixture(autouse=True)
def ada(site: MyDataSite) -> None:
    """The default user."""
    switch_user(site.person, PERSON.name, PERSON.id_number)


def test_subject_verifies_access_and_finds_whom_to_contact(site: MyDataSite) -> None:
    page = site.open(viewport={"width": 390, "height": 844})
    sign_in_until_complete(page, lambda: sign_in(page, site.person))
    expect(page.locator(ROWS).first).to_contain_text(WHY)
    expect(page.locator(LINKS)).to_have_count(2)
    expect(page.locator(ROWS).last).to_be_in_viewport(ratio=1)
    expect(page.locator(STATUS)).to_have_text(re.compile(r"Checked and complete up to .*\d\d:\d\d"))
    assert not re.search(r"\b(block|entry) \d", page.content(), re.IGNORECASE)
    page.get_by_text("About this log").click()
    expect(page.locator("#anchor")).to_be_visible()
    expect(page.locator("#anchor")).not_to_contain_text("{time}")
    assert find_accessibility_violations(page) == []

    open_newest_access(page)
    expect(page.locator(".head")).to_contain_text(f"{TITLES['civil-affairs']} states that")
    expect(page.locator(".facts")).to_contain_text("full name")
    assert find_accessibility_violations(page) == []
    expect(page.locator(".facts")).to_contain_text("H-18")
    page.get_by_role("link", name="to correct or erase your data").click()
    expect(page.locator(".head")).to_contain_text(f"{TITLES['civil-affairs']} is responsible")
    assert find_accessibility_violations(page) == []

    sign_in(page, site.person)
    wait_until_indexed(site.cluster, PORTAL)
    sign_in(page, site.person)
    expect(page.get_by_text("viewed this log on")).to_contain_text(
        "times)"
    )  # even if someone else did
    records = site.cluster["transport"].client("auditor").get("/v1/records", limit=500)["items"]
    assert PERSON.id_number not in json.dumps(records)


def test_recent_access_does_not_disturb_the_verification(site: MyDataSite) -> None:
    resident = generate_people()[102]
    switch_user(site.person, resident.name, resident.id_number)
    site.use(resident, "H-20")
    wait_until_indexed(site.cluster, PORTAL)
    page = site.open()
    while not page.locator(".accesses .marks").count():  # an index may have been faster
        site.use(resident, "H-21")
        sign_in(page, site.person)
        expect(page.locator(STATUS)).to_contain_text("Checked")
    expect(page.locator(".accesses .marks")).to_contain_text("not yet proven")
    assert find_phone_problems(page) + find_accessibility_violations(page) == []


def test_downloaded_access_log_verifies_at_another_department(
    site: MyDataSite, tmp_path: Path
) -> None:
    page = site.open()
    wait_until_indexed(site.cluster, PORTAL)
    sign_in_until_complete(page, lambda: sign_in(page, site.person))
    with page.expect_download() as download:
        page.get_by_role("link", name="Download with proofs").click()
    name = download.value.suggested_filename
    assert PERSON.id_number not in name and PERSON.name.split()[0].lower() not in name
    other = site.open(base_url=site.cluster["transport"].url)
    other.goto(f"{site.cluster['transport'].url}/verify")
    select_proof(other, download.value.path())
    expect(other.locator("#result h2")).to_contain_text("genuine and complete up to ")
    expect(other.locator(".accesses > li").first).to_contain_text(re.compile("Housing.*full name"))

    shown = json.loads(download.value.path().read_text())
    statement = shown["statement"]
    statement |= {"providers": [x | {"indexes": []} for x in statement["providers"]], "grants": []}
    silent = tmp_path / "silent.json"
    silent.write_text(json.dumps(shown, indent=1) + "\n")
    select_proof(other, silent)
    expect(other.locator("#result")).to_contain_text("Accesses to data held by ")


def test_pages_show_progress_and_accept_input_while_they_verify(site: MyDataSite) -> None:
    page = site.open()
    # Only tag proofs use SHA-512, so the verification stops at the first of them.
    page.add_init_script("""
        const digest = crypto.subtle.digest.bind(crypto.subtle);
        const resumed = new Promise((resolve) => { globalThis.resume = resolve; });
        crypto.subtle.digest = async (name, data) => {
          if (name === "SHA-512") await resumed;
          return digest(name, data);
        };
    """)
    sign_in(page, site.person)
    expect(page.get_by_role("progressbar", name="checking this log")).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download with proofs").click()
    assert find_accessibility_violations(page) == []
    page.evaluate("resume()")
    expect(page.locator("progress")).to_have_attribute("value", "1")
    expect(page.locator("progress")).to_be_hidden()

    page.goto("/verify")
    select_proof(page, download.value.path())
    progress = page.get_by_role("progressbar", name="verifying the file").element_handle()
    page.evaluate("resume()")
    expect(page.locator("#result .accesses")).to_be_visible()
    assert progress.get_attribute("value") == "1"


def test_times_do_not_depend_on_the_time_zone_of_the_browser(site: MyDataSite) -> None:
    page = site.open()
    sign_in(page, site.person)
    session = page.context.storage_state()
    # The page shows the time of the voter chain, so both browsers must receive the same one.
    voter_chain = page.request.get("/verify/voters.json").body()

    def read_anchor(timezone_id: str) -> str:
        visitor = site.open(timezone_id=timezone_id, storage_state=session)
        visitor.route("**/verify/voters.json", lambda route: route.fulfill(body=voter_chain))
        visitor.goto("/my-data")
        return visitor.locator("#anchor:not([hidden])").text_content() or ""

    anchor = read_anchor("Pacific/Kiritimati")
    assert re.search(r"\d\d:\d\d", anchor)
    assert read_anchor("America/St_Johns") == anchor


def test_log_with_missing_entry_is_never_shown_as_complete(site: MyDataSite) -> None:
    page = site.open()

    def shorten(route: Route) -> None:
        answer = route.fetch()
        found = json.loads(answer.text())
        found["statement"]["grants"].pop()
        route.fulfill(response=answer, body=json.dumps(found, indent=1) + "\n")

    page.route("**/my-data/list.json*", shorten)
    sign_in(page, site.person)
    expect(page.locator(STATUS)).to_contain_text("This log failed its check")
    expect(page.locator("#complete")).to_be_hidden()


def test_page_that_leaves_out_a_period_fails_verification(site: MyDataSite) -> None:
    page = site.open()

    def hide(route: Route) -> None:
        response = route.fetch()
        route.fulfill(response=response, body=response.text().replace("data-period=", "title="))

    sign_in(page, site.person)
    page.route("**/my-data", hide)
    page.reload()
    expect(page.locator(STATUS)).to_contain_text("This log failed its check")


@pytest.mark.parametrize(
    ("url", "old", "new"),
    [
        ("**/my-data", PERSON.id_number, NEIGHBOUR.id_number),
        ("**/access-log.js*", "findUncovered(grants.values())", '{ "health/patients": "none" }'),
    ],
    ids=["another number", "unnamed register"],
)
def test_page_must_state_the_scope_of_its_proof(
    site: MyDataSite, url: str, old: str, new: str
) -> None:
    page = site.open()

    def alter(route: Route) -> None:
        response = route.fetch()
        route.fulfill(response=response, body=response.text().replace(old, new))

    sign_in(page, site.person)
    page.route(url, alter)
    page.reload()
    expect(page.locator(INVALID)).to_be_visible()


def test_page_cannot_claim_a_later_cutoff_than_its_proof(site: MyDataSite) -> None:
    page = site.open()

    def postdate(route: Route) -> None:
        response = route.fetch()
        body = response.text().replace('data-until="', 'data-until="1')
        route.fulfill(response=response, body=body)

    sign_in_until_complete(page, lambda: sign_in(page, site.person))
    page.route("**/my-data", postdate)
    page.reload()
    expect(page.locator(INVALID)).to_be_visible()
    expect(page.locator("#complete")).to_be_hidden()


def test_whole_history_is_prepared_and_verifies(site: MyDataSite) -> None:
    page = site.open()
    sign_in(page, site.person)
    page.get_by_role("button", name="Prepare a file of your whole history").click()
    expect(page.locator("h1 .tag")).to_have_text("Ready")
    assert find_accessibility_violations(page) == []
    with page.expect_download() as download:
        page.get_by_role("link", name="Download with proofs").click()
    page.goto("/verify")
    select_proof(page, download.value.path())
    expect(page.locator("#result")).to_contain_text("Periods in this file")


def test_log_is_incomplete_if_providers_cannot_prove_data_subjects(
    site: MyDataSite,
) -> None:
    page = site.open()

    def lose(route: Route) -> None:
        answer = route.fetch()
        route.fulfill(
            response=answer,
            body=answer.text().replace("isNewest, unopened,", "isNewest, unopened: 3,"),
        )

    page.route("**/access-log.js*", lose)
    sign_in(page, site.person)
    expect(page.locator("#check")).to_contain_text("cannot attribute to a person: 3.")
    expect(page.locator("#incomplete")).to_be_visible()
    expect(page.locator("#complete")).to_be_hidden()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download with proofs").click()
    page.goto("/verify")
    select_proof(page, download.value.path())
    expect(page.locator("#result")).to_contain_text("cannot attribute to a person: 3.")
    expect(page.locator("#result h2")).to_contain_text("This log is incomplete")
    assert "and complete" not in page.locator("#result").inner_text()


def test_sign_out_is_reachable_on_phone_with_long_name(site: MyDataSite) -> None:
    switch_user(site.person, "A" * 100, PERSON.id_number)
    page = site.open(viewport={"width": 360, "height": 640})
    sign_in(page, site.person)
    expect(page.get_by_role("button", name="Sign out")).to_be_in_viewport(ratio=1)


def test_log_is_shown_as_unverified_without_javascript(site: MyDataSite) -> None:
    page = site.open(java_script_enabled=False)
    sign_in(page, site.person)
    expect(page.locator(STATUS)).to_contain_text("has not checked")
    expect(page.locator("#complete")).to_be_hidden()
    open_newest_access(page)
    page.get_by_role("link", name="to correct or erase your data").click()
    expect(page.locator("h1")).to_have_text("Whom to contact")


def test_next_user_of_browser_sees_nothing_of_previous_user(site: MyDataSite) -> None:
    first = site.open()
    sign_in(first, site.person)
    address = first.locator(LINKS).first.get_attribute("href")
    listed = first.locator("#check").get_attribute("data-list")
    csrf_token = first.locator("[name=csrf_token]").first.get_attribute("value")
    assert address and listed and csrf_token

    switch_user(site.person, NEIGHBOUR.name, NEIGHBOUR.id_number)
    second = first.context.new_page()
    sign_in(second, site.person)
    expect(second.locator(LINKS)).to_have_count(1)
    for stale in (address, listed):
        answer = second.request.get(stale)
        assert answer.status in (401, 404)
        assert "H-1" not in answer.text()
    open_newest_access(first)
    expect(first.locator("main")).to_contain_text("Sign in")
    mine = second.locator("form[action^='/my-data/history']").get_attribute("action")
    assert mine
    origin = {"Origin": site.cluster[PORTAL].url}
    forged = {"csrf_token": csrf_token}
    assert second.request.post(mine, form=forged, headers=origin).url.endswith("/my-data")
    elsewhere = {"Origin": "https://evil.example", "Sec-Fetch-Site": "cross-site"}
    assert second.request.post(mine, form=forged, headers=elsewhere).status == 422

    second.get_by_role("button", name="Sign out").click()
    expect(second.get_by_role("link", name="Sign in")).to_be_visible()
    assert site.person.signed_out
    second.go_back()
    expect(second.locator(LINKS)).to_have_count(0)


def test_sign_in_continues_a_download_and_an_open_page(site: MyDataSite) -> None:
    page = site.open()

    def sign_in_again() -> None:
        page.get_by_role("link", name="Sign in").click()
        page.get_by_role("button", name=f"I am {site.person.name}").click()
        page.get_by_role("button", name="Sign out").wait_for()

    page.goto("/my-data#about")
    sign_in_again()
    assert page.url.endswith("/my-data#about")
    page.context.clear_cookies()
    page.get_by_role("link", name="Download with proofs").click()
    with page.expect_download() as download:
        sign_in_again()
    assert json.loads(download.value.path().read_bytes())["statement"]["kind"] == "access-log"
    assert find_accessibility_violations(page) == []

    page.goto("/my-data")
    open_newest_access(page)
    for user, heading in ((PERSON, "Access details"), (NEIGHBOUR, "Who accessed your data")):
        expect(page.locator("h1")).to_contain_text("Access details")
        page.wait_for_load_state()
        page.context.clear_cookies()
        page.evaluate("dispatchEvent(new Event('focus'))")  # Playwright keeps all tabs focused
        switch_user(site.person, user.name, user.id_number)
        sign_in_again()
        expect(page.locator("h1")).to_contain_text(heading)
    assert PERSON.id_number not in page.content()


def test_personal_pages_are_not_cacheable(site: MyDataSite) -> None:
    page = site.open()
    sign_in(page, site.person)
    use = page.locator(LINKS).first.get_attribute("href")
    listed = page.locator("#check").get_attribute("data-list")
    for address in (
        "/my-data",
        use,
        listed,
        "/my-data/access-log/99?session=x",
        "/my-data/nowhere",
    ):
        answer = page.request.get(str(address))
        assert answer.headers["cache-control"] == "no-store", address
    [cookie] = [each for each in page.context.cookies() if each["name"] == "concordat-my-data"]
    assert (cookie["httpOnly"], cookie["sameSite"], cookie["path"]) == (True, "Lax", "/my-data")


def test_steward_in_same_browser_cannot_open_personal_pages(site: MyDataSite) -> None:
    portal = site.cluster[PORTAL]
    options: dict[str, Any] = {"ignore_https_errors": True}
    context = open_session(site.browser, portal.url, portal.tokens["steward"], **options)
    page = context.new_page()
    page.goto("/my-data")
    expect(page.get_by_role("link", name="Sign in")).to_be_visible()
    assert page.get_by_text("demo-steward").count() == 0
    sign_in(page, site.person)
    page.goto("/console")
    expect(page.locator("header")).to_contain_text("demo-steward")
    assert PERSON.name not in page.content()


def test_parent_sees_child_log_and_end_of_representation(site: MyDataSite) -> None:
    until_s = 2**33
    represented = {"number": NEIGHBOUR.id_number, "until": until_s}
    switch_user(site.person, PERSON.name, PERSON.id_number, represents=represented)
    page = site.open()
    sign_in(page, site.person)
    expect(page.locator(LINKS)).to_have_count(1)
    expect(page.locator(".head")).to_contain_text(
        f"number {NEIGHBOUR.id_number}, whom you represent"
    )


def test_each_displayed_term_is_compared_with_the_proof(site: MyDataSite) -> None:
    page = site.open()
    sign_in(page, site.person)
    genuine = page.request.get("/my-data").text()
    claims = re.findall("<li data-receipts='([^']+)'", genuine)[0]
    (records, terms, time_ms, fields, is_emergency), *others = json.loads(claims)
    altered_terms = [[*terms[:i], "other", *terms[i + 1 :]] for i in range(len(terms))]
    variants = [
        *([records, each, time_ms, fields, is_emergency] for each in altered_terms),
        [records * 2, terms, time_ms, fields, is_emergency],
        [records, terms, time_ms - 1, fields, is_emergency],
        [records, terms, time_ms, fields[1:], is_emergency],
        [records, terms, time_ms, [*fields, "other"], is_emergency],
        [records, terms, time_ms, fields, not is_emergency],
    ]
    bodies = (genuine.replace(claims, json.dumps([each, *others])) for each in variants)
    page.route(
        "**/my-data", lambda route: route.fulfill(body=next(bodies), content_type="text/html")
    )
    for _ in variants:
        page.goto("/my-data")
        expect(page.locator(INVALID)).to_be_visible()


@pytest.mark.parametrize("status", [404, 502])
def test_log_without_its_proof_fails_verification(site: MyDataSite, status: int) -> None:
    page = site.open()
    sign_in(page, site.person)
    page.route("**/my-data/list.json*", lambda route: route.fulfill(status=status))
    page.reload()
    expect(page.locator(STATUS)).to_contain_text("This log failed its check")
