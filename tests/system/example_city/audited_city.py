"""Lets the example city live one day, adds what an auditor should find, and runs her commands."""

import asyncio
import html
import json
import os
import re
import shlex
import shutil
import subprocess
import time
from collections import Counter
from contextlib import chdir, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from string import Template
from typing import Any

import httpx2
from city.store import Store
from city.town.bootstrap import DESK_PASSWORD, Town
from city.town.incident import APPLICANT, VICTIMS, stage_incident
from city.town.members import PORTAL
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from click.testing import CliRunner, Result
from concordat_client import Client, ConcordatError
from support.mirrors import create_mirror

import cli.main

RESIDENTS = "civil-affairs/residents"
PURPOSE = "dpv:RequestedServiceProvision"
HEALTH_LAW = "Public Health Act §8"

HOUSING_LOOKUPS = 2 + len(VICTIMS)
"""The Housing Bureau's lookups of incomes: two applicants, and the victims of the incident."""


@dataclass(frozen=True)
class AuditedCity:
    """A running city after its first day.

    Attributes:
        console_exchanges: The number of exchanges that the console showed at the end of the day.
        evening_mirror: A mirror from before the grants below.
        person: A resident who has applied for a service, and has no part in the incident.
        services: The service of each of her applications and of each review of one, and "journey"
            for each journey.
        reviews: The number of applications that officials have decided, by service.
        grants: The ids of the Health Commission's grants "unused", "too wide" and "revoked". It has
            looked up `person` once under each of the last two.
        exchange_id: The lookup under "too wide".
    """

    town: Town
    day: SimulatedDay
    console_exchanges: int
    evening_mirror: Path
    person: str
    services: list[str]
    reviews: Counter[str]
    grants: dict[str, str]
    exchange_id: str

    def count_reads(self, name: str) -> int:
        """Return how often each source of a service, of "journey" or of an operator was read.

        Residents and officials cause one read when they open a form, and one when they submit it.
        """
        return 2 * (self.day.served[name] + self.reviews[name])


def live_one_day(town: Town, seconds: float) -> AuditedCity:
    """Launch the town and simulate a day. The caller closes the town."""
    residents = generate_people(100)
    town.launch(residents, print)
    stage_incident(town)
    day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
    asyncio.run(day.run(seconds, print))
    shown = sum(use["counts"]["exchanges"] for use in _get_usage(town))
    _open_my_data(town)
    health = town["health"]
    mirror = create_mirror(
        health.url, town.genesis, town.folder / "evening", token=health.tokens["auditor"]
    )
    with closing(Store(town[PORTAL].folder / "app.db")) as store:
        tenants = (each["person"] for each in store.find("applications", service="rent-allowance"))
        person = next(tenant for tenant in tenants if tenant not in (APPLICANT, *VICTIMS))
        reviewed = [store.find("applications", number=number)[0] for number in day.reviewed]
        services = [each["service"] for each in store.find("applications", person=person)]
        services += [each["service"] for each in reviewed if each["person"] == person]
        services += ["journey" for _ in store.find("journeys", traveller=person)]
    reviews = Counter(each["service"] for each in reviewed)
    return AuditedCity(
        town, day, shown, mirror, person, services, reviews, *_add_grants(town, person)
    )


def _get_usage(town: Town) -> list[dict[str, Any]]:
    """Return the usage statistics shown in the console, once they are up to date."""
    auditor = town["health"].client("auditor")
    while True:
        counted = auditor.get("/v1/usage/summary")
        if counted["height"] == auditor.get("/v1/status")["certified_height"]:
            found: list[dict[str, Any]] = counted["grants"]
            return found
        time.sleep(0.1)


def _open_my_data(town: Town) -> None:
    """Follow the application's link to the My data page and sign out, like a browser.

    The visit appears in the resident's own access log. So it is not made by the complainant, whose
    accesses the investigation counts.
    """
    with httpx2.Client(follow_redirects=True, trust_env=False, timeout=60) as browser:
        browser.post(f"{town.app}/sign-in", data={"card": APPLICANT}).raise_for_status()
        pages = f"{town['city-services'].url}/my-data"
        browser.get(f"{pages}/sign-in").raise_for_status()
        page = browser.get(pages).text
        assert "Sign out" in page
        form = {"csrf_token": re.findall(r'name="csrf_token" value="([^"]+)"', page)[0]}
        origin = {"Sec-Fetch-Site": "same-origin"}
        forward = browser.post(f"{pages}/sign-out", data=form, headers=origin).text
        browser.get(html.unescape(re.findall(r'url=([^"]+)"', forward)[0])).raise_for_status()
        assert "person" not in browser.cookies, "the application's session has ended too"


