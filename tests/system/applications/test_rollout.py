"""A hundred PostgreSQL tables and three hundred grants, from test to production and a renewal."""

import json
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path

import httpx2
import psycopg
import pytest
import yaml
from concordat_client import Client
from support.cluster import build_command
from support.databases import postgres
from support.dev_consortium import run_city
from support.write_load import wait_for

from node.gateway.drafting.config_editor import format_source
from node.web.tokens import TokenStore

TABLES = [f"t{number:02}" for number in range(100)]
PURPOSE = "dpv:RequestedServiceProvision"
SERVICES = {"heating allowance": "heating", "school meals": "benefits", "rent subsidy": "benefits"}
"""Each service's application. `heating` has one service, so it does not name its grant."""

PERSON = "100000001"
IDLE_CONNECTIONS_MAX = 3


def describe_table(name):
    types = {"id_number": "text", "amount": "integer", "remark": "text"}
    return {
        "name": name,
        "title": f"Register {name}",
        "fields": [{"name": field, "type": kind, "meaning": ""} for field, kind in types.items()],
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
        "classification": "personal",
        "sharing": "conditional",
    }


def describe_grant(table, service, application):
    return {
        "provider": "tax",
        "dataset": table,
        "fields": ["id_number", "amount"],
        "purpose": PURPOSE,
        "description": service,
        "legal_basis": "dpv:LegalObligation",
        "applications": [application],
        "valid_for_ms": 20 * 86_400_000,
    }


class City:
    """A development consortium in which `tax` provides the tables to `portal`."""

    def __init__(self, stack, directory, database_url):
        options = ("--department=tax", "--department=portal", "--number-pattern=[0-9]{9}")
        started = stack.enter_context(run_city(directory, *options))
        self.urls = started["urls"]
        self.stewards = {name: tokens["steward"] for name, tokens in started["tokens"].items()}
        self.tax, self.portal = (
            stack.enter_context(Client(self.urls[name], self.stewards[name]))
            for name in ("tax", "portal")
        )
        with (directory / "tax" / "node.toml").open("a") as file:
            for table in TABLES:
                source = {"kind": "sql", "dataset": table, "url": database_url, "table": table}
                file.write("\n" + format_source(table, source))
        headers = {"Authorization": f"Bearer {self.stewards['tax']}"}
        reload_url = f"{self.urls['tax']}/v1/sources/reload"
        httpx2.post(reload_url, headers=headers, trust_env=False, timeout=60).raise_for_status()
        tokens = TokenStore(directory / "portal" / "tokens.json")
        self.applications = {
            name: stack.enter_context(
                Client(
                    self.urls["portal"],
                    tokens.add(name=name, role="app", expires_at_ms=4_000_000_000_000),
                    genesis=directory / "portal" / "genesis.json",
                    retry_period_s=0,
                )
            )
            for name in set(SERVICES.values())
        }

    def run(self, department, *arguments, status=0):
        login = ("--url", self.urls[department], "--token", self.stewards[department])
        command = build_command("concordat", *map(str, arguments), *login, "--json")
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return json.loads(done.stdout)

    def approve_requests(self):
        def approve(grant):
            self.tax.decide(grant["grant_id"], "approve", version=1)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(approve, list(self.tax.list_grants(status="requested"))))

    def list_grants(self):
        return {each["grant_id"]: each for each in self.portal.list_grants(consumer="portal")}


def look_up(city, table):
    """The application, which knows no grant's ID. Return the grants that it has used."""
    used = []
    for service, application in SERVICES.items():
        name = {"description": service} if application == "benefits" else {}
        result = city.applications[application].exchange(
            f"tax/{table}",
            purpose=PURPOSE,
            case="A-1",
            query={"where": {"id_number": PERSON}},
            **name,
        )
        assert list(result) == [{"id_number": PERSON, "amount": TABLES.index(table)}]
        used.append(result.grant_id)
    return used


def run_application(city):
    with ThreadPoolExecutor(8) as pool:
        return dict(zip(TABLES, pool.map(lambda each: look_up(city, each), TABLES), strict=True))


@contextmanager
def keep_looking_up(city, expected):
    """Fail if any lookup during the block fails, or moves to another grant."""
    stop = threading.Event()

    def repeat():
        for table in cycle(TABLES[:3]):
            assert look_up(city, table) == expected[table]
            if stop.is_set():
                return

    with ThreadPoolExecutor(1) as pool:
        lookups = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        lookups.result()


