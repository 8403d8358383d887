"""Visitors cannot stop the city simulation or cause a server error."""

import asyncio
import html
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, NoReturn

import httpx2
import pytest
from city.auth import create_session_cookie
from city.health import EXPOSURES, TESTS
from city.i18n import LANGUAGES, Translator
from city.services import SERVICES
from city.town.__main__ import format_instructions
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.members import PORTAL
from city.town.registers import days_ago, generate_people
from city.town.simulation import SimulatedDay, list_seen
from concordat_client import Client, ConcordatError
from support.town import run_town

from node.roles import READER_ROLES

RESIDENTS = generate_people(100, "zh-Hans")
JOURNEY = {
    "day": str(days_ago(-7)),
    "nights": "2",
    "adults": "2",
    "phone": "555 0100",
    "parts": "room",
}


@pytest.mark.parametrize("language", LANGUAGES)
def test_placeholder_can_be_named_text(language: str) -> None:
    assert "{moved}" in Translator(language)("You wrote: “{text}”", text="{moved}")


def test_card_numbers_accept_only_ascii_digits() -> None:
    assert create_session_cookie("SYN-٠٠٠٠٠٩") is None


@pytest.mark.parametrize("facts", [{}, {"registered": "yes", "born": 7, "income": "low"}])
def test_official_decides_if_facts_are_withheld_or_malformed(facts: dict[str, Any]) -> None:
    assert {service.decide(facts)[0] for service in SERVICES.values()} == {"pending"}


def test_day_survives_any_error() -> None:
    def fail(department: str) -> NoReturn:
        raise KeyError(department)

    day, output = SimulatedDay("http://[", DESK_PASSWORD, RESIDENTS[:2], fail), list[str]()
    asyncio.run(day.run(0, output.append))
    assert output[-1].startswith("23:00") and day.failures["KeyError"] == 4


@pytest.fixture(scope="module")
def town() -> Iterator[Town]:
    with run_town(12, language="zh-Hans") as running:
        yield running


@contextmanager
def signed_in(town: Town, card: str) -> Iterator[httpx2.Client]:
    with httpx2.Client(
        base_url=town.app, follow_redirects=True, trust_env=False, timeout=60
    ) as browser:
        browser.post("/sign-in", data={"card": card}).raise_for_status()
        yield browser


def submit(browser: httpx2.Client, page: httpx2.Response, **values: str) -> httpx2.Response:
    """Submit the form that confirms the values on a page."""
    return browser.post(page.url.path, data={"seen": list_seen(page), **values})


def post_as_steward(town: Town, department: str, path: str, body: Any = None) -> Any:
    """Perform an action that a visitor can take in a department's console."""
    return town[department].client("steward").post(path, body)


def revoke_grants(town: Town, provider: str) -> None:
    steward = town[provider].client("steward")
    for grant in list(steward.pages("/v1/grants", provider=provider, status="approved")):
        steward.post(f"/v1/grants/{grant['grant_id']}/revoke", {"reason": "By a visitor."})


