"""Simulates a short day in the example city and audits the resulting ledger."""

import ast
import asyncio
import json
import re
import shutil
import tempfile
import time
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx2
import networkx as nx
import pytest
from city.i18n import CHINESE
from city.journeys import HOTEL, HOTEL_SERVICE, OPERATORS, PARTS
from city.services import DEPARTMENTS, FIELDS, SERVICES, Facts
from city.town import incident
from city.town.bootstrap import DESK_PASSWORD, START_TIMEOUT_S, VISITOR, Town, run_command
from city.town.members import (
    APPLICATIONS,
    FIELD_TITLES,
    NODES,
    OFFERS,
    PORTAL,
    REGISTERS,
)
from city.town.registers import days_ago, generate_people
from city.town.simulation import SimulatedDay
from support.paths import PROJECT
from support.ports import free_ports
from support.runbook_commands import code_blocks, page_line, page_section

from common.statistics.metrics import Totals
from system.example_city import city_tour
from system.example_city.audited_city import (
    HEALTH_LAW,
    HOUSING_LOOKUPS,
    RESIDENTS,
    AuditedCity,
    Auditor,
    live_one_day,
)
from system.example_city.city_figures import (
    count_requests,
    open_console,
    read_portal_statistics,
    read_totals,
    wait_for,
)
from system.example_city.investigation import (
    Investigation,
    investigate,
    list_documented_words,
    list_words,
    log_in,
)

APP = PROJECT / "examples" / "city"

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
def city() -> Iterator[AuditedCity]:
    folder = Path(tempfile.mkdtemp(prefix="city-test-"))  # the PostgreSQL user needs access
    town = Town(folder, 12)
    try:
        yield live_one_day(town, 60)
    finally:
        town.close()
        shutil.rmtree(folder)


@pytest.fixture(scope="module")
def auditor(city: AuditedCity, tmp_path_factory: pytest.TempPathFactory) -> Auditor:
    """An auditor who has created her mirror."""
    auditor = Auditor(city, tmp_path_factory.mktemp("routine") / "auditor")
    log_in(auditor)
    sync, _ = page_section("Create the mirror", guide="auditing.md")
    assert "Verified up to block" in auditor.run(sync)
    return auditor


@pytest.fixture(scope="module")
def investigation(city: AuditedCity, tmp_path_factory: pytest.TempPathFactory) -> Investigation:
    return investigate(city, tmp_path_factory.mktemp("investigation"))


def on_city(test: Callable[..., None]) -> Any:
    """Mark a test that may be the one that starts the city."""
    return pytest.mark.slow(pytest.mark.timeout(1200)(test))


def run_audit_query(city: AuditedCity, query: str) -> list[dict[str, Any]]:
    """Run an audit query on the ledger as it was at the end of the day."""
    mirror = f"--mirror={city.evening_mirror}"
    result = run_command("concordat", "audit", "sql", query, mirror, "--format=json")
    found: list[dict[str, Any]] = json.loads(result)["rows"]
    return found


@on_city
def test_auditor_reproduces_usage_counts_from_ledger_alone(city: AuditedCity) -> None:
    day, shown = city.day, city.console_exchanges
    served, reads = day.served, city.count_reads
    assert day.failures == {}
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
    assert found.pop(("housing", "tax-office/incomes")) == HOUSING_LOOKUPS
    assert found.pop(("tax-office", "transport/vehicles")) == 1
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
def test_portal_statistics_match_what_the_residents_did(city: AuditedCity) -> None:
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
def test_key_figures_match_what_the_city_did(city: AuditedCity, auditor: Auditor) -> None:
    town, day = city.town, city.day
    served = count_requests(city)
    health_code = f"{PORTAL}/health-code"

    def is_complete(totals: dict[str, Totals]) -> bool:
        """Return whether all requests are counted, except those of My data."""
        named = {name: each for name, each in totals.items() if not name.endswith("/")}
        codes = named.pop(health_code, Totals())
        counts = {name: each.served for name, each in named.items() if each.served}
        return counts == served and codes.served >= 2 * day.served["code"]

    with open_console(town, PORTAL) as read_page:
        wait_for(lambda: read_page("/console/overview"), lambda text: "Requests served" in text)
        totals = wait_for(lambda: read_totals(town), is_complete)
        page = f"/console/overview/applications/{PORTAL}/rent-allowance?period=week"
        shown, rents = read_page(page), 3 * city.count_reads("rent-allowance")
        assert f"Requests served {rents} " in shown and "reported by providers 0 " in shown
    assert totals[health_code].served <= 2 * (day.served["code"] + day.served["no code"])

    recomputed = {
        f"{row['consumer']}/{row['application']}": row["served"]
        for row in auditor.rows("concordat audit query totals")
    }
    assert {name: recomputed[name] for name in served} == served


