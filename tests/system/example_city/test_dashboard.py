"""Runs the dashboard's queries and the alert rules in a Prometheus that scrapes the example city.

Grafana itself is not run, so nothing here shows that it renders the panels.
"""

import json
import math
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx2
import pytest
from city.town.bootstrap import VISITOR, Town
from city.town.members import DEPARTMENTS_MIN, NODES
from concordat_client import Client, ConcordatError
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_tool
from support.town import run_town
from support.write_load import wait_for

from node.web.health.checks import BACKUP_FILE

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

MONITORING = PROJECT / "docker" / "monitoring"
PANELS = {
    panel["title"]: panel["targets"][0]["expr"]
    for panel in json.loads((MONITORING / "dashboard.json").read_text("utf-8"))["panels"]
}

Query = Callable[[str], list[dict[str, Any]]]


@pytest.fixture
def town() -> Iterator[Town]:
    needs_tool("prometheus")
    with run_town(DEPARTMENTS_MIN) as running:
        (running["civil-affairs"].folder / "spool" / BACKUP_FILE).write_text("1")
        yield running


@pytest.fixture
def query(town: Town, tmp_path: Path) -> Iterator[Query]:
    """Start Prometheus, and yield a function that returns a query's samples, except NaN."""
    jobs = [
        {
            "job_name": name,
            "metrics_path": "/v1/metrics",
            "authorization": {"credentials": town[name].tokens["operator"]},
            "static_configs": [
                {"targets": [f"127.0.0.1:{town[name].http_port}"], "labels": {"job": "concordat"}}
            ],
        }
        for name in NODES
    ]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(MONITORING / "alerts.yml")],
        "scrape_configs": jobs,
    }
    (tmp_path / "config.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def run_query(expression: str) -> list[dict[str, Any]]:
        params = {"query": expression.replace("$instance", ".*").replace("$__rate_interval", "5m")}
        try:
            response = httpx2.get(f"http://{address}/api/v1/query", params=params, trust_env=False)
            samples = response.raise_for_status().json()["data"]["result"]
        except httpx2.HTTPError:  # it is still starting
            return []
        return [each for each in samples if not math.isnan(float(each["value"][1]))]

    command = ["prometheus", "--config.file=config.yml", "--storage.tsdb.path=data"]
    with subprocess.Popen([*command, f"--web.listen-address={address}"], cwd=tmp_path) as process:
        try:
            yield run_query
        finally:
            process.terminate()


def test_panels_get_data_and_show_a_dead_provider(town: Town, query: Query) -> None:
    housing = town["housing"]
    empty_panels = set(PANELS)
    with Client(housing.url, housing.tokens["social-housing"], retry_period_s=0) as client:
        [grant] = client.list_grants()

        def look_up_and_query(expression: str) -> list[dict[str, Any]]:
            with suppress(ConcordatError):
                where = {"id_number": VISITOR}
                client.exchange(grant["grant_id"], case="W-1", query={"where": where})
            empty_panels.difference_update([name for name in empty_panels if query(PANELS[name])])
            return query(expression)

        success_rate = PANELS["Success rate by provider"]
        wait_for(lambda: look_up_and_query(f"({success_rate}) == 1"), "a success rate of 100%")
        wait_for(lambda: look_up_and_query(PANELS["Source read latency, p99"]), "the provider")
        wait_for(lambda: query(PANELS["Age of the last backup"]), "the backup")
        town["health"].kill()  # it hosts the Tax Office
        alert = 'ALERTS{alertname="ConcordatProviderFailing", provider="tax-office"}'
        # Pending is enough here: `test_metrics_monitoring.py` shows that it then fires.
        wait_for(lambda: look_up_and_query(alert), "the alert")

    [rate] = query(success_rate)
    assert rate["metric"] == {"provider": "tax-office"} and float(rate["value"][1]) < 0.95
    assert empty_panels == {"Ejected nodes of providers"}, "a provider's last node is not ejected"
