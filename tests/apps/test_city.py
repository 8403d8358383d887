"""Simulates a short day in the example city and audits the resulting ledger."""

import asyncio
import html
import json
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from city.i18n import CHINESE
from city.journeys import OPERATORS, PARTS
from city.services import DEPARTMENTS, FIELDS, SERVICES, Facts
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town, run_command
from city.town.registers import days_ago, generate_people
from city.town.simulation import SimulatedDay

APP = Path(__file__).resolve().parents[2] / "examples" / "city"

EXCHANGES = """
    SELECT consumer, dataset, sum(exchanges)::INTEGER AS exchanges
    FROM grants WHERE dataset NOT LIKE '%/access-log' GROUP BY ALL
"""

EPIDEMIC = """
    WITH shown AS (
        SELECT l.time_ms, l.exchanges, l.time_ms - lag(l.time_ms) OVER (ORDER BY l.time_ms) AS pause
        FROM receipt_lines l JOIN grants USING (grant_id) WHERE emergency),
    seconds AS (SELECT sum(exchanges) AS exchanges FROM shown GROUP BY time_ms // 1000)
    SELECT (SELECT max(exchanges) FROM seconds)::INTEGER AS most_a_second,
        (SELECT max(pause) FROM shown)::INTEGER AS longest_pause_ms,
        (SELECT count(*) FROM receipts r JOIN grants USING (grant_id)
            WHERE r.time_ms >= valid_until_ms)::INTEGER AS after_the_end,
        (SELECT count(*) FROM records WHERE kind = 'emergency.confirm')::INTEGER AS confirmed,
        (SELECT count(*) FROM records WHERE kind = 'emergency.review')::INTEGER AS reviewed
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    """A directory that the PostgreSQL user can access."""
    made = Path(tempfile.mkdtemp(prefix="city-test-"))
    yield made
    shutil.rmtree(made)


def run_audit_query(town: Town, query: str) -> list[dict[str, Any]]:
    """Run an audit query offline against one copy of the ledger."""
    ledger = (str(town["health"].folder / "data"), "--genesis", str(town.genesis))
    run_command("concordat", "audit", "verify", *ledger)
    answer = run_command("concordat", "audit", "sql", query, *ledger, "--as", "json")
    found: list[dict[str, Any]] = json.loads(answer)["rows"]
    return found


def get_usage(town: Town) -> list[dict[str, Any]]:
    """Return the usage statistics shown in the console, once they are up to date."""
    auditor = town["health"].client("auditor")
    while True:
        counted = auditor.get("/v1/usage/summary")
        if counted["height"] == auditor.get("/v1/status")["certified_height"]:
            found: list[dict[str, Any]] = counted["grants"]
            return found
        time.sleep(0.1)


def open_my_data(town: Town) -> None:
    """Follow the application's link to the My data page and sign out, like a browser."""
    with httpx2.Client(follow_redirects=True, trust_env=False, timeout=60) as browser:
        browser.post(f"{town.app}/sign-in", data={"card": VISITOR}).raise_for_status()
        pages = f"{town['city-services'].url}/my-data"
        browser.get(f"{pages}/sign-in").raise_for_status()
        page = browser.get(pages).text
        assert "Sign out" in page
        form = {"csrf_token": re.findall(r'name="csrf_token" value="([^"]+)"', page)[0]}
        origin = {"Sec-Fetch-Site": "same-origin"}
        forward = browser.post(f"{pages}/sign-out", data=form, headers=origin).text
        browser.get(html.unescape(re.findall(r'url=([^"]+)"', forward)[0])).raise_for_status()
        assert "person" not in browser.cookies, "the application's session has ended too"


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_auditor_reproduces_usage_counts_from_ledger_alone(folder: Path) -> None:
    town, residents = Town(folder, 12), generate_people(100)
    try:
        town.launch(residents, print)
        day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
        asyncio.run(day.run(60, print))
        shown = sum(use["counts"]["exchanges"] for use in get_usage(town))
        open_my_data(town)
    finally:
        town.close()
    served = day.served
    assert day.failures == {} and served["sold out"] == 0
    assert served["rent-allowance"] and served["journey"] and served["code"]
    assert served["no code"] >= 3, "the offices' permission has ended"
    counts = run_audit_query(town, EXCHANGES)
    assert shown == sum(each["exchanges"] for each in counts), "the console shows the same"
    found = {(each["consumer"], each["dataset"]): each["exchanges"] for each in counts}
    rents, students, journeys = served["rent-allowance"], served["student-card"], served["journey"]
    portal = {
        "civil-affairs/residents": rents + students + served["bus-pass"] + journeys,
        "housing/tenancies": rents,
        "tax-office/incomes": rents,
        "education/students": students,
    }
    for dataset, exchanges in portal.items():
        assert found.pop(("city-services", dataset)) == exchanges, dataset
    for operator in OPERATORS:
        asked = found.pop(("city-services", f"{operator}/offers"), 0)
        booked = found.pop((operator, "city-services/journeys"), 0)
        assert asked == booked == served[operator], operator
    for dataset in ("health/tests", "transport/exposures"):
        asked = found.pop(("city-services", dataset))
        assert served["code"] <= asked <= served["code"] + served["no code"]
    assert found == {}
    [epidemic] = run_audit_query(town, EPIDEMIC)
    print(epidemic)
    assert [epidemic[name] for name in ("after_the_end", "confirmed", "reviewed")] == [0, 2, 2]


@pytest.mark.parametrize(
    ("facts", "decision"),
    [
        ({"registered": True, "rent": 700, "income": 40_000}, "granted"),
        ({"registered": True, "rent": 700, "income": 44_001}, "refused"),
        ({"registered": False, "rent": 700, "income": None}, "refused"),
        ({"registered": True, "rent": 700, "income": 40_001}, "pending"),
        ({"registered": True, "rent": 700, "income": None}, "pending"),
        ({"registered": True, "rent": None, "income": 9_000}, "pending"),
    ],
)
def test_officials_see_only_cases_that_rules_leave_undecided(facts: Facts, decision: str) -> None:
    assert SERVICES["rent-allowance"].decide(facts)[0] == decision


def test_missing_register_data_grants_no_benefit() -> None:
    for service in SERVICES.values():
        assert service.decide(dict.fromkeys(FIELDS))[0] != "granted"


@pytest.mark.parametrize(("years", "decision"), [(66, "granted"), (64, "refused")])
def test_bus_pass_requires_age_65(years: int, decision: str) -> None:
    facts = {"registered": True, "born": str(days_ago(years * 365 + 20))}
    assert SERVICES["bus-pass"].decide(facts)[0] == decision


def test_every_application_string_has_chinese_translation() -> None:
    texts = {*FIELDS.values(), *DEPARTMENTS.values(), *OPERATORS.values()}
    texts |= {part.title for part in PARTS.values()}
    for service in SERVICES.values():
        texts |= {service.title, service.summary, *service.datasets.values()}
        texts |= {rule.description for rule in service.rules}
    for path in (APP / "templates").glob("*.html"):
        texts |= set(re.findall(r'_\("(.+?)"[,)]', path.read_text(encoding="utf-8")))
    texts |= set(re.findall(r'problem = "(.+?)"', (APP / "app.py").read_text(encoding="utf-8")))
    assert sorted(texts - CHINESE.keys()) == []
