"""Consistency of the metrics, alert rules and dashboard, checked with `promtool`."""

import asyncio
import json
import re
import subprocess
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node
from support.paths import PROJECT
from support.requirements import needs_tool

from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers.tls import create_certificate
from node.web.health.checks import BACKUP_FILE
from node.web.http.metrics import render_metrics

MONITORING = PROJECT / "docker" / "monitoring"
NAME = re.compile(r"\b(?:concordat|process)_\w+")

REQUESTS = 'concordat_consumer_requests_total{provider="health",outcome="%s"}'
LATENCY = 'concordat_consumer_request_seconds_bucket{provider="health",le="%s"}'

FIRING = {
    "ConcordatDown": ('up{job="concordat"}', "0"),
    "ConcordatNotReady": ("concordat_ready", "0"),
    "ConcordatRecordsRefused": ('concordat_check_state{check="ledger"}', "2"),
    "ConcordatCheckFailed": ('concordat_check_state{check="keys"}', "2"),
    "ConcordatSigningUnavailable": ('concordat_check_state{check="hsm"}', "2"),
    "ConcordatClockUnconfirmed": ("concordat_clock_unconfirmed", "1"),
    "ConcordatClockSkew": ("concordat_clock_skew_seconds", "-5"),
    "ConcordatDiskTooSlow": ('concordat_check_state{check="disk-latency"}', "2"),
    "ConcordatDiskSlow": ('concordat_check_state{check="disk-latency"}', "1"),
    "ConcordatPeerDiskSlow": ('concordat_check_state{check="peer-disks"}', "1"),
    "ConcordatFrequentElections": ("concordat_leader_changes_total", "0+10"),
    "ConcordatSourceDown": ('concordat_source_up{dataset="flats"}', "0"),
    "ConcordatSourceOverloaded": ('concordat_source_shed_total{dataset="flats"}', "0+10"),
    "ConcordatNodeOverloaded": ("concordat_exchanges_shed_total", "0+10"),
    "ConcordatProviderFailing": (REQUESTS % "failed", "0+10"),
    "ConcordatProviderSlow": (LATENCY % "1", "0+50"),
    "ConcordatProviderNodeEjected": ('concordat_provider_node_ejected{provider="health"}', "1"),
    "ConcordatDepartmentUnreachable": ('concordat_peers_connected{department="health"}', "0"),
    "ConcordatDiskFillingUp": ('concordat_disk_free_bytes{directory="data"}', "9000000-5000"),
    "ConcordatTokenExpires": ('concordat_token_expires_timestamp_seconds{token="a"}', "200000"),
    "ConcordatCertificateExpires": ("concordat_certificate_expires_timestamp_seconds", "200000"),
    "ConcordatBackupOld": ('concordat_check_state{check="backup"}', "1"),
    "ConcordatUsageIndexLate": ('concordat_usage_index_delay_seconds{department="a"}', "90000"),
    "ConcordatRecountLate": ('concordat_recount_delay_seconds{department="a"}', "90000"),
    "ConcordatDestructionLate": ('concordat_destruction_delay_seconds{department="a"}', "90000"),
    "ConcordatOutdated": ('concordat_check_state{check="version"}', "1"),
    "ConcordatAlarm": ('concordat_check_state{check="alarm"}', "1"),
    "ConcordatSlow": ('concordat_certification_seconds_bucket{le="+Inf"}', "0+60"),
}
"""For each alert, a series that triggers it and its value, with the change per five minutes."""

QUICK = 'concordat_certification_seconds_bucket{le="0.5"}'
SLOW = 'concordat_certification_seconds_bucket{le="10"}'

QUIET = {
    'up{job="concordat"}': "1",
    "concordat_ready": "1",
    'concordat_check_state{check="keys"}': "1",
    'concordat_check_state{check="backup"}': "0",
    "concordat_clock_skew_seconds": "0",
    'concordat_check_state{check="disk-latency"}': "0",
    'concordat_check_state{check="elections"}': "0",
    "concordat_leader_changes_total": "0+1",
    'concordat_source_up{dataset="flats"}': "1",
    "concordat_exchanges_shed_total": "10",
    'concordat_source_shed_total{dataset="flats"}': "10",
    'concordat_peers_connected{department="health"}': "1",
    'concordat_disk_free_bytes{directory="data"}': "9000000",
    'concordat_token_expires_timestamp_seconds{token="a"}': "2000000",
    "concordat_delay_limit_seconds": "86460",
    'concordat_usage_index_delay_seconds{department="a"}': "80000",
    'concordat_usage_index_delay_seconds{department="hosted"}': "0",
    'concordat_recount_delay_seconds{department="a"}': "80000",
    'concordat_recount_delay_seconds{department="hosted"}': "0",
    'concordat_destruction_delay_seconds{department="a"}': "80000",
    'concordat_destruction_delay_seconds{department="hosted"}': "0",
    REQUESTS % "served": "0+100",
    REQUESTS % "denied": "0+500",
    REQUESTS % "failed": "0+2",
    LATENCY % "1": "0+99",
    LATENCY % "10": "0+100",
    LATENCY % "+Inf": "0+100",
    QUICK: "0+60",
    'concordat_certification_seconds_bucket{le="+Inf"}': "0+60",
}


