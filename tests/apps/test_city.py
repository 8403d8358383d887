"""Simulates a short day in the example city and audits the resulting ledger."""

import ast
import asyncio
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import reduce
from pathlib import Path
from typing import Any

import httpx2
import pytest
from city.i18n import CHINESE
from city.journeys import HOTEL, HOTEL_SERVICE, OPERATORS, PARTS
from city.services import DEPARTMENTS, FIELDS, SERVICES, Facts
from city.town.bootstrap import DESK_PASSWORD, START_TIMEOUT_S, VISITOR, Town, run_command
from city.town.members import APPLICATIONS, FIELD_TITLES, OFFERS, PORTAL, REGISTERS, required_grants
from city.town.registers import days_ago, generate_people
from city.town.simulation import SimulatedDay
from demo.cluster import free_ports
from support.runbook_commands import page_section

from apps import city_tour
from apps.audited_city import HEALTH_LAW, RESIDENTS, Auditor, City, live_one_day
from apps.city_figures import (
    count_requests,
    open_console,
    read_portal_statistics,
    read_totals,
    wait_for,
)
from audit.reports.metrics import Totals, compute_figures
from contracts.calendars import DAY_MS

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


@pytest.fixture(scope="module")
def city() -> Iterator[City]:
    folder = Path(tempfile.mkdtemp(prefix="city-test-"))  # the PostgreSQL user needs access
    town = Town(folder, 12)
    try:
        yield live_one_day(town, 60)
    finally:
        town.close()
        shutil.rmtree(folder)


@pytest.fixture(scope="module")
def auditor(city: City) -> Auditor:
    """An auditor who has created her mirror."""
    auditor = Auditor(city)
    [sync] = page_section("Create the mirror", guide="auditing.md")
    assert "Verified up to block" in auditor.run(sync)
    return auditor


def on_city(test: Callable[..., None]) -> Any:
    """Mark a test that may be the one that starts the city."""
    return pytest.mark.slow(pytest.mark.timeout(1200)(test))


def run_audit_query(city: City, query: str) -> list[dict[str, Any]]:
    """Run an audit query on the ledger as it was at the end of the day."""
    mirror = f"--mirror={city.evening_mirror}"
    result = run_command("concordat", "audit", "sql", query, mirror, "--format=json")
    found: list[dict[str, Any]] = json.loads(result)["rows"]
    return found


@on_city
def test_auditor_reproduces_usage_counts_from_ledger_alone(city: City) -> None:
    day, shown = city.day, city.console_exchanges
    served, reads = day.served, city.count_reads
    assert day.failures == {} and served["sold out"] == 0
    assert served["rent-allowance"] and served["journey"] and served["code"]
    assert served["no code"] >= 3, "the offices' permission has ended"
    counts = run_audit_query(city, EXCHANGES)
    assert shown == sum(each["exchanges"] for each in counts), "the console shows the same"
    found = {(each["consumer"], each["dataset"]): each["exchanges"] for each in counts}
    rents, students, journeys = map(reads, ("rent-allowance", "student-card", "journey"))
    portal = {
        "civil-affairs/residents": rents + students + reads("bus-pass") + journeys,
        "housing/tenancies": rents,
        "tax-office/incomes": rents,
        "education/students": students,
    }
    for dataset, exchanges in portal.items():
        assert found.pop(("city-services", dataset)) == exchanges, dataset
    assert found.pop(("housing", "tax-office/incomes")) == 1
    for operator in OPERATORS:
        asked = found.pop(("city-services", f"{operator}/offers"), 0)
        read = (operator, "city-services/journeys")
        booked = found.pop(("city-services", HOTEL_SERVICE) if operator == HOTEL else read, 0)
        assert (asked, booked) == (reads(operator), served[operator]), operator
    for dataset in ("health/tests", "transport/exposures"):
        asked = found.pop(("city-services", dataset))
        assert served["code"] <= asked <= served["code"] + served["no code"]
    assert found == {}
    [epidemic] = run_audit_query(city, EPIDEMIC)
    print(epidemic)
    assert [epidemic[name] for name in ("after_the_end", "confirmed", "reviewed")] == [0, 2, 2]