# The investigation in the auditor's guide, compared with what `incident` did.


@on_city
def test_guide_creates_a_token_for_an_auditor(city: AuditedCity) -> None:
    command = page_line("concordat-node token add", guide="auditing.md")
    config = city.town["health"].folder / "node.toml"
    assert "cct_" in run_command(*command.split(), f"--config={config}")


@on_city
def test_investigation_finds_the_denied_searches(investigation: Investigation) -> None:
    outputs, searches = investigation.outputs, len(incident.SEARCH_THRESHOLDS)
    finding = " ".join(outputs["findings"].split())
    assert f"incomes, tax-office states {searches} of {searches + HOUSING_LOOKUPS}." in finding
    assert "departments: housing" in finding and "1 open" in finding
    denials = investigation.auditor.rows(
        'concordat audit sql "SELECT code, sum(count)::INTEGER AS requests FROM outcomes '
        "WHERE kind = 'denial' AND starts_with(grant_id, '$GRANT') GROUP BY code\""
    )
    assert denials == [{"code": "mode-not-granted", "requests": searches}]


@on_city
def test_guide_draws_the_documented_graph(auditor: Auditor) -> None:
    def list_rows(path: Path) -> set[str]:
        picture = path.read_text(encoding="utf-8")
        assert f"incomes to housing: 1 grants, 1 in force, {HOUSING_LOOKUPS} exchanges" in picture
        return set(re.findall(r"<title>(\S+) to ", picture))

    draw, *_ = page_section("Follow data through the sharing graph", guide="routine-audits.md")
    auditor.run(draw)
    drawn = list_rows(auditor.directory / "sharing.svg")
    assert drawn == list_rows(APP.parents[1] / "docs" / "images" / "sharing-graph.svg")
    assert not any(row.endswith("/access-log") for row in drawn)


@on_city
def test_investigation_identifies_the_official_and_the_victims(
    investigation: Investigation,
) -> None:
    outputs = investigation.outputs
    lookups = [row for row in outputs["accesses"].split("-[ ") if "exchange_id" in row]
    consumers = [re.findall(r"consumer +(\S+)", row) for row in lookups]
    assert consumers == [["housing"], ["tax-office"], ["housing"]]
    people = {incident.APPLICANT, *incident.VICTIMS}
    recount = rf"housing\W+{HOUSING_LOOKUPS}\W+{HOUSING_LOOKUPS}\W+{len(people)}\W+no limit"
    assert re.search(recount, outputs["provider"]) and "0 violations" in outputs["provider"]
    assert f'housing states that the case is "{incident.CASE}".' in outputs["consumer"]
    assert f'an application named the official "{incident.OFFICIAL}".' in outputs["consumer"]
    assert VISITOR in outputs["consumer"]
    assert set(re.findall(r"SYN-\d+", outputs["official"])) == people
    assert outputs["official"].count("│ mode-not-granted") == len(incident.SEARCH_THRESHOLDS)


@on_city
def test_investigation_leaves_its_reasons_on_the_ledger(
    investigation: Investigation,
) -> None:
    auditor = investigation.auditor
    assert auditor.rows("concordat audit findings") == []
    events = auditor.rows("concordat audit sql 'SELECT * FROM admin_events'")
    logged = {(row["department"], row["act"], row["reason"]) for row in events}
    assert ("housing", "exchanges-shown", "complaint 7") in logged
    assert ("tax-office", "queries-shown", "yearly audit") in logged


