"""Exchanges during which a node is killed or partitioned from the majority.

Five nodes run on loopback. A node kills itself at a fixed crash point (`crash_points.py`), so the
timing is reproducible. After it restarts, the ledger must record the outcome of the exchange
exactly once.
"""

import json
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster
from support.mirrors import create_mirror
from support.write_load import wait_for

from audit.mirror import Mirror
from audit.monitor import list_findings
from ledger.genesis import Setting

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

PROVIDER, CONSUMER = "housing", "tourism"
PURPOSE, LEGAL_BASIS = "dpv:ResearchAndDevelopment", "dpv:LegalObligation"
ROWS, ROW_BYTES = 200, 8_192
FIELDS = [{"name": "number", "type": "text", "meaning": "which"}]
OFFERS = {"flats": "internal"}
WINDOW_MS = 8_000
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Five nodes, one of which provides a dataset of a few MiB."""
    made = Cluster(tmp_path_factory.mktemp("exchanges"))
    try:
        bootstrap_cluster(made, [Setting("release-window-ms", WINDOW_MS)])
        source = made[PROVIDER].folder / "source.db"
        with closing(sqlite3.connect(source)) as database, database:
            database.execute("CREATE TABLE numbers (number)")
            database.executemany(
                "INSERT INTO numbers VALUES (?)",
                [(f"{number}".zfill(ROW_BYTES),) for number in range(ROWS)],
            )
        for name in OFFERS:
            url = "sqlite:///source.db"
            made.add_source(
                PROVIDER, {"kind": "sql", "dataset": name, "url": url, "table": "numbers"}
            )
        made.start()
        for name, classification in OFFERS.items():
            offer = {"name": name, "title": name, "fields": FIELDS, "sharing": "conditional"}
            offer |= {"subject_field": "number", "subject_kinds": {"number": "local"}}
            made[PROVIDER].client("steward").post(
                "/v1/datasets", offer | {"classification": classification}
            )
        yield made
    finally:
        made.close()


def create_grant(cluster: Cluster, dataset: str) -> str:
    """Create a grant and wait until the consumer's node sees it approved."""
    now_ms = time.time_ns() // 1_000_000
    wanted = {
        "provider": PROVIDER,
        "dataset": dataset,
        "fields": ["number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": LEGAL_BASIS,
        "applications": ["demo-app"],
        "modes": ["export", "lookup", "search"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    grant_id = str(cluster[CONSUMER].client("steward").post("/v1/grants", wanted)["record_id"])
    cluster[PROVIDER].client("steward").post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for_grant(cluster[CONSUMER], grant_id, allows_exchange=True)
    return grant_id


def wait_until_certified(department: Department) -> None:
    """Wait for the certificate of a node's latest block, because a mirror has no others."""
    client = department.client("steward")
    client.get("/v1/datasets?consistent=true")  # the status may trail the state that was just read
    height = client.get("/v1/status")["height"]
    wait_for(lambda: client.get("/v1/status")["certified_height"] >= height, "a certificate")


def wait_for_grant(department: Department, grant_id: str, **wanted: Any) -> dict[str, Any]:
    """Wait until the grant has the given field values at a node, certified, and return it."""
    deadline = time.monotonic() + 40
    while time.monotonic() < deadline:
        found: dict[str, Any] = department.client("steward").get(f"/v1/grants/{grant_id}")
        if all(found[name] == value for name, value in wanted.items()):
            wait_until_certified(department)
            return found
        threading.Event().wait(0.05)
    raise AssertionError(f"{found} is not {wanted}")


def request_exchange(department: Department, grant_id: str, *, timeout_ms: int) -> httpx2.Response:
    """Request all rows as an application."""
    body = {"grant_id": grant_id, "purpose": PURPOSE, "case": "a case", "query": {"all": True}}
    return httpx2.post(
        f"{department.url}/v1/exchanges",
        params={"timeout_ms": timeout_ms},
        json=body,
        headers={"Authorization": f"Bearer {department.tokens['app']}"},
        timeout=60,
        trust_env=False,
        verify=False,
    )


def read_rows(department: Department, grant_id: str) -> int:
    """Return the rows from all pages of an exchange."""
    answer = request_exchange(department, grant_id, timeout_ms=20_000)
    assert answer.status_code == 200, answer.text
    page = answer.json()
    rows = len(page["rows"])
    while page["next"] is not None:
        path = f"/v1/exchanges/{page['exchange_id']}/rows?start={page['next']}"
        page = department.client("app").get(path)
        rows += len(page["rows"])
    return rows


def get_outcomes(cluster: Cluster, grant_id: str) -> list[dict[str, Any]]:
    """Return the outcome of each exchange under a grant, asserting one receipt at most."""
    node, path = cluster["health"], cluster.genesis.with_name("outcomes-mirror")
    create_mirror(node.url, cluster.genesis, path, token=node.tokens["auditor"])
    query = (
        "audit",
        "query",
        "exchanges",
        "--grant",
        grant_id,
        f"--mirror={path}",
        "--format=json",
    )
    done = subprocess.run(build_command("concordat", *query), capture_output=True, check=True)
    rows: list[dict[str, Any]] = json.loads(done.stdout)["rows"]
    assert len({row["exchange_id"] for row in rows}) == len(rows)
    return rows


def get_discrepancies(cluster: Cluster, grant_id: str) -> list[str]:
    """Return the kinds of the findings under a grant."""
    node = cluster["health"]
    with tempfile.TemporaryDirectory() as directory:
        path = create_mirror(
            node.url, cluster.genesis, Path(directory), token=node.tokens["auditor"]
        )
        with Mirror.open(path) as mirror:
            found = list_findings(mirror)
    return [each.kind for each in found if each.details.get("grant_id") == grant_id]


def restart(cluster: Cluster, department: Department, point: str | None = None) -> None:
    """Restart a node, optionally with a crash point."""
    department.stop()
    here = str(Path(__file__).with_name("crash_points.py"))
    department.launcher = () if point is None else (sys.executable, here, point)
    department.start()
    cluster.wait_ready(department)


def wait_for_crash(department: Department) -> None:
    """Wait until a node has reached its crash point."""
    assert department.process is not None
    assert department.process.wait(30) == -signal.SIGKILL
    department.process = None


def test_provider_killed_mid_stream_voids_exchange_and_serves_retry(
    cluster: Cluster,
) -> None:
    provider, consumer = cluster[PROVIDER], cluster[CONSUMER]
    grant_id = create_grant(cluster, "flats")
    restart(cluster, provider, "chunk")
    answer = request_exchange(consumer, grant_id, timeout_ms=4_000)
    assert answer.status_code == 502 and "rows" not in answer.json(), answer.text
    wait_for_crash(provider)
    restart(cluster, provider)
    wait_for_grant(consumer, grant_id, exchanges=1, voided=1, acknowledged=0)
    assert read_rows(consumer, grant_id) == ROWS
    wait_for_grant(cluster["health"], grant_id, exchanges=2, voided=1, acknowledged=1)
    first, second = get_outcomes(cluster, grant_id)
    assert (first["outcome"], second["outcome"]) == ("voided", "complete")
    assert first["void_reason"] == "provider-restarted"
    assert get_discrepancies(cluster, grant_id) == []


def test_retry_after_consumer_crash_is_a_new_exchange(
    cluster: Cluster,
) -> None:
    """The consumer is killed after receiving the result."""
    consumer = cluster[CONSUMER]
    grant_id = create_grant(cluster, "flats")
    restart(cluster, consumer, "acknowledge")
    with pytest.raises(httpx2.HTTPError):
        request_exchange(consumer, grant_id, timeout_ms=20_000)
    wait_for_crash(consumer)
    restart(cluster, consumer)
    first = request_exchange(consumer, grant_id, timeout_ms=20_000)
    assert first.status_code == 200 and len(first.json()["rows"]) == ROWS, first.text[:500]
    wait_for_grant(cluster["health"], grant_id, exchanges=2, acknowledged=1, voided=0)
    lost, served = get_outcomes(cluster, grant_id)
    assert lost["outcome"] == "not acknowledged"
    assert (served["exchange_id"], served["outcome"]) == (first.json()["exchange_id"], "complete")
    cluster[PROVIDER].client("steward").post(f"/v1/grants/{grant_id}/revoke", {"reason": "over"})
    refused = request_exchange(consumer, grant_id, timeout_ms=20_000)
    assert (refused.status_code, refused.json()["code"]) == (403, "grant-revoked")


def test_provider_without_quorum_releases_no_data(cluster: Cluster) -> None:
    consumer = cluster[CONSUMER]
    grant_id = create_grant(cluster, "flats")
    others = [
        each for name, each in cluster.departments.items() if name not in (PROVIDER, CONSUMER)
    ]
    for each in others:
        assert each.process is not None
        os.kill(each.process.pid, signal.SIGSTOP)
    try:
        answer = request_exchange(consumer, grant_id, timeout_ms=WINDOW_MS + 1_000)
    finally:
        for each in others:
            assert each.process is not None
            os.kill(each.process.pid, signal.SIGCONT)
    assert answer.status_code in (502, 503) and "rows" not in answer.json(), answer.text
    assert read_rows(consumer, grant_id) == ROWS
    wait_for_grant(cluster["health"], grant_id, acknowledged=1)
    ended = [row["outcome"] for row in get_outcomes(cluster, grant_id)]
    # the other receipt may be committed late, in which case it is voided
    assert ended.count("complete") == 1
    assert set(ended) <= {"complete", "not acknowledged", "voided"}
    assert get_discrepancies(cluster, grant_id) == []