def _add_grants(town: Town, person: str) -> tuple[dict[str, str], str]:
    """Return `City.grants` and `City.exchange_id`. The city itself uses all that it is granted."""
    health, provider = town["health"], town["civil-affairs"]
    fields = {"unused": ["name"], "too wide": ["address", "born", "name"], "revoked": ["name"]}
    with (
        closing(Client(health.url, health.tokens["steward"])) as steward,
        closing(Client(health.url, health.tokens["app"])) as application,
        closing(Client(provider.url, provider.tokens["steward"])) as owner,
    ):

        def grant(description: str) -> str:
            grant_id = steward.request_grant(
                {
                    "provider": "civil-affairs",
                    "dataset": "residents",
                    "fields": fields[description],
                    "purpose": PURPOSE,
                    "description": description,
                    "legal_basis": "dpv:LegalObligation",
                    "legal_reference": HEALTH_LAW,
                    "applications": ["demo-app"],
                }
            ).record_id
            owner.decide(grant_id, "approve", version=1)
            return grant_id

        def look_up(grant_id: str) -> str:
            health.client("auditor").get("/v1/datasets", consistent="true")  # a read barrier
            query = {"where": {"id_number": person}}
            return application.exchange(
                grant_id, purpose=PURPOSE, case="H-1", query=query, fields=["name"]
            ).exchange_id

        grants = {description: grant(description) for description in fields}
        exchange_id = look_up(grants["too wide"])
        look_up(grants["revoked"])
        owner.decide(grants["revoked"], "revoke", "No longer needed.")
        with suppress(ConcordatError):
            look_up(grants["revoked"])
    return grants, exchange_id


class Auditor:
    """Runs commands as printed in the auditor's guides, in a copy of the city's audit files."""

    def __init__(self, city: AuditedCity, directory: Path) -> None:
        script = city.town.prepare_audit()
        self.directory = shutil.copytree(script.parent, directory)
        self.variables = dict(word.split("=", 1) for word in shlex.split(script.read_text()))
        self.variables |= {"PERSON": city.person, "GRANT": city.grants["too wide"]}

    def run(self, command: str, *, status: int = 0) -> str:
        """Run a command, assert its exit code, and return its standard output."""
        result = self.invoke(command)
        assert result.exit_code == status, f"{command}\n{result.output}"
        return result.stdout

    def invoke(self, command: str) -> Result:
        """Run a command in this process."""
        _, *arguments = shlex.split(Template(command).substitute(self.variables))
        environment = {
            "CONCORDAT_AUDIT_STATE_DIR": str(self.directory / "state"),
            "CONCORDAT_CONFIG_DIR": str(self.directory / "config"),
            "COLUMNS": "88",
        }
        with chdir(self.directory):
            return CliRunner().invoke(
                cli.main.main, arguments, env=environment, catch_exceptions=False
            )

    def list_accesses(self, sync: str, subject: str) -> Result:
        """Run both commands, and again if a provider has published a usage index in between."""
        for _ in range(5):
            self.run(sync)
            result = self.invoke(subject)
            if "newer than the mirror" not in " ".join(result.stdout.split()):
                break
        return result

    def run_in_shell(self, command: str) -> None:
        """Run a command of another program, which must succeed."""
        environment = os.environ | self.variables
        subprocess.run(["bash", "-c", command], cwd=self.directory, env=environment, check=True)

    def json(self, command: str, *, status: int = 0) -> Any:
        """Run a command with `--format json`, and return its result."""
        return json.loads(self.run(f"{command} --format json", status=status))

    def rows(self, command: str, *, status: int = 0) -> list[dict[str, Any]]:
        """Return the rows of a command's result, which must state how far it is verified."""
        result = self.json(command, status=status)
        assert result["verified"]["height"] > 0
        rows: list[dict[str, Any]] = result["rows"]
        return rows