@on_city
def test_investigation_ends_with_evidence_that_a_third_party_can_check(
    investigation: Investigation,
) -> None:
    auditor, outputs = investigation.auditor, investigation.outputs
    assert f"exchange {auditor.variables['EXCHANGE']}" in outputs["bundle"]
    assert f": {HOUSING_LOOKUPS} receipts in " in outputs["receipts"]
    for step in ("consumer", "bundle", "receipts"):
        assert re.search(r"anchor +height", outputs[step]) and "discarded" not in outputs[step]
    assert "forged.json proves nothing" in outputs["forgery"]
    for name in ("bundle.json", "receipts.json"):
        public = (auditor.directory / name).read_text(encoding="utf-8")
        assert not any(secret in public for secret in (VISITOR, incident.OFFICIAL, incident.CASE))


@on_city
@pytest.mark.parametrize(
    ("heading", "steps"),
    [
        ("Find out who asked", ("consumer",)),
        ("Settle a dispute", ("dispute",)),
        ("Look for anomalies", ("official", "findings")),
        ("Get evidence for one exchange", ("bundle", "receipts", "forgery")),
    ],
)
def test_investigation_prints_the_documented_output(
    investigation: Investigation, heading: str, steps: tuple[str, ...]
) -> None:
    printed = list_words("".join(investigation.outputs[step] for step in steps))
    documented = list_documented_words(heading)
    assert documented and documented - printed - set(NODES) == set()  # any nodes may have signed


# The questions of the guide to routine audits.


