"""What the example city really did according to its own counters, and what its pages show."""

import html
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import httpx2
from city.journeys import HOTEL, OPERATORS
from city.store import Statistics
from city.town.bootstrap import Town
from city.town.members import BOOKING_SYSTEMS, PORTAL

from common.statistics.metrics import Totals
from node.web.statistics.reader import Selection, UsageStatsReader
from node.web.statistics.updater import DATABASE_FILE
from system.example_city.audited_city import HOUSING_LOOKUPS, AuditedCity

WAIT_S = 120


def count_requests(city: AuditedCity) -> Counter[str]:
    """Return the served requests by application, except for the health code."""
    served, reads = city.day.served, city.count_reads
    lookups = Counter(
        {
            f"{PORTAL}/rent-allowance": 3 * reads("rent-allowance"),
            f"{PORTAL}/student-card": 2 * reads("student-card"),
            f"{PORTAL}/bus-pass": reads("bus-pass"),
            f"{PORTAL}/journey-planner": reads("journey"),
            "housing/social-housing": HOUSING_LOOKUPS,
            "tax-office/vehicle-tax": 1,
            "health/demo-app": 2,
        }
    )
    # Offers are about nobody, reservations are writes, and the operators search.
    others = Counter(
        {f"{name}/{system[0]}": served[name] for name, system in BOOKING_SYSTEMS.items()}
    )
    others[f"{PORTAL}/journey-planner"] = sum(map(reads, OPERATORS)) + served[HOTEL]
    return lookups + others


def read_totals(town: Town) -> dict[str, Totals]:
    """Return the totals of each application from the statistics of the portal's node."""
    [path] = town[PORTAL].folder.rglob(DATABASE_FILE)
    totals = UsageStatsReader(path.resolve()).totals(Selection(), (), 0, 2**60, by=["application"])
    return {application: each for (application,), each in totals.items()}


def read_portal_statistics(portal: httpx2.Client, password: str) -> Statistics:
    """Sign in to the portal as an official, and return the numbers on its statistics page."""
    portal.post("/sign-in", data={"card": password})
    page = portal.get("/statistics").raise_for_status().text
    values = re.findall(r'id="(\w+)" class="value">([\d,]+)<', page)
    return Statistics(**{name: int(value.replace(",", "")) for name, value in values})


@contextmanager
def open_console(town: Town, department: str) -> Iterator[Callable[[str], str]]:
    """Sign in as an auditor, and yield a function that returns the text of a page's content."""
    member = town[department]
    headers = {"Sec-Fetch-Site": "same-origin"}
    client = httpx2.Client(base_url=member.url, headers=headers, trust_env=False, timeout=60)
    with closing(client):
        client.post("/console", data={"secret": member.tokens["auditor"]})

        def read(path: str) -> str:
            main = client.get(path).text.partition("<main")[2]
            return " ".join(html.unescape(re.sub(r"<[^>]+>", " ", main)).split())

        yield read


def wait_for[Value](read: Callable[[], Value], condition: Callable[[Value], bool]) -> Value:
    """Poll until a value meets a condition, and return it."""
    deadline_s = time.monotonic() + WAIT_S
    while not condition(value := read()):
        assert time.monotonic() < deadline_s, value
        time.sleep(0.5)
    return value