@on_city
def test_portal_statistics_match_what_the_residents_did(city: City) -> None:
    applicants = city.day.applicants
    certificates = len(applicants["bus-pass"]) + 2 * len(applicants["student-card"])
    for tenant in applicants["rent-allowance"]:
        certificates += 2 if tenant.income is None else 3
    with httpx2.Client(base_url=city.town.app, trust_env=False, timeout=60) as portal:
        shown = read_portal_statistics(portal, DESK_PASSWORD)
    assert shown.applications == sum(city.day.served[name] for name in SERVICES)
    assert shown.people == len(set().union(*applicants.values()))
    assert shown.people < shown.applications, "some residents applied again"
    assert shown.certificates == certificates


@on_city
def test_key_figures_match_what_the_city_did(city: City, auditor: Auditor) -> None:
    town, day = city.town, city.day
    served = count_requests(city)
    health_code = f"{PORTAL}/health-code"

    def is_complete(totals: dict[str, Totals]) -> bool:
        """Return whether all requests are counted, except those of My data."""
        named = {name: each for name, each in totals.items() if not name.endswith("/")}
        codes = named.pop(health_code, Totals())
        counts = {name: each.served for name, each in named.items() if each.timed}
        return counts == served and codes.served >= 2 * day.served["code"]

    with open_console(town, PORTAL) as read_page:
        wait_for(lambda: read_page("/console/overview"), lambda text: "Requests served" in text)
        totals = wait_for(lambda: read_totals(town), is_complete)
        page = f"/console/overview/applications/{PORTAL}/rent-allowance?period=week"
        shown, rents = read_page(page), 3 * city.count_reads("rent-allowance")
        assert f"Requests served {rents} " in shown and "Success rate 100% " in shown
    assert totals[health_code].served <= 2 * (day.served["code"] + day.served["no code"])

    total = reduce(Totals.plus, totals.values())
    figures = {name: figure.value or 0 for name, figure in compute_figures(total).items()}
    assert total.decisions == len(required_grants(set(town.departments))) + len(city.grants)
    age_ms = 1_000 * (time.time() - town.genesis.stat().st_mtime)
    assert 0 < figures["decision_days"] * DAY_MS < age_ms and 0 < figures["response_time"] < age_ms

    recomputed = {
        f"{row['consumer']}/{row['application']}": row["served"]
        for row in auditor.rows("concordat audit query totals")
    }
    assert {name: recomputed[name] for name in served} == served


# The questions of the auditor's guide.