def promtool(*arguments: str, text: str = "") -> None:
    """Run `promtool` and assert that it succeeds."""
    needs_tool("promtool")
    done = subprocess.run(
        ["promtool", *arguments], input=text, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@cache
def metrics() -> str:
    """Return the metrics of a node that has a certificate and a backup."""

    async def read(folder: Path) -> str:
        for path, content in zip(
            (folder / "apps.pem", folder / "apps.key"), create_certificate(bytes(32)), strict=True
        ):
            path.write_bytes(content)
        text = (folder / "node.toml").read_text()
        tls = '[http]\ntls_certificate = "apps.pem"\ntls_key = "apps.key"'
        (folder / "node.toml").write_text(text.replace("[http]", tls))
        (folder / "spool").mkdir()
        (folder / "spool" / BACKUP_FILE).write_text("1")
        async with run_node(load_config(folder / "node.toml")) as department:
            while department.health.local_stats.backup_ms is None:
                await asyncio.sleep(0.01)
            return render_metrics(department).decode()

    with TemporaryDirectory() as folder:
        return event_loop.run(read(bootstrap_single_node(Path(folder) / "node")))


def dashboard_queries() -> list[str]:
    """Return the dashboard's queries with their variables substituted."""
    panels = json.loads((MONITORING / "dashboard.json").read_text("utf-8"))["panels"]
    found = [target["expr"] for panel in panels for target in panel["targets"]]
    return [each.replace("$instance", ".*").replace("$__rate_interval", "5m") for each in found]


def test_metric_names_follow_prometheus_conventions() -> None:
    promtool("check", "metrics", text=metrics())


def test_alerts_and_dashboard_use_only_existing_metrics() -> None:
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)$", metrics(), re.M))
    known = {name for name, kind in kinds.items() if kind != "histogram"}
    for name, kind in kinds.items():
        if kind == "histogram":
            known |= {f"{name}_{part}" for part in ("bucket", "count", "sum")}
    asked = NAME.findall(
        (MONITORING / "alerts.yml").read_text("utf-8") + "\n".join(dashboard_queries())
    )
    assert len(set(asked)) > 20 and set(asked) <= known


def test_prometheus_accepts_config_and_alert_rules(tmp_path: Path) -> None:
    for path in MONITORING.glob("*.yml"):
        (tmp_path / path.name).write_bytes(path.read_bytes())
    (tmp_path / "concordat.token").write_text("cct_x")
    promtool("check", "config", str(tmp_path / "prometheus.yml"))


def test_prometheus_accepts_every_dashboard_query(tmp_path: Path) -> None:
    rules = [{"record": f"asked:{at}", "expr": each} for at, each in enumerate(dashboard_queries())]
    (tmp_path / "asked.yml").write_text(json.dumps({"groups": [{"name": "a", "rules": rules}]}))
    promtool("check", "rules", str(tmp_path / "asked.yml"))


def alert_test_case(alert: str) -> dict[str, Any]:
    """Build a `promtool` test in which `alert` (if any) fires and no other is even pending."""
    hours = 25 if alert in ("", "ConcordatOutdated") else 2  # the others fire within an hour
    steps = 12 * hours
    present = dict(QUIET)
    if alert:
        series, value = FIRING[alert]
        present[series] = value
    if alert == "ConcordatSlow":
        present[SLOW] = present.pop(QUICK)
    series = [
        {
            "series": name,
            "values": f"{value if re.search('[0-9][+-]', value) else value + '+0'}x{steps}",
        }
        for name, value in present.items()
    ]
    labels = f'{{alertname="{alert}", alertstate="firing"}}'
    query = {
        "expr": "count by (alertname, alertstate) (ALERTS)",
        "eval_time": f"{hours}h",
        "exp_samples": [{"labels": labels, "value": 1}] if alert else [],
    }
    return {"name": alert, "interval": "5m", "input_series": series, "promql_expr_test": [query]}


@pytest.mark.slow
def test_each_cause_fires_only_its_alert(tmp_path: Path) -> None:
    content = {
        "rule_files": [str(MONITORING / "alerts.yml")],
        "evaluation_interval": "5m",
        "tests": [alert_test_case(alert) for alert in ("", *FIRING)],
    }
    (tmp_path / "test.yml").write_text(json.dumps(content))
    promtool("test", "rules", str(tmp_path / "test.yml"))


def test_every_alert_has_test_case() -> None:
    text = (MONITORING / "alerts.yml").read_text("utf-8")
    assert re.findall(r"- alert: (\w+)", text) == list(FIRING)