@contextmanager
def open_console(url: str, token: str) -> Iterator[tuple[httpx2.Client, httpx2.Response]]:
    """Open a printed URL and sign in. Yields the browser and the page that it arrives at."""
    with httpx2.Client(follow_redirects=True, trust_env=False, timeout=60, verify=False) as browser:
        page = browser.get(url)
        form = dict(re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', page.text))
        target = page.url.join(re.findall(r'<form[^>]* action="(.*?)"', page.text)[-1])
        origin = {"Sec-Fetch-Site": "same-origin"}
        yield browser, browser.post(target, data=form | {"secret": token}, headers=origin)


def find_english(page: httpx2.Response) -> set[str]:
    """Return the Latin words on a page, other than acronyms, ids, code and the language switch."""
    assert page.status_code == 200, page.url
    # Warnings are for the operator, who needs the IDs of departments for her commands.
    text = re.sub(r'(?s)<section[^>]* id="warnings".*?</section>', " ", page.text)
    text = re.sub(r"(?s)<(script|style|code|pre)\b.*?</\1>|<[^>]+>", " ", text)
    words = re.findall(r"[A-Za-z0-9-]*[a-z][A-Za-z0-9-]*", html.unescape(text))
    ids = {word for word in words if re.search(r"[0-9]|^[a-f]{6,}$", word)}
    return set(words) - ids - {"Concordat", "English"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_printed_token_signs_in_to_a_chinese_console(town: Town) -> None:
    logins = re.findall(r"(http\S+/console\S+)  (\S+)", format_instructions(town))
    printed = {token for _, token in logins}
    assert {town[PORTAL].tokens[role] for role in READER_ROLES} <= printed
    assert {member.tokens["steward"] for member in town.departments.values()} <= printed
    for url, token in logins:
        with open_console(url, token) as (_, page):
            assert 'action="/console/sign-out"' in page.text, page.url
            assert page.headers["Content-Language"] == "zh-Hans"


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_chinese_city_shows_no_english(town: Town) -> None:
    with signed_in(town, VISITOR) as browser:
        paths = ("/", "/journeys", "/health-code", "/entrance", "/services/rent-allowance")
        form = browser.post("/services/bus-pass")
        plan = browser.post("/journeys", data=JOURNEY)
        pages = [form, submit(browser, form), plan, *map(browser.get, paths)]
        pages += [
            browser.get(town.tax_register),
            browser.get(f"{town[PORTAL].url}/my-data?lang=zh-Hans"),
        ]
    console = f"{town[PORTAL].url}/console"
    with open_console(f"{console}?lang=zh-Hans", town[PORTAL].tokens["steward"]) as (browser, _):
        pages += [browser.get(f"{console}/{path}") for path in ("inbox", "overview", "catalogue")]
    assert [(page.url.path, words) for page in pages if (words := find_english(page))] == []


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_operator_reads_only_its_own_customers(town: Town) -> None:
    with signed_in(town, VISITOR) as browser:
        unbooked = JOURNEY | {"parts": "parking", "plate": "SYN 100"}
        browser.post("/journeys", data=unbooked).raise_for_status()
        for part, plate in (("ticket", "SYN 177"), ("parking", "SYN 199")):
            plan = browser.post("/journeys", data=JOURNEY | {"parts": part, "plate": plate})
            assert 'class="ticket"' in submit(browser, plan).text
    with Client(town["south-gate"].url, town["south-gate"].tokens["car-desk"]) as operator:
        [grant] = operator.list_grants(consumer="south-gate", status="approved")
        read = partial(operator.exchange, grant["grant_id"], purpose=grant["purpose"], case="X-1")
        with pytest.raises(ConcordatError) as refused:
            read(query={"all": True})
        assert refused.value.code == "mode-not-granted"
        plates = {row["plate"] for row in read(query={"where": {"nights": {">=": 0}}})}
    assert plates & {"SYN 100", "SYN 177", "SYN 199"} == {"SYN 199"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_booking_again_reserves_no_second_room(town: Town) -> None:
    with (
        signed_in(town, VISITOR) as browser,
        closing(sqlite3.connect(town[PORTAL].folder / "app.db")) as database,
    ):
        plan = browser.post("/journeys", data=JOURNEY)
        path = plan.url.path
        [number] = re.findall(r"CV-\d+", submit(browser, plan).text)
        with database:  # as if the portal had crashed before it stored the result
            database.execute("UPDATE bookings SET status = 'unconfirmed', reference = NULL")
        assert number not in browser.get(path).text
        assert number in browser.post(path).text


@pytest.mark.slow
@pytest.mark.timeout(900)
class TestRunningCity:
    """The tests share one city. The last one closes most of its services."""

    def test_every_prefilled_field_links_to_the_contact_of_its_holder(self, town: Town) -> None:
        with signed_in(town, VISITOR) as resident, signed_in(town, "SYN-000010") as neighbour:
            form = resident.post("/services/rent-allowance")
            datasets = []
            for path in re.findall(r'class="wrong" href="(.+?)"', html.unescape(form.text)):
                target = httpx2.URL(resident.get(path, follow_redirects=False).headers["Location"])
                datasets.append(target.path.removeprefix("/my-data/contacts/"))
                assert target.params["return_to"] == f"{town.app}{form.url.path}"
                assert neighbour.get(path).status_code == 404
        assert len(datasets) == form.text.count("<dt>")
        assert set(datasets) == {
            "civil-affairs/residents",
            "housing/tenancies",
            "tax-office/incomes",
        }

    @pytest.mark.parametrize("language", LANGUAGES)
    def test_correction_is_shown_to_resident_and_desk(self, town: Town, language: str) -> None:
        """Regression: her page and the desk both failed once she said that something was wrong."""
        with signed_in(town, VISITOR) as resident, signed_in(town, DESK_PASSWORD) as desk:
            resident.get(f"/language/{language}")
            desk.get(f"/language/{language}")
            form = resident.post("/services/rent-allowance")
            decision = submit(resident, form, correction="I moved.")
            review = desk.get(form.url.path.replace("applications", "desk"))
            for page in (decision, desk.get("/desk"), review):
                assert page.status_code == 200 and "I moved." in page.text
            assert submit(desk, review, status="refused", reason="{no}").status_code == 200
            assert submit(desk, review, status="granted", reason="Too late.").status_code == 409
            assert "verdict refused" in resident.get(form.url.path).text

    def test_unusual_input_causes_no_server_error(self, town: Town) -> None:
        identity = {
            "redirect_uri": f"{town[PORTAL].url}/my-data/sign-in/callback",
            **dict.fromkeys(("state", "nonce", "code_challenge"), "4111111111111111"),
        }
        for card in (VISITOR, DESK_PASSWORD, "SYN-999999"):
            with signed_in(town, card) as browser:
                forms = [browser.post(f"/services/{name}") for name in SERVICES]
                for change in ({"phone": "\0"}, {"phone": "{中}"}, {"parts": "moon"}):
                    forms.append(browser.post("/journeys", data=JOURNEY | change))
                responses = [
                    *forms,
                    *(browser.post(form.url.path) for form in forms),
                    *(submit(browser, form) for form in forms),
                    browser.get("/language/中文"),
                    browser.get("/identity", params=identity, follow_redirects=False),
                    browser.post("/health-code"),
                    browser.post("/sign-in", data={"card": "SYN-٠٠٠٠٠٩"}),
                    browser.get("/"),
                ]
            assert [each.url.path for each in responses if each.is_server_error] == [], card

    def test_officials_skip_emergency_already_reviewed_by_visitor(self, town: Town) -> None:
        day = SimulatedDay(town.app, DESK_PASSWORD, RESIDENTS, town.steward)
        asyncio.run(day.declare_emergency(600))
        review = {"verdict": "unjustified", "findings": "By a visitor."}
        post_as_steward(town, "health", f"/v1/emergencies/{day.emergencies[TESTS]}/review", review)
        asyncio.run(day.review_emergency())  # the other emergency is still in force
        ending = {"reason": "It is over."}
        path = f"/v1/grants/{day.emergencies[EXPOSURES]}/revoke"
        post_as_steward(town, "transport", path, ending)
        asyncio.run(day.review_emergency())
        assert day.failures == {}
        rides = town["transport"].client("steward").get(f"/v1/grants/{day.emergencies[EXPOSURES]}")
        assert rides["emergency"]["verdict"] == "justified"

    def test_simulation_continues_after_revocations_and_withdrawals(self, town: Town) -> None:
        revoke_grants(town, PORTAL)
        with signed_in(town, VISITOR) as browser:
            browser.get("/language/en")
            plan = browser.post("/journeys", data=JOURNEY | {"parts": "bicycle"})
            assert "Nothing was booked." in submit(browser, plan).text
            plan = browser.post("/journeys", data=JOURNEY)
            revoke_grants(town, "cloud-hotel")
            assert "nothing was booked" in submit(browser, plan).text
        revoke_grants(town, "housing")
        post_as_steward(town, "health", "/v1/datasets/tests/withdraw", {"reason": "By a visitor."})
        day = SimulatedDay(town.app, DESK_PASSWORD, RESIDENTS, town.steward)
        output: list[str] = []
        asyncio.run(day.run(1, output.append))
        assert output[-1].startswith("23:00")
        assert day.served["bus-pass"] and day.failures and "status 500" not in day.failures