@on_city
def test_guide_lists_readers_with_their_laws(
    city: AuditedCity, auditor: Auditor, monkeypatch: pytest.MonkeyPatch
) -> None:
    [readers] = page_section(
        "Who read a register last month, and under which law?", guide="routine-audits.md"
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
def test_guide_lists_accesses_to_one_person(city: AuditedCity, auditor: Auditor) -> None:
    sync, subject = page_section("List the accesses to one person", guide="auditing.md")
    done = auditor.list_accesses(sync, f"{subject} --format json")
    result = json.loads(done.stdout)
    assert done.exit_code == (0 if result["has_all_lookups"] else 4), done.output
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
def test_guide_finds_unused_and_over_broad_grants(city: AuditedCity, auditor: Auditor) -> None:
    [unused] = page_section("Which grants are unused?", guide="routine-audits.md")
    idle = {operator for operator in OPERATORS if not city.day.served[operator]}
    assert [
        row["grant_id"]
        for row in auditor.rows(unused)
        if not idle & {row["consumer"], row["dataset"].partition("/")[0]}
        and row["purpose"] != "Leisure pass"  # no simulated resident applies for it
        and (row["purpose"] != "Student travel card" or city.day.served["student-card"])
    ] == [city.grants["unused"]]

    openings, over_broad = page_section("Which grants are too broad?", guide="routine-audits.md")
    auditor.run(openings)
    [row] = auditor.rows(over_broad)
    assert (row["grant_id"], row["unrequested_fields"]) == (city.grants["too wide"], "address,born")


@on_city
def test_guide_finds_no_access_after_a_revocation(city: AuditedCity, auditor: Auditor) -> None:
    [command] = page_section("Was anything accessed after a revocation?", guide="routine-audits.md")
    found = {
        row["grant_id"]: (row["event"], row["receipts_after"]) for row in auditor.rows(command)
    }
    expired = dict.fromkeys(city.day.emergencies.values(), ("expired", 0))
    assert found == expired | {city.grants["revoked"]: ("revoked", 0)}


@on_city
def test_guide_names_who_approved_a_grant(auditor: Auditor) -> None:
    [command] = page_section("Who approved this grant?", guide="routine-audits.md")
    [row] = [row for row in auditor.rows(command) if row["decision"] == "approved"]
    assert (row["department"], row["legal_reference"]) == ("civil-affairs", HEALTH_LAW)
    assert row["official"] and not row["policy"]


@on_city
def test_guide_lists_each_period_with_its_latest_index(auditor: Auditor) -> None:
    [command] = page_section(
        "Is a usage index missing, unconfirmed or disputed?", guide="routine-audits.md"
    )
    rows = auditor.rows(command)
    assert "civil-affairs" in {row["provider"] for row in rows}
    assert len({(row["provider"], row["start_ms"]) for row in rows}) == len(rows)
    assert not any(row["differing"] for row in rows)


@on_city
def test_guide_compares_all_nodes(auditor: Auditor) -> None:
    _, command = page_section("Create the mirror", guide="auditing.md")
    result = auditor.json(command)
    assert result["relation"] in ("same", "prefix") and result["evidence"] is None
    assert len({pair[side] for pair in result["pairs"] for side in ("one", "other")}) == 3


@on_city
def test_guide_proves_one_exchange(city: AuditedCity, auditor: Auditor) -> None:
    check = "concordat audit check bundle.json --ledger audit-mirror"
    prove, *_ = page_section("Get evidence for one exchange", guide="auditing.md")
    auditor.run(prove.replace("$EXCHANGE", city.exchange_id))
    text = " ".join(auditor.run(check).split())
    assert re.search(rf"civil-affairs released data from .*{RESIDENTS} to health", text)
    assert city.exchange_id in text and city.grants["too wide"] in text and HEALTH_LAW in text
    assert "health acknowledged the exchange" in text and city.person not in text


@on_city
def test_guide_follows_data_through_the_sharing_graph(city: AuditedCity, auditor: Auditor) -> None:
    heading = "Follow data through the sharing graph"
    draw, reach, leak = page_section(
        "Follow data through the sharing graph", guide="routine-audits.md"
    )
    served = city.day.served
    readers = {row["department"]: row["exchanges"] for row in auditor.rows(reach)}
    assert readers == {PORTAL: 0, "tea-shop": served["tea-shop"]}

    exposed = {row["dataset"]: row["fields"] for row in auditor.rows(leak)}
    assert exposed.pop("south-gate/offers")
    received = {f"{PORTAL}/journeys": "day, journey, nights, plate"}
    assert exposed == (received if served["south-gate"] else {})
    assert (
        received[f"{PORTAL}/journeys"] in code_blocks(heading, "text", guide="routine-audits.md")[0]
    )

    auditor.run(draw.replace(".svg", ".graphml"))
    graph = nx.read_graphml(auditor.directory / "sharing.graphml")
    assert set(graph.successors("tax-office/incomes")) == {PORTAL, "housing"}


@on_city
def test_guide_checks_the_mirror_against_a_published_checkpoint(
    city: AuditedCity, auditor: Auditor
) -> None:
    download, compare = page_section(
        "Check a ledger against a witnessed checkpoint", guide="witnesses.md"
    )
    health = city.town["health"]
    auditor.variables |= {"NODE": health.url, "TOKEN": health.tokens["auditor"]}
    auditor.run_in_shell(download)
    auditor.run("concordat audit sync --token @health.token")
    assert auditor.json(compare)["relation"] in ("same", "prefix")


@on_city
def test_guide_writes_a_report(investigation: Investigation) -> None:
    auditor = investigation.auditor
    page = (auditor.directory / "report.html").read_text(encoding="utf-8")
    for text in ("Housing Act §12", HEALTH_LAW, "An infection is spreading", "within a day"):
        assert text in page
    assert auditor.variables["FINDING"] in page and incident.OFFICIAL not in page
    assert "SYN-" not in page and zipfile.is_zipfile(auditor.directory / "report.xlsx")


@on_city
def test_guide_monitors_a_day_without_false_alarms(auditor: Auditor) -> None:
    watch, findings, acknowledge = page_section("Monitor continuously", guide="routine-audits.md")
    [port] = free_ports(1)
    nowhere = f"http://127.0.0.1:{port}"
    watch = watch.replace(":9464", ":0").replace("https://chat.example", nowhere) + " --once"
    [alert] = auditor.rows(watch, status=1)
    assert (alert["kind"], alert["departments"]) == ("alert-denials", ["housing"]), "the incident"
    auditor.run(acknowledge.replace("$FINDING", alert["id"]))
    assert auditor.rows(watch) == auditor.rows(findings) == []

    outage = f"{watch.replace('$CITY_SERVICES', nowhere)} --unavailable-minutes 0"
    [finding] = auditor.rows(outage, status=1)
    assert [each["id"] for each in auditor.rows(findings, status=1)] == [finding["id"]]
    auditor.run(acknowledge.replace("$FINDING", finding["id"]))
    assert auditor.rows(outage) == []


@on_city
def test_overview_shows_failing_service_until_it_recovers(city: AuditedCity) -> None:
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
def test_every_link_and_button_works_while_the_city_runs(city: AuditedCity) -> None:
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
    for path in APP.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match call:
                case ast.Call(func=ast.Name(id="_"), args=[ast.Constant(value=str(text))]):
                    texts.add(text)
    assert sorted(texts - CHINESE.keys()) == []