@on_city
def test_guide_lists_readers_with_their_laws(
    city: City, auditor: Auditor, monkeypatch: pytest.MonkeyPatch
) -> None:
    [readers] = page_section(
        "Who read a register last month, and under which law?", guide="auditing.md"
    )
    monkeypatch.setattr("cli.audit.query.previous_month", lambda _: (0, 1))
    assert auditor.rows(readers) == []
    monkeypatch.setattr("cli.audit.query.previous_month", lambda _: (0, time.time_ns() // 10**6))
    found: Counter[tuple[str, str]] = Counter()
    for row in auditor.rows(readers):
        found[row["consumer"], row["legal_reference"]] += row["exchanges"]
    reads = city.count_reads
    assert found == Counter(
        {
            (PORTAL, "Transport Ordinance §4"): reads("bus-pass"),
            (PORTAL, "Housing Act §12"): reads("rent-allowance"),
            (PORTAL, "Education Act §31"): reads("student-card"),
            (PORTAL, "contract with the traveller"): reads("journey"),
            ("health", HEALTH_LAW): 2,
        }
    )


@on_city
def test_guide_lists_accesses_to_one_person(city: City, auditor: Auditor) -> None:
    [subject] = page_section("Who accessed one person's data?", guide="auditing.md")
    for _ in range(5):  # providers publish a usage index every five minutes, perhaps just now
        auditor.run("concordat audit sync $HEALTH --token @health.token")
        done = auditor.invoke(f"{subject} --format json")
        if "newer than the mirror" not in done.stdout:
            break
    result = json.loads(done.stdout)
    assert done.exit_code == (0 if result["is_complete"] else 4), done.output
    assert result["failures"] == [] and all(each["answered"] for each in result["providers"])
    expected = Counter({("health", RESIDENTS): 2})
    for name in city.services:  # each reads to show a form, and again to decide
        datasets = SERVICES[name].datasets if name in SERVICES else [RESIDENTS]
        expected.update((PORTAL, dataset) for dataset in 2 * [*datasets])
    registers = {dataset for service in SERVICES.values() for dataset in service.datasets}
    rows = [row for row in result["rows"] if row["dataset"] in registers]
    assert Counter((row["consumer"], row["dataset"]) for row in rows) == expected
    assert set(re.findall(r"SYN-\d+", json.dumps(result))) <= {city.person}


@on_city
def test_guide_finds_unused_and_over_broad_grants(city: City, auditor: Auditor) -> None:
    [unused] = page_section("Which grants are unused?", guide="auditing.md")
    idle = {operator for operator in OPERATORS if not city.day.served[operator]}
    assert [
        row["grant_id"]
        for row in auditor.rows(unused)
        if not idle & {row["consumer"], row["dataset"].partition("/")[0]}
        and row["purpose"] != "Leisure pass"  # no simulated resident applies for it
        and (row["purpose"] != "Student travel card" or city.day.served["student-card"])
    ] == [city.grants["unused"]]

    openings, over_broad = page_section("Which grants are too broad?", guide="auditing.md")
    auditor.run(openings)
    [row] = auditor.rows(over_broad)
    assert (row["grant_id"], row["unrequested_fields"]) == (city.grants["too wide"], "address,born")


@on_city
def test_guide_finds_no_access_after_a_revocation(city: City, auditor: Auditor) -> None:
    [command] = page_section("Was anything accessed after a revocation?", guide="auditing.md")
    found = {
        row["grant_id"]: (row["event"], row["receipts_after"]) for row in auditor.rows(command)
    }
    expired = dict.fromkeys(city.day.emergencies.values(), ("expired", 0))
    assert found == expired | {city.grants["revoked"]: ("revoked", 0)}


@on_city
def test_guide_names_who_approved_a_grant(auditor: Auditor) -> None:
    [command] = page_section("Who approved this grant?", guide="auditing.md")
    [row] = [row for row in auditor.rows(command) if row["decision"] == "approved"]
    assert (row["department"], row["legal_reference"]) == ("civil-affairs", HEALTH_LAW)
    assert row["official"] and not row["policy"]


@on_city
def test_guide_lists_each_period_with_its_latest_index(auditor: Auditor) -> None:
    [command] = page_section(
        "Is a usage index missing, unconfirmed or disputed?", guide="auditing.md"
    )
    rows = auditor.rows(command)
    assert "civil-affairs" in {row["provider"] for row in rows}
    assert len({(row["provider"], row["start_ms"]) for row in rows}) == len(rows)
    assert not any(row["differing"] for row in rows)


@on_city
def test_guide_compares_all_nodes(auditor: Auditor) -> None:
    [command] = page_section("Do all departments have the same ledger?", guide="auditing.md")
    result = auditor.json(command)
    assert result["relation"] in ("same", "prefix") and result["evidence"] is None
    assert len({pair[side] for pair in result["pairs"] for side in ("one", "other")}) == 3


@on_city
def test_guide_proves_one_exchange(city: City, auditor: Auditor) -> None:
    prove, check = page_section("Get evidence for one exchange", guide="auditing.md")
    download_anchor, check_with_anchor = page_section("Trust anchors", guide="auditing.md")
    auditor.run(prove)
    environment = os.environ | auditor.variables
    subprocess.run(
        ["bash", "-c", download_anchor], cwd=auditor.directory, env=environment, check=True
    )
    for command in (check, check_with_anchor):
        text = " ".join(auditor.run(command).split())
        assert re.search(rf"civil-affairs released data from .*{RESIDENTS}\) to health", text)
        assert city.exchange_id in text and city.grants["too wide"] in text and HEALTH_LAW in text
        assert "health acknowledged the exchange" in text and city.person not in text


@on_city
def test_guide_writes_a_report(auditor: Auditor) -> None:
    [command] = page_section("Write a report", guide="auditing.md")
    auditor.run(command.replace("2027-01-01", "2999-01-01"))
    page = (auditor.directory / "report.html").read_text(encoding="utf-8")
    for text in ("Housing Act §12", HEALTH_LAW, "An infection is spreading", "within a day"):
        assert text in page
    assert "SYN-" not in page and zipfile.is_zipfile(auditor.directory / "report.xlsx")


@on_city
def test_guide_monitors_a_day_without_false_alarms(auditor: Auditor) -> None:
    watch, findings, acknowledge = page_section("Monitor continuously", guide="auditing.md")
    [port] = free_ports(1)
    nowhere = f"http://127.0.0.1:{port}"
    watch = watch.replace(":9464", ":0").replace("https://chat.example", nowhere) + " --once"
    assert auditor.rows(watch) == auditor.rows(findings) == []

    outage = f"{watch.replace('$CITY_SERVICES', nowhere)} --unavailable-minutes 0"
    [finding] = auditor.rows(outage, status=1)
    assert [each["id"] for each in auditor.rows(findings, status=1)] == [finding["id"]]
    auditor.run(acknowledge.replace("$FINDING", finding["id"]))
    assert auditor.rows(outage) == []


@on_city
def test_overview_shows_failing_service_until_it_recovers(city: City) -> None:
    """Regression: it said that nothing was stuck. This adds exchanges, so it runs late."""
    town = city.town
    source = town["housing"].folder / "tenancies.csv"
    with (
        open_console(town, PORTAL) as read_page,
        httpx2.Client(base_url=town.app, trust_env=False, timeout=60) as resident,
    ):

        def wait_for_status(status: str) -> None:
            wait_for(lambda: read_page("/console/overview"), lambda text: status in text)

        resident.post("/sign-in", data={"card": VISITOR}, follow_redirects=True)
        wait_for_status("No service is failing")
        moved = source.rename(source.with_suffix(".moved"))
        form = resident.post("/services/rent-allowance").headers["Location"]
        assert resident.get(form).status_code == 503
        wait_for_status("One service is failing Tenancies")
        moved.rename(source)
        wait_for(lambda: resident.get(form), lambda page: not page.is_error)
        wait_for_status("No service is failing")
        asyncio.run(city.day.declare_emergency(600))
        wait_for_status("2 emergency grants are in force")
        town["civil-affairs"].stop()
        wait_for_status("One node is unreachable Bureau of Civil Affairs")
    town["civil-affairs"].start()
    town.wait_ready(town["civil-affairs"], START_TIMEOUT_S)


# Visitors. This test revokes grants, so it is the last one that uses the city.


@on_city
def test_every_link_and_button_works_while_the_city_runs(city: City) -> None:
    town, crawler = city.town, city_tour.create_crawler(city.town)
    during, after = (
        SimulatedDay(town.app, DESK_PASSWORD, generate_people(100)[50:], town.steward)
        for _ in range(2)
    )
    city_tour.tour_portal(town, crawler)
    with ThreadPoolExecutor(1) as pool:
        day = pool.submit(asyncio.run, during.run(15, print))
        city_tour.tour_consoles(town, crawler)
        day.result()
    output: list[str] = []
    asyncio.run(after.run(1, output.append))

    assert crawler.faults == [] and city_tour.find_logged_errors(town) == []
    assert crawler.refused == {}
    assert city_tour.list_routes() - crawler.reached == set()
    assert output[-1].startswith("23:00") and after.latencies_s, "applications are still decided"


# The portal's rules and texts.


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
    texts |= {*APPLICATIONS.values(), *FIELD_TITLES.values()}
    for register in (*REGISTERS.values(), OFFERS):
        texts |= {register.title, *(meaning for _, meaning in register.fields.values())}
    texts |= {part.title for part in PARTS.values()}
    for service in SERVICES.values():
        texts |= {service.title, service.summary, *service.datasets.values()}
        texts |= {rule.description for rule in service.rules}
    for path in (APP / "templates").glob("*.html"):
        texts |= set(re.findall(r'_\("(.+?)"[,)]', path.read_text(encoding="utf-8")))
    texts |= set(re.findall(r'problem = "(.+?)"', (APP / "app.py").read_text(encoding="utf-8")))
    for path in APP.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match call:
                case ast.Call(func=ast.Name(id="_"), args=[ast.Constant(value=str(text))]):
                    texts.add(text)
    assert sorted(texts - CHINESE.keys()) == []