@pytest.fixture
def database():
    with postgres() as url, psycopg.connect(url, autocommit=True) as connection:
        for number, table in enumerate(TABLES):
            connection.execute(
                f"CREATE TABLE {table} (id_number text PRIMARY KEY, amount integer, remark text);"
                f"INSERT INTO {table} VALUES ('{PERSON}', {number}, ''), ('100000002', 0, '')"
            )
        for login in ("test", "production"):
            connection.execute(f"CREATE ROLE {login} LOGIN IN ROLE pg_read_all_data")
        yield url, connection


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_files_take_an_application_to_production_and_through_a_renewal(database, tmp_path: Path):
    url, connection = database
    datasets, requests = tmp_path / "datasets.yaml", tmp_path / "grants"
    datasets.write_text(yaml.safe_dump_all(map(describe_table, TABLES)))
    requests.mkdir()
    for service, application in SERVICES.items():
        bodies = [describe_grant(table, service, application) for table in TABLES]
        (requests / f"{service}.json").write_text(json.dumps(bodies))

    with ExitStack() as stack:
        for stage in ("test", "production"):
            city = City(stack, tmp_path / stage, url.replace("//postgres@", f"//{stage}@"))
            city.run("tax", "apply", datasets)
            city.run("portal", "apply", requests)
            city.approve_requests()
            before, used = city.list_grants(), run_application(city)
            assert len(before) == 300
            for table, grant_ids in used.items():
                names = [(before[x]["dataset"], before[x]["description"]) for x in grant_ids]
                assert names == [(table, service) for service in SERVICES]
        city.run("tax", "apply", datasets, "--dry-run")

        with keep_looking_up(city, used):
            second = describe_grant(TABLES[0], "moving house", "benefits")
            (requests / "moving.json").write_text(json.dumps(second))
            city.run("portal", "apply", requests, "--dry-run", status=1)
            city.run("portal", "apply", requests)
            city.approve_requests()
            flood = describe_grant(TABLES[1], "evacuation", "heating") | {
                "applications": ["benefits", "heating"],
                "valid_for_ms": 86_400_000,
                "limits": {"exchanges_max": 10},
            }
            emergency = city.portal.declare_emergency(flood, situation="the river floods")
            city.tax.confirm_emergency(emergency.record_id)

            widened = used[TABLES[2]][0]
            city.run("portal", "grant", "amend", widened, "--add-field", "remark", "--days", "365")
            city.run("portal", "grant", "renew", "--all", "--days", "365", "--yes")
            pending = city.run("tax", "grant", "list", "--awaiting", "me")
            changes = Counter(each["pending"]["change"] for each in pending if each["pending"])
            assert changes == {"renewal": 300, "wider": 1}
            city.run("tax", "grant", "approve-renewals", "--yes")

        after = city.list_grants()
        assert [name for name, grant in after.items() if grant["pending"]] == [widened]
        assert after[widened]["fields"] == before[widened]["fields"]
        renewed = {x for x in before if after[x]["valid_until_ms"] > before[x]["valid_until_ms"]}
        assert renewed == before.keys() - {widened}
        assert all(look_up(city, table) == used[table] for table in TABLES[:10])
        assert all(after[grant_id]["allows_exchange"] for grant_id in before)

        # The node resends a lookup that is under way when its grant is renewed. The ledger has
        # the first attempt as a denial, and no other.
        attempts = city.portal.list_exchanges("A-1", reason="checking the renewal")
        resent = [(x["grant_id"], x["failure"]["code"]) for x in attempts if x["failure"]]
        in_use = [(x, "version-mismatch") for table in TABLES[:3] for x in used[table]]
        assert Counter(resent) <= Counter(in_use)

        def list_denied():
            return {
                x: grant["denied"] for x, grant in city.list_grants().items() if grant["denied"]
            }

        wait_for(lambda: list_denied() == {x: 1 for x, _ in resent}, "exactly these denials")

        def is_idle():
            query = "SELECT usename FROM pg_stat_activity WHERE usename IN ('test', 'production')"
            counts = Counter(connection.execute(query).fetchall())
            return max(counts.values(), default=0) <= IDLE_CONNECTIONS_MAX

        wait_for(is_idle, "the idle nodes to close their connections")
