"""Visitors cannot stop the city simulation or cause a server error."""

import asyncio
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest
from city.auth import create_session_cookie
from city.health import EXPOSURES, TESTS
from city.i18n import LANGUAGES, Translator
from city.services import SERVICES
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.members import PORTAL
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from concordat_client import Client, ConcordatError

RESIDENTS = generate_people(100)
JOURNEY = {"day": "2030-05-03", "nights": "2", "adults": "2", "parts": "room"}


@pytest.mark.parametrize("language", LANGUAGES)
def test_placeholder_can_be_named_text(language: str) -> None:
    assert "{moved}" in Translator(language)("You wrote: “{text}”", text="{moved}")


def test_card_numbers_accept_only_ascii_digits() -> None:
    assert create_session_cookie("SYN-٠٠٠٠٠٩") is None


@pytest.mark.parametrize("facts", [{}, {"registered": "yes", "born": 7, "income": "low"}])
def test_official_decides_if_facts_are_withheld_or_malformed(facts: dict[str, Any]) -> None:
    assert {service.decide(facts)[0] for service in SERVICES.values()} == {"pending"}


@pytest.fixture(scope="module")
def town() -> Iterator[Town]:
    """A running city in a directory that the PostgreSQL user can access."""
    folder = Path(tempfile.mkdtemp(prefix="city-test-"))
    town = Town(folder, 12)
    try:
        town.launch(RESIDENTS, print)
        yield town
    finally:
        town.close()
        shutil.rmtree(folder)


@contextmanager
def signed_in(town: Town, card: str) -> Iterator[httpx2.Client]:
    with httpx2.Client(
        base_url=town.app, follow_redirects=True, trust_env=False, timeout=60
    ) as browser:
        browser.post("/sign-in", data={"card": card}).raise_for_status()
        yield browser


def post_as_steward(town: Town, department: str, path: str, body: Any = None) -> Any:
    """Perform an action that a visitor can take in a department's console."""
    return town[department].client("steward").post(path, body)


def revoke_grants(town: Town, provider: str) -> None:
    steward = town[provider].client("steward")
    for grant in list(steward.pages("/v1/grants", provider=provider, status="approved")):
        steward.post(f"/v1/grants/{grant['grant_id']}/revoke", {"reason": "By a visitor."})


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_hotel_reads_only_its_own_guests(town: Town) -> None:
    with signed_in(town, VISITOR) as browser:
        browser.post("/journeys", data=JOURNEY | {"phone": "555 0100"}).raise_for_status()
        for part, phone in (("bicycle", "555 0177"), ("room", "555 0199")):
            plan = browser.post("/journeys", data=JOURNEY | {"parts": part, "phone": phone})
            assert 'class="ticket"' in browser.post(plan.url.path).text
    with Client(town["cloud-hotel"].url, town["cloud-hotel"].tokens["app"]) as hotel:
        [grant] = (
            each
            for each in hotel.list_grants(consumer="cloud-hotel")
            if each["dataset"] == "journeys"
        )
        read = partial(hotel.exchange, grant["grant_id"], purpose=grant["purpose"], case="X-1")
        with pytest.raises(ConcordatError) as refused:
            read(query={"all": True})
        assert refused.value.code == "mode-not-granted"
        phones = {row["phone"] for row in read(query={"where": {"nights": {">=": 0}}})}
    assert phones & {"555 0100", "555 0177", "555 0199"} == {"555 0199"}


class TestRunningCity:
    """The tests share one city. The last one closes most of its services."""

    def test_correction_is_shown_to_resident_and_desk(self, town: Town) -> None:
        with signed_in(town, VISITOR) as resident, signed_in(town, DESK_PASSWORD) as desk:
            path = resident.post("/services/rent-allowance").url.path
            assert "I moved." in resident.post(path, data={"correction": "I moved."}).text
            assert "I moved." in desk.get("/desk").text
            for status in ("refused", "granted"):  # the second decision comes too late
                form = {"status": status, "reason": "{no}"}
                desk.post(path.replace("applications", "desk"), data=form).raise_for_status()
            assert "verdict refused" in resident.get(path).text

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
        asyncio.run(day.review_emergency())
        assert day.failures == {}
        rides = town["transport"].client("steward").get(f"/v1/grants/{day.emergencies[EXPOSURES]}")
        assert rides["emergency"]["verdict"] == "justified"

    def test_simulation_continues_after_revocations_and_withdrawals(self, town: Town) -> None:
        revoke_grants(town, PORTAL)
        with signed_in(town, VISITOR) as browser:
            booking = browser.post(browser.post("/journeys", data=JOURNEY).url.path)
        assert "has not granted access" in booking.text
        revoke_grants(town, "housing")
        post_as_steward(town, "health", "/v1/datasets/tests/withdraw", {"reason": "By a visitor."})
        day = SimulatedDay(town.app, DESK_PASSWORD, RESIDENTS, town.steward)
        output: list[str] = []
        asyncio.run(day.run(1, output.append))
        assert output[-1].startswith("23:00")
        assert day.served["bus-pass"] and day.failures and "status 500" not in day.failures
